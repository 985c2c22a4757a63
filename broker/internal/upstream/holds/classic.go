package holds

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// A client of the classic protocol can wait in the group, because the holder shares an assignor with
// it. The holder came first, so it is the leader, and assigns that client nothing. Kafka changes the
// leader only when it leaves.
//
// The holder completes each rebalance. Kafka answers its join only when all clients have joined, and
// one that was killed delays that for its whole session. Kafka takes commits and heartbeats of the old
// generation meanwhile, so that join is a rejoin: it runs beside the other actions.
//
// A client of the newer protocol converts the group, which then has no leader. When the last such client
// leaves, Kafka picks any member as the leader, and waits for all to join. So the holder evicts the others
// before it joins. They have nothing to lose, and join again as after an expired session.

// maxAssignors bounds the further assignors that a holder offers.
const maxAssignors = 8

// standardAssignors are those of Kafka's own clients. The most common one is first; see failed.
func standardAssignors() []string {
	return []string{"range", "roundrobin", "sticky", "cooperative-sticky"}
}

// offer lets clients with an assignor wait in the group.
func (m *machine) offer(assignor string) {
	switch {
	case assignor == "", len(m.assignors) >= maxAssignors:
	case slices.Contains(standardAssignors(), assignor), slices.Contains(m.assignors, assignor):
	case assignor == "stream": // Kafka Streams cannot read an assignment that another program has written
	default:
		m.assignors = append(m.assignors, strings.Clone(assignor))
		if m.member != "" {
			m.genState = max(m.genState, rebalancing)
		}
	}
}

// rejoining is a rejoin whose result the machine has not applied yet.
type rejoining struct {
	began  time.Time
	done   bool
	action action
	result result
}

// finishRejoin keeps a result until the action under way has ended, whose errors concern the old generation.
func (m *machine) finishRejoin(a action, res result) {
	if m.rejoin != nil && a.member == m.member {
		*m.rejoin = rejoining{done: true, action: a, result: res}
	}
}

func (m *machine) applyRejoin(now time.Time) {
	if m.rejoin == nil || !m.rejoin.done {
		return
	}
	a, res := m.rejoin.action, m.rejoin.result
	m.rejoin = nil
	m.seen = nil // it may be older than the join
	switch {
	case res.err == nil:
		m.joined(a, res, now)
	case res.member != "" && errors.Is(res.err, kerr.RebalanceInProgress):
		// The next rebalance has begun before the sync. Commits need the generation in between.
		m.generation, m.genState = res.generation, rebalancing
		m.doubtMembers(true)
	default:
		before := m.genState
		m.failed(a, res.err, now)
		m.genState = min(m.genState, max(before, rebalancing)) // a heartbeat tells whether the generation has changed
	}
}
