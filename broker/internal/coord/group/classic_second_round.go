package group

import (
	"slices"
	"time"
)

// A cooperative rebalance has a second round, which begins when a member has given partitions back.
// The others would hear of it with their first heartbeat, a whole interval after their sync, and
// the partitions would have no reader meanwhile. So their syncs wait for that round, and then get
// REBALANCE_IN_PROGRESS, like a sync that arrives late.

// maxSyncHold is short, because a client may not commit before it has the response.
const maxSyncHold = 500 * time.Millisecond

// planSecondRound marks the members whose syncs are to wait in a generation that has just been
// written. That helps only if each member then joins at once.
func (s *step) planSecondRound() {
	g, hold := s.g, min(s.cfg.Consumer.HeartbeatHold, maxSyncHold)
	if hold == 0 || g.protocol != cooperativeSticky {
		return
	}
	var unchanged []*member
	for _, mb := range g.members {
		synced := *mb
		synced.paused = false
		switch h := g.holding(&synced); {
		case h.unreadable || mb.software == otherSoftware:
			return
		case slices.Equal(h.assigned, h.kept):
			unchanged = append(unchanged, mb)
		case !h.mustGiveBack(): // it must get its new partitions
			return
		}
	}
	if len(unchanged) < len(g.members) {
		g.secondRound = s.after(hold)
		for _, mb := range unchanged {
			mb.awaitsRound = true
		}
	}
}

// endSyncHolds answers the syncs that wait for a second round, with an error code or their assignments.
func (s *step) endSyncHolds(code int16) {
	if s.g.secondRound == never {
		return
	}
	s.g.secondRound = never
	for _, mb := range s.g.members {
		mb.awaitsRound = false
		if code != 0 {
			s.answerSync(mb, syncError(code))
		} else {
			s.deliver(mb)
		}
	}
}
