package group

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
)

// This file has the ways in which JoinGroup differs in a mixed group.

// maxJoinHold is how long a join waits for the stand-in to claim its share. A classic member that is
// told an empty assignment would ask again only after its next heartbeat.
const maxJoinHold = time.Second

type heldJoin struct {
	member *consumer
	call   *Call
	resp   *kmsg.JoinGroupResponse
	until  instant
}

// joinFirst admits the first member of a mixed group, if that is a classic one.
func (s *step) joinFirst(r *joinRequest) error {
	if s.g.consumer == nil {
		s.convertEmpty()
	}
	return s.joinAsClassic(r)
}

// claimsLostPartitions reports whether a client that is no member of a mixed group says that it owns
// partitions. A consumer group takes any id, so a cooperative client would never learn that it was
// removed, and would go on from its old positions.
func (s *step) claimsLostPartitions(in *member) bool {
	if !s.isMixed() || len(s.g.consumer.members) == 0 { // the first member has a pending id
		return false
	}
	owned, _ := consumerproto.Owned(in.protocols[0].metadata, maxListed)
	return len(owned) > 0
}

// holdJoin parks the join of a member without partitions, and reports whether it did.
func (s *step) holdJoin(mb *consumer, call *Call, resp *kmsg.JoinGroupResponse) bool {
	x := s.g.mixed
	if x == nil {
		return false
	}
	if i := slices.IndexFunc(x.joins, func(j heldJoin) bool { return j.member == mb }); i >= 0 { // the client has given up on it
		s.answer(x.joins[i].call, joinError(mb.id, kerr.RebalanceInProgress.Code))
		x.joins = slices.Delete(x.joins, i, i+1)
	}
	if len(mb.assigned)+len(mb.revoking) > 0 {
		return false
	}
	until := s.after(min(maxJoinHold, s.sessionTimeout(mb)/2))
	mb.deadline, x.joins = never, append(x.joins, heldJoin{mb, call, resp, until})
	return true
}

// answerHeldJoins answers the joins whose wait is over, or all.
func (s *step) answerHeldJoins(all bool) {
	g, c := s.g, s.g.consumer
	g.mixed.joins = slices.DeleteFunc(g.mixed.joins, func(j heldJoin) bool {
		mb := j.member
		if c.member(mb.id) != mb || mb.classic == nil {
			s.answer(j.call, joinError("", kerr.UnknownMemberID.Code))
			return true
		}
		missing := func(p partition) bool { return !g.available(mb, p) }
		if !all && !s.due(j.until) && (g.generation > c.targetEpoch || slices.ContainsFunc(mb.target, missing)) {
			return false
		}
		s.reconcile(mb, mb.epoch, []partition{})
		s.awaitSync(mb)
		j.resp.Generation = mb.epoch
		s.answerWritten(j.call, j.resp)
		return true
	})
}
