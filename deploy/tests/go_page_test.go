//go:build linux

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// goPageSources returns the programs that the guide to workers prints or links to.
func goPageSources(t *testing.T) (sources []string) {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(in.Repo, "docs/workers.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, block := range regexp.MustCompile("(?ms)^```go\n(.*?)^```$").FindAllSubmatch(page, -1) {
		if source := string(block[1]); strings.Contains(source, "package main\n") {
			sources = append(sources, source)
		}
	}
	for _, link := range regexp.MustCompile(`_examples/\w+/main\.go`).FindAllString(string(page), -1) {
		sources = append(sources, run(t, toolLimit, "cat", filepath.Join(in.Repo, "docs", link)))
	}
	return sources
}

// buildPrograms builds each source in a module outside the checkout. That module starts with the
// product's requirements, because there is no network here.
func buildPrograms(t *testing.T, sources ...string) (programs []string) {
	t.Helper()
	const module = "github.com/muster-io/muster"
	dir := t.TempDir()
	for i, source := range sources {
		name := fmt.Sprint("program", i+1)
		run(t, toolLimit, "mkdir", filepath.Join(dir, name))
		writeFile(t, filepath.Join(dir, name, "main.go"), source, 0o644)
		programs = append(programs, filepath.Join(dir, "bin", name))
	}
	run(t, toolLimit, "cp", filepath.Join(in.Repo, "go.mod"), filepath.Join(in.Repo, "go.sum"), dir)
	run(t, toolLimit, "go", "-C", dir, "mod", "edit", "-module", "example", "-require", module+"@v0.0.0", "-replace", module+"="+in.Repo)
	run(t, distLimit, "go", "-C", dir, "build", "-ldflags=-s -w", "-o", "bin/", "./...")
	return programs
}

func TestGoPage(t *testing.T) {
	need(t, "ip", "curl")
	programs := buildPrograms(t, goPageSources(t)...)
	if len(programs) != 4 {
		t.Fatalf("the page has %d programs, and this test knows 4", len(programs))
	}
	// TestCounterService in conformance/ runs the fourth one.
	worker, reader, owner := programs[0], programs[1], programs[2]
	launch := func(program string) *process {
		cmd := exec.Command(program)
		if program == worker { // it does not set Watched, so the page asks for a container
			cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
		}
		return start(t, filepath.Base(program), cmd)
	}
	muster := func(args ...string) string {
		return run(t, toolLimit, append([]string{filepath.Join(in.Bin, "muster")}, args...)...)
	}
	says := func(p *process, text string) {
		t.Helper()
		until(t, patience, p.Name+" says "+text, func() bool { return strings.Contains(p.stdout.String()+p.stderr.String(), text) })
	}

	// Nothing listens in a network of its own, so these can wait for etcd meanwhile.
	var lonely []*process
	for _, program := range programs {
		lonely = append(lonely, start(t, "lonely "+filepath.Base(program), exec.Command("unshare", "--net", "sh", "-c", `ip link set lo up && exec "$0"`, program)))
	}

	says(start(t, "daemon", exec.Command(filepath.Join(in.Bin, "muster"), "server", "--data-dir", t.TempDir(), "--http", "127.0.0.1:8080")), "ready")
	for _, c := range []struct{ program, group, topic, create, works string }{
		{worker, "crawl", "shards", "muster topics create shards --partitions 12 --no-log", "working on shard"},
		{reader, "printer", "orders", "muster topics create orders --partitions 6 && echo first | muster produce orders", " first\n"},
	} {
		survivor := launch(c.program)
		says(survivor, "topic does not exist, waiting for it")
		says(survivor, "topic="+c.topic)
		run(t, toolLimit, "env", "PATH="+in.Bin+":"+os.Getenv("PATH"), "sh", "-c", c.create)
		says(survivor, c.works)

		victim := launch(c.program)
		until(t, patience, "two members share the topic", func() bool { return len(ownersOf(t, muster, c.group)) == 2 }, survivor, victim)
		until(t, patience, "the daemon watches both", func() bool {
			return strings.Contains(run(t, toolLimit, "curl", "-s", "http://127.0.0.1:8080/metrics"), "\nmuster_vigil_sessions 2\n")
		})
		victim.Kill()
		until(t, patience, "the survivor has taken over", func() bool { return len(ownersOf(t, muster, c.group)) == 1 }, survivor)
		// A limit on the time would fail on a machine that stalls. The cause says that nobody
		// waited for the lease.
		until(t, patience, "the history says that the daemon saw the death", func() bool {
			return strings.Contains(muster("groups", "history", c.group), seenDeath)
		})
		survivor.stop(patience)
	}

	job := launch(owner)
	says(job, "waiting for /jobs/nightly")
	says(job, "written: true")
	for _, p := range lonely {
		says(p, "no etcd at http://127.0.0.1:2379")
	}
}

// TestReadmeWorker saves the README's program, and pastes the commands below it into two terminals.
func TestReadmeWorker(t *testing.T) {
	need(t, "ip")
	readme := run(t, toolLimit, "cat", filepath.Join(in.Repo, "README.md"))
	found := regexp.MustCompile("(?s)Save this as `~/([\\w.]+)`:\n\n```go\n(.*?)```\n.*?```sh\n(.*?)```").FindStringSubmatch(readme)
	if found == nil {
		t.Fatal("the README has no program with a name and commands")
	}
	home, commands := t.TempDir(), found[3]
	writeFile(t, filepath.Join(home, found[1]), found[2], 0o644)

	// Go keeps its settings and caches, which it would otherwise look for in the new home.
	config, err := os.UserConfigDir()
	if err != nil {
		t.Fatal(err)
	}
	env := append(cleanEnvironment(), "HOME="+home, "XDG_CONFIG_HOME="+config, "PATH="+in.Bin+":"+os.Getenv("PATH"))
	for _, name := range []string{"GOCACHE", "GOMODCACHE"} {
		env = append(env, name+"="+strings.TrimSpace(run(t, toolLimit, "go", "env", name)))
	}
	paste := func(name, text string) *process {
		cmd := exec.Command("bash", "-euc", text)
		cmd.Dir, cmd.Env = in.Repo, env
		p := start(t, name, cmd)
		until(t, distLimit, name+" works", func() bool { return strings.Contains(p.stderr.String(), "working on shard") }, p)
		return p
	}
	binary := filepath.Join(in.Bin, "muster")
	muster := func(args ...string) string { return run(t, toolLimit, append([]string{binary}, args...)...) }

	daemon := start(t, "daemon", exec.Command(binary, "server", "--data-dir", t.TempDir()))
	until(t, patience, "the daemon is ready", func() bool { return strings.HasPrefix(daemon.stdout.String(), "ready") }, daemon)
	first := paste("the first worker", commands)
	second := paste("the second worker", commands[strings.Index(commands, "go run"):])
	until(t, patience, "both workers own shards", func() bool { return len(ownersOf(t, muster, "crawl")) == 2 }, first, second)

	// A terminal sends Ctrl-C to the whole process group.
	if err := syscall.Kill(-second.Pid(), syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	until(t, patience, "the first worker owns all shards", func() bool { return len(ownersOf(t, muster, "crawl")) == 1 }, first)
	if history := muster("groups", "history", "crawl"); !strings.Contains(history, " left") {
		t.Errorf("the second worker has not left in order:\n%s", history)
	}
}

// ownersOf returns the owners of a group's partitions, or nil while one has none.
func ownersOf(t *testing.T, muster func(...string) string, group string) map[string]bool {
	t.Helper()
	var described struct{ Partitions []struct{ Owner *string } }
	fields(t, muster("groups", "describe", group, "-o", "json"), &described)
	owners := map[string]bool{}
	for _, p := range described.Partitions {
		if p.Owner == nil {
			return nil
		}
		owners[*p.Owner] = true
	}
	return owners
}
