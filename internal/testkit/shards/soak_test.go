//go:build integration && linux

package main

import (
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// obedientTest is the only test of each shard. It tells its name, and fails unless the answer is "pass".
const obedientTest = `package p
import ("fmt"; "io"; "net"; "os"; "testing")
func TestNAME(t *testing.T) {
	c, err := net.Dial("tcp", os.Getenv("JUDGE"))
	if err != nil { t.Fatal(err) }
	fmt.Fprintln(c, "NAME")
	if answer, _ := io.ReadAll(c); string(answer) != "pass" { t.Fail() }
}`

// A soakRig is a repository with the real scripts and the shards A, B, C and kubernetes. C runs alone.
type soakRig struct {
	t      *testing.T
	judge  *net.TCPListener
	record string
	commit string
}

func newSoakRig(t *testing.T) *soakRig {
	files := map[string]string{
		".ci/shards": "A . a .*\nC . c .*\nB . b .*\nkubernetes . k .*\nalone C # it needs calm\n",
		"go.mod":     "module m\ngo 1.27\n",
	}
	for _, pattern := range []string{".ci/soak", ".ci/lib.sh", "internal/testkit/shards/*.go", "internal/testkit/testreport/*.go"} {
		paths, _ := filepath.Glob("../../../" + pattern)
		for _, path := range paths {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if !strings.HasSuffix(path, "_test.go") {
				files[strings.TrimPrefix(path, "../../../")] = string(text)
			}
		}
	}
	for _, name := range []string{"A", "B", "C", "K"} {
		files[strings.ToLower(name)+"/p_test.go"] = strings.ReplaceAll(obedientTest, "NAME", name)
	}
	judge, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { judge.Close() })
	outside := t.TempDir()
	if err := os.WriteFile(filepath.Join(outside, "apt-get"), []byte("#!/bin/sh\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	r := &soakRig{t: t, judge: judge, record: filepath.Join(outside, "record")}
	t.Chdir(t.TempDir())
	for name, value := range map[string]string{
		"GIT_CONFIG_GLOBAL": os.DevNull, "PATH": outside + ":" + os.Getenv("PATH"), "TMPDIR": outside,
		"JUDGE": judge.Addr().String(), "SOAK_RECORD": r.record, "JOBS": "3", "HOURS": "", "CI": "", "MUSTER_TEST_KUBECONFIG": "",
	} {
		t.Setenv(name, value)
	}
	writeFiles(t, files)
	if _, err := git("init"); err != nil {
		t.Fatal(err)
	}
	r.commit = commit(t)
	for _, name := range strings.Fields(r.start("--names")(0)) {
		if strings.Contains(name, "-") || name == "fuzz" || name == "simulation" {
			r.pass(name) // the script's own shards need Muster's packages
		}
	}
	return r
}

func (r *soakRig) pass(shard string) {
	earlier, _ := os.ReadFile(r.record)
	writeFiles(r.t, map[string]string{r.record: string(earlier) + shard + " - " + r.commit + " 7 1 passed 1\n"})
}

func (r *soakRig) start(args ...string) (await func(status int) string) {
	_, await = r.startProcess(args...)
	return await
}

// startProcess starts the script. await requires an exit status, and returns the output.
func (r *soakRig) startProcess(args ...string) (_ *os.Process, await func(status int) string) {
	var out strings.Builder
	cmd := exec.CommandContext(r.t.Context(), "bash", append([]string{".ci/soak"}, args...)...)
	cmd.Stdout = &out
	cmd.Stderr = &out
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	return cmd.Process, func(status int) string {
		r.t.Helper()
		if err := cmd.Wait(); cmd.ProcessState.ExitCode() != status {
			r.t.Fatalf("soak %s: %v, want the status %d:\n%s", args, err, status, &out)
		}
		return out.String()
	}
}

// running waits until exactly these shards run at the same time.
func (r *soakRig) running(shards string) map[string]net.Conn {
	r.t.Helper()
	conns := map[string]net.Conn{}
	for range shards {
		r.judge.SetDeadline(time.Now().Add(5 * time.Minute))
		c, err := r.judge.Accept()
		if err != nil {
			r.t.Fatalf("wait for the shards %s: %v", shards, err)
		}
		r.t.Cleanup(func() { c.Close() })
		line := make([]byte, 2)
		if _, err := io.ReadFull(c, line); err != nil || !strings.Contains(shards, string(line[:1])) {
			r.t.Fatalf("the shard %q runs (%v), want one of %s", line, err, shards)
		}
		conns[string(line[:1])] = c
	}
	return conns
}

func answer(c net.Conn, verdict string) {
	io.WriteString(c, verdict)
	c.Close()
}

func (r *soakRig) wantOwed(want string) {
	r.t.Helper()
	var got []string
	for line := range strings.Lines(r.start("--owed", r.commit, "--list")(min(len(want), 1))) {
		if !strings.HasPrefix(line, "==") {
			got = append(got, strings.Fields(line)[0])
		}
	}
	if strings.Join(got, " ") != want {
		r.t.Fatalf("%q are owed, want %q", got, want)
	}
}

func TestSoakRunsOneShardOnTwoProcessors(t *testing.T) {
	r := newSoakRig(t)
	r.pass("C")
	r.pass("kubernetes")
	if err := os.WriteFile(filepath.Join(filepath.Dir(r.record), "nproc"), []byte("#!/bin/sh\necho 2\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("JOBS", "")
	await := r.start("--owed", r.commit)
	answer(r.running("A")["A"], "pass")
	answer(r.running("B")["B"], "pass")
	if before, _, _ := strings.Cut(await(0), "== B begins"); !strings.Contains(before, "== A took") {
		t.Errorf("B began before A had ended:\n%s", before)
	}
}

func TestSoakRunsWhatIsOwedAndResumes(t *testing.T) {
	r := newSoakRig(t)
	r.wantOwed("A C B kubernetes")

	process, await := r.startProcess("--owed", r.commit)
	shards := r.running("AB")
	answer(shards["A"], "pass")
	answer(shards["B"], "fail")
	last := r.running("C")["C"]
	if err := process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	io.Copy(io.Discard, last) // returns when the interruption has ended the test
	await(130)
	r.wantOwed("C B kubernetes")

	writeFiles(t, map[string]string{"mend.txt": ""})
	if out := r.start("--owed", r.commit)(2); !strings.Contains(out, "not committed") {
		t.Errorf("in a dirty checkout the script says %q", out)
	}
	commit(t)
	await = r.start("--owed", r.commit)
	answer(r.running("B")["B"], "pass")
	last = r.running("C")["C"]
	writeFiles(t, map[string]string{"mend.txt": "an edit during the run"})
	answer(last, "pass")
	await(1)
	r.wantOwed("kubernetes C")

	commit(t)
	await = r.start("--owed", r.commit)
	answer(r.running("C")["C"], "pass")
	await(1) // for want of a cluster
	r.start("--owed", r.commit)(1)
	r.pass("kubernetes")
	r.start("--owed", r.commit)(0)
	r.wantOwed("")

	await = r.start("A")
	answer(r.running("A")["A"], "fail")
	await(1)
	r.wantOwed("A")
	await = r.start("--owed", r.commit)
	answer(r.running("A")["A"], "pass")
	await(0)

	if out := r.start("--since", r.commit)(1); !strings.Contains(out, "select no test") || !strings.Contains(out, "--since ignores") {
		t.Errorf("--since says %q", out)
	}
}
