package leaders

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/catalog"
)

const (
	// turn is how long each daemon in line has to take a vacant partition.
	turn = 200 * time.Millisecond
	// settleTime is how long a daemon must be registered before others give it partitions.
	settleTime = 30 * time.Second
	// balanceInterval is the least time between two partitions that a daemon gives up.
	balanceInterval = 250 * time.Millisecond
	// deadTime is how long a daemon counts as dead. One that stays registered for longer was
	// probably only out of reach.
	deadTime = 30 * time.Second
)

// peer is what the planner knows of one registration of a daemon.
type peer struct {
	created   int64
	settled   time.Time
	deadUntil time.Time
	deadAt    int64 // revision of this daemon's first take since then; 0 before it
	suspect   bool  // the connection to it has closed just now
}

// planner is the state machine that distributes the partitions. It does no I/O.
type planner struct {
	self int32
	view catalog.Coordination
	// mayBeUnfit says that a living daemon may refuse partitions; see Options.Unfit.
	mayBeUnfit bool

	peers   map[int32]*peer
	taken   map[int32]int64     // the partitions led here, with the revisions of their takes
	given   map[int32]int64     // the revisions at which partitions were given up
	vacant  map[int32]time.Time // since when each waits for a daemon
	lost    bool                // the session was lost, and there is no new one yet
	patient time.Time           // until when unregistered daemons keep their partitions
	balance time.Time           // when the next partition may be given up

	// These outlast a lead, and a move to disk.
	foreign   map[int32]bool      // another daemon may have led it since the last take that was won
	takenOver map[int32]time.Time // see Leaders.TakenOver
}

func newPlanner(self int32) *planner {
	return &planner{self: self, peers: map[int32]*peer{}, taken: map[int32]int64{}, given: map[int32]int64{}, vacant: map[int32]time.Time{},
		foreign: map[int32]bool{}, takenOver: map[int32]time.Time{}}
}

// follow takes in a newer view.
func (p *planner) follow(v catalog.Coordination, now time.Time) {
	p.view = v
	maps.DeleteFunc(p.peers, func(id int32, known *peer) bool {
		d, _ := v.Daemon(id)
		return d.Created != known.created
	})
	for _, d := range v.Daemons {
		if p.peers[d.ID] == nil {
			p.peers[d.ID] = &peer{created: d.Created, settled: now.Add(settleTime)}
		}
	}
}

// verdict is what a connection says about a daemon.
type verdict int

const (
	undecided verdict = iota
	suspect
	dead
)

// observe takes in a verdict.
func (p *planner) observe(d catalog.Daemon, v verdict, now time.Time) {
	if known := p.peers[d.ID]; known != nil && known.created == d.Created {
		known.suspect = v == suspect
		if v == dead {
			known.deadUntil, known.deadAt = now.Add(deadTime), 0
			known.settled = known.deadUntil.Add(settleTime)
		}
	}
}

// revive withdraws the verdict on daemons that have taken a partition since. Otherwise two that
// cannot reach each other would take the same partitions in turns.
func (p *planner) revive(now time.Time) {
	for _, s := range p.view.States {
		if known := p.peers[s.Leader]; known != nil && known.deadAt > 0 && s.Revision > known.deadAt {
			*known = peer{created: known.created, settled: now.Add(settleTime)}
		}
	}
}

// living reports whether a daemon is registered and not known to be dead.
func (p *planner) living(id int32, now time.Time) bool {
	known := p.peers[id]
	return known != nil && !now.Before(known.deadUntil)
}

// leaderless reports whether clients should wait for a new leader of a partition.
func (p *planner) leaderless(s catalog.State, now time.Time) bool {
	return s.InEtcd() && (!p.living(s.Leader, now) || p.peers[s.Leader].suspect)
}

// session describes the daemon's own registration.
type session struct {
	registered bool
	ttl        time.Duration
}

// plan is what the driver must do.
type plan struct {
	drop   []int32         // close these
	take   []catalog.State // compare-and-swap these, and report to took
	giveUp []int32
}

// plan decides what to do next. The driver calls it after each event, and several times a turn
// while any partition is vacant.
func (p *planner) plan(own session, now time.Time) (next plan) {
	for _, n := range slices.Sorted(maps.Keys(p.taken)) {
		s, exists := p.view.State(n)
		if !own.registered || !exists || s.Revision > p.taken[n] && (s.Leader != p.self || !s.InEtcd()) {
			next.drop = append(next.drop, n)
			delete(p.taken, n)
		}
	}
	if !own.registered {
		p.lost = true
		clear(p.vacant)
		return next
	}
	if p.lost { // after an outage of etcd, the others are registering again too
		p.lost, p.patient = false, now.Add(own.ttl)
	}
	p.revive(now)
	counts, vacant := p.survey(&next, now)
	p.distribute(&next, counts, vacant, now)
	if len(next.take) == 0 && len(vacant) == 0 {
		p.rebalance(&next, counts, now)
	}
	return next
}

// survey counts the partitions of each living daemon, and returns the vacant ones. Partitions
// that name this daemon but are not led here are taken anew.
func (p *planner) survey(next *plan, now time.Time) (counts map[int32]int, vacant []catalog.State) {
	counts = map[int32]int{}
	for id := range p.peers {
		if p.living(id, now) {
			counts[id] = 0
		}
	}
	for _, s := range p.view.States {
		switch _, led := p.taken[s.Partition]; {
		case !s.InEtcd():
		case led:
			counts[p.self]++
		case s.Leader == p.self && s.Revision < p.given[s.Partition]: // the view lags
		case s.Leader == p.self:
			counts[p.self]++
			next.take = append(next.take, s)
		case p.living(s.Leader, now):
			counts[s.Leader]++
		case s.Leader < 0 || p.peers[s.Leader] != nil || !now.Before(p.patient):
			vacant = append(vacant, s)
		}
	}
	return counts, vacant
}

// distribute offers each vacant partition to the daemons in the order of their counts. The one
// that gave it up, which its state lists as in sync, comes last.
func (p *planner) distribute(next *plan, counts map[int32]int, vacant []catalog.State, now time.Time) {
	since := make(map[int32]time.Time, len(vacant))
	line := slices.Sorted(maps.Keys(counts))
	for _, s := range vacant {
		load := func(id int32) int {
			if slices.Contains(s.ISR, id) {
				return len(p.view.States) + 1
			}
			return counts[id]
		}
		slices.SortFunc(line, func(a, b int32) int { return cmp.Or(cmp.Compare(load(a), load(b)), cmp.Compare(a, b)) })
		counts[line[0]]++
		since[s.Partition] = cmp.Or(p.vacant[s.Partition], now)
		if now.Sub(since[s.Partition]) >= time.Duration(slices.Index(line, p.self))*turn {
			next.take = append(next.take, s)
			if p.mayBeUnfit && line[0] != p.self { // it would not take the next one either
				p.balance = now.Add(settleTime)
			}
		}
	}
	p.vacant = since
}

// rebalance gives up a partition if this daemon leads the most, and two more than a settled one.
func (p *planner) rebalance(next *plan, counts map[int32]int, now time.Time) {
	own, needed := counts[p.self], false
	for id, n := range counts {
		if n > own || n == own && id < p.self {
			return
		}
		needed = needed || n+2 <= own && !now.Before(p.peers[id].settled)
	}
	if needed && !now.Before(p.balance) {
		// The oldest take, so that the same groups do not move again and again.
		oldest := slices.MinFunc(slices.Sorted(maps.Keys(p.taken)), func(a, b int32) int { return cmp.Compare(p.taken[a], p.taken[b]) })
		next.giveUp, p.balance = []int32{oldest}, now.Add(balanceInterval)
	}
}

// taking notes an attempt to replace a state. If its answer is lost, the next attempt finds this
// daemon in the state, and no trace of the former leader.
func (p *planner) taking(s catalog.State) {
	if s.Leader != p.self {
		p.foreign[s.Partition] = true
	}
}

// took takes in the end of an attempt to take partitions, of which some were won at a revision.
// That is 0 if the attempt has failed.
func (p *planner) took(won []int32, revision int64, now time.Time) {
	for id, known := range p.peers {
		if known.deadAt == 0 && !p.living(id, now) {
			known.deadAt = revision
		}
	}
	for _, n := range won {
		p.taken[n] = revision
		if p.foreign[n] { // the former leader could write while the attempt was on its way
			p.takenOver[n] = now
			delete(p.foreign, n)
		}
	}
	clear(p.vacant) // the others may have waited for etcd just as long
}

// released notes that a partition is no longer led here.
func (p *planner) released(partition int32) { delete(p.taken, partition) }

// gaveUp notes that a partition has been vacant since a revision.
func (p *planner) gaveUp(partition int32, revision int64) { p.given[partition] = revision }

// othersLive reports whether another daemon could take partitions.
func (p *planner) othersLive(now time.Time) bool {
	return slices.ContainsFunc(p.view.Daemons, func(d catalog.Daemon) bool { return d.ID != p.self && p.living(d.ID, now) })
}
