package run

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// This file traces the watchdog's descendants to its children. Each one descends either from a child's own process, or from
// an orphan that the watchdog has adopted. So only the orphans need tracing, and their descendants belong where they do.
//
// An orphan that has left its child's process group has two marks left. One is the variable childVariable. But /proc shows only
// the memory that held the environment at the exec, which a program overwrites when it sets its title for ps. So the first mark is
// the soft RLIMIT_LOCKS: the kernel ignores that limit, descendants inherit it, and everybody may read it.
// An orphan without a mark counts for every child that may have started it.

// idBits is the part of a limitMark that has the child's id. It lasts for 30 years of 1,000 children a second.
const idBits = 40

// limitMark returns the limit of a child. It has the watchdog's pid too, since a child may run another watchdog.
func limitMark(id uint64) uint64 { return uint64(os.Getpid())<<idBits | id }

// withLimitMark calls fork with the limit that its child is to inherit. If the hard limit forbids that, the
// child has only the mark in its environment.
func withLimitMark(id uint64, fork func()) {
	var own unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_LOCKS, &own) == nil && unix.Setrlimit(unix.RLIMIT_LOCKS, &unix.Rlimit{Cur: limitMark(id), Max: own.Max}) == nil {
		// This watchdog may itself descend from a child of another. A former limit can always be set again.
		defer func() { _ = unix.Setrlimit(unix.RLIMIT_LOCKS, &own) }()
	}
	fork()
}

// limitMarkOf returns the child whose limit a process has, or 0.
func limitMarkOf(pid int) (id uint64) {
	data, _ := os.ReadFile(fmt.Sprintf("/proc/%d/limits", pid)) // a process that is gone has no mark
	_, rest, _ := bytes.Cut(data, []byte("Max file locks"))
	var soft uint64
	if _, err := fmt.Sscan(string(rest), &soft); err != nil || soft>>idBits != uint64(os.Getpid()) {
		return 0
	}
	return soft - limitMark(0)
}

// variableMarkOf returns the child whose variable a process has, or 0.
func variableMarkOf(pid int) (id uint64) {
	data, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // that of another user is not readable
	prefix := fmt.Sprintf("%s=%d-", childVariable, os.Getpid())
	for v := range strings.SplitSeq(string(data), "\x00") {
		if text, ok := strings.CutPrefix(v, prefix); ok {
			id, _ = strconv.ParseUint(text, 10, 64)
			break
		}
	}
	return id
}

// An orphan is a process that the watchdog has adopted. It may be dead, and its descendants may have lived on.
type orphan struct {
	process
	// origins has the child that has started it or, if that is unknown, all that may have.
	origins []*watched
}

// A scan has the orphans at one moment. The watchdog alone reaps them, and not during a scan, so
// each descendant that lived at the scan's start had one of these orphans, or a child's own process, above it.
// A child that had exited before, and is the origin of none, thus has no process left.
type scan struct {
	lineage
	orphans []orphan
}

// maxScans bounds how often findOrphans scans again.
const maxScans = 3

// findOrphans scans for orphans. A dead one may have passed its children to the watchdog too late for the scan,
// so findOrphans reaps it and scans again, and finally returns it with the others.
func (w *watchdog) findOrphans() (s scan, err error) {
	for range maxScans {
		if s, err = w.scanOnce(); err != nil {
			return s, fmt.Errorf("look for processes of children: %w", err)
		}
		complete := true
		for _, o := range s.orphans {
			if o.dead() || o.hidden() {
				complete = false
				reapProcess(o.pid)
			}
		}
		if complete {
			break
		}
	}
	return s, nil
}

func (w *watchdog) scanOnce() (s scan, err error) {
	if s.lineage, err = w.openLineage(); err != nil {
		return s, err
	}
	pids, err := s.lineage(os.Getpid())
	if err != nil {
		return s, err
	}
	traced := map[identity][]*watched{}
	for _, pid := range slices.Backward(pids) { // the newest first, before it hands over to another
		if w.leaders[pid] != nil {
			continue
		}
		p, _ := readProcess(pid)
		o := orphan{p, w.originsOf(p)}
		doomed := slices.ContainsFunc(o.origins, (*watched).isDying)
		if doomed {
			_ = unix.Kill(pid, unix.SIGSTOP) // the pid stays this process's until the watchdog reaps it
		}
		// Any other orphan may show its variable later, since a process has no environment during an exec.
		if (doomed || len(o.origins) == 1) && !p.hidden() {
			traced[p.identity] = o.origins
		}
		s.orphans = append(s.orphans, o)
	}
	w.traced = traced
	return s, nil
}

// originsOf returns the children that may have started an orphan.
func (w *watchdog) originsOf(p process) []*watched {
	if origins := w.traced[p.identity]; origins != nil {
		return origins
	}
	if c := w.trace(p); c != nil {
		return []*watched{c}
	}
	return w.startedBefore(p)
}

// trace returns the child that has started an orphan, or nil if nothing shows that.
func (w *watchdog) trace(p process) *watched {
	if c := cmp.Or(w.children[limitMarkOf(p.pid)], w.leaders[p.group]); c != nil {
		return c
	}
	for _, c := range w.children {
		if c.seen[p.identity] || c.families[w.familyOf(p)] {
			return c
		}
	}
	return w.children[variableMarkOf(p.pid)]
}

// familyOf returns the session of a process, whose members all descend from one process. The children share the
// watchdog's session, so there it returns the process group.
func (w *watchdog) familyOf(p process) int {
	if p.session == w.session {
		return p.group
	}
	return p.session
}

// remember notes the processes of a child before they get a signal. Their parents may then die, and with them the only trace.
func (w *watchdog) remember(c *watched, processes []process) {
	c.seen, c.families = map[identity]bool{}, map[int]bool{}
	for _, p := range processes {
		if !p.hidden() {
			c.seen[p.identity], c.families[w.familyOf(p)] = true, true
		}
	}
}

// startedBefore returns the children that may have started a process.
func (w *watchdog) startedBefore(p process) (origins []*watched) {
	for _, c := range w.children {
		if c.start == 0 {
			leader, _ := readProcess(c.pid) // only now, since that would slow down each batch
			c.start = leader.start
		}
		if c.start <= p.start || p.hidden() {
			origins = append(origins, c)
		}
	}
	return origins
}
