package group_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
	"github.com/muster-io/muster/internal/testkit/soak"
)

type shareClient struct {
	id       string
	topics   []string
	epoch    int32
	assigned []share.Partition
	sent     time.Time // of its last heartbeat that succeeded
	waits    bool
	unsure   bool // it sends its topics again, as clients do after an error
}

// TestShareSchedules runs members, operators and faults at random. When the faults end, the group
// must settle, and its deletion must leave nothing.
func TestShareSchedules(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(150, 5000)) {
		w := &shareWorld{Rand: rand.New(rand.NewPCG(seed, 0)), t: t, seed: seed, faults: true, now: time.Unix(3600, 0), version: 1,
			log: map[string][]byte{}, topics: map[string]assignor.Topic{}, states: map[share.Partition]*leaderState{}}
		w.reload()
		w.setTopic("a", 3)
		w.setTopic("b", 1)
		for step := range 300 {
			w.randomStep(step)
		}
		w.faults = false
		w.settle()
		w.checkSettled()
		w.checkRecovery()
		w.checkRaces()
		w.checkDeletion()
	}
}

func (w *shareWorld) anyTopic() string { return string(rune('a' + w.IntN(3))) }

func (w *shareWorld) randomStep(step int) {
	var c *shareClient
	if len(w.clients) > 0 {
		c = w.clients[w.IntN(len(w.clients))]
	}
	switch n := w.IntN(100); {
	case n < 45:
		w.deliver()
	case n < 58:
		w.pass(time.Duration(w.IntN(900)) * time.Millisecond)
	case n < 60:
		w.reload()
	case n < 62:
		w.setTopic(w.anyTopic(), w.Int32N(4)*2)
	case n < 63:
		w.loseStates(true)
	case n < 65:
		w.intrude()
	case n < 71:
		w.changeOffsets()
	case n < 73+int(w.seed%3)*2:
		w.clients = append(w.clients, &shareClient{id: fmt.Sprint("m", step), topics: []string{w.anyTopic()}})
		w.beat(w.clients[len(w.clients)-1])
	case c == nil:
	case n < 82:
		w.stopClient(c, w.IntN(6) > 0)
	case n < 85 && !c.waits:
		c.topics, c.unsure = []string{w.anyTopic(), w.anyTopic()}, true
	default:
		w.beat(c)
	}
}

func (w *shareWorld) send(id string, epoch int32, topics []string, answered func(*kmsg.ShareGroupHeartbeatResponse)) {
	h, err := group.ParseShareHeartbeat(&kmsg.ShareGroupHeartbeatRequest{GroupID: "g", MemberID: id, MemberEpoch: epoch, SubscribedTopicNames: topics}, group.Client{})
	w.require(err == nil, "heartbeat: %v", err)
	w.carryOut(w.m.ShareHeartbeat(w.call(func(c *group.Call) { answered(c.Response.(*kmsg.ShareGroupHeartbeatResponse)) }), h, w.now))
	w.require(w.members() <= shareMaxSize, "the group has %d members", w.members())
}

func (w *shareWorld) members() int {
	g, _ := w.m.Summary("g")
	return g.Members
}

func (w *shareWorld) stopClient(c *shareClient, leaves bool) {
	w.clients = slices.DeleteFunc(w.clients, func(other *shareClient) bool { return other == c })
	if leaves {
		c.sent = time.Time{}
		w.send(c.id, -1, nil, func(*kmsg.ShareGroupHeartbeatResponse) {})
	}
}

func (w *shareWorld) beat(c *shareClient) {
	if c.waits {
		return
	}
	var topics []string
	if c.epoch == 0 || c.unsure {
		topics = c.topics
	}
	sent := w.now
	c.waits, c.unsure = true, true
	if c.epoch == 0 && w.fault() != nil { // it has given up on an earlier join
		w.send(c.id, 0, topics, func(*kmsg.ShareGroupHeartbeatResponse) {})
	}
	w.send(c.id, c.epoch, topics, func(resp *kmsg.ShareGroupHeartbeatResponse) {
		c.waits = false
		switch err := kerr.ErrorForCode(resp.ErrorCode); {
		case err == nil && w.fault() == nil:
			c.sent, c.unsure = sent, false
			w.accept(c, resp)
		case err != nil && err != kerr.CoordinatorNotAvailable:
			w.require(w.now.Sub(c.sent) >= shareSession, "%s gets %v within its session", c.id, err)
			c.epoch, c.assigned = 0, nil
		}
	})
}

func (w *shareWorld) accept(c *shareClient, resp *kmsg.ShareGroupHeartbeatResponse) {
	w.require(resp.MemberEpoch >= max(c.epoch, 1), "%s goes from epoch %d to %d", c.id, c.epoch, resp.MemberEpoch)
	c.epoch = resp.MemberEpoch
	if resp.Assignment != nil {
		c.assigned = nil
		for _, t := range resp.Assignment.TopicPartitions {
			for _, n := range t.Partitions {
				c.assigned = append(c.assigned, share.Partition{Topic: t.TopicID, Number: n})
			}
		}
	}
	if !slices.Contains(w.clients, c) || w.now.Sub(c.sent) >= shareSession {
		return // it may have been removed since
	}
	current, _ := w.stored(grouprecord.TypeShareCurrent, c.id).(*grouprecord.ShareCurrent)
	w.require(w.hasKey && current != nil && current.Epoch == c.epoch, "%s gets epoch %d; the log has %+v, and the key is there: %t", c.id, c.epoch, current, w.hasKey)
	for _, p := range c.assigned {
		name := string(p.Topic[:1])
		w.require(slices.Contains(c.topics, name), "%s subscribes to %v, and has %v", c.id, c.topics, p)
		w.require(w.topics[name].ID != p.Topic || w.states[p] != nil && w.storedStage(p) == "initialized", "%s has %v without its state", c.id, p)
	}
}

// intrude sends what must change nothing.
func (w *shareWorld) intrude() {
	before, err := w.m.DescribeShareGroup("g")
	if err != nil {
		return
	}
	for _, mb := range before.Members {
		w.send(mb.MemberID, before.GroupEpoch+1, []string{"x"}, func(resp *kmsg.ShareGroupHeartbeatResponse) {
			w.require(resp.ErrorCode == kerr.FencedMemberEpoch.Code, "an epoch from the future gets error %d", resp.ErrorCode)
		})
	}
	var join, beat group.Call
	w.calls[&join], w.calls[&beat] = func() {}, func() {}
	w.carryOut(w.m.Join(&join, &kmsg.JoinGroupRequest{Version: 5, Group: "g", SessionTimeoutMillis: 10_000, ProtocolType: "share",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "simple"}}}, "", "", w.now))
	h, _ := group.Config{}.ParseHeartbeat(&kmsg.ConsumerGroupHeartbeatRequest{Group: "g", SubscribedTopicNames: []string{"a"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}, group.Client{})
	w.carryOut(w.m.ConsumerHeartbeat(&beat, h, w.now))
	w.require(errors.Is(join.Err, kerr.InconsistentGroupProtocol) && errors.Is(beat.Err, kerr.GroupIDNotFound), "members of other kinds get %v and %v", join.Err, beat.Err)
	out, _ := w.m.Mix("g", w.now)
	w.carryOut(out)
	w.carryOut(w.m.Expire("g", w.now))
	w.carryOut(w.m.Delete(w.call(func(*group.Call) {}), "g", w.now))
	g, exists := w.m.Summary("g")
	w.require(exists && !g.Mixed && g.Members == len(before.Members), "the group has become %+v", g)
}

func (w *shareWorld) changeOffsets() {
	r, hadMembers := &group.OffsetsChange{}, w.members() > 0
	switch w.IntN(4) {
	case 0:
		r.DeleteGroup = true
	case 1:
		r.Delete = map[string]error{w.anyTopic(): nil}
	default:
		r.Reset = []*group.StateChange{{Name: w.anyTopic(), Start: share.Start{Partition: share.Partition{Number: w.Int32N(3)}}}}
	}
	w.carryOut(w.m.ChangeShareOffsets(w.call(func(c *group.Call) {
		w.require(!hadMembers || errors.Is(c.Err, kerr.NonEmptyGroup), "a change of a group with members gets %v", c.Err)
	}), "g", r, w.now))
}

// runFor lets time pass while all clients send heartbeats.
func (w *shareWorld) runFor(d time.Duration) {
	for range d / time.Second {
		w.drain()
		for _, c := range w.clients {
			w.beat(c)
		}
		w.pass(time.Second)
		w.drain()
	}
}

func (w *shareWorld) settle() {
	w.clients = w.clients[:min(len(w.clients), shareMaxSize-2)]
	w.runFor(shareSession + 6*time.Second)
}

func (w *shareWorld) checkSettled() {
	w.require(len(w.calls) == 0, "%d calls have no answer", len(w.calls))
	w.require(w.members() == len(w.clients) && w.hasKey == (len(w.clients) > 0), "%d members for %d clients, and the key is there: %t", w.members(), len(w.clients), w.hasKey)
	for _, c := range w.clients { // with two members, each has all its partitions
		total := 0
		for name, t := range w.topics {
			for n := range t.Partitions {
				if p := (share.Partition{Topic: t.ID, Number: n}); slices.Contains(c.topics, name) {
					w.require(slices.Contains(c.assigned, p), "%s lacks %v", c.id, p)
					w.require(!w.states[p].lost, "the state of %v stays lost", p)
					total++
				}
			}
		}
		w.require(total == len(c.assigned), "%s has %v", c.id, c.assigned)
	}
	for p := range w.states {
		w.require(w.storedStage(p) != "deleting", "the deletion of %v does not finish", p)
	}
}

// checkRecovery disturbs the settled group in single ways.
func (w *shareWorld) checkRecovery() {
	w.loseStates(true)
	w.drain()
	w.checkSettled()

	w.loseStates(false)
	w.runFor(31 * time.Second)
	w.checkSettled()

	before, _ := w.m.DescribeShareGroup("g")
	w.loseStates(false)
	w.reload()
	w.runFor(time.Second)
	w.checkSettled()
	after, _ := w.m.DescribeShareGroup("g")
	w.require(fmt.Sprint(before) == fmt.Sprint(after), "a load changes %v to %v", before, after)

	// The second newcomer comes within the assignment interval.
	w.setTopic("d", 3)
	for _, id := range []string{"x", "y"} {
		c := &shareClient{id: id, topics: []string{"d"}}
		w.clients = append(w.clients, c)
		w.beat(c)
		w.drain()
		w.require(len(c.assigned) == map[string]int{"x": 3, "y": 1}[id], "the first answer to %s has %v", id, c.assigned)
	}
}

// checkRaces lets things happen during a job that random steps rarely bring together.
func (w *shareWorld) checkRaces() {
	before := w.topics["d"]
	w.setTopic("d", 4)
	for w.openChanges == 0 && w.deliver() {
	}
	switch w.IntN(3) {
	case 0:
		w.setTopic("d", 0)
		w.setTopic("d", 4)
	case 1:
		w.topics["d"] = before // a restore
		w.announce()
	default:
		w.reload()
		w.runFor(time.Second)
		w.require(w.states[share.Partition{Topic: before.ID}].start == share.StartByPolicy && w.states[share.Partition{Topic: before.ID, Number: 3}].start == share.StartOfLog,
			"an added partition starts like the first")
	}
	w.runFor(3 * time.Second)
	w.checkSettled()

	w.stopClients()
	w.drain()
	w.faults, w.clients = true, []*shareClient{{id: "z", topics: []string{"d"}}}
	w.carryOut(w.m.ChangeShareOffsets(w.call(func(*group.Call) {}), "g", &group.OffsetsChange{Reset: []*group.StateChange{{Name: "d"}}}, w.now))
	w.runFor(time.Second)
	w.faults = false
	w.runFor(4 * time.Second)
	w.checkSettled()
}

func (w *shareWorld) stopClients() {
	for len(w.clients) > 0 {
		w.stopClient(w.clients[0], true)
	}
}

func (w *shareWorld) checkDeletion() {
	w.stopClients()
	for deleted := false; !deleted; w.runFor(6 * time.Second) {
		w.faults = w.IntN(2) == 0
		w.carryOut(w.m.ChangeShareOffsets(w.call(func(c *group.Call) {
			deleted = c.Err == nil || errors.Is(c.Err, kerr.GroupIDNotFound)
			w.require(c.Err != nil || len(w.log)+len(w.states) == 0, "a deletion leaves %d records and %d states", len(w.log), len(w.states))
		}), "g", &group.OffsetsChange{DeleteGroup: true}, w.now))
		w.drain()
		w.faults = false
		w.require(w.now.Unix() < 7200, "the group cannot be deleted")
	}
	w.require(len(w.log) == 0 && !w.hasKey && w.memory.Load() == 0, "%d records and %d bytes are left, and the key is there: %t", len(w.log), w.memory.Load(), w.hasKey)
}
