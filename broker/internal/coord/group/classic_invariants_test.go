package group_test

import (
	"bytes"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// history is what a world has observed, for the invariants.
type history struct {
	generation int32                              // the latest that was reported or loaded
	planned    []string                           // the members with which it began
	assigned   int32                              // the latest in which a member got its assignment
	holders    [partitions]*kmsg.SyncGroupRequest // in that generation

	lastOffset, ackedOffset, deletedOffset int64

	replayed   group.Description
	replayedTo int // the number of records that replayed covers
}

// forgetGenerations notes a deletion, after which generations start again.
func (w *world) forgetGenerations() {
	w.note("deleted")
	w.generation, w.assigned = 0, 0
}

// stored returns the group as a replay of the durable records gives it.
func (w *world) stored() group.Description {
	for _, r := range w.log[w.replayedTo:w.durable] {
		if group.IsKey(r.Key) {
			m := group.New(w.cfg, group.Env{Memory: new(atomic.Int64)})
			if err := m.Load(r.Key, r.Value); err != nil {
				w.failf("replay: %v", err)
			}
			w.replayed, _ = m.Describe(name)
		}
	}
	w.replayedTo = w.durable
	return w.replayed
}

func memberOf(d group.Description, id string) *kmsg.DescribeGroupsResponseGroupMember {
	for i := range d.Members {
		if d.Members[i].MemberID == id {
			return &d.Members[i]
		}
	}
	return nil
}

func memberIDs(d group.Description) (ids []string) {
	for _, mb := range d.Members {
		ids = append(ids, mb.MemberID)
	}
	return ids
}

func sameMember(a, b kmsg.DescribeGroupsResponseGroupMember) bool {
	return a.MemberID == b.MemberID && reflect.DeepEqual(a.InstanceID, b.InstanceID) && a.ClientID == b.ClientID && a.ClientHost == b.ClientHost &&
		bytes.Equal(a.ProtocolMetadata, b.ProtocolMetadata) && bytes.Equal(a.MemberAssignment, b.MemberAssignment)
}

func sameGroup(a, b group.Description) bool {
	return a.Generation == b.Generation && a.Leader == b.Leader && a.ProtocolType == b.ProtocolType && a.Protocol == b.Protocol &&
		slices.EqualFunc(a.Members, b.Members, sameMember)
}

// checkStep checks what must hold after every event.
func (w *world) checkStep() {
	live, exists := w.machine.Describe(name)
	stored := w.stored()
	hasPendingID := live.Joining > len(w.open)
	if len(live.Members) > 0 || len(stored.Members) > 0 || hasPendingID {
		w.checkClaimed()
	}
	if len(live.Members) > 0 && (!exists || live.State == "Empty" || memberOf(live, live.Leader) == nil) {
		w.failf("members without a group or a leader")
	}
	if live.Generation != w.generation {
		w.failf("the last reported generation is %d", w.generation)
	}
	if live.State == "CompletingRebalance" && !slices.Equal(memberIDs(live), w.planned) {
		w.failf("the leader assigns to other members: %v", w.planned)
	}
	rebalancing := live.State == "PreparingRebalance" || live.State == "CompletingRebalance"
	if !rebalancing && w.unconfirmed == 0 && !sameGroup(live, stored) {
		w.failf("a replay gives another group: %+v", stored)
	}
	if rebalancing && w.unconfirmed == 0 && w.now.Sub(live.Deadline) > time.Second {
		w.failf("the rebalance is past its deadline")
	}
	// A join can wait for a release, a claim and the join phase.
	if len(w.open) > 0 && w.now.Sub(w.open[0].Handle.(openCall).since) > longestTimeout+3*longestDelay {
		w.failf("a call is not answered")
	}
	if v, _ := w.table.Fetch(name, topic, uuid.Nil, 0); w.ackedOffset > w.deletedOffset && v.Offset < w.ackedOffset {
		w.failf("the offset is %d after %d was acknowledged", v.Offset, w.ackedOffset)
	}
}

func (w *world) checkClaimed() {
	if !w.key && !w.keyLost {
		w.failf("the group has members, in memory or in the log, while its name is not claimed")
	}
}

func (w *world) checkNoMemory() {
	if n := w.memory.Load(); n != 0 {
		w.failf("%d bytes are in use without a group", n)
	}
}

func (w *world) checkLoaded() {
	w.generation = w.stored().Generation
	if w.generation < w.assigned {
		w.failf("the log has lost generation %d", w.assigned)
	}
}

func (w *world) checkOutput(out group.Output, ofTick bool) {
	if ofTick {
		w.checkNoneExpired(out.Answered)
	}
	for _, r := range out.Rebalances {
		w.checkRebalance(r)
		w.checkAllJoined(out.Answered)
	}
	if out.Write != nil && out.Write.Records[0].Value == nil {
		w.forgetGenerations()
	}
}

func (w *world) checkRebalance(r group.Rebalance) {
	w.note("rebalance: "+string(r.Cause), r.Generation, r.Reason)
	if w.generation++; r.Generation != w.generation || r.Reason == "" || r.Members != len(w.describe().Members) {
		w.failf("generation %d is reported as %+v", w.generation, r)
	}
	w.planned = memberIDs(w.describe())
	dynamic := 0
	for _, mb := range w.describe().Members {
		if mb.InstanceID == nil {
			dynamic++
		}
	}
	if dynamic > w.cfg.MaxSize { // absent static members do not count
		w.failf("the group exceeds its size of %d", w.cfg.MaxSize)
	}
}

// checkAllJoined checks that the leader and all dynamic members learn of a new generation.
func (w *world) checkAllJoined(answered []*group.Call) {
	d := w.describe()
	for _, mb := range d.Members {
		told := slices.ContainsFunc(answered, func(call *group.Call) bool {
			resp, ok := call.Response.(*kmsg.JoinGroupResponse)
			return ok && resp.ErrorCode == 0 && resp.MemberID == mb.MemberID
		})
		if !told && (mb.InstanceID == nil || mb.MemberID == d.Leader) {
			w.failf("%s has not joined the generation", mb.MemberID)
		}
	}
}

// checkNoneExpired checks that a timer has not removed a member that waits for its assignment.
func (w *world) checkNoneExpired(answered []*group.Call) {
	for _, call := range answered {
		if resp, ok := call.Response.(*kmsg.SyncGroupResponse); ok && resp.ErrorCode == kerr.UnknownMemberID.Code {
			w.failf("a member expires while its sync is parked")
		}
	}
}

// checkCurrent checks the sender of a request that was accepted.
func (w *world) checkCurrent(request string, generation int32, id string) {
	if generation != w.generation || memberOf(w.describe(), id) == nil {
		w.failf("the %s of %q in generation %d is accepted", request, id, generation)
	}
}

// checkCommit checks a commit that is about to change an offset.
func (w *world) checkCommit(generation int32, id string) {
	switch d := w.describe(); {
	case d.State == "CompletingRebalance":
		w.failf("a commit is accepted before the partitions are assigned")
	case generation >= 0 || len(d.Members) > 0:
		w.checkCurrent("commit", generation, id)
	}
}

func (w *world) checkJoined(req *kmsg.JoinGroupRequest, resp *kmsg.JoinGroupResponse) {
	w.checkCurrent("join", resp.Generation, resp.MemberID)
	if !slices.ContainsFunc(req.Protocols, func(p kmsg.JoinGroupRequestProtocol) bool { return p.Name == *resp.Protocol }) {
		w.failf("%s did not offer protocol %s", resp.MemberID, *resp.Protocol)
	}
	d := w.describe()
	if resp.LeaderID == resp.MemberID && len(resp.Members) != len(d.Members) {
		w.failf("the leader is told of %d members", len(resp.Members))
	}
	if d.State == "Stable" && req.MemberID == "" {
		w.note("takeover")
		if memberOf(w.stored(), resp.MemberID) == nil {
			w.failf("a restart would fence %s", resp.MemberID)
		}
		if resp.LeaderID == resp.MemberID && !resp.SkipAssignment {
			w.failf("%s is asked to assign in a stable group", resp.MemberID)
		}
	}
}

// checkSynced checks an assignment that a member is about to receive.
func (w *world) checkSynced(req *kmsg.SyncGroupRequest, assignment []byte) {
	w.checkCurrent("sync", req.Generation, req.MemberID)
	stored := w.stored()
	if mb := memberOf(stored, req.MemberID); mb == nil || stored.Generation != req.Generation || !bytes.Equal(mb.MemberAssignment, assignment) {
		w.failf("the assignment of %s is not durable: %+v", req.MemberID, stored)
	}
	if w.assigned != req.Generation {
		w.assigned = req.Generation
		clear(w.holders[:])
	}
	for _, p := range assignment {
		if old := w.holders[p]; old != nil && old.MemberID != req.MemberID {
			fenced := old.InstanceID != nil && reflect.DeepEqual(old.InstanceID, req.InstanceID) && memberOf(w.describe(), old.MemberID) == nil
			if !fenced {
				w.failf("%s and %s hold partition %d in generation %d", old.MemberID, req.MemberID, p, req.Generation)
			}
		}
		w.holders[p] = req
	}
}
