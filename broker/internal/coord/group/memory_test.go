package group_test

import (
	"bytes"
	"fmt"
	"runtime"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestMemoryEstimatesOfOtherShapes(t *testing.T) {
	beat := func(d *consumerDriver, groupName string, topics []string) {
		h, err := group.Config{}.ParseHeartbeat(&kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: groupName, MemberID: "m", RebalanceTimeoutMillis: 1000,
			SubscribedTopicNames: topics, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}, group.Client{})
		wantErr(t, err, nil)
		d.carryOut(d.ConsumerHeartbeat(&group.Call{}, h, d.now))
	}
	pending := func(d *consumerDriver, groupName string) {
		req := joinRequest(groupName, "", 0)
		req.Version = 4
		wantErr(t, d.join(req), kerr.MemberIDRequired)
	}
	for shape, add := range map[string]func(d *consumerDriver, i int){
		"consumer groups":       func(d *consumerDriver, i int) { beat(d, fmt.Sprint(i), []string{topic}) },
		"member ids of a group": func(d *consumerDriver, _ int) { pending(d, name) },
		"groups with an id":     func(d *consumerDriver, i int) { pending(d, fmt.Sprint(i)) },
		"subscriptions": func(d *consumerDriver, i int) {
			if i%100 == 0 {
				topics := make([]string, 1000+i)
				for n := range topics {
					topics[n] = fmt.Sprint("x", n)
				}
				beat(d, fmt.Sprint(i), topics)
			}
		},
	} {
		d, before := newConsumerDriver(group.Config{}, 10), liveHeap()
		for i := range 2000 {
			add(d, i)
		}
		d.writes, d.entries, d.reasons = nil, nil, nil
		used := liveHeap() - before
		if used > d.memory.Load() {
			t.Errorf("%s take %d bytes and are charged %d", shape, used, d.memory.Load())
		}
	}
}

func TestLoadedGroupRebalancesAboveTheMemoryLimit(t *testing.T) {
	join := func(id string) *kmsg.JoinGroupRequest {
		req := joinRequest(name, id, 10_000)
		req.Protocols = append(req.Protocols, kmsg.JoinGroupRequestProtocol{Name: "cooperative-sticky", Metadata: make([]byte, 11_000)})
		return req
	}
	d := newDriver(group.Config{})
	wantErr(t, d.join(join("")), nil)
	d.tick(0)
	wantErr(t, d.assign(1000), nil)

	d = d.reloaded(t)
	d.memory.Add(2 * group.DefaultMaxMemory)
	wantErr(t, d.join(join(first)), nil)
	wantErr(t, d.assign(2000), nil)
	wantErr(t, d.join(joinRequest(name, "", 100_000)), kerr.CoordinatorNotAvailable)
	wantErr(t, d.join(joinRequest("new", "", 0)), kerr.CoordinatorNotAvailable)
}

func TestTrimKeepsTopicsAndPartitions(t *testing.T) {
	subscription := kmsg.ConsumerMemberMetadata{Topics: []string{string(make([]byte, 2000)), topic}}
	assignment := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: topic, Partitions: make([]int32, 1000)}}}
	needed := [][]byte{subscription.AppendTo(nil), assignment.AppendTo(nil)}
	subscription.UserData, assignment.UserData = make([]byte, 1<<20), make([]byte, 1<<20)

	var d group.Description
	d.ProtocolType, d.Members = group.ConsumerType, []kmsg.DescribeGroupsResponseGroupMember{
		{ProtocolMetadata: subscription.AppendTo(nil), MemberAssignment: assignment.AppendTo(nil)}, {ProtocolMetadata: bytes.Repeat([]byte("x"), 1<<20)}}
	d.Trim()
	for i, got := range [][]byte{d.Members[0].ProtocolMetadata, d.Members[0].MemberAssignment} {
		if want := needed[i][:len(needed[i])-4]; !bytes.HasPrefix(got, want) || len(got) > len(want)+1024 {
			t.Errorf("%d bytes are left of %d that tools read", len(got), len(want))
		}
	}
	if n := len(d.Members[1].ProtocolMetadata); n > 1024 {
		t.Errorf("%d unreadable bytes are left", n)
	}
}
