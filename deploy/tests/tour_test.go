//go:build linux

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func TestTour(t *testing.T) { followTour(t, in.Bin, t.TempDir()) }

// TestTourWithPackage builds the Debian package, installs it in an empty root, and follows the
// README with its binary. Then it upgrades, removes and purges the package.
func TestTourWithPackage(t *testing.T) {
	soakOnly(t, "compiles nfpm and builds a package")
	root := newDebianRoot(t)
	deb := quickPackage(t, "1.2.3")
	root.checkInstall(deb, "1.2.3")
	followTour(t, root.path("usr/bin"), root.path("var/lib/muster"))
	root.checkUpgradeAndRemoval(deb)
}

// followTour follows the README as a reader does, with the muster in bin. Its first block
// starts the daemon, here in the directory home. The blocks of the tour then run in a second
// terminal, in an empty directory. Every command must succeed.
func followTour(t *testing.T, bin, home string) {
	need(t, "ip", "kcat")
	first, blocks := readTour(t)
	// TestMain has run the installation, before the network was gone.
	server, ok := strings.CutPrefix(first.text, installCommand+" && ")
	if !ok {
		t.Fatalf("the README's first block is %q, which does not begin with %q", first.text, installCommand)
	}
	bash := func(dir string, args ...string) *exec.Cmd {
		cmd := exec.Command("bash", args...)
		cmd.Dir, cmd.Env = dir, append(cleanEnvironment(), "PATH="+bin+":"+os.Getenv("PATH"))
		return cmd
	}
	if err := os.MkdirAll(home, 0o750); err != nil {
		t.Fatal(err)
	}
	daemon := start(t, "daemon", bash(home, "-c", "exec "+server))
	until(t, patience, "the daemon is ready", func() bool { return strings.HasPrefix(daemon.stdout.String(), "ready") }, daemon)

	// The guide to the registry looks at the README's group while it runs.
	try := titled(t, onPage(t, "README.md"), "Try it").blocks
	look := titled(t, onPage(t, "docs/inspect.md"), "The registry").blocks
	short := chapter{blocks: slices.Concat(try[:1], look, try[1:])}
	short.run(t, t.TempDir(), bin)

	dir := t.TempDir()
	terminal := startShell(t, "the second terminal", bash(dir, filepath.Join(in.Repo, "deploy/tests/testdata/shell.sh")), nil)
	consumers := 0
	for _, b := range blocks {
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
	if shown := terminal.p.stdout.String(); strings.Count(shown, " copied (none -> ") != 6 {
		t.Errorf("the migration does not say that it has moved six offsets:\n%s", shown)
	}
	if n := strings.Count(daemon.stderr.String(), "partition loaded"); n > 0 {
		t.Errorf("the daemon logs the load of %d small partitions", n)
	}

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

	if err := daemon.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	until(t, patience, "Ctrl-C stops the daemon", daemon.ended)
	if !daemon.Cmd.ProcessState.Success() {
		t.Errorf("the daemon ended with %s after Ctrl-C", daemon.Cmd.ProcessState)
	}
}

// readTour returns the README's first code block, and those of the tour.
func readTour(t *testing.T) (first *block, blocks []*block) {
	t.Helper()
	const file, heading = "docs/tour.md", "\n## Five minutes\n"
	text, err := os.ReadFile(filepath.Join(in.Repo, file))
	if err != nil {
		t.Fatal(err)
	}
	before, tour, _ := strings.Cut(string(text), heading)
	tour, _, _ = strings.Cut(tour, "\n## ")
	fenced := regexp.MustCompile("(?ms)^```\\w*\n(.*?)^```$")
	found := fenced.FindStringSubmatch(run(t, toolLimit, "cat", filepath.Join(in.Repo, "README.md")))
	if found == nil {
		t.Fatal("the README has no code block")
	}
	for _, at := range fenced.FindAllStringSubmatchIndex(tour, -1) {
		line := 1 + strings.Count(before+heading+tour[:at[0]], "\n")
		blocks = append(blocks, &block{file: file, line: line, text: tour[at[2]:at[3]]})
	}
	if len(blocks) < 2 {
		t.Fatalf("%s has %d code blocks under %q", file, len(blocks), heading)
	}
	return &block{file: "README.md", text: found[1]}, blocks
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
