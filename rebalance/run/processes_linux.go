package run

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// process holds fields of /proc/<pid>/stat. start distinguishes the process from a later one
// with the same pid.
type process struct {
	pid, parent, group int
	threads            int
	state              byte
	name, start        string
}

// dead reports whether the process has exited and only waits to be reaped. The state is that of the first
// thread, which may end and leave the work to others.
func (p process) dead() bool { return (p.state == 'Z' || p.state == 'X') && p.threads <= 1 }

func (p process) key() string { return strconv.Itoa(p.pid) + " " + p.start }

// readProcess reports false if the process no longer exists.
func readProcess(pid int) (p process, ok bool) {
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
	p = process{pid: pid, name: string(data[from:to]), state: rest[0][0], start: string(rest[19])}
	p.parent, _ = strconv.Atoi(string(rest[1]))
	p.group, _ = strconv.Atoi(string(rest[2]))
	p.threads, _ = strconv.Atoi(string(rest[17]))
	return p, true
}

// descendants are the processes below this one, by their ids.
func descendants() (map[int]process, error) {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, err
	}
	all := make(map[int]process, len(names))
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		if p, ok := readProcess(pid); ok {
			all[pid] = p
		}
	}
	self := os.Getpid()
	below := map[int]process{}
	for pid, p := range all {
		// A parent may exit, and its pid be reused, while the list is read. That can form a
		// cycle, so bound the walk.
		for at, hops := p, 0; hops <= len(all); hops++ {
			if at.parent == self {
				below[pid] = p
				break
			}
			next, ok := all[at.parent]
			if !ok {
				break
			}
			at = next
		}
	}
	return below, nil
}

// countChildren returns the number of this process's children, including those that wait to be reaped. That is
// much cheaper than descendants, but not every kernel offers it. The caller must reap none meanwhile.
func countChildren() (n int, ok bool) {
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		return 0, false
	}
	for _, thread := range threads {
		data, err := os.ReadFile("/proc/self/task/" + thread.Name() + "/children")
		if err != nil {
			return 0, false
		}
		n += len(bytes.Fields(data))
	}
	return n, true
}

// signal sends sig to the process, and never to a later one with the same pid.
func (p process) signal(sig unix.Signal) {
	fd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		return
	}
	defer unix.Close(fd)
	if now, ok := readProcess(p.pid); ok && now.start == p.start {
		_ = unix.PidfdSendSignal(fd, sig, nil, 0) // a process that survives is found by the next scan
	}
}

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

// sweep kills all descendants of this process, and returns when none is left.
func sweep() error {
	for {
		below, err := descendants()
		if err != nil {
			return fmt.Errorf("look for processes left behind: %w", err)
		}
		if len(below) == 0 {
			return nil
		}
		for _, p := range below {
			if !p.dead() {
				p.signal(unix.SIGKILL)
			} else if p.parent == os.Getpid() {
				_, _ = unix.Wait4(p.pid, nil, unix.WNOHANG, nil)
			}
		}
		time.Sleep(sweepPause)
	}
}
