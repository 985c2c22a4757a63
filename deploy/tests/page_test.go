//go:build linux

package deploy

import (
	"bufio"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A page marks what is run: the fence "```sh run" is for the reader's own machine,
// "```sh run on=node1" for that machine, "on=each" for all three, one after the other.
// "on=hosts" is for the further hosts, which have no daemon.
// A block "```text output" after it is what it prints: spaces count as one, "…" stands
// for anything within a line, or alone for any number of lines.
// The fence "```sh kubernetes" is for package kubelets.
// A line "<!-- test: TITLE -->" runs that chapter of stepsFile, which the reader need not see.

const (
	deployPage     = "docs/deploy.md"
	etcdPage       = "docs/deploy-etcd.md"
	containersPage = "docs/deploy-containers.md"
	operatePage    = "docs/operate.md"
	recoveryPage   = "docs/troubleshoot.md"
	securePage     = "docs/secure.md"
	runningPage    = "docs/secure-running.md"
	stepsFile      = "deploy/tests/testdata/steps.txt"
	// localCluster is the chapter of stepsFile that starts three daemons and a consumer.
	localCluster = "a cluster to lose"
	// threeMachines is the chapter of deployPage with which other pages continue.
	threeMachines = "Three machines with systemd and TLS"
	// underSystemd is the chapter of recoveryPage that needs the three machines of deployPage.
	underSystemd = "Replace a lost node"
	// blockLimit bounds a block; an election and a lease are in it.
	blockLimit = 3 * time.Minute
)

var machineNames = []string{"node1", "node2", "node3"}

// chapter is a part of the page, from one heading of the second level to the next.
type chapter struct {
	title  string
	blocks []*block
}

type block struct {
	section string // the last heading of the third level
	step    string // if set, the block stands for this chapter of stepsFile
	file    string
	line    int
	info    string // what follows "sh "
	text    string
	output  string // "" if the page does not say
	check   bool   // it does
}

func (b *block) runs() bool { return b.info == "run" || strings.HasPrefix(b.info, "run on=") }

// readPage finds the chapters of a page and their blocks.
func readPage(file, text string) ([]*chapter, error) {
	list := []*chapter{{title: "introduction"}}
	var open *block
	var fence, section string
	for i, line := range strings.Split(text, "\n") {
		at := list[len(list)-1]
		switch {
		case open != nil && line == "```":
			if fence == "text output" {
				if len(at.blocks) == 0 || !at.blocks[len(at.blocks)-1].runs() || at.blocks[len(at.blocks)-1].check {
					return nil, fmt.Errorf("line %d: output of nothing", open.line)
				}
				before := at.blocks[len(at.blocks)-1]
				before.output, before.check = open.text, true
			} else if info, ok := strings.CutPrefix(fence, "sh "); ok && info != "kubernetes" {
				if open.info = info; !open.runs() {
					return nil, fmt.Errorf("line %d: %q is not understood", open.line, fence)
				}
				at.blocks = append(at.blocks, open)
			}
			open = nil
		case open != nil:
			open.text += line + "\n"
		case strings.HasPrefix(line, "```"):
			fence, open = line[3:], &block{section: section, file: file, line: i + 1}
		case strings.HasPrefix(line, "<!-- test: "):
			step := strings.TrimSuffix(strings.TrimPrefix(line, "<!-- test: "), " -->")
			at.blocks = append(at.blocks, &block{section: section, step: step})
		case strings.HasPrefix(line, "### "):
			section = line[4:]
		case strings.HasPrefix(line, "## "):
			list = append(list, &chapter{title: line[3:]})
		}
	}
	if open != nil {
		return nil, fmt.Errorf("line %d: the block does not end", open.line)
	}
	return list, nil
}

// onPage returns those chapters of a page that have commands to run.
func onPage(t *testing.T, page string) []*chapter {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(in.Repo, page))
	if err != nil {
		t.Fatal(err)
	}
	chapters, err := readPage(page, string(text))
	if err != nil {
		t.Fatalf("%s: %v", page, err)
	}
	for _, c := range chapters {
		c.blocks = withSteps(t, c.blocks)
	}
	return slices.DeleteFunc(chapters, func(c *chapter) bool { return len(c.blocks) == 0 })
}

// withSteps replaces each call of a step by the step's blocks.
func withSteps(t *testing.T, blocks []*block) (all []*block) {
	t.Helper()
	for _, b := range blocks {
		if b.step == "" {
			all = append(all, b)
			continue
		}
		for _, step := range titled(t, onPage(t, stepsFile), b.step).blocks {
			step.section = b.section
			all = append(all, step)
		}
	}
	return all
}

// section returns the part of a chapter under a heading of the third level.
func (c *chapter) section(t *testing.T, title string) *chapter {
	t.Helper()
	blocks := slices.DeleteFunc(slices.Clone(c.blocks), func(b *block) bool { return b.section != title })
	if len(blocks) == 0 {
		t.Fatalf("there are no commands under %q", title)
	}
	return &chapter{title, blocks}
}

// titled returns the chapter with that title.
func titled(t *testing.T, chapters []*chapter, title string) *chapter {
	t.Helper()
	i := slices.IndexFunc(chapters, func(c *chapter) bool { return c.title == title })
	if i < 0 {
		t.Fatalf("there are no commands under %q", title)
	}
	return chapters[i]
}

// TestDeploymentGuide runs the pages on deployment from top to bottom, as a reader with
// a fresh checkout would. The three machines go on to an upgrade and to the loss of a disk.
func TestDeploymentGuide(t *testing.T) {
	soakOnly(t, "builds a static binary and boots three machines")
	need(t, "ip", "kcat", "openssl", "curl", "etcdctl", "/lib/systemd/systemd")
	checkout := overlay(t, in.Repo)
	bin := t.TempDir()
	if err := os.Symlink(in.Etcd, filepath.Join(bin, "etcd")); err != nil {
		t.Fatal(err)
	}
	run(t, time.Minute, "cp", "testdata/scp", bin)
	chapters := slices.Concat(onPage(t, deployPage), onPage(t, etcdPage), onPage(t, containersPage))
	machines := titled(t, chapters, threeMachines)
	machines.blocks = slices.Concat(machines.blocks,
		titled(t, onPage(t, operatePage), "Upgrade").blocks,
		titled(t, onPage(t, recoveryPage), underSystemd).blocks)
	for _, c := range chapters {
		ok := t.Run(c.title, func(t *testing.T) { c.run(t, checkout, bin) })
		if !ok && c.title == "Build" {
			t.FailNow()
		}
	}
}

// TestFirstChapter runs the part of the page that fits into the short run. The
// installed binary stands in for the static one.
func TestFirstChapter(t *testing.T) {
	need(t, "ip", "kcat", "curl")
	first := titled(t, onPage(t, deployPage), "Three nodes on one machine")
	dir := t.TempDir()
	if err := os.Symlink(filepath.Join(in.Bin, "muster"), filepath.Join(dir, "muster")); err != nil {
		t.Fatal(err)
	}
	first.run(t, dir, in.Bin)
}

// overlay is a directory with the content of another, which stays as it is.
func overlay(t *testing.T, lower string) string {
	t.Helper()
	dir := t.TempDir()
	run(t, time.Minute, "mount", "-t", "tmpfs", "tmpfs", dir)
	t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
	for _, d := range []string{"upper", "work", "top"} {
		if err := os.Mkdir(filepath.Join(dir, d), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	top := filepath.Join(dir, "top")
	run(t, time.Minute, "mount", "-t", "overlay", "overlay", "-o",
		fmt.Sprintf("lowerdir=%s,upperdir=%s/upper,workdir=%s/work", lower, dir, dir), top)
	t.Cleanup(func() { syscall.Unmount(top, syscall.MNT_DETACH) })
	return top
}

// run runs the blocks of a chapter in order, each in the shell of its place.
func (c *chapter) run(t *testing.T, checkout, bin string) {
	r := newReader(t, checkout, bin)
	r.follow(c.blocks...)
	r.end()
}

// A reader follows pages, with a shell at each place.
type reader struct {
	t      *testing.T
	homes  string // of root on each machine
	shells map[string]*shell
	hosts  []string // the machines besides those of machineNames
}

func newReader(t *testing.T, checkout, bin string, hosts ...string) *reader {
	machines := t.TempDir()
	for _, name := range slices.Concat(machineNames, hosts) {
		// Root's home directory, which scp needs before the machine boots.
		if err := os.Mkdir(filepath.Join(machines, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	env := append(cleanEnvironment(), "PATH="+bin+":"+os.Getenv("PATH"), "MACHINES="+machines)
	here := exec.Command("bash", filepath.Join(in.Repo, "deploy/tests/testdata/shell.sh"))
	here.Dir, here.Env = checkout, env
	return &reader{t, machines, map[string]*shell{"here": startShell(t, "here", here, nil)}, hosts}
}

// follow runs blocks. The first one for a machine boots all machines.
func (r *reader) follow(blocks ...*block) {
	t, shells := r.t, r.shells
	for _, b := range blocks {
		places := []string{"here"}
		if _, on, ok := strings.Cut(b.info, "on="); ok {
			switch on {
			case "each":
				places = machineNames
			case "hosts":
				places = r.hosts
			default:
				places = []string{on}
			}
			if len(shells) == 1 {
				script, err := os.ReadFile("testdata/shell.sh")
				if err != nil {
					t.Fatal(err)
				}
				for name, m := range bootAll(t, r.homes, slices.Concat(machineNames, r.hosts)) {
					m.put(t, "/run/shell.sh", script)
					shells[name] = startShell(t, name, m.command("bash", "/run/shell.sh"), m)
				}
			}
		}
		for _, place := range places {
			s := shells[place]
			if s == nil {
				t.Fatalf("line %d: no place %q", b.line, place)
			}
			s.do(b)
		}
	}
}

func (r *reader) end() {
	for _, s := range r.shells {
		s.end()
	}
}

// shell is a bash that runs blocks.
type shell struct {
	t      *testing.T
	place  string
	at     *machine // nil here
	p      *process
	blocks io.WriteCloser
	done   *bufio.Reader
	shown  int
}

func startShell(t *testing.T, place string, cmd *exec.Cmd, at *machine) *shell {
	t.Helper()
	s := &shell{t: t, place: place, at: at}
	doneR, doneW, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	blocksR, blocksW, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	// Descriptors 8 and 9, beyond the standard three.
	cmd.ExtraFiles = make([]*os.File, 7)
	cmd.ExtraFiles[8-3], cmd.ExtraFiles[9-3] = doneW, blocksR
	s.p = start(t, "shell at "+place, cmd)
	doneW.Close()
	blocksR.Close()
	s.blocks, s.done = blocksW, bufio.NewReader(doneR)
	t.Cleanup(func() { doneR.Close(); blocksW.Close() })
	return s
}

// do runs a block and compares what it prints.
func (s *shell) do(b *block) {
	s.t.Helper()
	began := time.Now()
	name := fmt.Sprintf("/run/page-line-%d.sh", b.line)
	if s.at != nil {
		s.at.put(s.t, name, []byte(b.text))
	} else {
		writeFile(s.t, name, b.text, 0o644)
	}
	if _, err := fmt.Fprintln(s.blocks, name); err != nil {
		s.t.Fatalf("line %d at %s: %v", b.line, s.place, err)
	}
	ended := make(chan error, 1)
	go func() {
		_, err := s.done.ReadString('\n')
		ended <- err
	}()
	select {
	case err := <-ended:
		out := s.output(err == nil)
		if err != nil {
			<-s.p.Done
			s.t.Fatalf("%s line %d at %s failed with %s:\n%s--- it printed:\n%s%s", b.file, b.line, s.place, s.p.Cmd.ProcessState, b.text, out, tail(s.p.stderr.String()))
		}
		if b.check && !matches(b.output, out) {
			s.t.Fatalf("%s line %d at %s:\n%s--- printed:\n%s--- want:\n%s", b.file, b.line, s.place, b.text, out, b.output)
		}
		s.t.Logf("line %d at %s: %.1f s", b.line, s.place, time.Since(began).Seconds())
	case <-time.After(blockLimit):
		s.t.Fatalf("%s line %d at %s has not ended after %s:\n%s--- it printed:\n%s%s", b.file, b.line, s.place, blockLimit, b.text, s.output(false), tail(s.p.stderr.String()))
	}
}

// output is what was printed since the last call, up to the end of a block if that
// has ended well: what it has printed may take a moment longer to come than its end.
func (s *shell) output(ended bool) string {
	const mark = "--- end of block\n"
	for end := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
		out := s.p.stdout.String()[s.shown:]
		text, rest, ok := strings.Cut(out, mark)
		if ok || !ended || time.Now().After(end) {
			s.shown += len(out) - len(rest)
			return text
		}
	}
}

// end closes the shell, and requires that nothing it started is left.
func (s *shell) end() {
	s.t.Helper()
	s.blocks.Close()
	until(s.t, patience, "the shell at "+s.place+" ends", s.p.ended)
	group := -s.p.Pid()
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		// What outlives its shell is a child of this process, the first of its host.
		syscall.Wait4(group, nil, syscall.WNOHANG, nil)
		if syscall.Kill(group, 0) != nil {
			return
		}
		if time.Now().After(end) {
			s.t.Errorf("the chapter leaves processes behind at %s:\n%s", s.place, run(s.t, time.Minute, "ps", "-o", "pid,args", "-A"))
			return
		}
	}
}

// matches compares output with what the page says.
func matches(want, got string) bool {
	var expr strings.Builder
	expr.WriteString(`^`)
	for line := range strings.Lines(want) {
		line = strings.TrimRight(line, "\n")
		if strings.TrimSpace(line) == "…" {
			expr.WriteString(`(?:[^\n]*\n)*`)
			continue
		}
		parts := strings.Split(strings.Join(strings.Fields(line), " "), "…")
		for i := range parts {
			parts[i] = regexp.QuoteMeta(parts[i])
		}
		expr.WriteString(strings.Join(parts, `[^\n]*`) + `\n`)
	}
	expr.WriteString(`$`)
	var flat strings.Builder
	for line := range strings.Lines(got) {
		flat.WriteString(strings.Join(strings.Fields(line), " ") + "\n")
	}
	return regexp.MustCompile(expr.String()).MatchString(flat.String())
}

func TestMatches(t *testing.T) {
	for _, c := range []struct {
		want, got string
		ok        bool
	}{
		{"a b\n", "a   b\n", true},
		{"a b\n", "a c\n", false},
		{"a\n", "a\nb\n", false},
		{"a\n…\n", "a\nb\nc\n", true},
		{"id …, 3\n", "id 17 x, 3\n", true},
		{"…\nb\n", "a\n", false},
		{"", "a\n", false},
	} {
		if got := matches(c.want, c.got); got != c.ok {
			t.Errorf("want %q, printed %q: %v", c.want, c.got, got)
		}
	}
}

func TestReadPage(t *testing.T) {
	const text = "## One\n```sh run\na\n```\n\n```text output\nx\n```\n```\nno\n```\n## Two\n```sh run on=each\nb\n```\n"
	list, err := readPage("page", text)
	if err != nil || len(list) != 3 || len(list[1].blocks) != 1 || len(list[2].blocks) != 1 {
		t.Fatalf("%v %v", list, err)
	}
	if b := list[1].blocks[0]; b.text != "a\n" || b.output != "x\n" || !b.check || b.line != 2 {
		t.Errorf("%+v", b)
	}
	for _, bad := range []string{"```sh run\na\n", "```text output\n```\n", "```sh ruin\n```\n"} {
		if _, err := readPage("page", bad); err == nil {
			t.Errorf("%q is taken", bad)
		}
	}
}

// bootAll starts the machines of a page, with names that all know.
func bootAll(t *testing.T, homes string, names []string) map[string]*machine {
	t.Helper()
	n := newNetwork(t, netip.MustParsePrefix("10.90.2.0/24"))
	var hosts string
	for i, name := range names {
		hosts += fmt.Sprintf("%s %s\n", n.address(11+i), name)
	}
	setHosts(t, hosts)
	all := map[string]*machine{}
	for i, name := range names {
		all[name] = n.boot(name, n.address(11+i), hosts, filepath.Join(homes, name))
	}
	for _, m := range all {
		m.up()
	}
	return all
}
