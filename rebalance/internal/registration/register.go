package registration

import (
	"errors"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

// This file leads from a session to a registration (step 1 of Kafka's consumer registration), and
// replaces a registration that has vanished or that a drain has outdated.

// attempt is what the machine knows on its way to one registration.
type attempt struct {
	holder     registry.KV // the key that has last refused the registration
	conflict   conflict
	succession *succession // nil unless the member waits for a live predecessor
	prepared   bool        // the application has prepared for the next write
	contested  bool        // another process had the id when the application prepared
	written    registry.Registration
	// The wait for the cut-over, and a failure to read its state, are each logged once.
	loggedWait, loggedFailure bool
}

func (m *Machine) beginAttempt() {
	m.attempt, m.pause = attempt{}, 0
	m.become(Registering)
}

// planPrepare says when the application prepares its keys for the next write. It must not touch those
// of another process with this id, so it prepares again if its first call may have written nothing.
func (m *Machine) planPrepare() (before, after bool) {
	if m.attempt.prepared {
		m.attempt.prepared = false
		return false, m.attempt.contested
	}
	m.attempt.contested = m.seen.Key.ModRevision != 0 && m.seen.Key.Lease != m.lease
	return true, m.attempt.contested
}

func (m *Machine) registerAnswered(a Answer) {
	switch held, refused := errors.AsType[*registry.HeldError](a.Err); {
	case refused:
		m.meetHolder(held)
	case errors.Is(a.Err, registry.ErrGroupProtocol):
		m.become(AwaitingAdmission)
	case a.Err != nil:
		m.registerFailed(a.Err)
	default:
		m.hadID = true
		m.attempt.written, m.pause = a.Registration, 0
		switch {
		case a.Registration.Revision == m.session.entered:
			m.become(CorrectingView) // the key was never gone, and the view would ask again at once
		case a.NoCutover:
			m.enter()
		default:
			m.become(AwaitingCutover)
		}
	}
}

// obstacleRemoved registers again, and so learns whether another process was faster.
func (m *Machine) obstacleRemoved(a Answer) {
	if a.Err != nil {
		m.registerFailed(a.Err)
		return
	}
	m.attempt.prepared = true
	m.become(Registering)
}

func (m *Machine) registerFailed(err error) {
	switch {
	case errors.Is(err, registry.ErrPermission): // a retry would fail too
		m.become(Yielding)
		m.stop(Stop{Err: err})
	case errors.Is(err, registry.ErrGroupProtocol):
		m.bar(err)
	default:
		m.warn("cannot register, trying again", "error", err)
		if errors.Is(err, registry.ErrLeaseNotFound) {
			m.loseSession(registry.ErrLeaseGone)
		} else {
			m.retry(Registering, minRetryPause, maxRetryPause)
		}
	}
}

func isReservation(key registry.KV) bool {
	rec, err := registry.ParseConsumer(key)
	return err == nil && key.Lease != 0 && rec.Reserved != ""
}

// meetHolder decides what to do about another registration under the member's id. If a live process has
// the id, a member with a restart window waits for it to stop. Any other member that has never had the id ends.
func (m *Machine) meetHolder(held *registry.HeldError) {
	m.attempt.holder = held.KV
	switch err := (idInUseError{held}); {
	case held.KV.Lease == 0:
		m.registerFailed(err)
	case isReservation(held.KV):
		m.session.tookPlace = true
		m.attempt.contested = true
		m.become(TakingPlace)
	case m.Entered():
		m.giveWay(err)
	case m.cfg.RestartWindow > 0:
		m.noteSuccession()
		m.becomeAfter(AwaitingID, m.cfg.SessionTimeout) // at the latest, because the view may be stalled
		m.followPredecessor()
	case !m.hadID && m.attempt.conflict.alive(m.now, held):
		m.stop(Stop{Err: err})
	default:
		m.registerFailed(err)
	}
}

// giveWay gives up all partitions after another process has taken the member's id. The group now
// counts that process, which would wait forever for this member's owner keys.
func (m *Machine) giveWay(err error) {
	if m.session.withdrawal != "" {
		// The member itself has freed the id, and etcd cannot delete and create a key in one transaction.
		// So a successor can always come between. Nothing has failed, and the work may finish.
		m.info("a successor has taken this member's id; handing over all partitions")
		m.become(Yielding)
		m.emit(ReleaseAll{})
		return
	}
	m.warn("registration was deleted, and its id is in use; giving up all partitions", "error", err)
	if m.stopping {
		m.become(Yielding)
		return
	}
	m.hadID = false // the member behaves as if it had just started with an id that is in use
	m.loseSession(err)
}

// followPredecessor ends the wait for the id once the view shows that the predecessor's key has changed.
func (m *Machine) followPredecessor() {
	written := m.attempt.holder.ModRevision
	if m.state == AwaitingID && m.seen.Revision >= written && m.seen.Key.ModRevision != written {
		m.sendAt = m.now
	}
}

// succession is the wait of a member whose id another process has.
type succession struct{ since, logged time.Duration }

// noteSuccession marks the member as waiting for its id. A long wait is logged as a warning,
// because two processes may have been given one id by mistake.
func (m *Machine) noteSuccession() {
	switch w := m.attempt.succession; {
	case w == nil:
		m.attempt.succession = &succession{m.now, m.now}
		m.info("another process has this member's id; waiting until it stops")
	case m.now-w.logged >= m.cfg.ComplaintPause:
		w.logged = m.now
		m.warn("another process still has this member's id; waiting until it stops", "since", (m.now - w.since).Round(time.Second))
	}
}

func (m *Machine) viewCorrected(Answer) { m.becomeAfter(AwaitingCutover, minRetryPause) }

// cutoverRead enters the group unless the old ZooKeeper has it. The registration asks for the group, and
// a group cannot leave Muster while such a member is registered, so one answer is enough.
func (m *Machine) cutoverRead(a Answer) {
	if a.Err == nil && !a.InZooKeeper {
		m.enter()
		return
	}
	if a.InZooKeeper && !m.attempt.loggedWait {
		m.attempt.loggedWait = true
		m.info("waiting until the group has moved from ZooKeeper to Muster")
	}
	if a.Err != nil && !m.attempt.loggedFailure {
		m.attempt.loggedFailure = true
		m.warn("cannot start yet, trying again", "error", a.Err)
	}
	m.retry(AwaitingCutover, minCutoverPause, maxCutoverPause)
}

func (m *Machine) enter() {
	m.emit(Enter{m.attempt.written})
	m.session = &session{entered: m.attempt.written.Revision}
	m.attempt, m.pause = attempt{}, 0
	m.become(Registered)
	m.followDrain()
}

// replaceVanished registers again, unless the member is doing so already. It keeps its partitions meanwhile.
func (m *Machine) replaceVanished() {
	switch m.state {
	case Registered:
		m.warn("registration was deleted by somebody; registering again")
		m.beginAttempt()
	case Withdrawing:
		m.beginAttempt()
	}
}

// followDrain replaces the registration if a drain has begun or ended since it was written. A change
// in place would not do, because a consumer of Kafka 0.8 watches only the list of ids.
func (m *Machine) followDrain() {
	if m.stopping || !m.readOwnRecord() {
		return
	}
	switch drain := m.seen.Drain; {
	case (drain != nil) == (m.session.record.Drained != nil):
		return
	case drain != nil:
		m.session.withdrawal = history.Drained
		m.info("the member is drained; handing over its partitions", "by", drain.By, "reason", drain.Reason)
	default:
		m.session.withdrawal = history.Undrained
		m.info("the member is no longer drained")
	}
	m.become(Withdrawing)
}

// readOwnRecord sets session.record. It reports false unless the member is registered, and the view shows that.
func (m *Machine) readOwnRecord() bool {
	if m.state != Registered || m.seen.Key.ModRevision != m.session.entered {
		return false
	}
	if m.session.record == nil {
		// Only the key tells which of several attempts has written it.
		rec, _ := registry.ParseConsumer(m.seen.Key) // the view reports a bad record
		m.session.record = &rec
	}
	return true
}

func (m *Machine) withdrawAnswered(a Answer) {
	if a.Err != nil {
		// A full etcd is waited for, since it would refuse the new registration too.
		m.warn("cannot replace the registration, trying again", "error", a.Err)
		m.retry(Withdrawing, minRetryPause, maxRetryPause)
		return
	}
	m.beginAttempt()
}

// A BatchingWork is a member's work that may wait for more records before it begins. The registration
// states that wait, so that no observer takes it for a stall, and the size of a batch, so that none blames its first record.
type BatchingWork interface {
	// BatchLimits returns the most records of a batch and the longest wait. Both are 0 without batches.
	BatchLimits() (records int, wait time.Duration)
}

// Record returns the registration that r writes for a member that would have rec unless it is drained. A drained
// member subscribes to nothing, and names its former subscription, so that those offsets do not expire.
func Record(rec registry.ConsumerRecord, r Request) registry.ConsumerRecord {
	rec.Stopping = r.Stopping
	if r.Drained {
		rec.Drained = &registry.ConsumerRecord{
			Version:               rec.Version,
			Subscription:          rec.Subscription,
			Pattern:               rec.Pattern,
			ExcludeInternalTopics: rec.ExcludeInternalTopics,
			Timestamp:             rec.Timestamp,
		}
		rec.Subscription, rec.Pattern = map[string]int32{}, registry.PatternStatic
		rec.ExcludeInternalTopics = nil
	}
	return rec
}

// holderGrace is how long to wait for a dead process's registration after its lease has run
// out. etcd expires leases a little late.
const holderGrace = 2 * time.Second

// conflict describes another session's registration under this member's id.
type conflict struct {
	lease registry.LeaseID
	until time.Duration // when it will be gone unless it is renewed
}

// alive reports whether the holder of the id must be a live process, and not one that has
// just died. That is so once its lease has outlasted the time that it had left when first
// seen.
func (c *conflict) alive(now time.Duration, held *registry.HeldError) bool {
	if held.Left == 0 {
		return false
	}
	if c.lease != held.KV.Lease {
		*c = conflict{lease: held.KV.Lease, until: now + held.Left + holderGrace}
	}
	return now > c.until
}

// An idInUseError reports that another process is registered under the member's id.
type idInUseError struct{ held *registry.HeldError }

func (e idInUseError) Unwrap() error { return e.held }

// Error leaves out the other registration's JSON, which does not help to find its process.
func (e idInUseError) Error() string {
	const what = "another process has this consumer id"
	if e.held.KV.Lease == 0 {
		return fmt.Sprintf("%s: %v", what, e.held)
	}
	return fmt.Sprintf("%s (key %s, lease %s); stop that process, or give each process its own id", what, e.held.KV.Key, registry.LeaseText(e.held.KV.Lease))
}
