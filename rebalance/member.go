package rebalance

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance/internal/guards"
	"github.com/muster-io/muster/registry"
)

// Member is the state machine of one member of a registry group. It computes its share of the
// partitions from the newest snapshot, and claims and releases partitions until it owns
// exactly that share. It does no I/O: a driver passes events and the time to Step, carries out
// the actions, and reports their results as events. Package membership has such a driver. A
// Member is not safe for concurrent use.
//
// A partition is due if it is in the share. Each partition is in one of the states below. The
// member delivers only owned and draining partitions, under the token of their claim.
//
//	          want          granted            not due        drained         done
//	(none) ───────► claiming ─────► owned ──────────► draining ──────► releasing ──► (none)
//	                 │    ▲
//	            held ▼    │ owner key gone
//	                 waiting
//
// The member has at most one claim and one release under way, so it computes each from the
// newest snapshot. The cost of a step grows with the partitions that it changes, not with
// those that the member holds.
type Member struct {
	id           string
	registration *registry.Registration
	share        map[registry.Partition]int32
	parts        map[registry.Partition]*part
	off          guards.Off
	leaving      bool
	left         bool
	asked        bool // Reregister is under way

	// snapshot is the newest snapshot. considered is the newest that divide has seen; it lags
	// while changes come fast. shared is the one from which share was computed.
	snapshot, considered, shared *Snapshot
	// frozen is set while the share cannot be computed. The member then keeps its share and
	// claims nothing. refused is the reason if the group cannot be divided.
	frozen  bool
	refused string
	storm   storm

	number   uint64 // of the last claim, release or proposal
	claim    *Claim // under way
	release  *Release
	stales   int           // consecutive stale claims
	claimAt  time.Duration // earliest time of the next claim; 0 is now
	retryAt  time.Duration // earliest time of the next claim or release; 0 is now
	retrying time.Duration // the pause before the next retry

	proposal  *Propose // under way
	outdated  bool     // the target record does not fit the considered snapshot
	awaited   int64    // mod-revision of the target record when proposeAt was set
	adopted   *Target  // the last target that this member wrote
	expecting bool     // the member waits for a target, and proposes one at proposeAt
	proposeAt time.Duration

	touched []registry.Partition            // by this step, to be reconciled
	wanting map[registry.Partition]struct{} // idle and due
	giving  map[registry.Partition]struct{} // releasing
}

type partState int

const (
	idle      partState = iota // not held; the next claim includes it if it is due
	claiming                   // in the claim under way
	waiting                    // another member holds it, and this one watches its owner key
	owned                      // held and delivered
	draining                   // held; delivery is stopping
	releasing                  // held; delivery has ended
)

func (s partState) String() string {
	return [...]string{"idle", "claiming", "waiting", "owned", "draining", "releasing"}[s]
}

type part struct {
	state  partState
	stream int32
	token  int64
	seen   int64 // the revision up to which the owner key is known
	// watched is set while the driver watches the owner key. The watch lasts as long as the
	// member holds the partition or waits for it.
	watched bool
	// suspect is set once the answer to a claim was lost. That claim may take effect at any
	// later time, so the watch lasts as long as the session.
	suspect bool
	// doubt is set if the owner key may exist under this member's lease, although the member
	// does not hold the partition.
	doubt bool
	// news is a change of the owner key that arrived during a claim or release. It may be
	// newer than the answer.
	news   *OwnerSeen
	holder string          // the thread that owns a partition which the member waits for, if known
	why    []history.Cause // why the partition is due or given up; parts share these lists
}

func (p *part) held() bool { return p.state >= owned }

// NewMember returns the machine of the member with that id. It does nothing until it has
// received Registered and a Snapshot.
func NewMember(id string) *Member {
	return &Member{id: id, retrying: minRetryPause, parts: make(map[registry.Partition]*part),
		wanting: make(map[registry.Partition]struct{}), giving: make(map[registry.Partition]struct{})}
}

// NewMemberWithout is like NewMember, but turns off safety checks. Simulations use it to prove
// that they notice a missing check.
func NewMemberWithout(id string, off guards.Off) *Member {
	m := NewMember(id)
	m.off = off
	return m
}

// Owned returns the partitions that are delivered now.
func (m *Member) Owned() []registry.Partition {
	var list []registry.Partition
	for p, pt := range m.parts {
		if pt.state == owned || pt.state == draining {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, registry.ComparePartitions)
	return list
}

// Settled reports whether the member holds exactly its share of the newest snapshot.
func (m *Member) Settled() bool {
	if m.registration == nil || m.snapshot == nil || m.considered != m.snapshot || m.frozen ||
		m.claim != nil || m.release != nil || m.proposal != nil {
		return false
	}
	for p, pt := range m.parts {
		stream, due := m.share[p]
		if due != (pt.state == owned) || due && stream != pt.stream || !due && pt.held() {
			return false
		}
	}
	for p := range m.share {
		if m.parts[p] == nil {
			return false
		}
	}
	return true
}

// String describes the member's partitions and its share, for debugging.
func (m *Member) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "registered %v, leaving %v, claim under way %v, release under way %v", m.registration != nil, m.leaving, m.claim != nil, m.release != nil)
	for _, p := range m.sorted() {
		pt := m.parts[p]
		stream, due := m.share[p]
		fmt.Fprintf(&b, "; %s %s token %d", p, pt.state, pt.token)
		if due {
			fmt.Fprintf(&b, ", due to stream %d", stream)
		}
	}
	return b.String()
}

// Wake returns the time at which the driver must send the next Tick, on the clock of Step. ok
// is false if the member needs none.
func (m *Member) Wake() (at time.Duration, ok bool) {
	claimAt := m.claimAt
	if claimAt <= m.retryAt {
		claimAt = 0 // no claim can be sent before retryAt
	}
	proposeAt := m.proposeAt
	if !m.expecting {
		proposeAt = 0
	}
	for _, t := range []time.Duration{m.retryAt, claimAt, m.storm.divideAt, proposeAt} {
		if t != 0 && (at == 0 || t < at) {
			at = t
		}
	}
	return at, at != 0
}

// Step handles one event and returns the actions that the driver must carry out, in order. now
// must never decrease; the member uses the time 0 to mean none.
func (m *Member) Step(now time.Duration, e Event) []Action {
	var out []Action
	switch e := e.(type) {
	case Registered:
		// Registration step 5: rebalance as soon as a snapshot shows the registration. That
		// snapshot may have arrived already.
		m.registration, m.asked = &e.Registration, false
		if m.snapshot != nil {
			out = m.divide(now)
		}
	case SessionLost:
		out = m.lose()
	case Snapshot:
		out = m.take(now, e)
	case ClaimAnswered:
		out = m.claimAnswered(now, e)
	case ProposeAnswered:
		out = m.proposeAnswered(now, e)
	case ReleaseAnswered:
		out = m.releaseAnswered(now, e)
	case Drained:
		out = m.drained(e)
	case OwnerSeen:
		out = m.ownerSeen(e)
	case Fenced:
		if pt := m.parts[e.Partition]; pt != nil && pt.held() && (pt.token == e.Token || m.off.Token) {
			out = m.dropHeld(e.Partition, pt, "commit was fenced", history.Fenced)
		}
	case Leaving:
		m.leave()
	case Tick:
	}
	out = append(out, m.due(now)...)
	return append(out, m.reconcile()...)
}

// due handles the timers that have expired.
func (m *Member) due(now time.Duration) []Action {
	for _, at := range []*time.Duration{&m.retryAt, &m.claimAt} {
		if now >= *at {
			*at = 0
		}
	}
	var out []Action
	if m.storm.over(now) {
		out = m.divide(now)
	}
	return append(out, m.propose(now)...)
}

// lose drops all state that depends on the session.
func (m *Member) lose() []Action {
	var out []Action
	for _, p := range m.sorted() {
		pt := m.parts[p]
		if pt.state == owned || pt.state == draining {
			out = append(out, Lose{p, pt.token, "session lost"})
		}
		if pt.watched {
			out = append(out, Unwatch{p})
		}
	}
	clear(m.parts)
	clear(m.wanting)
	clear(m.giving)
	m.registration, m.claim, m.release, m.share, m.asked = nil, nil, nil, nil, false
	m.considered, m.shared, m.frozen = nil, nil, false
	m.retryAt, m.retrying, m.claimAt, m.stales = 0, minRetryPause, 0, 0
	m.proposal, m.outdated, m.expecting = nil, false, false
	return out
}

// touch marks a partition for the next reconcile.
func (m *Member) touch(p registry.Partition) { m.touched = append(m.touched, p) }

// sorted lists the partitions in a fixed order, so that the same events always
// give the same actions.
func (m *Member) sorted() []registry.Partition {
	return slices.SortedFunc(maps.Keys(m.parts), registry.ComparePartitions)
}
