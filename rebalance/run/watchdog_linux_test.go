package run

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// patience bounds what a test waits for. What a test starts to be killed lives longer.
const patience = time.Minute

// patientLimits are for tests in which the watchdog is not stopped, however slow it is.
var patientLimits = limits{missed: int(patience / feedPause), start: int(patience / feedPause), urgent: patience, closing: patience}

// watchdogCommand is the test binary, which is its own watchdog.
func watchdogCommand() []string { return []string{"/proc/self/exe", "watchdog", "usual"} }

// oldKernelWatchdog is a watchdog on a kernel that does not list a process's children.
func oldKernelWatchdog() []string { return []string{"/proc/self/exe", "watchdog", "old"} }

func TestMain(m *testing.M) {
	if len(os.Args) > 2 && os.Args[1] == "watchdog" {
		open := openLineage
		if os.Args[2] == "old" {
			open = readAllParents
		}
		// What it revokes it writes into the directory of the test, where that looks.
		err := guard(func(lease registry.LeaseID) error {
			return os.WriteFile(filepath.Join(os.Getenv("D"), "revoked"), []byte(registry.LeaseText(lease)), 0o600)
		}, open)
		if err != nil {
			fmt.Fprintln(os.Stderr, "watchdog:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	// A test ends by killing all descendants of its process, so the parallel ones are isolated.
	soak.SetParallel(8)
	os.Exit(m.Run())
}

// kennel is a watchdog and what it has said.
type kennel struct {
	t *testing.T
	*keeper
	dir string
	ids uint64
}

func newKennel(t *testing.T) *kennel {
	t.Helper()
	return newKennelWith(t, Config{Watchdog: watchdogCommand(), Stdout: os.Stderr, Stderr: os.Stderr})
}

func newKennelWith(t *testing.T, cfg Config) *kennel {
	t.Helper()
	cfg.limits = patientLimits
	k, err := startKeeper(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := k.close(); err != nil {
			t.Error(err)
		}
		if err := sweep(); err != nil {
			t.Error(err)
		}
	})
	return &kennel{t: t, keeper: k, dir: t.TempDir()}
}

// start starts a shell script, which finds the test's directory as $D.
func (k *kennel) start(script string, life time.Duration) (id uint64, pid int) {
	k.t.Helper()
	k.ids++
	k.send(command{Start: &startCommand{ID: k.ids, Path: "/bin/sh", Args: []string{"sh", "-c", script},
		Env: append(os.Environ(), "D="+k.dir), Until: boottime() + life}})
	return k.ids, k.next(func(p report) bool { return p.Started != nil && p.Started.ID == k.ids }).Started.PID
}

// next passes over reports until one that is wanted.
func (k *kennel) next(wanted func(report) bool) report {
	k.t.Helper()
	limit := time.After(patience)
	for {
		select {
		case p, ok := <-k.reports:
			if !ok {
				k.t.Fatal("the watchdog has ended")
			}
			if p.Failed != nil && !wanted(p) {
				k.t.Fatalf("%+v", p.Failed)
			}
			if wanted(p) {
				return p
			}
		case <-limit:
			k.t.Fatal("the watchdog does not tell")
		}
	}
}

func (k *kennel) exited(id uint64) *exitedReport {
	k.t.Helper()
	return k.next(func(p report) bool { return p.Exited != nil && p.Exited.ID == id }).Exited
}

func (k *kennel) gone(id uint64) {
	k.t.Helper()
	k.next(func(p report) bool { return p.Gone == id })
}

// pid waits for a process to write its id into a file, which says that it is ready.
func (k *kennel) pid(name string) int {
	k.t.Helper()
	var pid int
	wait.Until(k.t, "a process id in "+name, func() bool {
		data, _ := os.ReadFile(filepath.Join(k.dir, name))
		line, complete := strings.CutSuffix(string(data), "\n")
		var err error
		pid, err = strconv.Atoi(line)
		return complete && err == nil
	})
	return pid
}

func running(pid int) bool {
	p, ok := readProcess(pid)
	return ok && !p.dead()
}

// await waits until a process runs no more.
func await(t *testing.T, pids ...int) {
	t.Helper()
	wait.Until(t, fmt.Sprint("the end of ", pids), func() bool { return !slices.ContainsFunc(pids, running) })
}

const (
	// forever does not stop when asked.
	forever = `trap '' TERM; echo $$ >$D/leader; while :; do sleep 1; done`
	// family has one process in its group that does not stop when asked, and one that
	// has left group, session and parents.
	family = `(trap '' TERM; sh -c 'echo $$ >$D/grandchild; while :; do sleep 1; done') &
		setsid sh -c 'trap "" TERM; sh -c "echo \$\$ >$D/stray; while :; do sleep 1; done" &' &
		while [ ! -s $D/grandchild ] || [ ! -s $D/stray ]; do sleep 0.01; done; `
)

func (k *kennel) family() []int { return []int{k.pid("grandchild"), k.pid("stray")} }

// How processes end is told as shells tell it.
func TestWatchdogTellsHowChildrenEnd(t *testing.T) {
	k := newKennel(t)
	for script, want := range map[string]string{"exit 0": "", "exit 3": "exit status 3", "kill -TERM $$": "signal: terminated", "kill -KILL $$": "signal: killed"} {
		id, _ := k.start(script, 10*patience)
		if e := k.exited(id); e.Failure != want || e.Overdue {
			t.Errorf("%s: %+v, want %q", script, e, want)
		}
		k.gone(id)
	}
}

const sleeper = "while :; do sleep 1; done"

// killedAfter requires that a child is killed as overdue, and not before its deadline.
func (k *kennel) killedAfter(id uint64, until time.Duration) {
	k.t.Helper()
	if e := k.exited(id); !e.Overdue || e.Failure != "signal: killed" {
		k.t.Errorf("%+v", e)
	}
	if now := boottime(); now < until {
		k.t.Errorf("killed %s before its deadline had passed", until-now)
	}
	k.gone(id)
}

func TestWatchdogKillsAtTheFirstDeadline(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	k := newKennel(t)
	k.send(command{Number: 1})
	k.next(func(p report) bool { return p.Number == 1 }) // it is ready, and starts a child in a moment
	until := boottime() + 4*time.Second
	brief, _ := k.start(sleeper, 4*time.Second)
	k.killedAfter(brief, until)
}

// A child is killed when its time is over, with all that descends from it; one whose
// time is renewed is not.
func TestWatchdogKillsInTime(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	k := newKennel(t)
	overdue, pid := k.start(family+forever, 10*patience)
	pids := append(k.family(), pid)
	renewed, other := k.start(sleeper, 10*patience)
	until := boottime() + 4*time.Second
	k.send(command{Until: map[uint64]time.Duration{renewed: until, overdue: until}})
	k.send(command{Until: map[uint64]time.Duration{renewed: boottime() + 10*patience, 99: 0}})
	k.killedAfter(overdue, until)
	for _, pid := range pids {
		if running(pid) {
			t.Errorf("process %d is left of what is gone", pid)
		}
	}
	if !running(other) {
		t.Error("the child whose time was renewed was killed, too")
	}
	k.send(command{Kill: renewed})
	k.gone(renewed)
}

// A child whose time is over before it is started is not.
func TestWatchdogStartsNothingTooLate(t *testing.T) {
	k := newKennel(t)
	k.send(command{Start: &startCommand{ID: 1, Path: "/bin/sh", Args: []string{"sh", "-c", "echo $$ >$D/leader"},
		Env: []string{"D=" + k.dir}, Until: boottime()}})
	if f := k.next(func(p report) bool { return p.Failed != nil }).Failed; !f.Late || f.Fatal {
		t.Errorf("%+v", f)
	}
	k.send(command{Start: &startCommand{ID: 2, Path: k.dir + "/nosuch", Args: []string{"x"}, Until: boottime() + 10*patience}})
	if f := k.next(func(p report) bool { return p.Failed != nil }).Failed; f.Late || !f.Fatal || !strings.Contains(f.Error, "no such file") {
		t.Errorf("%+v", f)
	}
	if _, err := os.Stat(k.dir + "/leader"); err == nil {
		t.Error("it was started all the same")
	}
}

// What a process leaves behind is told of as its end, and asked to stop as it is; only
// when all is gone, the child is.
func TestWatchdogCountsWhatIsLeftBehind(t *testing.T) {
	k := newKennel(t)
	id, _ := k.start(family+"exit 0", 10*patience) // or its end would come by itself
	pids := k.family()
	k.exited(id)
	k.send(command{Term: id, Number: 1})
	k.next(func(p report) bool {
		if p.Gone != 0 {
			t.Fatal("gone though two processes run")
		}
		return p.Number == 1
	})
	for _, pid := range pids {
		if !running(pid) {
			t.Errorf("process %d does not ignore SIGTERM", pid)
		}
	}
	k.send(command{Kill: id})
	k.gone(id)
	for _, pid := range pids {
		if running(pid) {
			t.Errorf("process %d is left", pid)
		}
	}
}

// A process that was seen below a child is counted as its own when nothing shows it any
// more: not its group, its parents or a mark.
func TestWatchdogRemembersWhoseAProcessWas(t *testing.T) {
	k := newKennel(t)
	id, _ := k.start(`setsid `+unmarkLimit+` env -i PATH="$PATH" sh -c "trap '' TERM; echo \$\$ >$D/stray; while :; do sleep 1; done" & `+forever, 10*patience)
	k.pid("leader")
	stray := k.pid("stray")
	k.send(command{Term: id, Number: 1})
	for n := range uint64(2) { // it has looked by the second answer
		k.send(command{Number: n + 2})
		k.next(func(p report) bool { return p.Number == n+2 })
	}
	k.send(command{Kill: id})
	k.gone(id)
	if running(stray) {
		t.Error("it runs on")
	}
}

// A process that su has started has no mark, and only its parent leads to the child. That parent dies at the first signal.
func TestWatchdogLooksBeforeItEndsAParent(t *testing.T) {
	for round := range 20 {
		k := newKennel(t)
		id, _ := k.start(`setsid `+unmarkLimit+` env -i A=b sh -c "echo \$\$ >$D/stray; exec /bin/sleep 1000" & `+sleeper, 10*patience)
		stray := k.pid("stray")
		k.send([]command{{Term: id}, {Kill: id}, {Until: map[uint64]time.Duration{id: 1}}}[round%3])
		k.gone(id)
		if running(stray) {
			t.Fatalf("round %d: it runs on", round)
		}
	}
}

// SIGTERM reaches all processes of a child, also the one that left its group.
func TestWatchdogAsksAllToStop(t *testing.T) {
	k := newKennel(t)
	id, _ := k.start(`sh -c 'trap "echo \$\$ >$D/asked1; exit" TERM; echo $$ >$D/grandchild; while :; do sleep 0.01; done' &
		setsid sh -c 'trap "echo \$\$ >$D/asked2; exit" TERM; echo $$ >$D/stray; while :; do sleep 0.01; done' &
		trap "wait" TERM; echo $$ >$D/leader; while :; do sleep 0.01; done`, 10*patience)
	k.family()
	k.pid("leader")
	k.send(command{Term: id})
	k.pid("asked1")
	k.pid("asked2")
	k.send(command{Kill: id})
	k.gone(id)
}

// When the pipe closes, whoever held it, everything is killed.
func TestWatchdogKillsAllWhenLeftAlone(t *testing.T) {
	k := newKennel(t)
	_, one := k.start(family+forever, 10*patience)
	_, two := k.start("while :; do sleep 1; done", 10*patience)
	pids := append(k.family(), one, two)
	if err := k.close(); err != nil {
		t.Error(err)
	}
	for _, pid := range pids {
		if running(pid) {
			t.Errorf("process %d is left", pid)
		}
	}
}

// Nothing is left either when the watchdog is stopped and has to be killed.
func TestNothingIsLeftOfAStoppedWatchdog(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	k := newKennel(t)
	_, pid := k.start(family+forever, 10*patience)
	pids := append(k.family(), pid)
	if err := k.cmd.Process.Signal(unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	k.closing = usualLimits().closing
	if err := k.close(); err != nil {
		t.Error(err)
	}
	for _, pid := range pids {
		if running(pid) {
			t.Errorf("process %d is left", pid)
		}
	}
}

// A child that is stopped, as by SIGSTOP, is asked and killed like any other.
func TestWatchdogEndsStoppedChildren(t *testing.T) {
	k := newKennel(t)
	id, pid := k.start("trap 'exit 7' TERM; echo $$ >$D/leader; while :; do sleep 0.01; done", 10*patience)
	k.pid("leader")
	if err := unix.Kill(pid, unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	k.send(command{Term: id})
	if e := k.exited(id); e.Failure != "exit status 7" {
		t.Errorf("%+v", e)
	}
	k.gone(id)
}

// When the watchdog is killed, so are the children; what had left them is found.
func TestWatchdogDoesNotOutliveItsChildren(t *testing.T) {
	k := newKennel(t)
	_, pid := k.start(family+forever, 10*patience)
	strays := k.family()
	k.kill()
	for range k.reports {
	}
	<-k.ended
	await(t, pid)
	if err := sweep(); err != nil {
		t.Fatal(err)
	}
	for _, pid := range strays {
		if running(pid) {
			t.Errorf("process %d is left", pid)
		}
	}
}

// Signals for the whole service are the first process's business, and what a child
// inherits is as usual: nothing is ignored or blocked.
func TestWatchdogIsNotStoppedBySignals(t *testing.T) {
	k := newKennel(t)
	k.send(command{Number: 1})
	k.next(func(p report) bool { return p.Number == 1 }) // it is ready
	for _, sig := range []unix.Signal{unix.SIGTERM, unix.SIGINT, unix.SIGHUP, unix.SIGPIPE} {
		if err := k.cmd.Process.Signal(sig); err != nil {
			t.Fatal(err)
		}
	}
	id, _ := k.start(`cat /proc/self/status >$D/status; ls -l /proc/$$/fd >$D/files; ps -o pgid= -p $$ | tr -d ' ' >$D/group; echo $$ >$D/leader`, 10*patience)
	k.gone(id)
	status, err := os.ReadFile(k.dir + "/status")
	if err != nil {
		t.Fatal(err)
	}
	// GNU make starts commands with the C library's private signals 32 and 33 ignored. All
	// descendants inherit that, and Go has no way to reset it.
	own, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	var ignored uint64
	_, line, _ := strings.Cut(string(own), "SigIgn:")
	if _, err := fmt.Sscanf(line, "%x", &ignored); err != nil {
		t.Fatal(err)
	}
	for mask, want := range map[string]uint64{"SigBlk": 0, "SigIgn": ignored & (1<<31 | 1<<32)} {
		if !strings.Contains(string(status), fmt.Sprintf("%s:\t%016x\n", mask, want)) {
			t.Errorf("%s is not %x: %s", mask, want, status)
		}
	}
	files, err := os.ReadFile(k.dir + "/files")
	if err != nil {
		t.Fatal(err)
	}
	for _, fd := range []int{commandsFD, reportsFD} {
		pipe, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", k.cmd.Process.Pid, fd))
		if err != nil {
			t.Fatal(err)
		}
		if strings.Contains(string(files), pipe) {
			t.Errorf("the child holds the watchdog's %s: %s", pipe, files)
		}
	}
	if k.pid("group") != k.pid("leader") {
		t.Error("the child has no process group of its own")
	}
}

// Lines that are copied come whole, with their prefix, also the last one without end.
func TestWatchdogCopiesLines(t *testing.T) {
	dir := t.TempDir()
	out, err := os.Create(dir + "/out")
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	k := newKennelWith(t, Config{Watchdog: watchdogCommand(), Stdout: out, Stderr: out})
	const n = 20
	for i := range n {
		k.send(command{Start: &startCommand{ID: uint64(i + 1), Path: "/bin/sh", Prefix: fmt.Sprintf("p%d ", i), Until: boottime() + 10*patience,
			Args: []string{"sh", "-c", "for i in 1 2 3; do echo line $i; echo error $i >&2; done; printf end"}}})
	}
	for range n {
		k.next(func(p report) bool { return p.Gone != 0 })
	}
	want := map[string]bool{}
	for i := range n {
		want[fmt.Sprintf("p%d end", i)] = true
		for j := 1; j <= 3; j++ {
			want[fmt.Sprintf("p%d line %d", i, j)] = true
			want[fmt.Sprintf("p%d error %d", i, j)] = true
		}
	}
	var text []byte
	wait.Until(t, "all lines", func() bool {
		text, _ = os.ReadFile(dir + "/out")
		return strings.Count(string(text), "\n") >= len(want)
	})
	if err := k.close(); err != nil {
		t.Error(err)
	}
	for _, line := range strings.Split(strings.TrimSuffix(string(text), "\n"), "\n") {
		if !want[line] {
			t.Errorf("line %q", line)
		}
		delete(want, line)
	}
	if len(want) > 0 {
		t.Errorf("%d lines did not come", len(want))
	}
}

// Go keeps its first thread only during init.
func init() {
	if len(os.Args) < 3 || os.Args[1] != "disguise" {
		return
	}
	ready := func() {
		if err := os.WriteFile(os.Args[3], fmt.Appendln(nil, os.Getpid()), 0o600); err != nil {
			panic(err)
		}
		time.Sleep(10 * patience)
		os.Exit(1)
	}
	switch os.Args[2] {
	case "writer":
		writeRetitled(os.Args[3])
	case "title":
		overwriteEnvironment()
	case "thread":
		go func() {
			for p := (process{}); p.state != 'Z'; time.Sleep(time.Millisecond) {
				p, _ = readProcess(os.Getpid())
			}
			ready()
		}()
		_, _, _ = unix.Syscall(unix.SYS_EXIT, 0, 0, 0) // ends this thread, as pthread_exit does
	}
	ready()
}

// overwriteEnvironment does what a program does that sets a long title for ps.
func overwriteEnvironment() {
	stat, _ := os.ReadFile("/proc/self/stat") // the write fails without it
	fields := strings.Fields(string(stat))
	start, _ := strconv.ParseInt(fields[49], 10, 64)
	end, _ := strconv.ParseInt(fields[50], 10, 64)
	memory, err := os.OpenFile("/proc/self/mem", os.O_WRONLY, 0)
	if err == nil {
		_, err = memory.WriteAt([]byte(strings.Repeat(" ", int(end-start))), start)
	}
	if err != nil {
		panic(err)
	}
}

// disguised returns a script that leaves the test binary behind without group, session or parent. That
// process writes its pid to the file "stray". wrapper is a command that starts it.
func disguised(t *testing.T, wrapper, disguise string) string {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf(`(setsid %s '%s' disguise %s $D/stray &); echo $$ >$D/leader; `, wrapper, self, disguise)
}

// hasThreads does not rely on process.dead.
func hasThreads(pid int) bool {
	stats, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid)) // the pattern is valid
	return slices.ContainsFunc(stats, func(name string) bool {
		stat, err := os.ReadFile(name)
		return err == nil && !strings.Contains(string(stat), ") Z ") && !strings.Contains(string(stat), ") X ")
	})
}

func TestWatchdogEndsADisguisedProcessWithItsChild(t *testing.T) {
	for name, c := range map[string]struct{ wrapper, disguise string }{
		"a title":                   {"", "title"},
		"no environment":            {"env -i", "none"},
		"another environment":       {"env -i A=b", "none"},
		"no first thread":           {"", "thread"},
		"another limit for locks":   {unmarkLimit, "none"},
		"no mark but its parent's":  {`sh -c '"$@"; exit' sh ` + unmarked, "none"},
		"the mark of another child": {"env " + childVariable + "=$PPID-1", "none"},
	} {
		for _, asked := range []bool{true, false} {
			t.Run(fmt.Sprint(name, " asked ", asked), func(t *testing.T) {
				k := newKennel(t)
				_, neighbour := k.start(sleeper, 10*patience)
				id, _ := k.start(disguised(t, c.wrapper, c.disguise)+sleeper, 10*patience)
				k.pid("leader")
				stray := k.pid("stray")
				t.Cleanup(func() { _ = unix.Kill(stray, unix.SIGKILL) }) // or the watchdog of a failed test may never end
				if asked {
					k.send(command{Term: id})
				} else {
					k.send(command{Kill: id})
				}
				k.next(func(p report) bool {
					if p.Entangled != nil {
						t.Errorf("not traced: %+v", p.Entangled)
					}
					return p.Gone == id
				})
				if hasThreads(stray) || !running(neighbour) {
					t.Errorf("the stray runs: %t; the other child runs: %t", hasThreads(stray), running(neighbour))
				}
			})
		}
	}
}

func TestWatchdogEndsAProcessWithoutItsFirstThreadWhenLeftAlone(t *testing.T) {
	k := newKennel(t)
	k.start(disguised(t, "", "thread")+sleeper, 10*patience)
	stray := k.pid("stray")
	if err := k.close(); err != nil || hasThreads(stray) {
		t.Errorf("the stray runs: %t; error %v", hasThreads(stray), err)
	}
}

// unmarkLimit is a command that starts another without the mark in its limits.
const unmarkLimit = "prlimit --locks=1000:"

// unmarked is a command that starts another without any mark.
const unmarked = unmarkLimit + " env -i"

// awaitNextTick waits until a new process gets a later start time than all before it.
func awaitNextTick(t *testing.T) {
	const tick = 10 * time.Millisecond
	next := boottime() + 2*tick
	wait.Until(t, "the next tick", func() bool { return boottime() > next })
}

// awaitAdoption waits until a process has lost its parents.
func (k *kennel) awaitAdoption(pid int) {
	k.t.Helper()
	wait.Until(k.t, "the adoption", func() bool {
		p, _ := readProcess(pid)
		return p.parent == k.cmd.Process.Pid
	})
}

// entangledUntil returns the children that are reported as entangled before one is gone, sorted.
func (k *kennel) entangledUntil(gone uint64) (ids []uint64) {
	k.t.Helper()
	k.next(func(p report) bool {
		if p.Entangled != nil {
			ids = append(ids, p.Entangled.ID)
		}
		return p.Gone == gone
	})
	slices.Sort(ids)
	return ids
}

// Of three children, the second starts a process that cannot be traced, and the third starts after that process.
func TestWatchdogEndsAnUntracedProcessWithTheFirstChildThatMayHaveStartedIt(t *testing.T) {
	for name, end := range map[string]func(id uint64) command{
		"asked":   func(id uint64) command { return command{Term: id} },
		"killed":  func(id uint64) command { return command{Kill: id} },
		"overdue": func(id uint64) command { return command{Until: map[uint64]time.Duration{id: 1}} },
	} {
		for first := range uint64(2) {
			t.Run(fmt.Sprint(name, " child ", first+1), func(t *testing.T) {
				k := newKennel(t)
				_, one := k.start(sleeper, 10*patience)
				_, two := k.start(disguised(t, unmarked, "none")+sleeper, 10*patience)
				stray := k.pid("stray")
				k.awaitAdoption(stray)
				awaitNextTick(t)
				young, _ := k.start(sleeper, 10*patience)
				_, younger := k.start(sleeper, 10*patience)
				k.send(end(young))
				if ids := k.entangledUntil(young); len(ids) > 0 || !running(stray) {
					t.Errorf("a child that cannot have started it has entangled %v; the stray runs: %t", ids, running(stray))
				}
				k.send(end(first + 1))
				if ids := k.entangledUntil(first + 1); !slices.Equal(ids, []uint64{1, 2}) || running(stray) {
					t.Errorf("entangled: %v; the stray runs: %t", ids, running(stray))
				}
				await(t, one, two)
				if !running(younger) {
					t.Error("a child was ended that cannot have started it")
				}
			})
		}
	}
}

// startBatch starts a command that has its whole input.
func (k *kennel) startBatch(script string) uint64 {
	k.t.Helper()
	k.ids++
	stdin, err := k.startWithInput(&startCommand{ID: k.ids, Path: "/bin/sh", Args: []string{"sh", "-c", script},
		Env: append(os.Environ(), "D="+k.dir), Until: boottime() + 10*patience}, nil, 0)
	if err != nil {
		k.t.Fatal(err)
	}
	k.t.Cleanup(stdin.close)
	k.next(func(p report) bool { return p.Started != nil && p.Started.ID == k.ids })
	return k.ids
}

func TestUntracedProcessWaitsForARunningBatch(t *testing.T) {
	k := newKennel(t)
	slow := k.startBatch(`while [ ! -e $D/finish ]; do sleep 0.01; done`)
	quick := k.startBatch(disguised(t, unmarked, "none") + `while [ ! -s $D/stray ]; do sleep 0.01; done`)
	if e := k.exited(quick); e.Left != 1 {
		t.Errorf("%+v", e)
	}
	k.send(command{Term: quick})
	for n := range uint64(2) { // it has looked by the second answer
		k.send(command{Number: n + 1})
		k.next(func(p report) bool {
			if p.Entangled != nil || p.Gone != 0 {
				t.Fatalf("%+v", p)
			}
			return p.Number == n+1
		})
	}
	stray := k.pid("stray")
	if err := os.WriteFile(k.dir+"/finish", nil, 0o600); err != nil || !running(stray) {
		t.Fatalf("the stray runs: %t; error %v", running(stray), err)
	}
	if e := k.exited(slow); e.Failure != "" {
		t.Errorf("%+v", e)
	}
	k.gone(quick)
	if running(stray) {
		t.Error("it runs on")
	}
}

// No process can get the mark in its limits under a hard limit.
func TestWatchdogEndsARetitledProcessUnderAHardLimitOfLocks(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	limited := slices.Concat([]string{"prlimit", "--locks=100000", self}, watchdogCommand()[1:])
	k := newKennelWith(t, Config{Watchdog: limited, Stdout: os.Stderr, Stderr: os.Stderr})
	id, _ := k.start(disguised(t, "", "title")+sleeper, 10*patience)
	stray := k.pid("stray")
	k.send(command{Term: id})
	k.gone(id)
	if running(stray) {
		t.Error("it runs on")
	}
}

// A process that ignores the stop signal gets it once, however often the watchdog looks.
func TestUntracedProcessGetsItsSignalOnce(t *testing.T) {
	k := newKennel(t)
	first, _ := k.start(forever, 10*patience)
	k.pid("leader")
	second, _ := k.start(`(setsid `+unmarked+` /bin/sh -c "trap 'echo 1 >>$D/asked' TERM; trap 'echo 1 >$D/done' USR1; echo \$\$ >$D/stray
		while :; do /bin/sleep 0.01; done" &); `+sleeper, 10*patience)
	stray := k.pid("stray")
	k.awaitAdoption(stray)
	k.send(command{Term: first})
	k.pid("asked")
	k.exited(second)
	for n := range uint64(2) { // it has looked by the second answer
		k.send(command{Number: n + 1})
		k.next(func(p report) bool { return p.Number == n+1 })
	}
	if err := unix.Kill(stray, unix.SIGUSR1); err != nil {
		t.Fatal(err)
	}
	k.pid("done")
	k.send(command{Kill: first})
	k.gone(second)
	if asked, _ := os.ReadFile(k.dir + "/asked"); string(asked) != "1\n" || running(stray) {
		t.Errorf("its signals: %q; it runs: %t", asked, running(stray))
	}
}

func TestWatchdogWaitsForAProcessThatItMayNotKillAndNamesIt(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("only root changes the user of a process")
	}
	if !isolate.Run(t, nil) {
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	weak := slices.Concat([]string{"setpriv", "--bounding-set", "-kill", self}, watchdogCommand()[1:])
	k := newKennelWith(t, Config{Watchdog: weak, Stdout: os.Stderr, Stderr: os.Stderr})
	id, _ := k.start(`(setsid setpriv --reuid 65534 `+unmarked+` /bin/sh -c 'echo $$; exec /bin/sleep 100' >$D/stray &); `+sleeper, 10*patience)
	stray, _ := readProcess(k.pid("stray"))
	defer stray.signal(unix.SIGKILL)
	k.send(command{Kill: id})
	if p := k.next(func(p report) bool { return p.Survivor != nil || p.Gone != 0 }); p.Survivor == nil || p.Survivor.PID != stray.pid {
		t.Fatalf("%+v", p)
	}
	stray.signal(unix.SIGKILL)
	k.gone(id)
}
