package run

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// process holds fields of /proc/<pid>/stat.
type process struct {
	identity
	parent, group, session int
	threads                int
	state                  byte
	name                   string
}

// An identity distinguishes a process from a later one with the same pid.
type identity struct {
	pid   int
	start uint64 // in ticks since the boot
}

// dead reports whether the process has exited and only waits to be reaped. The state is that of the first
// thread, which may end and leave the work to others.
func (p process) dead() bool { return (p.state == 'Z' || p.state == 'X') && p.threads <= 1 }

// hidden reports whether only the pid is known, as with a /proc that shows no processes of other users.
func (p process) hidden() bool { return p.state == 0 }

// readProcess reports false if the process no longer exists, or /proc hides it.
func readProcess(pid int) (p process, ok bool) {
	p.pid = pid
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return p, false
	}
	// The name, in parentheses, may hold anything.
	from, to := bytes.IndexByte(data, '(')+1, bytes.LastIndexByte(data, ')')
	rest := bytes.Fields(data[to+1:])
	if len(rest) < 20 || to < from {
		return p, false
	}
	p.name, p.state = string(data[from:to]), rest[0][0]
	p.parent, _ = strconv.Atoi(string(rest[1]))
	p.group, _ = strconv.Atoi(string(rest[2]))
	p.session, _ = strconv.Atoi(string(rest[3]))
	p.threads, _ = strconv.Atoi(string(rest[17]))
	p.start, _ = strconv.ParseUint(string(rest[19]), 10, 64)
	return p, true
}

// checkProc refuses a /proc whose pids are not those of this process's namespace, because they would name other processes.
func checkProc() error {
	self, err := os.Readlink("/proc/self")
	if err != nil {
		return fmt.Errorf("children are followed through /proc, which must be mounted: %w", err)
	}
	if self != strconv.Itoa(os.Getpid()) {
		return errors.New("children are followed through /proc, but that belongs to another pid namespace; mount it again, as unshare --mount-proc does")
	}
	return nil
}

// A lineage lists the children of a process, including those that wait to be reaped. The list has each process that
// is a child from before the lineage was opened until the list is complete, provided that the parent reaps none meanwhile.
type lineage func(pid int) ([]int, error)

// openLineage returns the cheapest lineage that the kernel offers.
func openLineage() (lineage, error) {
	if _, err := os.Stat(fmt.Sprintf("/proc/self/task/%d/children", os.Getpid())); errors.Is(err, fs.ErrNotExist) {
		return readAllParents()
	}
	return readChildren, nil
}

// readChildren is the lineage of a kernel that lists each thread's children.
func readChildren(pid int) (children []int, _ error) {
	threads, err := readNumbers(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return nil, err
	}
	for _, thread := range threads {
		data, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, thread))
		ended := errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH)
		if err != nil && !ended {
			return nil, err
		}
		for field := range bytes.FieldsSeq(data) {
			child, _ := strconv.Atoi(string(field))
			children = append(children, child)
		}
	}
	return children, nil
}

// parentPasses is how often readAllParents lists the processes. A process that keeps handing over to a new one
// outruns a pass through all processes, so the later passes read only those that have appeared meanwhile.
const parentPasses = 3

// readAllParents returns the lineage of any other kernel, for which it reads all processes of the machine.
func readAllParents() (lineage, error) {
	children, listed := map[int][]int{}, map[int]bool{}
	for range parentPasses {
		pids, err := readNumbers("/proc")
		if err != nil {
			return nil, err
		}
		for _, pid := range pids {
			if listed[pid] {
				continue
			}
			listed[pid] = true
			if p, ok := readProcess(pid); ok {
				children[p.parent] = append(children[p.parent], pid)
			}
		}
	}
	return func(pid int) ([]int, error) { return children[pid], nil }, nil
}

// readNumbers returns the names in a directory that are numbers.
func readNumbers(path string) (numbers []int, _ error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	for _, name := range names {
		if n, err := strconv.Atoi(name); err == nil {
			numbers = append(numbers, n)
		}
	}
	return numbers, err
}

// tree returns the live processes among root and its descendants. It may miss those that fork or exit meanwhile,
// so it serves to send signals, and proves nothing.
func (l lineage) tree(root process) []process {
	all := []process{root}
	for i := 0; i < len(all); i++ {
		parent := all[i].pid
		children, _ := l(parent) // a process that is gone has none
		for _, pid := range children {
			// The pid may belong to a stranger by now.
			if p, ok := readProcess(pid); ok && p.parent == parent {
				all = append(all, p)
			}
		}
	}
	return slices.DeleteFunc(all, process.dead)
}

// signal sends sig to the process, and never to a later one with the same pid. A process that survives is found by the next scan.
func (p process) signal(sig unix.Signal) {
	if p.hidden() { // only a child of this process is known without /proc, and its pid lasts until it is reaped
		_ = unix.Kill(p.pid, sig)
		return
	}
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err == nil {
		defer unix.Close(fd)
	}
	switch now, ok := readProcess(p.pid); {
	case !ok || now.identity != p.identity:
	case err == nil:
		_ = unix.PidfdSendSignal(fd, sig, nil, 0)
	default: // an old kernel, or a filter of system calls
		_ = unix.Kill(p.pid, sig)
	}
}

// reapProcess forgets a child of this process, if it has exited.
func reapProcess(pid int) { _, _ = unix.Wait4(pid, nil, unix.WNOHANG|unix.WALL, nil) }

// maxSignal is SIGRTMAX.
const maxSignal = 64

// checkStopSignal refuses what cannot be Config.StopSignal.
func checkStopSignal(sig unix.Signal) error {
	switch {
	case sig < 0 || sig > maxSignal:
		return fmt.Errorf("stop signal %d: want 1 to %d", sig, maxSignal)
	case sig == unix.SIGSTOP || sig == unix.SIGCONT:
		return fmt.Errorf("stop signal %s ends no process", unix.SignalName(sig))
	}
	return nil
}

// becomeSubreaper makes this process the parent of its orphaned descendants.
func becomeSubreaper() error {
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("become a subreaper: %w", err)
	}
	return nil
}

// boottime reads a clock that, like a lease, keeps running while the machine is suspended.
func boottime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic("CLOCK_BOOTTIME: " + err.Error()) // it is in every kernel that Go runs on
	}
	return time.Duration(ts.Nano())
}

// sweepPause is the pause between two scans for killed processes.
const sweepPause = 5 * time.Millisecond

// sweep kills all descendants of this process, and returns when none is left. Only the kernel can tell that,
// because a scan misses a process whose parent forks and exits meanwhile.
func sweep() error {
	for {
		var info unix.Siginfo
		if err := unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, nil); errors.Is(err, unix.ECHILD) {
			return nil
		}
		l, err := openLineage()
		var children []int
		if err == nil {
			children, err = l(os.Getpid())
		}
		if err != nil {
			return fmt.Errorf("look for processes left behind: %w", err)
		}
		for _, pid := range slices.Backward(children) {
			if root, _ := readProcess(pid); root.hidden() || root.parent == os.Getpid() {
				root.signal(unix.SIGSTOP) // or it may hand over to a new process while its tree is read
				for _, p := range l.tree(root) {
					p.signal(unix.SIGKILL)
				}
			}
			reapProcess(pid)
		}
		time.Sleep(sweepPause)
	}
}
