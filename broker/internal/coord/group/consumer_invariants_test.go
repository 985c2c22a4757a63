package group_test

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/offsets"
)

// A holder is the member whose heartbeat is held. Its reader may have restarted since.
type holder struct{ id, software string }

// mixedHistory is what a mixedWorld has observed, for the invariants.
type mixedHistory struct {
	last             group.Description // after the previous event
	changed          bool              // the machine has had an event since
	crashDuringWrite bool              // of the next write with several records
	assignedAt       time.Time         // of the latest target that the next one must wait for
	lastTarget       time.Time
	holds            map[*group.Call]holder
	assigning        int             // runs of the assignor in the background
	removed          map[string]bool // the ids of members that have been removed, and may have come back
	handovers        map[assignor.Partition]handover

	compared *group.Machine // the latest replay that was compared with the machine
	replay   *group.Machine
	replayOf [2]uint64 // the durable records and the version of topics
}

// handover is the latest change of the reader that was told a partition.
type handover struct {
	to    string // its instance id, or else its member id
	epoch int32  // the latest at which the reader before was told the partition
	told  int32  // likewise for this one
}

// stored returns a machine that has loaded the durable records.
func (w *mixedWorld) stored() *group.Machine {
	if at := [2]uint64{uint64(w.durable), w.version}; w.replay == nil || w.replayOf != at {
		env := w.env
		env.Memory = new(atomic.Int64)
		w.replay, w.replayOf = group.New(w.cfg, env), at
		for _, r := range compact(w.log[:w.durable], func() bool { return true }) {
			if group.IsKey(r.Key) {
				if err := w.replay.Load(r.Key, r.Value); err != nil {
					w.failf("replay: %v", err)
				}
			}
		}
		w.replay.Loaded(w.now, func(string, time.Time) {})
	}
	return w.replay
}

func (w *mixedWorld) checkLoaded() {
	w.replay, w.assignedAt, w.holds, w.last = nil, time.Time{}, map[*group.Call]holder{}, w.describe()
	w.assigning = 0
	w.unconfirmed = unknownWrite // the load may have repaired something
}

const unknownWrite = ^group.WriteID(0)

func (w *mixedWorld) checkOutput(out group.Output, _ bool) {
	if a := out.Assign; a != nil {
		w.note("assignment in the background")
		w.assigning++
		w.unlessReloaded(w.work(), func() {
			a.Run()
			w.assigning--
			w.carryOut(w.machine.Assigned(name, a, w.now))
		})
	}
	if out.Resolve != nil {
		w.resolve(out.Resolve)
	}
	if out.Write != nil && len(out.Write.Records) > 1 && w.crashDuringWrite {
		w.crashDuringWrite = false
		w.unlessReloaded(0, w.crash)
	}
	w.changed = true
	for _, r := range out.Targets {
		w.note("target: "+string(r.Cause), r.Generation, r.Reason, r.Moves)
		if w.last.Kind != groupkind.Consumer || strings.Contains(r.Reason, "converted") {
			w.assignedAt = time.Time{}
		}
		if r.Previous < w.last.AssignmentEpoch { // epochs have begun again, and may catch up within this step
			clear(w.handovers)
		}
		if r.Members > 0 && w.now.Sub(w.assignedAt) < w.settings.AssignmentInterval || r.Generation <= r.Previous || r.Reason == "" {
			w.failf("target %+v follows that of %v", r, w.assignedAt)
		}
		if w.assignedAt, w.lastTarget = w.now, w.now; r.Members == 0 {
			w.assignedAt = time.Time{}
		}
		// Joins that waited for one claim share a step. A static member's restart among them can
		// convert the group back and forth, and the new consumer group has had no assignment.
		if strings.Contains(r.Reason, "converted") && slices.ContainsFunc(out.History, func(e *group.Rebalance) bool { return e.Restart }) {
			w.assignedAt = time.Time{}
		}
	}
	for _, r := range out.Rebalances {
		for _, reader := range w.readers {
			if r.Kind != groupkind.Consumer && reader.instance != nil {
				reader.excuse() // a classic group does not wait for a static member
			}
		}
	}
	for _, call := range out.Answered {
		if resp, ok := call.Response.(*kmsg.ConsumerGroupHeartbeatResponse); ok && w.holds[call] != (holder{}) && resp.Assignment != nil {
			w.note("news")
		}
		delete(w.holds, call)
	}
}

// checkStep checks what must hold after every event.
func (w *mixedWorld) checkStep() {
	w.checkOneReader()
	if !w.changed && w.replayOf[0] == uint64(w.durable) {
		return
	}
	w.changed = false
	d := w.describe()
	if s, _ := w.stored().Summary(name); len(d.Members)+s.Members > 0 {
		w.checkClaimed()
	}
	w.checkConversion(d)
	for _, id := range memberIDs(w.last) {
		w.removed[id] = w.removed[id] || memberOf(d, id) == nil
	}
	if d.Kind != groupkind.Consumer || d.Generation < w.last.Generation { // epochs begin again
		clear(w.handovers)
		w.assignedAt = time.Time{}
	}
	if w.last = d; d.Kind == groupkind.Consumer {
		w.checkConsumerGroup(d)
	}
	if len(w.open) > 0 && w.now.Sub(w.open[0].Handle.(openCall).since) > longestTimeout+4*longestDelay {
		w.failf("a call is not answered")
	}
	if v, _ := w.table.Fetch(name, topic, uuid.Nil, 0); w.ackedOffset > w.deletedOffset && v.Offset < w.ackedOffset {
		w.failf("the offset is %d after %d was acknowledged", v.Offset, w.ackedOffset)
	}
}

func (w *mixedWorld) checkConversion(d group.Description) {
	if stored, _ := w.stored().Summary(name); strings.Contains(d.Reason, "became") && w.unconfirmed == 0 && stored.State == group.Stable {
		w.failf("a reload would skip the rebalance")
	}
	if w.awaitsDowngrade(d) && !w.awaitsDowngrade(w.last) { // only a load may find it so
		w.failf("the last consumer member has left a consumer group behind")
	}
	kept := slices.ContainsFunc(memberIDs(w.last), func(id string) bool { return memberOf(d, id) != nil })
	if d.Kind == w.last.Kind || !kept {
		return
	}
	direction := group.MigrationDowngrade
	if d.Kind == groupkind.Consumer {
		direction = group.MigrationUpgrade
	}
	if w.note(string(direction)); w.cfg.Consumer.MigrationPolicy != "" && w.cfg.Consumer.MigrationPolicy != direction {
		w.failf("%s under the policy %s", direction, w.cfg.Consumer.MigrationPolicy)
	}
	for _, r := range w.readers {
		for p, certain := range r.reads {
			if mb := memberOf(d, r.id); certain && mb != nil && w.topicName(p.Topic) != "" && !slices.Contains(w.decode(mb.MemberAssignment), p) {
				w.failf("the %s forgets that %s reads %s/%d", direction, r.id, w.topicName(p.Topic), p.Number)
			}
		}
	}
	for _, mb := range w.last.MemberDetails {
		if d.State == "Stable" && mb.Classic && mb.Epoch != d.Generation {
			w.failf("the classic group does not rebalance for a member at epoch %d", mb.Epoch)
		}
	}
}

func (w *mixedWorld) awaitsDowngrade(d group.Description) bool {
	return d.Kind == groupkind.Consumer && len(d.Members) > 0 && w.cfg.Consumer.MigrationPolicy == "" &&
		!slices.ContainsFunc(d.MemberDetails, func(mb group.MemberDetails) bool { return !mb.Classic })
}

// checkOneReader checks that two readers have a partition only if the log has removed one.
func (w *mixedWorld) checkOneReader() {
	readers := map[assignor.Partition]*reader{}
	for _, r := range w.readers {
		for p := range r.reads {
			if other := readers[p]; r.reads[p] && other != nil && other.reads[p] && w.topicName(p.Topic) != "" {
				stored, _ := w.stored().Describe(name)
				switch {
				case memberOf(stored, other.id) == nil:
					other.excuse()
				case memberOf(stored, r.id) == nil:
					r.excuse()
				default:
					w.failf("%s and %s read partition %s/%d", other.id, r.id, w.topicName(p.Topic), p.Number)
				}
			}
			if r.reads[p] {
				readers[p] = r
			}
		}
	}
}

func (w *mixedWorld) checkConsumerGroup(d group.Description) {
	if len(d.Members) > w.cfg.Consumer.MaxSize {
		w.failf("the group exceeds its size of %d", w.cfg.Consumer.MaxSize)
	}
	owners, instances, classic := map[assignor.Partition]string{}, map[string]bool{}, 0
	for i, mb := range d.Members {
		for _, p := range w.decode(mb.MemberAssignment) {
			if owners[p] != "" {
				w.failf("%s and %s have partition %v", owners[p], mb.MemberID, p)
			}
			owners[p] = mb.MemberID
		}
		if mb.InstanceID != nil {
			if instances[*mb.InstanceID] {
				w.failf("instance %s is there twice", *mb.InstanceID)
			}
			instances[*mb.InstanceID] = true
		}
		details := d.MemberDetails[i]
		if details.Classic {
			classic++
		}
		overdue := !details.Deadline.IsZero() && w.now.Sub(details.Deadline) > time.Second
		if overdue || len(details.Revoking) > 0 && !details.Classic && details.Deadline.IsZero() {
			w.failf("%s may take forever to give partitions back", mb.MemberID)
		}
		w.checkHold(d, mb.MemberID, details)
	}
	if policy := w.cfg.Consumer.MigrationPolicy; classic > 0 && policy == group.MigrationDisabled {
		w.failf("the group has classic members under the policy %s", policy)
	}
	if w.unconfirmed == 0 && w.compared != w.stored() {
		w.compared = w.stored()
		live, _ := w.machine.DescribeConsumerGroup(name)
		if stored, _ := w.stored().DescribeConsumerGroup(name); !reflect.DeepEqual(normalized(live), normalized(stored)) {
			w.failf("a replay gives another group:\n%+v\n%+v", stored, live)
		}
	}
}

// normalized omits what a load may work out anew.
func normalized(d kmsg.ConsumerGroupDescribeResponseGroup) kmsg.ConsumerGroupDescribeResponseGroup {
	d.State = ""
	return d
}

// checkHold checks that a member's heartbeat is held only while there is no news for it.
func (w *mixedWorld) checkHold(d group.Description, id string, mb group.MemberDetails) {
	for call, holder := range w.holds {
		mayAwaitAck := holder.software == librdkafka
		if holder.id != id || call.Response != nil || mayAwaitAck && w.now.Sub(call.Handle.(openCall).since) < time.Second {
			continue
		}
		var subscription kmsg.ConsumerMemberMetadata
		_ = subscription.ReadFrom(memberOf(d, id).ProtocolMetadata)
		free := false
		for topic, numbers := range mb.Target {
			for _, n := range numbers {
				has := func(o kmsg.DescribeGroupsResponseGroupMember) bool {
					return slices.Contains(w.decode(o.MemberAssignment), assignor.Partition{Topic: w.topics[topic].ID, Number: n})
				}
				free = free || d.State == "Reconciling" && slices.Contains(subscription.Topics, topic) && !slices.ContainsFunc(d.Members, has)
			}
		}
		late := d.State == "Assigning" && w.assigning == 0 && w.now.Sub(w.lastTarget) > w.settings.AssignmentInterval+time.Second/10
		if free || late || mb.Epoch != d.AssignmentEpoch || len(mb.Revoking) > 0 || w.now.Sub(call.Handle.(openCall).since) > w.cfg.Consumer.HeartbeatHold+time.Second/10 {
			w.failf("the heartbeat of %s is still held", id)
		}
	}
}

// checkHeartbeat checks the machine's decision about a heartbeat. before is the group before it.
func (w *mixedWorld) checkHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest, software string, before group.Description, call *group.Call) {
	resp, _ := call.Response.(*kmsg.ConsumerGroupHeartbeatResponse)
	if resp != nil && resp.ErrorCode != 0 || before.Kind != groupkind.Consumer {
		return
	}
	for i, mb := range before.Members {
		twin := req.InstanceID != nil && reflect.DeepEqual(mb.InstanceID, req.InstanceID) && mb.MemberID != req.MemberID
		switch details := before.MemberDetails[i]; {
		case twin && (req.MemberEpoch != 0 || !details.Classic && details.Epoch != -2):
			w.failf("%s acts for %s, which has not left", req.MemberID, mb.MemberID)
		case mb.MemberID != req.MemberID || req.MemberEpoch <= 0:
		case req.MemberEpoch > details.Epoch, req.MemberEpoch < details.Epoch && req.Topics == nil && software != librdkafka:
			w.failf("%s is accepted with epoch %d", req.MemberID, req.MemberEpoch)
		case req.MemberEpoch < details.Epoch:
			w.note("previous epoch")
		}
	}
	if resp == nil && req.MemberEpoch > 0 {
		w.note("held")
		w.holds[call] = holder{req.MemberID, software}
	}
}

// checkResponse checks a response that is about to leave for r.
func (w *mixedWorld) checkResponse(r *reader, resp *kmsg.ConsumerGroupHeartbeatResponse) {
	if stored, _ := w.stored().Summary(name); resp.MemberEpoch < 1 || stored.Members > 0 && stored.Kind == groupkind.Consumer && stored.Generation < resp.MemberEpoch {
		w.failf("epoch %d of %s is not durable: %+v", resp.MemberEpoch, r.id, stored)
	}
	if interval := time.Duration(resp.HeartbeatIntervalMillis) * time.Millisecond; interval <= 0 || interval > w.settings.HeartbeatInterval {
		w.failf("%s is told an interval of %v", r.id, interval)
	}
	if resp.Assignment == nil {
		return
	}
	who := r.id
	if r.instance != nil {
		who = *r.instance
	}
	for _, p := range partitionsOf(resp.Assignment) {
		if topic := w.topicName(p.Topic); topic != "" && !r.subscribes(topic) {
			w.failf("%s is told partition %s/%d without subscribing to it", r.id, topic, p.Number)
		}
		h := w.handovers[p]
		if h.to != who {
			h = handover{to: who, epoch: h.told}
		}
		if h.told = resp.MemberEpoch; memberOf(w.describe(), r.id) != nil {
			w.handovers[p] = h
		}
	}
}

// lateCommit commits any partition for a reader, perhaps with an older or newer epoch.
func (w *mixedWorld) lateCommit(r *reader) {
	p := assignor.Partition{Topic: w.topics[topic].ID, Number: w.rand.Int32N(3)}
	if owned := r.owned(); len(owned) > 0 && w.rand.IntN(4) > 0 {
		p = pick(w.world, owned...)
	}
	if first := r.firstEpoch; first > 0 || r.classic {
		w.commitAs(max(w.rand.Int32N(r.epoch+2), cmp.Or(first, r.epoch)), r.id, p)
	}
}

// commitAs commits to a consumer group. No commit of a former owner may replace a later one's.
func (w *mixedWorld) commitAs(epoch int32, id string, p assignor.Partition) {
	d := w.describe()
	if d.Kind != groupkind.Consumer {
		return
	}
	if _, err := w.machine.CheckConsumerCommit(name, 9, epoch, id, slices.Values([]assignor.Partition{p})); err != nil {
		w.note("commit: " + err.(*kerr.Error).Message)
		return
	}
	switch i := slices.Index(memberIDs(d), id); {
	case len(d.Members) == 0 && epoch < 0:
	case i < 0 || epoch > d.MemberDetails[i].Epoch:
		w.failf("the commit of %q with epoch %d is accepted", id, epoch)
	case epoch < d.MemberDetails[i].Epoch && w.topicName(p.Topic) != "":
		w.note("commit with an older epoch")
		if !slices.Contains(w.decode(d.Members[i].MemberAssignment), p) || epoch < w.handovers[p].epoch {
			w.failf("the commit of %s with epoch %d is accepted after %+v", id, epoch, w.handovers[p])
		}
	}
	w.lastOffset++
	offset := w.lastOffset
	records, _ := w.table.Commit(&offsets.CommitRequest{Group: name, Partitions: []offsets.CommitPartition{{Topic: topic, Offset: offset}}}, w.now)
	w.write(w.adopt(records), func(err error) {
		if err == nil {
			w.note("commit")
			w.ackedOffset = max(w.ackedOffset, offset)
		}
	})
}

// checkSettled checks that the group has reached its target, and that the readers agree.
func (w *mixedWorld) checkSettled() {
	d, readers := w.describe(), map[string]int{}
	var running []string
	for _, r := range w.readers {
		if !r.stopped {
			running = append(running, r.id)
		}
		for p := range r.reads {
			if t := w.topics[w.names[p.Topic]]; r.classic && p.Number < t.Partitions {
				p.Topic = t.ID // it knows topics by name
			}
			if topic := w.topicName(p.Topic); r.subscribes(topic) {
				readers[fmt.Sprint(topic, "/", p.Number)]++
			} else if d.Kind == groupkind.Consumer {
				w.failf("%s still reads %v", r.id, p)
			}
		}
	}
	if slices.Sort(running); !slices.Equal(running, memberIDs(d)) || len(running) > 0 && (d.State != "Stable" || !w.key) {
		w.failf("no recovery: %v are running, claimed is %v", running, w.key)
	}
	w.checkTransfers(d)
	if d.Kind != groupkind.Consumer { // the leader of a classic group does not look at topics again here
		return
	}
	if w.awaitsDowngrade(d) {
		w.failf("classic members remain in a consumer group")
	}
	if d.Protocol == assignor.Range {
		w.checkRanges(d)
	}
	for _, t := range w.topics {
		for n := range t.Partitions {
			wanted := slices.ContainsFunc(w.readers, func(r *reader) bool { return !r.stopped && r.subscribes(t.Name) })
			if got := readers[fmt.Sprint(t.Name, "/", n)]; wanted && got != 1 {
				w.failf("partition %s/%d has %d readers", t.Name, n, got)
			}
		}
	}
}

func (w *mixedWorld) checkRanges(d group.Description) {
	for _, mb := range d.MemberDetails {
		for topic, numbers := range mb.Target {
			if int(numbers[len(numbers)-1]-numbers[0]) != len(numbers)-1 {
				w.failf("%s/%v is no range", topic, numbers)
			}
		}
	}
}

// checkNoRecords checks that a deleted group has left only tombstones.
func (w *mixedWorld) checkNoRecords() {
	for _, r := range compact(w.log, func() bool { return true }) {
		if r.Value != nil {
			w.failf("record %q is left", r.Key)
		}
	}
}
