package run

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// ForBatches serves muster consume --exec, and is not for other programs: its result may change in any
// release. It replaces nothing in cfg.Command, and uses only Group and Logger of cfg.Membership.
func ForBatches(cfg Config) (*BatchRunner, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	cfg.OnExit = once
	return &BatchRunner{newRunner(cfg)}, nil
}

// LeaveMargin is how long killed processes may take to disappear after their grace. After that a stop
// reports the partitions as lost, but their next owners still wait for those processes.
const LeaveMargin = 20 * time.Second

// A BatchRunner is a Runner with one command for each batch, instead of one for each ownership.
type BatchRunner struct{ *Runner }

// A BatchMember is the consumer whose batches a BatchRunner runs.
type BatchMember interface {
	ID() string
	Run(ctx context.Context) error
}

// batch is the part of a unit that runs a command once.
type batch struct {
	offset int64
	input  []byte
	last   int        // the index in input at which the last record begins
	stdin  *inputPipe // nil before the start
	unread int        // bytes of input, when the command exited
	// refused is set if the ownership or the run was ending before the command's start.
	refused bool
}

// Run starts the watchdog, and then runs m. It returns when m has left and all commands have ended.
func (r *BatchRunner) Run(ctx context.Context, m BatchMember) error {
	r.nameMember(m.ID(), r.cfg.Membership.Logger.With("group", r.cfg.Membership.Group, "member", m.ID()))
	return r.supervise(ctx, m.Run)
}

// Registered must be the member's listener of that name.
func (r *BatchRunner) Registered(_ string, lease registry.LeaseID) { r.post(func() { r.holds(lease) }) }

// Exec runs the command with records on its stdin, and returns when all its processes have ended. It
// returns nil if the command has read its input and exited with 0 by itself. The last record begins at the index last.
func (r *BatchRunner) Exec(o *membership.Ownership, offset int64, records []byte, last int) error {
	u := &unit{o: o, child: newChild(once, r.cfg.Grace), drained: make(chan struct{}), batch: &batch{offset: offset, input: records, last: last}}
	r.post(func() { r.addUnit(u) })
	revoked, lost := o.Revoked(), o.Context().Done()
	for {
		select {
		case <-revoked:
			revoked = nil
			r.post(func() { r.step(u, input{kind: inRevoke}) })
		case <-lost:
			lost = nil
			r.post(func() { r.step(u, input{kind: inLose}) })
		case <-u.drained:
			return u.batchResult()
		}
	}
}

// batchResult says how a command has ended. A command that Muster has killed has no end of its own, even
// if it has exited with 0 just before the signal.
func (u *unit) batchResult() error {
	switch b, c := u.batch, u.child; {
	case b.refused, b.stdin == nil && !c.owned:
		return membership.ErrNotStarted
	case c.interrupted:
		return errors.New("the command was killed, because it may have started a process that cannot be traced and had to end with another command; keep such a program in the foreground")
	case !c.ownEnd && !c.owned:
		return errors.New("the command was killed, because it had not finished when its partition was given up; raise --grace or lower --batch")
	case !c.ownEnd:
		return errors.New("the command was killed or not started, because the lease ran out or the watchdog ended")
	case c.failure != "":
		return errors.New(c.failure)
	case b.unread > 0:
		return fmt.Errorf("the command exited with 0, but left %d of %d bytes of its input unread; it must read to the end", b.unread, len(b.input))
	}
	return nil
}

// mayStartBatch reports false during a hand-over or a stop.
func (r *Runner) mayStartBatch(o *membership.Ownership) bool {
	select {
	case <-o.Revoked():
	case <-r.stopping:
	default:
		return o.Alive()
	}
	return false
}

// noteBatchExit counts the unread input at once, because what a daemon reads later is not finished.
func (r *Runner) noteBatchExit(u *unit, e *exitedReport) {
	u.batch.unread = u.batch.stdin.unread()
	if e.Left > 0 && e.Failure == "" {
		r.warnings.Waiting("the command has left processes in a session of their own; stopping them", append(u.attrs(), "processes", e.Left)...)
	}
}
