// Package joinqueue decides when the members that have found a daemon's etcd slow may join their groups.
// It is a state machine without I/O or a clock.
//
// A member that waits in the queue costs the daemon nothing, while one that probes again and again keeps it
// busy. A member's turn lasts from its admission to its registration. The number of turns at a time follows how long
// they take: many together share syncs and wake-ups, but too many delay the renewals of the members that run.
package joinqueue

import (
	"container/list"
	"slices"
	"time"
)

const (
	// LongestTurn ends the turn of a member that has hung.
	LongestTurn = 5 * time.Second
	// MaxWaiting bounds the queue. Further members pace themselves.
	MaxWaiting = 20_000

	// A crowd begins with firstTurns at a time. Each turn changes that limit by gain, times the share by which it has
	// fallen short of aimedTurn or has exceeded it. A daemon that can barely carry its members thus takes one at a time.
	leastTurns, firstTurns, mostTurns = 1, 8, 128
	gain                              = 0.5
	aimedTurn                         = 1200 * time.Millisecond
)

// A Queue admits members in the order in which their groups have arrived. M identifies a member.
// It is not safe for concurrent use.
type Queue[M comparable] struct {
	order   list.List                // of *group[M]
	groups  map[string]*list.Element // by name
	waiting int
	inTurn  map[M]time.Duration // since when
	limit   float64             // of len(inTurn)
}

type group[M comparable] struct {
	name    string
	members []M // that wait; never empty
}

// New returns an empty Queue.
func New[M comparable]() *Queue[M] {
	return &Queue[M]{groups: map[string]*list.Element{}, inTurn: map[M]time.Duration{}, limit: firstTurns}
}

// Full reports whether MaxWaiting members wait.
func (q *Queue[M]) Full() bool { return q.waiting >= MaxWaiting }

// Add puts a member behind the others of its group, and returns the members whose turn begins.
func (q *Queue[M]) Add(now time.Duration, name string, member M) []M {
	if q.groups[name] == nil {
		q.groups[name] = q.order.PushBack(&group[M]{name: name})
	}
	g := q.groups[name].Value.(*group[M])
	g.members = append(g.members, member)
	q.waiting++
	return q.admit(now)
}

// Remove ends a member's turn or its wait, and returns the members whose turn begins.
func (q *Queue[M]) Remove(now time.Duration, name string, member M) []M {
	began, hadTurn := q.inTurn[member]
	delete(q.inTurn, member)
	switch took := now - began; {
	case !hadTurn:
		g := q.groups[name].Value.(*group[M])
		q.keep(g, slices.DeleteFunc(g.members, func(m M) bool { return m == member }))
	case q.waiting > 0 || took > aimedTurn: // a limit that nobody waits for has not been tried
		q.limit = min(max(q.limit+gain*(1-took.Seconds()/aimedTurn.Seconds()), leastTurns), mostTurns)
	}
	if q.waiting+len(q.inTurn) == 0 {
		q.limit = firstTurns // the next crowd may meet a daemon with less to spare
	}
	return q.admit(now)
}

// admit lets a group wait until there is room for all of it, because each separate join moves partitions.
// A group that exceeds the limit comes in waves.
func (q *Queue[M]) admit(now time.Duration) (admitted []M) {
	for q.order.Len() > 0 {
		g := q.order.Front().Value.(*group[M])
		wave := min(len(g.members), int(q.limit))
		if len(q.inTurn)+wave > int(q.limit) {
			break
		}
		for _, member := range g.members[:wave] {
			q.inTurn[member] = now
			admitted = append(admitted, member)
		}
		q.keep(g, g.members[wave:])
	}
	return admitted
}

// keep leaves only these members of a group waiting.
func (q *Queue[M]) keep(g *group[M], members []M) {
	q.waiting -= len(g.members) - len(members)
	g.members = members
	if len(members) == 0 {
		q.order.Remove(q.groups[g.name])
		delete(q.groups, g.name)
	}
}
