package run

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// This file traces each descendant of the watchdog to its child. A process that has left its group and lost
// its parents has two marks left. One is the variable childVariable. But /proc shows only the memory that held the
// environment at the exec, which a program overwrites when it sets its title for ps. So the first mark is
// the soft RLIMIT_LOCKS: the kernel ignores that limit, descendants inherit it, and everybody may read it.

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

// unclearLimit is how long an unmarked process with an empty environment keeps a child from being
// reported as gone. During exec a process has no environment for a moment, and shows its mark
// again afterwards. If it has none for longer, it was probably started without one.
const unclearLimit = 2 * time.Second

// find returns the live processes of each child: the members of its process group, their
// descendants, and processes with one of its marks. Those without a mark are listed under 0, except
// that unclear has those with an empty environment, which may still show a mark.
func (w *watchdog) find() (left map[uint64][]process, unclear []process, err error) {
	below, err := descendants()
	if err != nil {
		return nil, nil, fmt.Errorf("look for processes of children: %w", err)
	}
	self := os.Getpid()
	groups := make(map[int]uint64, len(w.children))
	for _, p := range w.children {
		groups[p.pid] = p.id
	}
	marks := make(map[string]uint64, len(below))
	left = map[uint64][]process{}
	for _, p := range below {
		if p.dead() {
			if _, ours := groups[p.pid]; !ours && p.parent == self {
				_, _ = unix.Wait4(p.pid, nil, unix.WNOHANG, nil)
			}
			continue
		}
		id, told := w.childOf(p, below, groups)
		if !told {
			unclear = append(unclear, p)
			continue
		}
		marks[p.key()] = id
		left[id] = append(left[id], p)
	}
	w.marks = marks
	return left, unclear, nil
}

// childOf returns the id of the child to which p belongs, or 0 if it is unknown; the final
// sweep kills such a process. told is false if p has an empty environment, and so may still
// show a mark.
func (w *watchdog) childOf(p process, below map[int]process, groups map[int]uint64) (id uint64, told bool) {
	for at, hops := p, 0; hops <= len(below); hops++ {
		if id := cmp.Or(groups[at.group], w.marks[at.key()]); id != 0 {
			return id, true
		}
		next, ok := below[at.parent]
		if !ok {
			break
		}
		at = next
	}
	if id := limitMarkOf(p.pid); id != 0 {
		return id, true
	}
	return markOf(p.pid)
}

// markOf reads the child's id from a process's environment. told is false if the environment
// is empty.
func markOf(pid int) (id uint64, told bool) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	if err != nil {
		return 0, true // the process is gone, or its environment is not readable
	}
	if len(data) == 0 {
		return 0, false
	}
	prefix := fmt.Sprintf("%s=%d-", childVariable, os.Getpid())
	for _, v := range strings.Split(string(data), "\x00") {
		if text, ok := strings.CutPrefix(v, prefix); ok {
			id, _ := strconv.ParseUint(text, 10, 64)
			return id, true
		}
	}
	return 0, true
}

// mayShow reports whether one of the processes is so new that it may still show a child's
// mark.
func (w *watchdog) mayShow(unclear []process, now time.Duration) bool {
	seen := make(map[string]time.Duration, len(unclear))
	young := false
	for _, p := range unclear {
		since, ok := w.unclear[p.key()]
		if !ok {
			since = now
		}
		seen[p.key()] = since
		young = young || now-since < w.limit
	}
	w.unclear = seen
	return young
}

// nameUntraced reports each process that shows no mark, and will show none, once. Nothing ends it before the final sweep.
func (w *watchdog) nameUntraced(unmarked, unclear []process, now time.Duration) {
	unclear = slices.DeleteFunc(unclear, func(p process) bool { return now-w.unclear[p.key()] < w.limit })
	named := map[string]bool{}
	for _, p := range slices.Concat(unmarked, unclear) {
		// A process that has ended during the scan shows no mark either.
		if again, ok := readProcess(p.pid); !ok || again.dead() {
			continue
		}
		if !w.named[p.key()] {
			w.reports.send(report{Untraced: &untracedReport{PID: p.pid, Name: p.name}})
		}
		named[p.key()] = true
	}
	w.named = named
}
