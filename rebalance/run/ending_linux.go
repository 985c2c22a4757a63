package run

import (
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/rebalance/membership"
)

// This file ends all processes of a child, and finds out when none is left.

// The pause between scans for an ending child's processes doubles between these bounds. It
// starts short, because most children end at once.
const (
	minLookPause = 2 * time.Millisecond
	maxLookPause = 100 * time.Millisecond
)

// lookAfter scans for the processes of ending children, if a scan is due. It signals those of the children that
// are asked, kills those of dying children, and reaps each child that has none left.
func (w *watchdog) lookAfter(now time.Duration) error {
	ending, entangled, jobsLeft := len(w.asked) > 0, false, false
	for _, c := range w.children {
		ending = ending || c.exited || c.dying || c.jobsLeft
		jobsLeft = jobsLeft || c.jobsLeft
		entangled = entangled || c.entangled
	}
	if !entangled {
		clear(w.signaled)
	}
	if !ending {
		w.look, w.pause = 0, 0
		return nil
	}
	if len(w.asked) == 0 && w.pause != 0 && now < w.look {
		return nil
	}
	if jobsLeft {
		w.noteExits() // no signal tells of a job that calls setsid
	}
	w.pause = pause.Backoff{Min: minLookPause, Max: maxLookPause}.After(w.pause)
	w.look = now + w.pause
	s, err := w.findOrphans()
	if err != nil {
		return err
	}
	own, shared, occupied := s.byOrigin()
	// The children learn of their end first, so that none misses its helper while it still works.
	shared = slices.DeleteFunc(shared, func(o orphan) bool { return !w.entangle(o, own) })
	for _, c := range w.asked {
		w.signalChild(c, w.processesOf(c, s, own[c]))
	}
	w.asked = nil
	for _, o := range shared {
		w.endShared(o, s.tree(o.process), now)
	}
	for _, c := range w.children {
		switch {
		case c.exited && !occupied[c]:
			w.reap(c)
		case c.dying:
			processes := w.processesOf(c, s, own[c])
			_ = unix.Kill(-c.pid, unix.SIGKILL)
			w.kill(c, processes, now)
		}
	}
	return nil
}

// byOrigin returns the live orphans of each child, and the live ones that several children may have started.
// occupied has the children that may still have a process besides their own.
func (s scan) byOrigin() (own map[*watched][]process, shared []orphan, occupied map[*watched]bool) {
	own, occupied = map[*watched][]process{}, map[*watched]bool{}
	for _, o := range s.orphans {
		for _, c := range o.origins {
			occupied[c] = true
		}
		switch {
		case o.dead():
		case len(o.origins) == 1:
			own[o.origins[0]] = append(own[o.origins[0]], o.process)
		default:
			shared = append(shared, o)
		}
	}
	return own, shared, occupied
}

// findLeft returns the processes that an exited child has left behind, and whether it certainly has none.
func (w *watchdog) findLeft(c *watched) (left []process, none bool) {
	s, err := w.findOrphans()
	none = err == nil // lookAfter meets the same error
	for _, o := range s.orphans {
		if slices.Contains(o.origins, c) {
			left = append(left, s.tree(o.process)...)
			if o.dead() { // it may have passed its work to a process that the scan has missed
				left = append(left, o.process)
			}
			none = false
		}
	}
	return left, none
}

// awaitJobs reports whether a batch's command has left a job, and names one that runs for long. A job is a process that
// has not called setsid. It need not be in the command's own process group, because timeout and a shell with job control
// make further groups. A daemon has a session of its own, and so stalls nothing.
func (w *watchdog) awaitJobs(c *watched, left []process) bool {
	i := slices.IndexFunc(left, func(p process) bool {
		if p.hidden() {
			p.session, _ = unix.Getsid(p.pid) // a process that is gone has none
		}
		return p.session == w.session
	})
	switch now := boottime(); {
	case i < 0:
		return false
	case !c.jobsLeft:
		c.jobsLeft, c.complainAt = true, now+membership.WarnAfter
	case now >= c.complainAt:
		c.complainAt = now + membership.DefaultComplaintPause
		w.reports.send(report{Job: &processReport{ID: c.id, PID: left[i].pid, Name: left[i].name}})
	}
	return true
}

// processesOf returns the live processes below a child's own process and its orphans, and remembers them.
func (w *watchdog) processesOf(c *watched, s scan, orphans []process) (all []process) {
	if !c.exited {
		leader, _ := readProcess(c.pid)
		all = s.tree(leader)
	}
	for _, root := range orphans {
		all = append(all, s.tree(root)...)
	}
	w.remember(c, all)
	return all
}

// signalChild sends a child's stop signal to its process group, and to those of its processes that have left the group.
func (w *watchdog) signalChild(c *watched, processes []process) {
	if w.children[c.id] != c {
		return // it was reaped in this turn, and its pid is free
	}
	_ = unix.Kill(-c.pid, c.signal)
	if !c.dying {
		_ = unix.Kill(-c.pid, unix.SIGCONT) // a stopped process would not handle the signal
	}
	for _, p := range processes {
		if p.group != c.pid {
			p.signal(c.signal)
		}
	}
}

// kill kills processes of a dying child, and names one if that has not helped for long.
func (w *watchdog) kill(c *watched, processes []process, now time.Duration) {
	for _, p := range processes {
		p.signal(unix.SIGKILL)
	}
	if len(processes) > 0 && now >= c.complainAt {
		c.complainAt = now + membership.DefaultComplaintPause
		w.reports.send(report{Survivor: &processReport{ID: c.id, PID: processes[0].pid, Name: processes[0].name}})
	}
}

// entangle reports whether an orphan of several possible children must end now. It ends with the first of them, and
// the others end in the same way, because any of them may depend on it.
func (w *watchdog) entangle(o orphan, own map[*watched][]process) bool {
	var killed, due, batchRuns bool
	for _, c := range o.origins {
		killed = killed || c.dying
		due = due || slices.Contains(w.asked, c) || c.exited && len(own[c]) == 0
		batchRuns = batchRuns || c.input != nil && !c.exited
	}
	// The command of a batch gets no signal, and most end soon. So the orphan waits for them until its grace is over.
	if !killed && (!due || batchRuns) {
		return false
	}
	for _, c := range o.origins {
		if !c.entangled {
			c.entangled = true
			w.reports.send(report{Entangled: &processReport{ID: c.id, PID: o.pid, Name: o.name}})
		}
		if !killed {
			w.askToStop(c)
		} else if !c.dying {
			w.condemn(c)
		}
	}
	return true
}

// endShared signals or kills the processes below an orphan that has entangled its possible children.
func (w *watchdog) endShared(o orphan, processes []process, now time.Duration) {
	if i := slices.IndexFunc(o.origins, (*watched).isDying); i >= 0 {
		w.kill(o.origins[i], processes, now)
		return
	}
	if w.signaled[o.identity] {
		return // many programs take a second signal as the order to exit at once
	}
	for _, p := range processes {
		if !w.signaled[p.identity] {
			w.signaled[p.identity] = true
			p.signal(o.origins[0].signal)
		}
	}
}
