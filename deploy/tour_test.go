//go:build linux

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// TestTour runs the README's tour as written, in an empty directory, with the
// binary from "go install". The first block starts the daemon in one terminal and
// the others run in a second. Every command must succeed.
func TestTour(t *testing.T) {
	need(t, "ip", "kcat")
	blocks, dir := readTour(t), t.TempDir()
	bash := func(args ...string) *exec.Cmd {
		cmd := exec.Command("bash", args...)
		cmd.Dir, cmd.Env = dir, append(cleanEnvironment(), "PATH="+in.Bin+":"+os.Getenv("PATH"))
		return cmd
	}
	daemon := start(t, "daemon", bash("-c", "exec "+blocks[0].text))
	until(t, patience, "the daemon is ready", func() bool { return strings.HasPrefix(daemon.stdout.String(), "ready") }, daemon)

	terminal := startShell(t, "the second terminal", bash(filepath.Join(in.Repo, "deploy/testdata/shell.sh")), nil)
	consumers := 0
	for _, b := range blocks[1:] {
		terminal.do(b)
		if strings.Contains(b.text, "muster consume --group") {
			consumers = 3
		}
		consumers += strings.Count(b.text, " -G shop ")
		// A reader looks at the result before pasting the next block. On a slow
		// machine it takes longer than the tour's own pauses.
		if consumers -= strings.Count(b.text, "kill "); consumers > 0 {
			until(t, patience, fmt.Sprintf("%d consumers share the topic and have read it, after line %d", consumers, b.line),
				func() bool { return tourSettled(t, consumers) }, daemon)
		}
	}
	terminal.end()

	printed := map[string]bool{}
	for line := range strings.Lines(run(t, toolLimit, "sh", "-c", `cut -d ' ' -f 3 "$0"/out.*`, dir)) {
		printed[strings.TrimSpace(line)] = true
	}
	for n := 1; n <= 100_000; n++ {
		if !printed[strconv.Itoa(n)] {
			t.Fatalf("no consumer printed record %d", n)
		}
	}

	if got := run(t, toolLimit, "sort", filepath.Join(dir, "kcat.out")); strings.TrimSpace(got) != "100001\n100002\n100003\n100004\n100005" {
		t.Errorf("kcat printed %.200q, want only the five new records", got)
	}

	if err := daemon.cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	until(t, patience, "Ctrl-C stops the daemon", daemon.ended)
	if !daemon.cmd.ProcessState.Success() {
		t.Errorf("the daemon ended with %s after Ctrl-C", daemon.cmd.ProcessState)
	}
}

// readTour returns the code blocks of the tour.
func readTour(t *testing.T) (blocks []*block) {
	t.Helper()
	const file, heading = "README.md", "\n## Five minutes\n"
	text, err := os.ReadFile(filepath.Join(in.Repo, file))
	if err != nil {
		t.Fatal(err)
	}
	before, tour, _ := strings.Cut(string(text), heading)
	tour, _, _ = strings.Cut(tour, "\n## ")
	for _, at := range regexp.MustCompile("(?ms)^```\\w*\n(.*?)^```$").FindAllStringSubmatchIndex(tour, -1) {
		line := 1 + strings.Count(before+heading+tour[:at[0]], "\n")
		blocks = append(blocks, &block{file: file, line: line, text: tour[at[2]:at[3]]})
	}
	if len(blocks) < 2 {
		t.Fatalf("%s has %d code blocks under %q", file, len(blocks), heading)
	}
	return blocks
}

// tourSettled reports whether the tour's group has that many members, with equal
// shares and everything committed.
func tourSettled(t *testing.T, consumers int) bool {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), filepath.Join(in.Bin, "muster"), "groups", "describe", "shop", "-o", "json").Output()
	if err != nil {
		return false // the group does not exist yet
	}
	var group struct {
		Partitions []struct {
			Owner *string
			Lag   *int64
		}
	}
	fields(t, string(out), &group)
	shares := map[string]int{}
	for _, p := range group.Partitions {
		if p.Owner == nil || p.Lag == nil || *p.Lag != 0 {
			return false
		}
		shares[*p.Owner]++
	}
	for _, n := range shares {
		if n*consumers != len(group.Partitions) {
			return false
		}
	}
	return len(shares) == consumers
}
