package registration

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// ErrDrained refuses the reservation of a drained member, whose successor would take no partition.
var ErrDrained = errors.New("the member is drained")

// stop begins an orderly stop.
func (m *Machine) stop(e Stop) {
	m.err = cmp.Or(m.err, e.Err)
	if m.stopping {
		return
	}
	m.stopping = true
	m.slowAt, m.workFailed = m.now+slowStop, e.WorkFailed
	if m.hasView {
		m.info("leaving the group")
	}
	switch {
	case m.session == nil:
		m.become(Left) // nothing is owned without a session
	case m.Entered():
		m.emit(ReleaseAll{})
	case m.session.tookPlace && m.mayReserve(e.WorkFailed):
		// The end of the session would delete the registration that this successor has taken.
		m.become(Reserving)
	default:
		// The member owns nothing. Its registration may never succeed if another process has the id.
		m.close("")
	}
}

// slowStop is the time after which a stop is slow. Most stops are over by then, and change the group only once.
const slowStop = 500 * time.Millisecond

// MayMakeWay reports whether the member would give up its subscription, so that the partitions which it has released
// do not wait for its slowest work. A member that may still reserve its place keeps them for its successor.
func (m *Machine) MayMakeWay() bool { return m.slow && !m.makesWay && !m.mayReserve(m.workFailed) }

// followSlowStop replaces the registration by one without a subscription. Merely deleting it would leave
// owner keys without a member, which the tools take for damage.
func (m *Machine) followSlowStop() {
	if m.slowAt != 0 && m.now >= m.slowAt {
		m.slowAt, m.slow = 0, true
	}
	if m.makesWay && m.readOwnRecord() && m.session.record.Drained == nil {
		m.session.withdrawal = history.Left
		m.info("the stop takes long; handing over each partition as soon as its work has ended")
		m.become(Withdrawing)
	}
}

// bar stops a member because the group is a Kafka group that refuses it. This applies to
// a member that has lost its registration too: if it waited, it would take over the group
// whenever the Kafka members all restart. They already read its partitions, so the partitions
// are reported as lost instead of being drained.
func (m *Machine) bar(refusal error) {
	if m.stopping {
		m.become(Yielding)
	} else if m.session != nil {
		m.session.entered = 0
	}
	m.stop(Stop{Err: fmt.Errorf("cannot join group %s: %w", m.cfg.Group, refusal)})
}

// mayReserve reports whether the stop is one after which a successor is expected. After an error,
// the other members should take over at once.
func (m *Machine) mayReserve(workFailed bool) bool {
	return m.cfg.RestartWindow > 0 && m.err == nil && !workFailed
}

// released ends the registration and the session of a member that has released all its partitions.
func (m *Machine) released(e Released) {
	if !m.stopping {
		m.loseSession(registry.ErrSessionClosed) // the member has yielded, and now waits for the id in its turn
		return
	}
	m.freedID = m.session.withdrawal != ""
	if m.state != Yielding && m.mayReserve(e.WorkFailed) {
		m.become(Reserving)
	} else {
		m.become(Unregistering)
	}
}

func (m *Machine) reserveAnswered(a Answer) {
	if a.Err != nil && !errors.Is(a.Err, ErrDrained) {
		m.warn("cannot reserve the member's place; the other members take its partitions", "error", a.Err)
	}
	if a.Err != nil && m.Entered() {
		m.become(Unregistering)
	} else {
		m.close("")
	}
}

func (m *Machine) unregisterAnswered(a Answer) {
	if a.Key.ModRevision != 0 && !m.freedID {
		taken := fmt.Errorf("the registration now belongs to another session and was not deleted: %w", &registry.HeldError{KV: a.Key})
		a.Err = errors.Join(taken, a.Err)
	}
	m.closeAnswered(a)
}

// giveUp reports the partitions as lost instead of releasing them, so that the application knows that it no longer owns them.
func (m *Machine) giveUp(err error) {
	m.err = cmp.Or(m.err, err)
	if m.session != nil {
		m.close(history.Left)
	}
}

// departs reports whether the member's last request is due, or answered.
func (m *Machine) departs() bool {
	return m.state == Unregistering || m.state == Closing || m.state == Left
}

// loseStore ends the member at once, since it can neither store nor release anything. If its last
// request is under way, the answer shows whether the member has left in time.
func (m *Machine) loseStore() {
	if m.departs() {
		return
	}
	m.stopping = true
	m.err = errors.Join(m.err, registry.ErrStoreClosed)
	if m.session == nil {
		m.become(Left)
		return
	}
	m.endSession(registry.ErrStoreClosed, "")
	m.become(Closing) // the request also waits for the session's goroutines
}

// close ends the session, and revokes its lease.
func (m *Machine) close(departure string) {
	m.endSession(registry.ErrSessionClosed, departure)
	m.become(Closing)
}

func (m *Machine) closeAnswered(a Answer) {
	m.err = cmp.Or(m.err, a.Err)
	m.become(Left)
}
