package run

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// limits bounds the waits for a watchdog. The Runner kills a watchdog that exceeds one.
type limits struct {
	missed  int           // consecutive feeds without an answer; more while the children have time left
	start   int           // the same, before the watchdog's first report and while it has no child
	urgent  time.Duration // to kill a child whose partition is lost
	closing time.Duration // to exit or report after its pipe is closed
}

// usualLimits are generous where no child is at stake: on a slow machine a watchdog takes seconds to
// start, and one without children may still have their last lines.
func usualLimits() limits {
	return limits{missed: 5, start: 50, urgent: 200 * time.Millisecond, closing: 5 * time.Second}
}

// A Runner runs one child process for each partition that it owns. Create it with [New], and
// call Run once.
type Runner struct {
	cfg    Config
	path   string                 // of the program; empty where it depends on the partition
	counts bool                   // the command line has {partitions}
	member *membership.Membership // nil under ForBatches
	id     string                 // of the member
	log    *slog.Logger
	posts  chan func()
	ended  chan struct{} // closed when Run takes no more posts

	flushLog func() // waits for the queued log records

	reporter *reporter
	warnings *logqueue.Warnings
	tree     *deathwatch.Tree

	outputLost atomic.Pointer[error] // why no more checkpoints are stored, or nil

	// Run's goroutine owns the fields below.
	keeper    *keeper // nil while the watchdog is being replaced
	units     map[*unit]struct{}
	byID      map[uint64]*unit // by the id of the unit's current process
	turns     map[registry.Partition][]*unit
	lease     registry.LeaseID // 0 or below for none
	lastID    uint64
	queue     []*unit            // to be started
	starting  map[uint64]bool    // start commands that have no answer yet
	entangled map[*unit]struct{} // whose processes the watchdog stops together
	timer     *time.Timer
	sent      uint64        // number of the last command that is to be answered
	missed    int           // feeds in a row without an answer
	answered  bool          // the current watchdog has sent a report
	feeds     []sentFeed    // those that have no answer yet, oldest first
	trusted   time.Duration // the earliest deadline that the watchdog is known to have; 0 for none
	urgent    urgency
	losses    losses
	sweeping  bool
	hurried   bool
	stop      context.CancelFunc
	stopping  <-chan struct{} // closed when the member is to leave
	err       error
}

// unit is one ownership and its child.
type unit struct {
	o       *membership.Ownership
	child   *child
	id      uint64        // of its process; 0 if it has none
	drained chan struct{} // closed when the child has ended for good
	// partitions is the number of partitions that its last process was told; 0 before the first.
	partitions int
	batch      *batch // nil unless the child is the command of one batch
	closePipe  func() // nil unless its process has input or checkpoints
}

// sentFeed is the number of a feed, and the earliest deadline in it.
type sentFeed struct {
	number   uint64
	earliest time.Duration
}

// urgency is the deadline for the answer to a command. Number 0 means that there is none.
type urgency struct {
	number uint64
	until  time.Duration
}

const (
	// maxStarting is how many children are started at a time, so that the watchdog can always
	// answer soon.
	maxStarting = 8
	// feedPause is how often the watchdog is told how long the children may live.
	feedPause = 200 * time.Millisecond
	// killMargin is how long before the session's deadline a child is killed, so that it is
	// dead by then.
	killMargin = 100 * time.Millisecond
)

// New checks cfg and returns a Runner that has not joined the group yet.
func New(cfg Config) (*Runner, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	r := newRunner(cfg)
	cfg.Membership.Logger = r.cfg.Membership.Logger
	r.tree = deathwatch.FindTree()
	registered := cfg.Membership.Listener.Registered
	cfg.Membership.Listener.Registered = func(id string, lease registry.LeaseID) {
		r.post(func() { r.holds(lease) })
		if registered != nil {
			registered(id, lease)
		}
	}
	m, err := membership.New(cfg.Membership)
	if err != nil {
		return nil, err
	}
	r.member = m
	r.counts = countsPartitions(cfg.Command)
	r.nameMember(m.ID(), m.Logger())
	return r, nil
}

func newRunner(cfg Config) *Runner {
	var flushLog func()
	cfg.Membership.Logger, flushLog = logqueue.OrDefault(cfg.Membership.Logger)
	return &Runner{
		cfg:       cfg,
		flushLog:  flushLog,
		posts:     make(chan func()),
		ended:     make(chan struct{}),
		starting:  map[uint64]bool{},
		units:     map[*unit]struct{}{},
		entangled: map[*unit]struct{}{},
		byID:      map[uint64]*unit{},
		turns:     map[registry.Partition][]*unit{},
		timer:     time.NewTimer(time.Hour),
		reporter:  newReporter(cfg.Membership.Group),
	}
}

// nameMember tells the Runner the member's id, and the log that has it.
func (r *Runner) nameMember(id string, log *slog.Logger) {
	r.id, r.log = id, log
	r.warnings = logqueue.NewWarnings(log)
	r.losses = losses{log: log, queue: logqueue.Of(r.cfg.Membership.Logger)}
}

// ID returns the member's id in the registry.
func (r *Runner) ID() string { return r.member.ID() }

// Standing returns the member's status; see [membership.Membership.Standing].
func (r *Runner) Standing(ctx context.Context) (membership.Standing, error) {
	return r.member.Standing(ctx)
}

// Run joins the group and runs children until ctx ends. It then stops the children, releases
// their partitions, leaves the group, and returns nil. If the program cannot be started, or a
// child fails under the policy [Stop], Run leaves in the same way and returns an error.
//
// With [Config.Prefix], Run finally waits until the children's last lines are written. Once ctx has
// ended, it gives up on a reader that takes nothing for 5 s, or needs more than 20 s.
func (r *Runner) Run(ctx context.Context) error {
	return r.supervise(ctx, func(ctx context.Context) error { return r.member.Run(ctx, work{r, r.reporter}) })
}

// supervise looks after the watchdog and the children while runMember runs, and until all children have ended.
func (r *Runner) supervise(ctx context.Context, runMember func(context.Context) error) error {
	defer r.flushLog()
	defer close(r.ended)
	if !strings.Contains(r.cfg.Command[0], "{") {
		path, err := exec.LookPath(r.cfg.Command[0])
		if err != nil {
			return fmt.Errorf("no such program: %w", err)
		}
		r.path = path
	}
	var err error
	if r.keeper, err = startKeeper(&r.cfg); err != nil {
		return err
	}
	stopped := ctx.Done()
	ctx, r.stop = context.WithCancel(ctx)
	r.stopping = ctx.Done()
	defer r.warnings.Flush()
	defer r.stop()
	left := make(chan error, 1)
	go func() { left <- runMember(ctx) }()
	feed := time.NewTicker(feedPause)
	defer feed.Stop()
	defer r.timer.Stop()
	for done := false; !done || len(r.units) > 0 || r.sweeping; {
		var reports <-chan report
		if r.keeper != nil {
			reports = r.keeper.reports
		}
		select {
		case err := <-left:
			done = true
			r.fail(err)
			r.stopWithoutOutput()
			r.holds(-1)
			if len(r.units) > 0 {
				r.log.Warn("left the group; waiting for the end of children that were killed", "children", len(r.units))
			}
		case f := <-r.posts:
			f()
		case p, ok := <-reports:
			if ok {
				r.take(p)
			} else {
				r.keeperEnded()
			}
		case <-feed.C:
			r.feed()
			r.reportFailing()
			r.stopWithoutOutput()
			r.replaceOutdated()
		case <-r.timer.C:
			r.tick()
		}
		r.setTimer()
	}
	if r.keeper != nil {
		r.awaitStdout(stopped, feed.C)
		began := time.Now()
		r.fail(r.keeper.close())
		r.losses.queue.ShortenFlush(time.Since(began))
		r.losses.finish(r.keeper.dropped)
	}
	return r.err
}

// awaitStdout waits until the watchdog has written the children's stdout or has ended, or until
// stopped is closed. A run that ends by itself thus waits for its reader, as any program does.
func (r *Runner) awaitStdout(stopped <-chan struct{}, feed <-chan time.Time) {
	if !r.cfg.Prefix {
		return
	}
	r.send(command{Finish: true})
	for {
		select {
		case p, ok := <-r.keeper.reports:
			if !ok {
				r.fail(sweep())
			}
			if !ok || p.Copied {
				return
			}
			r.take(p)
		case <-feed:
			r.feed()
		case f := <-r.posts:
			f()
		case <-stopped:
			return
		}
	}
}

// Hurry kills all children at once, and skips the grace period from now on.
func (r *Runner) Hurry() {
	r.post(func() {
		r.hurried = true
		for u := range r.units {
			r.step(u, input{kind: inHurry})
		}
	})
}

// post runs f in Run's goroutine.
func (r *Runner) post(f func()) {
	select {
	case r.posts <- f:
	case <-r.ended:
	}
}

// holds records the current lease and sends it to the watchdog.
func (r *Runner) holds(lease registry.LeaseID) {
	r.lease = lease
	r.send(command{Lease: lease})
}

// fail keeps the first error.
func (r *Runner) fail(err error) {
	if r.err == nil {
		r.err = err
	}
	r.reporter.failed.Store(r.err != nil)
}

// Narrow implements membership.NarrowWork.
func (r *Runner) Narrow() {}

// Snapshot implements membership.Work.
func (r *Runner) Snapshot(rebalance.Snapshot, registry.Snapshot) {}

// Begin implements membership.Work.
func (r *Runner) Begin(list []*membership.Ownership) {
	r.post(func() {
		for _, o := range list {
			u := &unit{o: o, child: newChild(r.cfg.OnExit, r.cfg.Grace), drained: make(chan struct{})}
			u.child.leaseGrace = r.cfg.LeaseGrace
			r.addUnit(u)
		}
	})
}

// addUnit lets a unit start after the earlier ones of its partition.
func (r *Runner) addUnit(u *unit) {
	p := u.o.Partition
	r.units[u] = struct{}{}
	r.turns[p] = append(r.turns[p], u)
	if r.turns[p][0] == u {
		r.step(u, input{kind: inTurn})
	}
}

// Drain implements membership.Work.
func (r *Runner) Drain(o *membership.Ownership) bool {
	r.post(func() {
		u := r.unitOf(o)
		if u == nil {
			return
		}
		r.step(u, input{kind: inRevoke})
		if r.hurried {
			r.step(u, input{kind: inHurry})
		}
	})
	return r.followChildren(o.Partition)(o.Context()) && o.Context().Err() == nil
}

// followChildren returns the wait for the end of the children that a partition has now.
func (r *Runner) followChildren(p registry.Partition) membership.Wait {
	wait := membership.Wait(membership.NoWait)
	answered := make(chan struct{})
	r.post(func() {
		defer close(answered)
		if units := r.turns[p]; len(units) > 0 {
			wait = membership.WaitFor(units[len(units)-1].drained)
		}
	})
	select {
	case <-answered:
	case <-r.ended:
	}
	return wait
}

// Revoked implements membership.Work.
func (r *Runner) Revoked(o *membership.Ownership) {
	r.log.Info("partition given up", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "fence", o.Token)
}

// Lost implements membership.Work.
func (r *Runner) Lost(o *membership.Ownership, _ string) {
	r.post(func() {
		if u := r.unitOf(o); u != nil {
			r.step(u, input{kind: inLose})
		}
	})
}

func (r *Runner) unitOf(o *membership.Ownership) *unit {
	for _, u := range r.turns[o.Partition] {
		if u.o == o {
			return u
		}
	}
	return nil
}

func (r *Runner) logOf(u *unit) *slog.Logger { return r.log.With(u.attrs()...) }

func (u *unit) attrs() []any {
	return []any{"topic", u.o.Partition.Topic, "partition", u.o.Partition.Name(), "fence", u.o.Token}
}

// step passes an event to a child's state machine, and carries out the resulting order.
func (r *Runner) step(u *unit, in input) {
	if u.child.state == childOver {
		return // Exec may be reading the result
	}
	if in.failure != "" && !in.ours && (in.kind == inFailed || u.child.state == childUp) {
		r.reporter.failures.Inc()
	}
	do := u.child.step(boottime(), in)
	switch {
	case do.start:
		r.queue = append(r.queue, u)
		r.startSome()
	case (do.term || do.kill) && u.id == 0:
		r.queue = slices.DeleteFunc(r.queue, func(q *unit) bool { return q == u })
		r.step(u, input{kind: inGone, ours: true})
	case do.term:
		r.send(command{Term: u.id})
	case do.kill:
		r.sent++
		r.send(command{Kill: u.id, Number: r.sent})
		if in.kind == inLose && r.urgent.number == 0 && r.keeper != nil { // else it is killed by the sweep
			r.urgent = urgency{r.sent, boottime() + r.cfg.limits.urgent}
		}
	case do.stop:
		reason := "exit status 0"
		if do.err != nil {
			reason = do.err.Error()
			r.fail(fmt.Errorf("%s for partition %s of %s: %w", r.cfg.Command[0], u.o.Partition.Name(), u.o.Partition.Topic, do.err))
		}
		r.log.Info("stopping because of a child", "topic", u.o.Partition.Topic, "partition", u.o.Partition.Name(), "reason", reason)
		r.stop()
	}
	if u.child.state == childOver {
		r.finish(u)
	}
}

// finish removes a unit, and lets the partition's next unit start.
func (r *Runner) finish(u *unit) {
	if _, there := r.units[u]; !there {
		return
	}
	delete(r.units, u)
	p := u.o.Partition
	rest := r.turns[p][1:]
	if len(rest) == 0 {
		delete(r.turns, p)
	} else {
		r.turns[p] = rest
	}
	close(u.drained)
	if len(rest) > 0 {
		r.step(rest[0], input{kind: inTurn})
	}
}

func (r *Runner) send(c command) {
	if r.keeper != nil {
		r.keeper.send(c)
	}
}

// deadline returns when a child of the ownership must be killed. It reads the clock first, so
// a suspension between the two lines can only make the deadline earlier.
func deadline(o *membership.Ownership) time.Duration {
	now := boottime()
	return now + o.Left() - killMargin
}

// notice returns how long before its deadline a child is asked to stop, or 0 for never.
func (r *Runner) notice() time.Duration {
	if r.cfg.LeaseGrace == 0 {
		return 0
	}
	return max(r.cfg.LeaseGrace-killMargin, 1)
}

// startSome starts queued children, up to maxStarting at a time. A child that would be asked to stop
// at once waits for the lease's renewal; each report of the watchdog leads here again.
func (r *Runner) startSome() {
	for len(r.queue) > 0 && len(r.starting) < maxStarting && !r.awaitsEntangled() {
		u := r.queue[0]
		if r.cfg.LeaseGrace > 0 && u.o.Left() <= r.cfg.LeaseGrace {
			return
		}
		r.queue = r.queue[1:]
		r.start(u)
	}
}

func (r *Runner) start(u *unit) {
	if u.batch != nil && !r.mayStartBatch(u.o) {
		u.batch.refused = true
		r.step(u, input{kind: inFailed, ours: true})
		return
	}
	if r.keeper == nil {
		r.step(u, input{kind: inFailed, ours: true})
		return
	}
	u.partitions = u.o.Partitions()
	args, env := r.commandOf(u)
	path := r.path
	if path == "" {
		var err error
		if path, err = exec.LookPath(args[0]); err != nil {
			r.step(u, input{kind: inFailed, failure: err.Error(), fatal: true})
			return
		}
	}
	s := &startCommand{Path: path, Args: args, Env: env, Until: deadline(u.o), Signal: r.cfg.StopSignal, Notice: r.notice()}
	if len(r.byID) == 0 {
		r.trusted = s.Until
	}
	s.KeepStdout = r.cfg.OnExit == Stop || u.batch != nil || r.cfg.Membership.Checkpoints // so the run ends with its reader, as in a pipeline
	if r.cfg.Prefix {
		s.Prefix = u.o.Partition.Topic + " " + u.o.Partition.Name() + " "
	}
	r.lastID++
	s.ID, u.id = r.lastID, r.lastID
	r.byID[u.id], r.starting[u.id] = u, true
	if err := r.sendStart(u, s); err != nil {
		r.logOf(u).Warn("child not started", "error", err)
		watchdogEnded := errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, net.ErrClosed)
		r.step(r.drop(u.id), input{kind: inFailed, failure: err.Error(), ours: watchdogEnded})
	}
}

// sendStart asks the watchdog for the unit's process, with the pipe that it needs.
func (r *Runner) sendStart(u *unit, s *startCommand) (err error) {
	switch {
	case u.batch != nil:
		u.batch.stdin, err = r.keeper.startWithInput(s, u.batch.input, u.batch.last)
		if err == nil {
			u.closePipe = u.batch.stdin.close
		}
	case r.cfg.Membership.Checkpoints:
		u.closePipe, err = r.keeper.startWithCheckpoints(s, r.checkpointLinesOf(u))
	default:
		r.send(command{Start: s})
	}
	return err
}

// take handles a report from the watchdog.
func (r *Runner) take(p report) {
	r.losses.count(p.Dropped, boottime())
	if p.Dropped.Stdout > 0 {
		r.loseOutput(errLinesLost)
	}
	switch {
	case p.Started != nil:
		delete(r.starting, p.Started.ID)
		r.losses.noteStart(p.Started)
		if u := r.byID[p.Started.ID]; u != nil && u.batch == nil {
			r.logOf(u).Info("child started", "pid", p.Started.PID)
		}
	case p.Failed != nil:
		if u := r.drop(p.Failed.ID); u != nil {
			r.logOf(u).Warn("child not started", "error", p.Failed.Error)
			r.step(u, input{kind: inFailed, failure: p.Failed.Error, ours: p.Failed.Late, fatal: p.Failed.Fatal})
		}
	case p.Exited != nil:
		if u := r.byID[p.Exited.ID]; u != nil {
			r.noteExit(u, p.Exited)
			r.step(u, input{kind: inExited, failure: p.Exited.Failure, status: p.Exited.Status, ours: p.Exited.Overdue})
		}
	case p.Asked != 0:
		if u := r.byID[p.Asked]; u != nil {
			r.warnings.Happened("child is asked to stop: the lease has not been renewed", u.attrs()...)
			r.step(u, input{kind: inAsked})
		}
	case p.Entangled != nil:
		if u := r.byID[p.Entangled.ID]; u != nil {
			r.noteEntangled(u, p.Entangled)
		}
	case p.Job != nil:
		if u := r.byID[p.Job.ID]; u != nil {
			r.warnings.Waiting("the command has exited, and its batch waits for a background process; start a helper that never ends with setsid",
				append(u.attrs(), "pid", p.Job.PID, "name", p.Job.Name)...)
		}
	case p.Survivor != nil:
		if u := r.byID[p.Survivor.ID]; u != nil {
			r.warnings.Waiting("a process outlasts SIGKILL, so its partition waits; it may belong to another user, or hang in the kernel",
				append(u.attrs(), "pid", p.Survivor.PID, "name", p.Survivor.Name)...)
		}
	case p.Gone != 0:
		if u := r.drop(p.Gone); u != nil {
			r.step(u, input{kind: inGone})
		}
	}
	if p.Number != 0 || !r.answered {
		r.missed, r.answered = 0, true
	}
	for len(r.feeds) > 0 && r.feeds[0].number <= p.Number {
		r.trusted = max(r.trusted, r.feeds[0].earliest)
		r.feeds = r.feeds[1:]
	}
	if p.Number != 0 && p.Number >= r.urgent.number {
		r.urgent = urgency{}
	}
	r.startSome()
}

// noteEntangled handles a child that the watchdog stops together with others.
func (r *Runner) noteEntangled(u *unit, cause *processReport) {
	if u.child.working() {
		r.warnings.Happened("restarting the child, because it may have started a process that cannot be traced and must end with another child",
			append(u.attrs(), "pid", cause.PID, "name", cause.Name)...)
	}
	r.entangled[u] = struct{}{}
	r.step(u, input{kind: inEntangled})
}

// awaitsEntangled reports whether children that stop together are still in their grace. No child starts meanwhile:
// its own untraceable process would count for them too, and the children would keep restarting each other.
func (r *Runner) awaitsEntangled() bool {
	for u := range r.entangled {
		if u.child.inGrace() {
			return true
		}
	}
	return false
}

func (r *Runner) noteExit(u *unit, e *exitedReport) {
	how := e.Failure
	if how == "" {
		how = "exit status 0"
	}
	switch {
	case e.Overdue:
		r.warnings.Happened("child was killed: the lease could not be renewed in time", u.attrs()...)
	case u.batch != nil:
		r.noteBatchExit(u, e)
	case u.child.state == childUp:
		r.logOf(u).Warn("child ended by itself", "how", how)
	default:
		r.logOf(u).Info("child stopped", "how", how)
	}
}

// drop forgets a process, and returns its unit.
func (r *Runner) drop(id uint64) *unit {
	delete(r.starting, id)
	u := r.byID[id]
	delete(r.byID, id)
	if u == nil {
		return nil
	}
	u.id = 0
	delete(r.entangled, u)
	if u.closePipe != nil {
		u.closePipe() // takes the last checkpoints, before a restart or a release
		u.closePipe = nil
	}
	return u
}

// feed tells the watchdog how long the children may live, and sees whether it answers. A silent
// watchdog may only be busy, and its death would end all children. So it has until the deadline that
// it last confirmed, at which it would kill them itself.
func (r *Runner) feed() {
	if r.keeper == nil {
		return
	}
	limit := r.cfg.limits.missed
	if !r.answered || len(r.byID) == 0 {
		limit = r.cfg.limits.start
	}
	r.missed++
	hasTime := r.answered && len(r.byID) > 0 && boottime()+feedPause < r.trusted
	if r.missed > limit && !hasTime {
		r.log.Error("watchdog does not answer; killing it, and the children with it")
		r.keeper.kill()
		return
	}
	until := make(map[uint64]time.Duration, len(r.byID))
	var earliest time.Duration
	for id, u := range r.byID {
		until[id] = deadline(u.o)
		if earliest == 0 || until[id] < earliest {
			earliest = until[id]
		}
	}
	r.sent++
	r.feeds = append(r.feeds, sentFeed{r.sent, earliest})
	r.send(command{Until: until, Number: r.sent})
}

// tick wakes the children whose timers are due, and kills a watchdog that has missed an
// urgent answer.
func (r *Runner) tick() {
	now := boottime()
	for u := range maps.Clone(r.units) {
		if at, ok := u.child.wake(); ok && now >= at {
			r.step(u, input{kind: inTick})
		}
	}
	if r.urgent.number != 0 && now >= r.urgent.until && r.keeper != nil {
		r.log.Error("watchdog did not kill a child in time; killing the watchdog and all children")
		r.urgent = urgency{}
		r.keeper.kill()
	}
}

func (r *Runner) setTimer() {
	next := time.Hour
	now := boottime()
	for u := range r.units {
		if at, ok := u.child.wake(); ok {
			next = min(next, at-now)
		}
	}
	if r.urgent.number != 0 {
		next = min(next, r.urgent.until-now)
	}
	r.timer.Reset(max(next, 0))
}

// keeperEnded kills the processes that a dead watchdog has left behind; no child starts until
// they are gone. That may take long, so it runs outside the loop.
func (r *Runner) keeperEnded() {
	k := r.keeper
	r.keeper, r.missed, r.answered, r.urgent, r.sweeping = nil, 0, false, urgency{}, true
	r.feeds = nil
	r.losses.counted = lineCounts{}
	r.log.Error("watchdog ended; killing what is left of the children and starting another")
	k.kill() // it may still run, if it only sent an invalid line
	go func() {
		err := sweep() // first, because descendants may hold the pipes of the output
		<-k.ended
		r.post(func() { r.swept(err) })
	}()
}

func (r *Runner) swept(err error) {
	r.sweeping = false
	if err == nil {
		r.keeper, err = startKeeper(&r.cfg)
	}
	if err == nil {
		r.holds(r.lease)
	}
	if err != nil {
		r.fail(err)
		r.stop()
	}
	for id := range maps.Clone(r.byID) {
		r.step(r.drop(id), input{kind: inGone, ours: true})
	}
}
