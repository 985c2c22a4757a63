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

// Member is the state machine of one member of a registry group. From the newest snapshot it
// computes its share, the partitions that are assigned to it and not paused. It claims and releases
// partitions until it owns exactly those. It does no I/O: a driver passes events and the time to Step,
// carries out the actions, and reports their results as events. Package membership has such a
// driver. A Member is not safe for concurrent use.
//
// Each partition is in one of the states below. The application may process a partition only
// while it is owned or draining. Its commits are fenced by a token, the create revision of the
// partition's owner key.
//
//	        assigned        granted          unassigned     drained         done
//	(none) ───────► claiming ─────► owned ──────────► draining ──────► releasing ──► (none)
//	                 │    ▲
//	 held by another ▼    │ owner key gone
//	                 waiting
//
// In a large group, a partition that comes from another member begins as waiting.
//
// The member has at most one claim and one release under way, so it computes each from the
// newest snapshot. The cost of a step grows with the partitions that it changes, not with those
// that the member holds.
type Member struct {
	id           string
	registration *registry.Registration
	assigned     map[registry.Partition]int32 // by the strategy
	share        map[registry.Partition]int32 // assigned, without the paused partitions
	parts        map[registry.Partition]*part
	off          guards.Off
	leaving      bool
	left         bool
	asked        bool // a Reregister action awaits its answer

	// Three views of the group: snapshot is the newest received. considered is the newest that
	// the member has acted on; it lags while rapid changes postpone the rebalance. shared is the
	// one from which the member's assigned partitions, m.share, were computed.
	snapshot, considered, shared *Snapshot
	// frozen is set while the group's assignment cannot be computed. The member then keeps its
	// partitions and claims no more. refused is the error message if the strategy cannot divide
	// the group's partitions.
	frozen  bool
	refused string
	storm   storm
	// assignment is the one that share was taken from. lookUntil is when the member stops waiting
	// for the first news of the owner keys that it expects to be held; 0 if it waits for none.
	assignment *Assignment
	lookUntil  time.Duration
	// A release and a claim wait until these times for more partitions; see gathers.
	releaseBy, claimBy time.Duration

	number   uint64 // sequence number of the last Claim, Release or Propose
	claim    *Claim // sent and not yet answered, or nil
	release  *Release
	stales   int           // claims in a row that failed because the group had changed
	claimAt  time.Duration // earliest time of the next claim; 0 is now
	retryAt  time.Duration // earliest time of the next claim or release; 0 is now
	retrying time.Duration // the pause before the next retry

	proposal  *Propose // write of a new sticky assignment that is not yet answered, or nil
	outdated  bool     // the stored sticky assignment no longer fits the members and topics
	awaited   int64    // mod-revision of the stored sticky assignment when proposeAt was set
	adopted   *Target  // the last sticky assignment that this member wrote
	expecting bool     // the member waits for a new sticky assignment, and writes one itself at proposeAt
	proposeAt time.Duration

	touched []registry.Partition            // changed in this Step; reconcile acts on them
	wanting map[registry.Partition]struct{} // assigned to this member and waiting for the next Claim
	giving  map[registry.Partition]struct{} // waiting for the next Release
}

type partState int

const (
	idle      partState = iota // not held; to be claimed if it is assigned to this member
	claiming                   // in a Claim that is not yet answered
	waiting                    // held by another member; this member watches the owner key
	owned                      // held; its records go to the application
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
	seen   int64 // the etcd revision up to which the owner key's state is known
	// watched is set while the driver watches the owner key. The watch lasts as long as the
	// member holds the partition or waits for it.
	watched bool
	// suspect is set once etcd's reply to a claim of this partition was lost. That claim may
	// still create the owner key at any later time, so the key is watched until the session ends.
	suspect bool
	// doubt is set if the partition's owner key may exist under this member's lease although no
	// claim is known to have succeeded, as after a lost reply from etcd.
	doubt bool
	// news is a watch event for the owner key that arrived while a claim or release of the
	// partition awaited its answer. It is kept because it may be newer than that answer.
	news   *OwnerSeen
	holder string          // the thread that owns a partition which the member waits for, if known
	why    []history.Cause // why the member gains or gives up the partition; the slice may be shared
}

func (p *part) held() bool { return p.state >= owned }

// NewMember returns the state machine of the member with that id. The machine does nothing
// until it has received [Registered] and a [Snapshot].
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

// Owned returns the partitions whose records the application may process now, sorted.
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

// Waits reports whether the member waits for another one to release the partition.
func (m *Member) Waits(p registry.Partition) bool {
	pt := m.parts[p]
	return pt != nil && pt.state == waiting
}

// Settled reports whether the member has finished rebalancing: it holds exactly the partitions
// that the newest snapshot assigns to it.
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

// String describes the state of each partition that the member holds or is assigned, for
// debugging.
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
	for _, t := range []time.Duration{m.retryAt, claimAt, m.storm.divideAt, proposeAt, m.lookUntil, m.releaseBy, m.claimBy} {
		if t != 0 && (at == 0 || t < at) {
			at = t
		}
	}
	return at, at != 0
}

// Step handles one event and returns the actions that the driver must carry out, in order. now
// must never decrease from one call to the next. It should be positive, because the member
// treats a timer set for time 0 as not set.
func (m *Member) Step(now time.Duration, e Event) []Action {
	var out []Action
	switch e := e.(type) {
	case Registered:
		// A consumer rebalances after it registers (step 5 of Kafka 0.8's registration algorithm).
		// That needs a snapshot which shows the registration, and one may have arrived already.
		m.registration, m.asked = &e.Registration, false
		if m.snapshot != nil && !m.awaitJoins(now) {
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
	return append(out, m.reconcile(now)...)
}

// due handles the timers that have expired.
func (m *Member) due(now time.Duration) []Action {
	for _, at := range []*time.Duration{&m.retryAt, &m.claimAt} {
		if now >= *at {
			*at = 0
		}
	}
	if m.lookUntil != 0 && now >= m.lookUntil {
		m.stopLooking()
	}
	var out []Action
	if m.storm.over(now) {
		out = m.divide(now)
	}
	return append(out, m.propose(now)...)
}

// lose handles the end of the etcd session. It stops all deliveries and watches, and drops the
// state that depended on the session.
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
	m.assigned = nil
	m.considered, m.shared, m.frozen = nil, nil, false
	m.assignment, m.lookUntil = nil, 0
	m.releaseBy, m.claimBy = 0, 0
	m.retryAt, m.retrying, m.claimAt, m.stales = 0, minRetryPause, 0, 0
	m.proposal, m.outdated, m.expecting = nil, false, false
	return out
}

// touch notes that a partition's state or assignment has changed, so that the end of Step
// checks whether to claim or release it.
func (m *Member) touch(p registry.Partition) { m.touched = append(m.touched, p) }

// sorted lists the partitions in a fixed order, so that the same events always
// give the same actions.
func (m *Member) sorted() []registry.Partition {
	return slices.SortedFunc(maps.Keys(m.parts), registry.ComparePartitions)
}
