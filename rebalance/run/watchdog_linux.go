package run

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// The watchdog's ends of its pipes.
const (
	commandsFD = 3
	reportsFD  = 4
	pipesFD    = 5
)

// watchdog owns the children. One goroutine does all work that cannot block.
type watchdog struct {
	reports  *lines
	lease    registry.LeaseID // 0 or below for none
	children map[uint64]*watched
	leaders  map[int]*watched // the children by their pids
	session  int
	traced   map[identity][]*watched // the origins of the last scan's orphans, where they are final
	// signaled has the processes of several possible children that have got a stop signal.
	signaled    map[identity]bool
	openLineage func() (lineage, error)
	null        *os.File
	timerFD     int
	timer       *os.File // timerFD; unlike Go's timers, it runs while the machine is suspended
	pause       time.Duration
	look        time.Duration // the time of the next scan; 0 if no child is ending
	asked       []*watched    // are to get their signal in this turn
	copier      *copier
}

// watched is a child, from its start until all its processes have ended.
type watched struct {
	id      uint64
	pid     int // also its process group; not reused until the process is reaped
	until   time.Duration
	signal  unix.Signal   // asks it to stop
	notice  time.Duration // how long before until it is asked; 0 for never
	asked   bool          // gets its signal, or has got it
	exited  bool          // has exited, but is not reaped yet
	dying   bool          // all its processes must be killed
	overdue bool
	// jobsLeft is set while the process of a batch's command has exited with 0, and its jobs still run. The child does not count as exited then.
	jobsLeft bool
	// entangled is set once the child must end together with others, because any of them may have started a process.
	entangled  bool
	complainAt time.Duration // when its jobs, or the processes that have outlasted SIGKILL, are named next
	start      uint64        // that of its own process; 0 until it is needed
	// seen and families describe its processes when they were last looked for.
	seen     map[identity]bool
	families map[int]bool
	// input is the writing end of its stdin, which is closed at EndInput; nil for a child without input.
	input *os.File
}

// Watchdog is the main function of the watchdog process. It serves the process that started
// it until that process closes the pipe or dies, then kills the remaining children and
// returns. If the parent had not left its group, Watchdog finally calls revoke with the
// parent's lease, which frees the partitions without waiting for the lease to expire. Before
// it returns, it writes what it still has of the children's output.
//
// Call Watchdog from the main goroutine of a process that does nothing else.
func Watchdog(revoke func(registry.LeaseID) error) error { return guard(revoke, openLineage) }

// guard is Watchdog with openLineage as a parameter, for tests.
func guard(revoke func(registry.LeaseID) error, open func() (lineage, error)) error {
	// A child is killed when the thread that started it ends, so use a thread that lasts as
	// long as the process.
	runtime.LockOSThread()
	// A service manager signals all processes, but only the main process should react. Catch
	// the signals instead of ignoring them, because children inherit ignored signals.
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGINT, unix.SIGTERM, unix.SIGHUP, unix.SIGQUIT, unix.SIGPIPE)
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, unix.SIGCHLD)
	if err := becomeSubreaper(); err != nil {
		return err
	}
	w := &watchdog{reports: newLines(), children: map[uint64]*watched{}, leaders: map[int]*watched{},
		signaled: map[identity]bool{}, openLineage: open}
	var err error
	if w.session, err = unix.Getsid(0); err != nil {
		return fmt.Errorf("get the watchdog's session: %w", err)
	}
	if w.null, err = os.OpenFile(os.DevNull, os.O_RDWR, 0); err != nil {
		return err
	}
	defer w.null.Close()
	w.copier = newCopier(os.Stdout, os.Stderr, w.null)
	w.timerFD, err = unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return fmt.Errorf("make a timer: %w", err)
	}
	w.timer = os.NewFile(uintptr(w.timerFD), "timer")
	unix.CloseOnExec(commandsFD)
	unix.CloseOnExec(reportsFD)
	unix.CloseOnExec(pipesFD)
	reported := make(chan struct{})
	go func() { // in a goroutine, because the reader may be stopped
		defer close(reported)
		w.reports.run(os.NewFile(reportsFD, "reports"))
	}()
	commands := make(chan command, 1000)
	go readLines(os.NewFile(commandsFD, "commands"), commands, nil) // ends with the process
	err = w.serve(commands, exits)
	if err == nil && w.lease > 0 {
		err = revoke(w.lease)
	}
	if lost := w.copier.flush(func() { w.reports.send(report{}) }); lost != (lineCounts{}) {
		w.reports.send(report{Dropped: lost})
		w.reports.close()
		logqueue.AwaitReader(reported, func() int64 { return 0 })
	}
	return err
}

func (w *watchdog) serve(commands <-chan command, exits <-chan os.Signal) error {
	ticks := make(chan struct{})
	go w.tick(ticks)
	for {
		select {
		case c, ok := <-commands:
			if !ok {
				for _, p := range w.children {
					_ = unix.Kill(-p.pid, unix.SIGKILL) // the groups first; sweep finds the rest
				}
				return sweep()
			}
			w.obey(&c)
		case <-exits:
			w.collectExits()
		case <-ticks:
		}
		// So one scan of /proc serves many children that must stop, and no deadline is out of date.
		for range len(commands) {
			c := <-commands
			w.obey(&c)
		}
		if err := w.turn(boottime()); err != nil {
			return errors.Join(err, sweep())
		}
	}
}

// turn asks or kills children by their deadlines, scans for remaining processes and sets the
// timer.
func (w *watchdog) turn(now time.Duration) error {
	w.endOverdue(now)
	w.askBeforeDeadlines(now)
	return cmp.Or(w.lookAfter(now), w.setTimer())
}

// tick sends on ticks each time that the timer fires.
func (w *watchdog) tick(ticks chan<- struct{}) {
	for {
		if _, err := w.timer.Read(make([]byte, 8)); err != nil {
			return
		}
		ticks <- struct{}{}
	}
}

func (w *watchdog) obey(c *command) {
	if c.Start != nil {
		w.start(c.Start)
	}
	for id, until := range c.Until {
		if p := w.children[id]; p != nil {
			p.until = until
		}
	}
	if p := w.children[c.EndInput]; p != nil {
		p.input.Close()
	}
	if p := w.children[c.Term]; p != nil {
		w.askToStop(p)
	}
	if p := w.children[c.Kill]; p != nil {
		w.condemn(p)
	}
	if c.Lease != 0 {
		w.lease = c.Lease
	}
	if c.Finish {
		copied := w.copier.stdout.finish()
		go func() { // ends with the process at the latest
			<-copied
			w.reports.send(report{Copied: true})
		}()
	}
	if c.Number != 0 {
		w.reports.send(report{Number: c.Number, Dropped: w.copier.dropped()})
	}
}

// condemn halts a child's group at once, and has lookAfter kill it in the same turn. A parent that died before
// that scan could leave a process which nothing leads to the child.
func (w *watchdog) condemn(p *watched) {
	if !p.dying {
		p.dying, p.complainAt = true, boottime()+membership.WarnAfter
	}
	w.pause = 0
	_ = unix.Kill(-p.pid, unix.SIGSTOP)
}

// askToStop has lookAfter send a child its signal, but only once: many programs take a second one as the order to
// exit at once.
func (w *watchdog) askToStop(p *watched) {
	if p.asked {
		return
	}
	p.asked = true
	w.asked = append(w.asked, p)
}

// start starts a child, with the pipe that it is to have.
func (w *watchdog) start(s *startCommand) {
	if !s.Input && !s.Checkpoints {
		w.fork(s, w.null)
		return
	}
	reader, writer, err := receivePipe()
	if err != nil {
		w.reports.send(report{Failed: &failedReport{ID: s.ID, Error: err.Error()}})
		return
	}
	defer reader.Close()
	if s.Checkpoints {
		w.fork(s, w.null, writer.Fd())
	} else {
		w.fork(s, reader)
	}
	if p := w.children[s.ID]; p != nil && s.Input {
		p.input = writer
	} else {
		writer.Close()
	}
}

// fork starts a child's process, and reports the result. extra has the descriptors from 3 on.
func (w *watchdog) fork(s *startCommand, stdin *os.File, extra ...uintptr) {
	if boottime() >= s.Until-s.Notice {
		w.reports.send(report{Failed: &failedReport{ID: s.ID, Error: "its deadline had passed", Late: true}})
		return
	}
	out, errOut, err := w.copier.outputs(s)
	if err == nil {
		defer out.close()
		defer errOut.close()
		var pid int
		attr := &syscall.ProcAttr{
			Env:   append(s.Env, fmt.Sprintf("%s=%d-%d", childVariable, os.Getpid(), s.ID)),
			Files: append([]uintptr{stdin.Fd(), out.child.Fd(), errOut.child.Fd()}, extra...),
			Sys:   &syscall.SysProcAttr{Setpgid: true, Pdeathsig: unix.SIGKILL},
		}
		withLimitMark(s.ID, func() { pid, err = syscall.ForkExec(s.Path, s.Args, attr) })
		if err == nil {
			w.children[s.ID] = &watched{id: s.ID, pid: pid, until: s.Until, signal: cmp.Or(s.Signal, unix.SIGTERM), notice: s.Notice}
			w.leaders[pid] = w.children[s.ID]
			w.reports.send(report{Started: &startedReport{ID: s.ID, PID: pid, NoStdout: out.child == w.null, NoStderr: errOut.child == w.null}})
			return
		}
	}
	fatal := false
	for _, e := range []error{unix.ENOENT, unix.EACCES, unix.ENOEXEC, unix.ENOTDIR, unix.EISDIR, unix.E2BIG} {
		fatal = fatal || errors.Is(err, e)
	}
	w.reports.send(report{Failed: &failedReport{ID: s.ID, Error: fmt.Sprintf("start %s: %v", s.Path, err), Fatal: fatal,
		Late: errors.Is(err, errBacklog)}})
}

// endOverdue kills the children whose deadline has passed.
func (w *watchdog) endOverdue(now time.Duration) {
	for _, p := range w.children {
		if now >= p.until && !p.dying {
			p.overdue = !p.exited
			w.condemn(p)
		}
	}
}

func (p *watched) isDying() bool { return p.dying }

// noticeAt returns when the watchdog asks the child to stop, unless its deadline moves.
func (p *watched) noticeAt() (at time.Duration, ok bool) {
	return p.until - p.notice, p.notice > 0 && !p.asked && !p.dying && !p.exited
}

// askBeforeDeadlines asks the children whose deadline is near to stop.
func (w *watchdog) askBeforeDeadlines(now time.Duration) {
	for _, p := range w.children {
		if at, ok := p.noticeAt(); ok && now >= at {
			w.reports.send(report{Asked: p.id})
			w.askToStop(p)
		}
	}
}

// collectExits handles a SIGCHLD. It reaps the orphans that the watchdog has adopted, up to the first
// child that has exited. That one hides the orphans behind it, so findOrphans reaps those while it lasts.
func (w *watchdog) collectExits() {
	w.pause = 0
	for {
		var info unix.Siginfo
		if err := unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil); err != nil || info.Signo == 0 {
			return
		}
		pid, _ := exitOf(&info)
		if w.leaders[pid] != nil {
			w.noteExits()
			return
		}
		reapProcess(pid)
	}
}

// noteExits reports the children that have exited. It does not reap them: the zombie keeps
// the process group's id from being reused.
func (w *watchdog) noteExits() {
	for _, p := range w.children {
		if p.exited {
			continue
		}
		var info unix.Siginfo
		if err := unix.Waitid(unix.P_PID, p.pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil); err != nil || info.Signo == 0 {
			continue
		}
		failure, status := failureOf(&info)
		exit := &exitedReport{ID: p.id, Failure: failure, Status: status, Overdue: p.overdue}
		gone := false
		if p.input != nil {
			var left []process
			left, gone = w.findLeft(p)
			if failure == "" && !p.dying && w.awaitJobs(p, left) {
				continue
			}
			exit.Left = len(left)
		}
		p.exited, p.jobsLeft = true, false
		w.pause = 0
		w.reports.send(report{Exited: exit})
		if gone {
			w.reap(p)
		}
	}
}

// reap forgets a child of which nothing is left.
func (w *watchdog) reap(p *watched) {
	reapProcess(p.pid)
	if p.input != nil {
		p.input.Close()
	}
	delete(w.children, p.id)
	delete(w.leaders, p.pid)
	w.reports.send(report{Gone: p.id})
}

// exitOf returns the process that has exited, and its status or signal.
func exitOf(info *unix.Siginfo) (pid, status int) {
	// In siginfo_t, three ints are followed by the pid, the uid and the status, aligned like
	// a pointer.
	const first = (3*4 + unsafe.Sizeof(uintptr(0)) - 1) &^ (unsafe.Sizeof(uintptr(0)) - 1)
	fields := (*[3]int32)(unsafe.Add(unsafe.Pointer(info), first))
	return int(fields[0]), int(fields[2])
}

// failureOf describes how a process failed, and returns the status that a shell would give. The
// text is "" for exit status 0.
func failureOf(info *unix.Siginfo) (failure string, status int) {
	_, status = exitOf(info)
	const exited = 1 // CLD_EXITED
	switch {
	case info.Code != exited:
		return "signal: " + unix.Signal(status).String(), 128 + status
	case status != 0:
		return fmt.Sprintf("exit status %d", status), status
	}
	return "", 0
}

// setTimer wakes serve at the next child's notice or deadline, or at the next scan if that comes first.
func (w *watchdog) setTimer() error {
	at := w.look
	for _, p := range w.children {
		due, noticed := p.noticeAt()
		if !noticed {
			due = p.until
		}
		if !p.dying && (at == 0 || due < at) {
			at = max(due, 1) // 0 would disarm the timer
		}
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(at))}
	if err := unix.TimerfdSettime(w.timerFD, unix.TFD_TIMER_ABSTIME, &spec, nil); err != nil {
		return fmt.Errorf("set a timer: %w", err)
	}
	return nil
}
