package group_test

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/kafka/assignor"
)

func TestClassicMemberKeepsPartitionsOfATopicThatIsCreatedAnew(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	wantErr(t, d.beat("z"), nil)
	join := joinRequest(name, "classic", 0)
	join.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{topic}}).AppendTo(nil)
	for _, err := range []error{d.join(join), d.beat("z"), d.beat("z"), d.join(join)} {
		wantErr(t, err, nil)
	}
	theirs := 1 - d.told["z"][0].Number

	d.topicID[0]++
	d.grow(2)
	for range 3 {
		wantErr(t, d.beat("z"), nil)
		if slices.ContainsFunc(d.told["z"], func(p assignor.Partition) bool { return p.Number == theirs }) {
			t.Fatalf("z is told %v while the classic member reads partition %d", d.told["z"], theirs)
		}
	}
}

// The member would go on reading when the topic is created again, unknown to the group.
func TestUpgradeRevokesPartitionsOfADeletedTopic(t *testing.T) {
	for assigned, want := range map[string]error{topic: nil, "deleted": kerr.RebalanceInProgress} {
		d := newConsumerDriver(group.Config{}, 1)
		join := joinRequest(name, "", 0)
		join.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{topic, "deleted"}}).AppendTo(nil)
		wantErr(t, d.join(join), nil)
		d.tick(0)
		g, _ := d.Describe(name)
		plan := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: topic, Partitions: []int32{0}}, {Topic: assigned, Partitions: []int32{0}}}}
		d.carryOut(d.Sync(&group.Call{}, &kmsg.SyncGroupRequest{Group: name, Generation: g.Generation, MemberID: g.Leader,
			GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: g.Leader, MemberAssignment: plan.AppendTo(nil)}}}, d.now))

		// Without a subscription, the new member itself is no reason for a new target.
		h, err := group.Config{}.ParseHeartbeat(&kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: name, MemberID: "z", RebalanceTimeoutMillis: 1000,
			SubscribedTopicNames: []string{}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}, group.Client{})
		wantErr(t, err, nil)
		d.carryOut(d.ConsumerHeartbeat(&group.Call{}, h, d.now))
		wantErr(t, d.Heartbeat(&kmsg.HeartbeatRequest{Group: name, Generation: g.Generation, MemberID: g.Leader}, d.now), want)
	}
}

// Random schedules rarely upgrade a group while a follower waits for its assignment.
func TestUpgradeAnswersAParkedSync(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	for _, instance := range []string{"a", "b"} {
		wantErr(t, d.join(staticJoin(instance, "range", kmsg.ConsumerMemberMetadata{Version: 3, Topics: []string{topic}})), nil)
	}
	d.tick(0)
	g, _ := d.Describe(name)
	follower := g.Members[0].MemberID
	if follower == g.Leader {
		follower = g.Members[1].MemberID
	}
	call := &group.Call{}
	d.carryOut(d.Sync(call, &kmsg.SyncGroupRequest{Group: name, Generation: g.Generation, MemberID: follower}, d.now))
	if call.Response != nil {
		t.Fatalf("the follower does not wait: %+v", call.Response)
	}
	wantErr(t, d.beat("new"), nil)
	if resp, _ := call.Response.(*kmsg.SyncGroupResponse); resp == nil || resp.ErrorCode != kerr.RebalanceInProgress.Code {
		t.Errorf("a parked sync gets %+v, want REBALANCE_IN_PROGRESS", resp)
	}
}
