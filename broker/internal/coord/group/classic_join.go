package group

import (
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
)

// The first versions of JoinGroup with a feature.
const (
	joinRebalanceTimeout = 1
	joinIDRequired       = 4
	joinSkipAssignment   = 9
)

// newMemberTimeout limits how long a new member's first join is parked. Its client may have
// given up and joined under another id.
const newMemberTimeout = 5 * time.Minute

// joinRequest is a JoinGroup request that has passed the checks which need no group.
type joinRequest struct {
	call         *Call
	version      int16
	protocolType string
	reason       string  // the client's own
	applicant    *member // as the request describes it; a newcomer has no id
}

// parkedJoin is a member's unanswered join.
type parkedJoin struct {
	call    *Call
	version int16

	// For a static member that takes over in a stable group:
	write  WriteID // the record with its new id
	leader string  // the leader's id before that
}

// Join handles JoinGroup.
func (m *Machine) Join(call *Call, req *kmsg.JoinGroupRequest, clientID, host string, now time.Time) Output {
	s := m.begin(req.Group, now)
	if err := m.checkJoin(req); err != nil {
		s.refuseJoin(call, req.MemberID, err)
		return s.finish()
	}
	mb := &member{id: req.MemberID, instance: req.InstanceID, clientID: intern(clientID), host: intern(host), protocols: copyProtocols(req.Protocols),
		sessionMs: req.SessionTimeoutMillis, rebalanceMs: req.RebalanceTimeoutMillis}
	if req.Version < joinRebalanceTimeout {
		mb.rebalanceMs = mb.sessionMs
	}
	s.join(&joinRequest{call, req.Version, req.ProtocolType, clientReason(req.Reason), mb})
	return s.finish()
}

func (m *Machine) checkJoin(req *kmsg.JoinGroupRequest) error {
	longName := func(p kmsg.JoinGroupRequestProtocol) bool { return len(p.Name) > maxString }
	switch session := millis(req.SessionTimeoutMillis); {
	case !validName(req.Group):
		return errName
	case session < m.cfg.MinSessionTimeout || session > m.cfg.MaxSessionTimeout:
		return fmt.Errorf("session timeout %v is not between %v and %v: %w", session, m.cfg.MinSessionTimeout, m.cfg.MaxSessionTimeout, kerr.InvalidSessionTimeout)
	case len(req.Protocols) > maxProtocols:
		return errManyProtocols
	case len(req.ProtocolType) > maxString, req.InstanceID != nil && len(*req.InstanceID) > maxString, slices.ContainsFunc(req.Protocols, longName):
		return errLongString
	}
	return nil
}

var (
	errMaxSize       = fmt.Errorf("the group has reached --group-max-size: %w", kerr.GroupMaxSizeReached)
	errNoProtocol    = fmt.Errorf("the client shares no protocol type and assignor with all members: %w", kerr.InconsistentGroupProtocol)
	errPendingStatic = fmt.Errorf("the client got its member id without an instance id, and now has one: %w", kerr.UnknownServerError)
)

func (r *joinRequest) resume(s *step, err error) {
	if err != nil {
		s.refuseJoin(r.call, "", err)
	} else {
		s.join(r)
	}
}

func (s *step) join(r *joinRequest) {
	g, id := s.g, r.applicant.id
	if in := r.applicant; s.isMixed() && len(in.protocols) > 0 && !s.HasConsumer(g.name, id) {
		if err := s.checkClassicMix(r.protocolType, in, in.protocols[0].name); err != nil {
			s.refuseJoin(r.call, "", err)
			return
		}
	}
	switch {
	case g != nil && g.share != nil:
		s.refuseJoin(r.call, "", g.refuseOtherKind(kerr.InconsistentGroupProtocol))
	case g != nil && g.consumer != nil && g.state != Empty:
		if err := s.joinAsClassic(r); err != nil {
			s.refuseJoin(r.call, "", err)
		}
	case id != "" && (g == nil || !g.exists):
		s.answer(r.call, joinError(id, kerr.UnknownMemberID.Code))
	case g != nil && s.full(id):
		s.refuseJoin(r.call, "", errMaxSize)
		s.dropPending(id)
		if mb := g.member(id); mb != nil {
			s.remove(mb, CauseCoordinator, removed("the group is full"))
		}
		s.completeJoinIfReady()
	case !g.supports(r.protocolType, r.applicant.protocols):
		s.refuseJoin(r.call, id, errNoProtocol)
		if g == nil && s.checkRoom(groupOverhead) == nil { // Kafka creates the group before this check
			s.g = s.addGroup(s.out.Group)
			s.create()
		}
	case id != "" && g.pending[id] != never && r.applicant.instance != nil:
		s.refuseJoin(r.call, "", errPendingStatic)
	default:
		if err := s.admit(r); err != nil {
			s.refuseJoin(r.call, id, err)
		}
		s.completeJoinIfReady()
	}
}

// full reports whether group.max.size keeps a member out.
func (s *step) full(id string) bool {
	mb := s.g.member(id)
	if s.g.state == PreparingRebalance {
		return (mb == nil || mb.join == nil) && int(s.g.joined) >= s.cfg.MaxSize
	}
	return mb == nil && len(s.g.members) >= s.cfg.MaxSize
}

// admit answers, parks or queues a join, unless it returns an error.
func (s *step) admit(r *joinRequest) error {
	g, in := s.g, r.applicant
	if in.id != "" && g.pending[in.id] == never {
		return s.rejoin(r)
	}
	if g != nil && in.instance != nil && g.static[*in.instance] != nil {
		return s.takeOver(g.static[*in.instance], r)
	}
	switch err := s.checkRoom(r.size()); {
	case err != nil:
		return err
	case g == nil || !g.occupied() && g.claim != claimed:
		s.queueJoin(r)
	case len(g.members) >= maxMembers || in.id == "" && len(g.pending) >= maxMembers:
		return errManyMembers
	case in.id == "" && in.instance == nil && r.version >= joinIDRequired:
		s.addPending(r)
	case g.mixed != nil:
		return s.joinFirst(r)
	default:
		s.addMember(r)
	}
	return nil
}

func (r *joinRequest) size() int { return r.applicant.size() + len(r.protocolType) + len(r.reason) }

func (s *step) newID(mb *member) string {
	prefix := mb.clientID
	if mb.instance != nil {
		prefix = *mb.instance
	}
	return safetext.Clip(prefix, maxIDPrefix) + "-" + s.env.NewID()
}

// addPending hands out the id with which a client is to join.
func (s *step) addPending(r *joinRequest) {
	s.create()
	id := s.newID(r.applicant)
	if s.g.pending == nil {
		s.g.pending = map[string]instant{}
	}
	s.g.pending[id] = s.after(millis(r.applicant.sessionMs))
	s.charge(s.g, pendingOverhead+len(id))
	s.answer(r.call, joinError(id, kerr.MemberIDRequired.Code))
}

// dropPending drops an id and reports whether it was pending.
func (s *step) dropPending(id string) bool {
	g := s.g
	if g.pending[id] == never {
		return false
	}
	s.charge(g, -pendingOverhead-len(id))
	delete(g.pending, id)
	if len(g.pending) == 0 {
		g.pending = nil
	}
	return true
}

func (s *step) addMember(r *joinRequest) {
	s.create()
	g, mb := s.g, r.applicant
	if !s.dropPending(mb.id) {
		mb.id = s.newID(mb)
	}
	if len(g.members) == 0 {
		g.leader = mb
		s.setProtocolType(g, r.protocolType)
	}
	if g.phase != nil {
		g.phase.grown = true
	}
	mb.isNew, mb.expires, mb.since = true, s.after(newMemberTimeout), s.time.UnixMilli()
	s.link(g, mb)
	g.setPaused(mb, true)
	s.parkJoin(mb, r)
	s.rebalance(CauseJoined, mb, "joined")
}

// rejoin handles the join of a client that claims to be a member.
func (s *step) rejoin(r *joinRequest) error {
	g, in := s.g, r.applicant
	mb, unknown := g.identify(in.id, in.instance)
	if unknown != nil {
		s.answer(r.call, joinError(in.id, unknown.Code))
		return nil
	}
	// The leader rejoins a stable group when it sees that topics have changed.
	same := sameProtocols(mb.protocols, in.protocols)
	if same && (g.state == CompletingRebalance || g.state == Stable && mb != g.leader) {
		s.answer(r.call, g.joinResponse(mb))
		return nil
	}
	old := *mb
	if err := s.update(mb, in); err != nil {
		return err
	}
	had := g.holding(&old)
	s.pause(mb, had, g.holding(in).kept, s.now)
	s.parkJoin(mb, r)
	switch {
	case g.state == PreparingRebalance:
	case !g.sameTopics(&old, mb):
		s.rebalance(CauseRejoined, mb, eventResubscribed)
	case !old.paused && had.mustGiveBack():
		s.rebalance(CauseRejoined, mb, "gave partitions back (second round of a cooperative rebalance)")
		g.phase.report.Continues = true
	case r.reason != "":
		s.rebalance(CauseRejoined, mb, "rejoined"+r.reason)
	case same:
		s.rebalance(CauseRejoined, mb, "rejoined (as the leader, to assign again)")
	default:
		s.rebalance(CauseRejoined, mb, "rejoined (its metadata changed)")
	}
	return nil
}

// update gives a member the protocols and timeouts of its latest join.
func (s *step) update(mb, in *member) error {
	growth := protocolsSize(in.protocols) - protocolsSize(mb.protocols)
	if err := s.checkRoom(growth); err != nil {
		return err
	}
	s.charge(s.g, growth)
	mb.protocols, mb.sessionMs, mb.rebalanceMs = in.protocols, in.sessionMs, in.rebalanceMs
	return nil
}

// takeOver gives a static member's place to a new process, and fences the old one. As in
// Kafka, the member keeps the client id and host of its first process.
func (s *step) takeOver(mb *member, r *joinRequest) error {
	g, in, leader := s.g, r.applicant, s.g.leader.id
	old, had := *mb, g.holding(mb)
	if err := s.update(mb, in); err != nil {
		return err
	}
	s.answerJoin(mb, joinError(mb.id, kerr.FencedInstanceID.Code))
	s.answerSync(mb, syncError(kerr.FencedInstanceID.Code))
	// Kafka ignores the topics, and leaves the new ones unread until the next rebalance.
	resubscribed := !g.sameTopics(&old, mb)
	stays := g.state == Stable && g.vote() == g.protocol && !resubscribed
	if !stays || mb.paused {
		s.pause(mb, had, nil, mb.heard)
	}
	s.wakeBeat(mb.contact)
	mb.contact = nil
	s.unlink(g, mb)
	mb.id, mb.since = s.newID(mb), s.time.UnixMilli()
	s.link(g, mb)
	s.parkJoin(mb, r)
	switch {
	case stays:
		s.addRestart(Rebalance{Member: mb.id, Generation: g.generation, Members: len(g.members), Protocol: g.protocol}, old.id, old.heard, had.assigned)
		s.transferLog().partial = s.transferLog().partial || had.unreadable
		// Without the record, a restart would restore the old id and fence the new one.
		s.save()
		mb.join.write, mb.join.leader = g.lastWrite, leader
	case resubscribed:
		s.rebalance(CauseRejoined, mb, eventRestarted+" and "+eventResubscribed)
	default:
		s.rebalance(CauseRejoined, mb, eventRestarted)
	}
	return nil
}

// answerTakeOvers answers the joins that waited in a stable group for a write.
func (s *step) answerTakeOvers(id WriteID, err error) {
	for _, mb := range s.g.members {
		if mb.join == nil || mb.join.write > id {
			continue
		}
		resp := s.g.joinResponse(mb)
		switch {
		case err != nil:
			resp = joinError("", writeCode(err))
		case mb.join.version >= joinSkipAssignment:
			resp.SkipAssignment = mb == s.g.leader
		default: // an older client must not see that it leads, or it would assign
			resp.LeaderID, resp.Members = mb.join.leader, nil
		}
		s.answerJoin(mb, resp)
	}
}

func (s *step) parkJoin(mb *member, r *joinRequest) {
	if mb.join != nil { // the client has given up on it
		s.answerJoin(mb, joinError(mb.id, kerr.RebalanceInProgress.Code))
	}
	s.wakeBeat(mb.contact)
	if mb.contact != nil {
		mb.contact.away = false
	}
	mb.software, mb.awaitsRound = r.call.Library.software, false
	mb.join, mb.heard = &parkedJoin{call: r.call, version: r.version}, s.now
	s.g.joined++
}

// answerJoin answers a member's parked join, if it has one.
func (s *step) answerJoin(mb *member, resp *kmsg.JoinGroupResponse) {
	if mb.join != nil {
		s.answer(mb.join.call, resp)
		mb.join = nil
		s.g.joined--
		s.startSession(mb)
	}
}

// refuseJoin answers with an error whose cause the operator should see.
func (s *step) refuseJoin(call *Call, id string, err error) {
	call.Err = err
	s.answer(call, joinError(id, codeOf(err)))
}

func joinError(id string, code int16) *kmsg.JoinGroupResponse {
	return &kmsg.JoinGroupResponse{ErrorCode: code, Generation: -1, MemberID: id}
}

func (g *group) joinResponse(mb *member) *kmsg.JoinGroupResponse {
	resp := &kmsg.JoinGroupResponse{Generation: g.generation, ProtocolType: new(g.protocolType), Protocol: new(g.protocol), LeaderID: g.leader.id, MemberID: mb.id}
	if mb == g.leader {
		resp.Members = make([]kmsg.JoinGroupResponseMember, len(g.members))
		for i, o := range g.members {
			resp.Members[i] = kmsg.JoinGroupResponseMember{MemberID: o.id, InstanceID: o.instance, ProtocolMetadata: o.metadata(g.protocol)}
		}
	}
	return resp
}
