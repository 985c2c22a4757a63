//go:build integration

package tests

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestKafkaClientsSeeRegistryOffsets(t *testing.T) {
	t.Parallel()
	cfg := few(t, func(c *broker.Config) { c.OffsetsTopicPartitions = 1 })
	d, st, s := coordinating(t, cfg, map[string]int32{"a": 3, "b": 1})
	fill := func(group string) registry.GroupPaths {
		s.commit(0, group, at{topic: "a", offset: 10}, at{topic: "a", number: 1, offset: 11}, at{topic: "b", offset: 12})
		s.commit(2, group, at{topic: "a", number: 1, offset: 5})
		return registry.Root("").Group(group)
	}
	has := func(group string, offsets map[string]int64) {
		t.Helper()
		all, none := map[string]value{}, value{offset: -1}
		named := map[string]value{"a-0": none, "a-1": none, "a-2": none, "b-0": none}
		for p, offset := range offsets {
			all[p], named[p] = value{offset: offset}, value{offset: offset}
		}
		for version := int16(2); version < 10; version++ {
			got, _ := s.fetch(version, group)
			same(t, group+", all partitions", got, all)
			got, _ = s.fetch(version, group, at{topic: "a"}, at{topic: "a", number: 1}, at{topic: "a", number: 2}, at{topic: "b"})
			same(t, group+", named partitions", got, named)
		}
	}
	merged := map[string]int64{"a-0": 10, "a-1": 5, "b-0": 12}

	paths := fill("mixed")
	put(t, st, paths.Offset(registry.Partition{Topic: "a", Home: 77, Number: 2}), "1")
	put(t, st, paths.Offset(registry.Partition{Topic: "gone", Home: cfg.ID}), "1")
	has("mixed", merged)
	put(t, st, paths.Offset(registry.Partition{Topic: "a", Home: cfg.ID, Number: 2}), "no number")
	if got, code := s.fetch(2, "mixed", at{topic: "a", number: 2}); code != kerr.CoordinatorLoadInProgress.Code {
		t.Errorf("an unreadable key gives %v and error %d", got, code)
	}
	listed, _ := s.fetch(2, "mixed")
	same(t, "all readable offsets", listed, map[string]value{"a-0": {offset: 10}, "a-1": {offset: 5}, "b-0": {offset: 12}})

	put(t, st, fill("migrated").Migration(), `{"version":1,"phase":"topic"}`)
	has("migrated", map[string]int64{"a-1": 5})

	// A deletion leaves no offset, also of a group that only the registry has.
	fill("deleted")
	s.deleteOffsets("deleted", "a", 1, 0)
	has("deleted", map[string]int64{"a-0": 10, "b-0": 12})
	fill("deleted")
	s.deleteGroup("deleted", 0)
	has("deleted", nil)
	s.deleteGroup("deleted", kerr.GroupIDNotFound.Code)
	s.commit(0, "old", at{topic: "a", offset: 10}, at{topic: "b", offset: 12})
	s.deleteOffsets("old", "a", 0, 0)
	has("old", map[string]int64{"b-0": 12})
	s.deleteGroup("old", 0)
	has("old", nil)
	for _, group := range []string{"deleted", "old"} {
		if left := keys(t, st, registry.Root("").Group(group).Prefix()); len(left) > 0 {
			t.Errorf("group %s has left %v", group, left)
		}
	}

	paths = fill("running")
	put(t, st, paths.ID("c"), `{"version":1,"subscription":{"a":1},"pattern":"static"}`)
	put(t, st, paths.Owner(registry.Partition{Topic: "a", Home: cfg.ID}), "c-0")
	s.deleteOffsets("running", "a", 1, kerr.GroupSubscribedToTopic.Code)
	s.deleteGroup("running", kerr.NonEmptyGroup.Code)
	has("running", merged)

	// Muster's tools keep the stores apart.
	fill("tools")
	tool, err := groupapi.Open(groupapi.Dialer{}, d.Address())
	must(t, err)
	defer tool.Close()
	if got, err := tool.Fetch(t.Context(), "tools"); err != nil || len(got["tools"]) != 1 {
		t.Errorf("the tools read %v, %v", got, err)
	}
	if got, err := migrator(t, d, st).Topic.Fetch(t.Context(), "tools"); err != nil || len(got) != 1 {
		t.Errorf("a migration reads %v, %v", got, err)
	}
	must(t, tool.DeleteGroup(t.Context(), "tools"))
	has("tools", merged) // from the keys
}

func (s *socket) deleteGroup(group string, want int16) {
	s.t.Helper()
	resp := s.ask(&kmsg.DeleteGroupsRequest{Groups: []string{group}}).(*kmsg.DeleteGroupsResponse)
	if code := resp.Groups[0].ErrorCode; code != want {
		s.t.Errorf("delete group %s: error %d, want %d", group, code, want)
	}
}

func (s *socket) deleteOffsets(group, topic string, number int32, want int16) {
	s.t.Helper()
	resp := s.ask(&kmsg.OffsetDeleteRequest{Group: group, Topics: []kmsg.OffsetDeleteRequestTopic{
		{Topic: topic, Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: number}}}}}).(*kmsg.OffsetDeleteResponse)
	if resp.ErrorCode != 0 || resp.Topics[0].Partitions[0].ErrorCode != want {
		s.t.Errorf("delete %s/%d of group %s: %+v, want error %d", topic, number, group, resp, want)
	}
}

// MirrorMaker 2 overwrites an offset that it finds behind. It must not find the topic's old one.
func TestKafkaToolsReadWhereTheGroupResumes(t *testing.T) {
	t.Parallel()
	cfg := few(t, func(c *broker.Config) { c.OffsetsTopicPartitions = 1 })
	d, st, s := coordinating(t, cfg, map[string]int32{"a": 3})
	groups := []string{"bill", "pay"}
	partitions := []at{{topic: "a"}, {topic: "a", number: 1}, {topic: "a", number: 2}}
	for _, group := range groups {
		for _, p := range partitions {
			p.offset, p.metadata = 10, new("reset")
			s.commit(8, group, p)
		}
		// A consumer of the registry reads on in one partition, and steps back in another.
		s.commit(0, group, at{topic: "a", offset: 100}, at{topic: "a", number: 1, offset: 4})
	}
	old := value{offset: 10, metadata: "reset"}
	inTopic := map[string]value{"a-0": old, "a-1": old, "a-2": old}
	resumed := map[string]value{"a-0": {offset: 100}, "a-1": {offset: 4}, "a-2": old}

	for version := int16(2); version < 10; version++ {
		got, _ := s.fetch(version, "bill")
		same(t, fmt.Sprint("all partitions in version ", version), got, resumed)
	}
	for version := int16(1); version < 10; version++ {
		want := resumed
		if version <= 2 { // it may be an old consumer, which reads both stores itself
			want = inTopic
		}
		got, _ := s.fetch(version, "bill", partitions...)
		same(t, fmt.Sprint("named partitions in version ", version), got, want)
	}
	s.describe(0, "bill")
	got, _ := s.fetch(2, "bill", partitions...)
	same(t, "a tool of version 2", got, resumed)

	both := &kmsg.OffsetFetchRequest{Version: 8, RequireStable: true, Groups: []kmsg.OffsetFetchRequestGroup{
		{Group: "bill"}, {Group: "pay", Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "a", Partitions: []int32{0, 1, 2}}}}}}
	answers := s.ask(both).(*kmsg.OffsetFetchResponse).Groups
	for i, group := range groups {
		got := map[string]value{}
		for _, topic := range answers[i].Topics {
			for _, p := range topic.Partitions {
				got[fmt.Sprint(topic.Topic, "-", p.Partition)] = value{offset: p.Offset, metadata: text(p.Metadata), code: p.ErrorCode}
			}
		}
		same(t, "stable offsets of "+group+", as one of two", got, resumed)
	}

	found, err := migrator(t, d, st).Topic.Fetch(t.Context(), "bill")
	if err != nil || len(found) != len(partitions) {
		t.Fatalf("a migration reads %v, %v", found, err)
	}
	for p, v := range found {
		if v.Offset != old.offset {
			t.Errorf("a migration reads %d for %v", v.Offset, p)
		}
	}
}
