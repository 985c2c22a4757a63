//go:build integration

package tests

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// registerOwner registers a consumer of topic t that owns some partitions.
func registerOwner(t *testing.T, st registry.Store, group, id string, numbers ...int32) registry.LeaseID {
	t.Helper()
	lease, err := st.Grant(t.Context(), registry.MaxTTL)
	must(t, err)
	paths := registry.Root("").Group(group)
	record := `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["range"]}`
	ops := []registry.Op{registry.Put(paths.ID(id), []byte(record), lease.ID)}
	for _, n := range numbers {
		ops = append(ops, registry.Put(paths.Owner(registry.Partition{Topic: "t", Home: 1, Number: n}), []byte(id+"-0"), lease.ID))
	}
	_, err = st.Txn(t.Context(), registry.Txn{Then: ops})
	must(t, err)
	return lease.ID
}

func TestRegistryGroupIsActiveForKafkaTools(t *testing.T) {
	t.Parallel()
	d, st, s := coordinating(t, few(t, onePromptCoordinator), map[string]int32{"t": 3, "u": 1})
	own, foreign := registerOwner(t, st, "g", "a:1", 0, 1), registerOwner(t, st, "g", "b:2", 2)
	put(t, st, registry.Root("").Group("g").Storage("a:1"), `{"version":1,"offsets":"topic"}`)
	want := kmsg.DescribeGroupsResponseGroupMember{MemberID: "a:1", ClientID: "g", ClientHost: "/a",
		ProtocolMetadata: (&kmsg.ConsumerMemberMetadata{Topics: []string{"t"}}).AppendTo(nil),
		MemberAssignment: (&kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "t", Partitions: []int32{0, 1}}}}).AppendTo(nil)}
	for version := range int16(7) {
		g := s.describe(version, "g")
		if g.State != "Stable" || g.ProtocolType != "consumer" || g.Protocol != "range" || len(g.Members) != 2 || !reflect.DeepEqual(g.Members[0], want) {
			t.Fatalf("version %d: %+v", version, g)
		}
	}
	s.wantCode(&kmsg.DeleteGroupsRequest{Groups: []string{"g"}}, kerr.NonEmptyGroup)

	reset := []at{{topic: "t", offset: 5}, {topic: "t", number: 2, offset: 5}, {topic: "u", offset: 5}}
	for version := int16(2); version <= 9; version++ {
		same(t, "reset", s.commit(version, "g", reset...), map[string]int16{"t-0": 25, "t-2": 0, "u-0": 25})
	}
	_, err := s.exchange(kmsg.NewRequestFormatter(kmsg.FormatterClientID("adminclient-1")).AppendRequest(nil, commitRequest(9, "g", at{topic: "t", offset: 6}, at{topic: "t", number: 2, offset: 6}), 1))
	must(t, err)
	got, _ := s.fetch(8, "g")
	same(t, "only the foreign owner's commit, whatever the client id", got, map[string]value{"t-2": {offset: 6}})
	echo := commitRequest(9, "g", reset...)
	echo.UnknownTags.Set(offsets.TagEcho, nil)
	for _, req := range []kmsg.Request{commitRequest(0, "g", reset...), commitRequest(1, "g", reset...), echo} {
		s.wantCode(req, nil)
	}
	wait.For(t, func() string { // the list has the group at once, but its state may be one batch behind
		list := s.ask(&kmsg.ListGroupsRequest{Version: 5}).(*kmsg.ListGroupsResponse).Groups
		if len(list) != 1 {
			t.Fatalf("listed %+v", list)
		}
		if list[0].GroupState != "Stable" {
			return fmt.Sprintf("listed %+v", list)
		}
		return ""
	})

	// Muster's tools reset running groups, if the coordinator has no members of its own.
	tagged := &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{"g"}}
	client.AskDetails(&tagged.UnknownTags)
	older, fetch := dial(t, d), &kmsg.OffsetFetchRequest{Version: 8, Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g"}}}
	offsets.AskTimes(&fetch.Groups[0].UnknownTags)
	older.ask(fetch)
	for _, g := range append(s.ask(tagged).(*kmsg.DescribeGroupsResponse).Groups, older.describe(5, "g")) {
		if g.State != "Empty" || len(g.Members) > 0 {
			t.Errorf("the coordinator's own view is %+v", g)
		}
	}

	must(t, st.Revoke(t.Context(), foreign))
	if g := s.describe(5, "g"); g.State != "PreparingRebalance" || len(g.Members) != 1 {
		t.Errorf("after a member left: %+v", g)
	}
	must(t, st.Revoke(t.Context(), own))
	s.wantCode(commitRequest(9, "g", reset...), nil)
	s.wantCode(&kmsg.DeleteGroupsRequest{Groups: []string{"g"}}, nil)
	if g := s.describe(6, "g"); g.State != "Dead" {
		t.Errorf("after the deletion: %+v", g)
	}
	s.wantCode(commitRequest(0, "g", reset...), nil)
	if g := s.describe(6, "g"); g.State != "Empty" {
		t.Errorf("with offsets in the registry only: %+v", g)
	}
}

func TestRegistryGroupsAreListedOnceInACluster(t *testing.T) {
	t.Parallel()
	c, names := startThree(t), []string{"a", "b", "c"}
	for _, name := range names {
		registerOwner(t, c.st, name, "c")
	}
	sockets := []*socket{dial(t, c.live[1]), dial(t, c.live[2]), dial(t, c.live[3])}
	if all := slices.Concat(sockets[0].groups(), sockets[1].groups(), sockets[2].groups()); !slices.Equal(all, names) {
		t.Errorf("without an offsets topic: %v", all)
	}
	create(t, c.st, "__consumer_offsets", 3, 1, 2, 3)
	want := map[int32][]string{}
	for _, name := range names {
		id := coordinated(t, c.live[1], name)
		want[id] = append(want[id], name)
	}
	wait.For(t, func() string {
		for i, s := range sockets {
			if got := s.groups(); !slices.Equal(got, want[int32(i+1)]) {
				return fmt.Sprintf("broker %d lists %v, want %v", i+1, got, want)
			}
		}
		return ""
	})
}

// Kafka's tools ask ConsumerGroupDescribe first, and would take the group for an empty one.
func TestRegistryMembersFollowAConsumerGroup(t *testing.T) {
	t.Parallel()
	_, st, s := coordinating(t, few(t, onePromptCoordinator), map[string]int32{"t": 3})
	join := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: "g", MemberID: "a", RebalanceTimeoutMillis: 600_000,
		SubscribedTopicNames: []string{"t"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
	describe := &kmsg.ConsumerGroupDescribeRequest{Version: 1, Groups: []string{"g"}}
	s.wantCode(join, nil)
	s.wantCode(&kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: "g", MemberID: "a", MemberEpoch: -1}, nil)
	s.wantCode(describe, nil)
	wait.For(t, func() string {
		if key, _, err := registry.GetKey(t.Context(), st, registry.Root("").Group("g").Protocol()); key != nil || err != nil {
			return "the protocol key is still there"
		}
		return ""
	})

	registerOwner(t, st, "g", "host:1", 0, 1, 2)
	s.wantCode(describe, kerr.GroupIDNotFound)
	if g := s.describe(6, "g"); len(g.Members) != 1 {
		t.Errorf("got %+v", g)
	}
	if refusal := s.wantCode(join, kerr.GroupIDNotFound).(*kmsg.ConsumerGroupHeartbeatResponse); !strings.Contains(*refusal.ErrorMessage, "host:1") {
		t.Errorf("the refusal says %q", *refusal.ErrorMessage)
	}
}
