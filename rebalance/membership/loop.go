package membership

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/registry"
)

// close stops the membership's goroutines and waits for them.
func (m *Membership) close() {
	m.cancel()
	for _, o := range m.owned {
		o.cancel() // or close would wait for a Drain in progress
	}
	m.tasks.Wait()
	if m.endTurn != nil { // the turn may have come just as the member stopped
		m.endTurn()
	}
	if m.seat != nil {
		m.leaveSeat(m.seat)
	}
	m.warnings.Flush()
	m.meter.closed()
	m.timer.Stop()
}

// post runs f in the loop. It returns false if the membership closes first.
func (m *Membership) post(f func()) bool {
	select {
	case m.posts <- f:
		return true
	case <-m.ctx.Done():
		return false
	}
}

func (m *Membership) run(ctx context.Context) error {
	if ctx.Err() != nil {
		return nil
	}
	stop := ctx.Done()
	var patience <-chan time.Time
	overdue := time.NewTicker(m.cfg.SessionTimeout)
	defer overdue.Stop()
	m.looping.Store(true)
	defer m.looping.Store(false)
	m.advance(registration.Tick{})
	for !m.registration.Done() {
		var lost, changed, trouble <-chan struct{}
		if m.session != nil {
			lost = m.session.Done()
		}
		if m.seat != nil {
			changed, trouble = m.seat.changed, m.seat.trouble
		}
		select {
		case f := <-m.posts:
			f()
		case <-changed:
			m.takeSnapshot()
		case <-trouble:
			if m.seat.storeClosed.Load() {
				m.advance(registration.StoreClosed{})
			} else {
				m.warnOfSilence()
			}
		case <-lost:
			m.advance(registration.SessionEnded{})
		case <-m.timer.C:
			m.step(rebalance.Tick{})
		case <-m.registrationWake:
			m.advance(registration.Tick{})
		case <-overdue.C:
			m.warnOfWaits()
			if m.hearsNothing() {
				m.warnOfSilence()
			}
		case <-stop:
			stop = nil
			m.advance(registration.Stop{WorkFailed: m.workFailed()})
		case <-patience:
			m.endLateStop()
		}
		if m.registration.MayMakeWay() && m.isInTheWay() {
			m.advance(registration.InTheWay{})
		}
		if m.registration.Stopping() && m.registration.Entered() && patience == nil {
			patience = time.After(m.stopLimit())
		}
	}
	return m.registration.Err()
}

// lastCommit reports whether the work on a partition is finished, so that only its last commit or
// checkpoint is due. The error is that of the latest attempt, if one has failed.
func (m *Membership) lastCommit(o *Ownership) (due bool, _ error) {
	if r, reads := m.work.(ReadingWork); reads {
		return r.LastCommit(o.Partition)
	}
	if o.checkpoint != nil {
		return o.checkpoint.lastWrite()
	}
	return false, nil
}

func withError(attrs []any, err error) []any {
	if err == nil {
		return attrs
	}
	return append(attrs, "error", err)
}

func (m *Membership) workFailed() bool {
	w, fallible := m.work.(FallibleWork)
	return fallible && w.Failed()
}

// takeSnapshot passes the current state of the registry to the Work and the state machine.
func (m *Membership) takeSnapshot() {
	keys, snapshot, bad := m.seat.read()
	if keys.Restores != m.restores {
		m.restores = keys.Restores
		m.startOver()
	}
	m.complain(bad)
	m.brokersKnown(keys)
	m.reportTopics(snapshot)
	m.hadTopics = m.hadTopics || len(snapshot.Topology) > 0
	if len(snapshot.Paused) != len(m.snapshot.Paused) && !m.registration.Stopping() {
		m.log.Info("the group's pauses have changed", "paused", len(snapshot.Paused))
	}
	resized := !maps.EqualFunc(snapshot.Topology, m.snapshot.Topology, func(a, b []registry.Partition) bool { return len(a) == len(b) })
	m.keys, m.snapshot = keys, snapshot
	if resized {
		for _, o := range m.owned {
			m.countPartitions(o)
		}
	}
	m.callBack(func() { m.work.Snapshot(snapshot, keys) })
	key, _ := keys.Get(ViewIDs, m.group.ID(m.cfg.ID))
	m.advance(registration.Seen{Revision: keys.Revision, Key: key, Drain: m.drainIn(m.seat.View, keys)})
	m.refuseTopicsWithLog()
	m.step(snapshot)
}

// countPartitions updates the result of o.Partitions. A snapshot lacks a topic that has no
// subscriber any more, and the last number then stays.
func (m *Membership) countPartitions(o *Ownership) {
	if n := len(m.snapshot.Topology[o.Partition.Topic]); n > 0 {
		o.partitions.Store(int32(n))
	}
}

// errRestored ends a session after a restore, which may have removed its keys or replaced
// them by older ones.
var errRestored = errors.New("the registry was set back to an earlier state")

// startOver drops the session and the state machine, because their revisions are no longer
// valid.
func (m *Membership) startOver() {
	if m.keys.Revision != 0 { // a shared view may have seen a restore before this member started
		m.log.Warn("the registry was set back to an earlier state; joining again")
	}
	if m.session != nil {
		m.session.Abandon(errRestored)
		m.advance(registration.SessionEnded{})
	}
	m.member = rebalance.NewMember(m.cfg.ID)
}

// maxReported bounds how many bad records are remembered.
const maxReported = 1000

// complain logs bad records once each.
func (m *Membership) complain(bad []error) {
	for _, err := range bad {
		if text := err.Error(); !m.reported[text] && len(m.reported) < maxReported {
			m.reported[text] = true
			m.log.Warn("record skipped", "error", err)
		}
	}
}

func (m *Membership) step(e rebalance.Event) {
	var begun []*Ownership
	begin := func() {
		if m.cfg.Checkpoints && len(begun) > 0 {
			m.beginAtCheckpoints(begun)
		} else {
			m.beginWork(begun)
		}
		begun = nil
	}
	for _, a := range m.member.Step(m.store.Now(), e) {
		switch a.(type) {
		case rebalance.Revoke, rebalance.Lose:
			begin() // this same step may have delivered the partition
		}
		if o := m.act(a); o != nil {
			begun = append(begun, o)
		}
	}
	begin()
	m.startWatches()
	m.meter.stepped(m.store.Now(), m.owned)
	if at, ok := m.member.Wake(); ok {
		m.timer.Reset(max(at-m.store.Now(), 0))
	}
}

// beginWork passes new ownerships to the Work.
func (m *Membership) beginWork(list []*Ownership) {
	for _, o := range list {
		o.withheld = false
	}
	if len(list) > 0 {
		m.callBack(func() { m.work.Begin(list) })
	}
}

// act carries out one action. It returns a new ownership instead of starting it, so that all
// ownerships of one step begin together.
func (m *Membership) act(a rebalance.Action) *Ownership {
	switch a := a.(type) {
	case rebalance.Claim:
		s, note := m.session, m.note(registry.ActionClaimed, a.Reason, a.Causes, a.Snapshot)
		owned := len(m.owned)
		m.tasks.Go(func() { m.claim(s, a, owned, note) })
	case rebalance.Release:
		causes, reason := m.explainRelease(a)
		s, note := m.session, m.note(registry.ActionReleased, reason, causes, m.revision)
		m.tasks.Go(func() { m.release(s, a, note) })
	case rebalance.Propose:
		s := m.session
		m.tasks.Go(func() { m.propose(s, a) })
	case rebalance.Deliver:
		return m.own(a)
	case rebalance.Revoke:
		if o := m.owned[a.Partition]; o != nil && o.Token == a.Token {
			o.revoke()
			o.revokedAt, o.drained = time.Now(), make(chan struct{})
			m.tasks.Go(func() { m.drain(o) })
			m.tasks.Go(func() { m.superviseDrain(o) })
		}
	case rebalance.Lose:
		m.lose(a)
	case rebalance.Watch:
		m.watch(a)
	case rebalance.Unwatch:
		delete(m.waits, a.Partition)
		m.watches[a.Partition]()
		delete(m.watches, a.Partition)
	case rebalance.Reregister:
		m.advance(registration.Vanished{})
	case rebalance.Rebalanced:
		m.strategy, m.revision = a.Strategy, a.Revision
		m.log.Debug("rebalanced", "rev", a.Revision, "strategy", a.Strategy, "members", a.Members, "share", a.Share, "reason", a.Reason)
		m.meter.rebalanced(m.store.Now(), a)
		if f := m.cfg.Listener.Rebalanced; f != nil {
			m.callBack(func() { f(a) })
		}
	case rebalance.Refused:
		if a.Reason != "" {
			m.log.Warn("the group cannot be assigned; the member keeps its partitions and claims no more", "reason", a.Reason)
		} else {
			m.log.Info("the group can be assigned again")
		}
		if f := m.cfg.Listener.Refused; f != nil {
			m.callBack(func() { f(a.Reason) })
		}
	case rebalance.Left:
		m.advance(registration.Released{WorkFailed: m.workFailed()})
	}
	return nil
}

func (m *Membership) own(a rebalance.Deliver) *Ownership {
	o := newOwnership(context.WithoutCancel(m.ctx), m.session, a.Want, a.Token)
	o.fenced = func() {
		m.post(func() {
			m.step(rebalance.Fenced{Partition: o.Partition, Token: o.Token})
			m.tasks.Go(func() { m.retireToken(o) })
		})
	}
	o.withheld = m.cfg.Checkpoints
	m.countPartitions(o)
	m.owned[o.Partition] = o
	return o
}

func (m *Membership) lose(a rebalance.Lose) {
	o := m.owned[a.Partition]
	if o == nil || o.Token != a.Token {
		return
	}
	attrs := m.attrsOf(o) // before the work sees the end of its context
	o.cancel()
	delete(m.owned, o.Partition)
	m.warnings.Happened("partition lost", append(attrs, "reason", a.Reason)...)
	m.meter.lost()
	if !o.withheld {
		m.callBack(func() { m.work.Lost(o, a.Reason) })
	}
}

// drain waits until the Work has finished with the partition, and only then lets the member
// release it. The ownership thus outlasts all of the Work's effects.
func (m *Membership) drain(o *Ownership) {
	finished := o.withheld || m.work.Drain(o)
	close(o.drained)
	if !finished || !m.storeLastCheckpoint(o) {
		return // the partition was lost, and the member already knows
	}
	m.post(func() {
		if !o.Alive() {
			return
		}
		delete(m.owned, o.Partition)
		if !o.withheld {
			m.callBack(func() { m.work.Revoked(o) })
		}
		o.cancel()
		m.step(rebalance.Drained{Partition: o.Partition, Token: o.Token})
	})
}

// superviseDrain warns of a Drain that takes long. It ends the ownership after ReleaseTimeout, or if the
// last commit is denied: the right may never return, and the next owner may have it.
func (m *Membership) superviseDrain(o *Ownership) {
	began := time.Now()
	var timeout, checks <-chan time.Time
	if m.cfg.ReleaseTimeout > 0 {
		timeout = time.After(m.cfg.ReleaseTimeout)
	}
	reader, reads := m.work.(ReadingWork)
	if reads {
		checks = time.Tick(WarnAfter)
	}
	warning := time.After(min(WarnAfter, m.cfg.ComplaintPause))
	for {
		select {
		case <-o.ctx.Done():
			return
		case <-warning:
			attrs := append(m.attrsOf(o), "since", time.Since(began).Round(time.Second))
			if due, err := m.lastCommit(o); due {
				m.warnings.Waiting("the last commit delays the release of the partition", withError(attrs, err)...)
			} else {
				m.warnings.Waiting("unfinished work delays the release of the partition", attrs...)
			}
			warning = time.After(m.cfg.ComplaintPause)
		case <-checks:
			if err := reader.Denial(o.Partition); err != nil {
				err = fmt.Errorf("the last commit is denied: %w", err)
				m.post(func() { m.forceRelease(o, err.Error(), fmt.Errorf("%w: %w", ErrLeftBehind, err)) })
				return
			}
		case <-timeout:
			reason := fmt.Sprintf("work did not finish within the release timeout of %s", m.cfg.ReleaseTimeout)
			if due, _ := m.lastCommit(o); due {
				reason = fmt.Sprintf("the last commit was not stored within the release timeout of %s", m.cfg.ReleaseTimeout)
			}
			m.post(func() { m.forceRelease(o, reason, ErrLeftBehind) })
			return
		}
	}
}

// forceRelease reports the partition as lost before it deletes the owner key, so that the Work
// commits nothing more. A member that is leaving ends with err.
func (m *Membership) forceRelease(o *Ownership, reason string, err error) {
	if !o.Alive() {
		return
	}
	if m.registration.Stopping() {
		m.advance(registration.Stop{Err: err})
	}
	m.lose(rebalance.Lose{Partition: o.Partition, Token: o.Token, Reason: reason})
	m.step(rebalance.Drained{Partition: o.Partition, Token: o.Token})
}

// attrsOf names the partition for the log, and its first unfinished record if there is one.
func (m *Membership) attrsOf(o *Ownership) []any {
	attrs := []any{"topic", o.Partition.Topic, "partition", o.Partition.Name()}
	if r, reads := m.work.(ReadingWork); reads {
		if offset, ok := r.Unfinished(o.Partition); ok {
			return append(attrs, "offset", offset)
		}
	}
	return attrs
}

// hearsNothing reports whether the registry has fallen silent. A suspended view cannot tell that.
func (m *Membership) hearsNothing() bool {
	return m.seat != nil && (m.seat.troubled.Load() || m.registration.State() == registration.AwaitingEtcd)
}

// warnOfSilence logs that the registry does not answer. It changes nothing: the member owns
// its partitions until the session ends.
func (m *Membership) warnOfSilence() {
	now := m.store.Now()
	if m.silence != 0 && now-m.silence < m.cfg.ComplaintPause {
		return
	}
	m.silence = now
	if err := m.seat.denial.Load(); err != nil {
		m.log.Warn("registry refuses this member", "error", *err)
		return
	}
	if m.session == nil {
		m.log.Warn("registry does not answer; the member joins again when it does")
		return
	}
	m.log.Warn("registry does not answer; the member keeps its partitions until the session ends")
}
