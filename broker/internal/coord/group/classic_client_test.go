package group_test

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// A client is a simulated consumer process.
type client struct {
	w       *world
	name    string
	join    kmsg.JoinGroupRequest // with its member id
	joined  *kmsg.JoinGroupResponse
	synced  bool
	holds   []byte // partitions
	turn    int    // a response or pause of an earlier turn is ignored
	stopped bool
}

// restart makes the client a new process with new settings.
func (c *client) restart() {
	w := c.w
	timeout := func() int32 { return int32((6*time.Second + w.upTo(longestTimeout-6*time.Second)).Milliseconds()) }
	c.join = kmsg.JoinGroupRequest{Version: int16(w.rand.IntN(10)), Group: name, InstanceID: c.join.InstanceID,
		ProtocolType: group.ConsumerType, SessionTimeoutMillis: timeout(), RebalanceTimeoutMillis: timeout()}
	if c.join.InstanceID != nil {
		c.join.Version = 5 + c.join.Version/2
	}
	c.stopped = false
	c.resubscribe()
}

// resubscribe makes the client join with new protocols.
func (c *client) resubscribe() {
	w := c.w
	names := [][]string{{"range"}, {"range"}, {"range", "sticky"}, {"sticky", "range"}}[w.rand.IntN(4)]
	if w.fault() {
		names = []string{"sticky"}
	}
	c.join.Protocols, c.joined = nil, nil
	for _, p := range names {
		c.join.Protocols = append(c.join.Protocols, kmsg.JoinGroupRequestProtocol{Name: p, Metadata: []byte(p + "++"[w.rand.IntN(2):])})
	}
	c.pause(0)
}

// pause gives up on the outstanding request, and sends the next one after d.
func (c *client) pause(d time.Duration) {
	c.turn++
	c.inTurn(c.turn, d, c.sendNext)
}

func (c *client) inTurn(turn int, d time.Duration, do func()) {
	c.w.after(d, func() {
		if c.turn == turn && !c.stopped {
			do()
		}
	})
}

// sendNext sends the request that the client's state calls for. The request can be
// overtaken by later ones, and its response can be lost.
func (c *client) sendNext() {
	w, turn := c.w, c.turn
	respond := func(receive func()) { c.inTurn(turn, w.delay(), receive) }
	switch {
	case c.joined == nil:
		c.sendJoin(respond)
	case !c.synced:
		c.sendSync(respond)
	default:
		c.sendHeartbeatOrCommit(respond)
	}
	if w.fault() {
		w.note("response lost", c.name)
		c.pause(w.upTo(time.Second))
	}
}

func (c *client) sendJoin(respond func(func())) {
	w, req := c.w, c.join
	answered := func(call *group.Call) {
		resp, _ := call.Response.(*kmsg.JoinGroupResponse)
		switch {
		case resp == nil:
			respond(func() { c.handleError(call.Err) })
		case resp.ErrorCode == kerr.MemberIDRequired.Code:
			w.checkClaimed()
			respond(func() { c.join.MemberID = resp.MemberID; c.pause(0) })
		case resp.ErrorCode != 0:
			respond(func() { c.handleError(kerr.ErrorForCode(resp.ErrorCode)) })
		default:
			w.checkJoined(&req, resp)
			respond(func() { c.join.MemberID, c.joined, c.synced = resp.MemberID, resp, false; c.pause(0) })
		}
	}
	w.after(w.delay(), func() {
		w.note("join", c.name, req.MemberID)
		w.carryOut(w.machine.Join(w.newCall(answered), &req, c.name, "/host", w.now))
	})
}

func (c *client) sendSync(respond func(func())) {
	w := c.w
	req := &kmsg.SyncGroupRequest{Version: 3 + c.join.Version%3, Group: name, Generation: c.joined.Generation, MemberID: c.join.MemberID,
		InstanceID: c.join.InstanceID, ProtocolType: c.joined.ProtocolType, Protocol: c.joined.Protocol, GroupAssignment: c.plan()}
	answered := func(call *group.Call) {
		resp, _ := call.Response.(*kmsg.SyncGroupResponse)
		switch {
		case resp == nil:
			respond(func() { c.handleError(call.Err) })
		case resp.ErrorCode != 0:
			respond(func() { c.handleError(kerr.ErrorForCode(resp.ErrorCode)) })
		default:
			w.checkSynced(req, resp.MemberAssignment)
			respond(func() { c.holds, c.synced = resp.MemberAssignment, true; c.pause(0) })
		}
	}
	w.after(w.delay(), func() {
		w.note("sync", req.MemberID, req.Generation)
		w.carryOut(w.machine.Sync(w.newCall(answered), req, w.now))
	})
}

// plan returns a leader's assignment, with a byte for each partition. It differs from call to call.
func (c *client) plan() []kmsg.SyncGroupRequestGroupAssignment {
	var plan []kmsg.SyncGroupRequestGroupAssignment
	for _, mb := range c.joined.Members {
		plan = append(plan, kmsg.SyncGroupRequestGroupAssignment{MemberID: mb.MemberID})
	}
	for p := byte(0); p < partitions && plan != nil; p++ {
		part := &plan[c.w.rand.IntN(len(plan))]
		part.MemberAssignment = append(part.MemberAssignment, p)
	}
	return plan
}

func (c *client) sendHeartbeatOrCommit(respond func(func())) {
	w, commit := c.w, c.turn%5 == 0
	req := &kmsg.HeartbeatRequest{Group: name, Generation: c.joined.Generation, MemberID: c.join.MemberID, InstanceID: c.join.InstanceID}
	w.after(w.delay(), func() {
		answer := func(err error) { respond(func() { c.handleError(err) }) }
		if commit {
			answer(w.commit(req.Generation, req.MemberID, req.InstanceID))
		} else if w.heartbeat(req, answer) == nil {
			w.checkCurrent("heartbeat", req.Generation, req.MemberID)
		}
	})
}

func (c *client) handleError(err error) {
	switch err {
	case nil, kerr.NotCoordinator, kerr.CoordinatorNotAvailable:
	case kerr.FencedInstanceID:
		c.stopped = true
	case kerr.UnknownMemberID, kerr.GroupMaxSizeReached:
		c.join.MemberID, c.joined = "", nil
	case kerr.RebalanceInProgress, kerr.IllegalGeneration, kerr.InconsistentGroupProtocol:
		c.joined = nil
	default:
		c.w.failf("%s gets %v", c.name, err)
	}
	c.pause(time.Second + c.w.upTo(500*time.Millisecond))
}

// leave stops the client, and removes it by its member id or, like an operator, by its instance id.
func (c *client) leave() {
	w := c.w
	req := &kmsg.LeaveGroupRequest{Version: int16(w.rand.IntN(6)), Group: name, MemberID: c.join.MemberID,
		Members: []kmsg.LeaveGroupRequestMember{{MemberID: c.join.MemberID, InstanceID: c.join.InstanceID}}}
	if c.join.InstanceID != nil && w.rand.IntN(2) == 0 {
		req.Members[0].MemberID = ""
	}
	c.stopped = true
	w.after(w.delay(), func() {
		w.note("leave", req.MemberID)
		w.carryOut(w.machine.Leave(w.newCall(func(*group.Call) {}), req, w.now))
	})
}
