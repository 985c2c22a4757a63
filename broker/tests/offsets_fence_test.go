//go:build integration

package tests

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// owning has the registry say that somebody owns partitions of topic t, and returns the
// tokens.
func owning(t *testing.T, st registry.Store, thread string, numbers ...int32) map[int32]int64 {
	t.Helper()
	tokens := map[int32]int64{}
	for _, n := range numbers {
		key := registry.Root("").Group("g").Owner(registry.Partition{Topic: "t", Home: 1, Number: n})
		_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(key)}})
		must(t, err)
		if thread == "" {
			continue
		}
		res, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(thread), 0)}})
		must(t, err)
		tokens[n] = res.Revision
	}
	return tokens
}

// fenced commits an offset for a partition of topic t with a fence.
func (s *socket) fenced(number int32, offset int64, f offsets.Fence) int16 {
	s.t.Helper()
	req := commitRequest(9, "g", at{topic: "t", number: number, offset: offset})
	req.MemberID = "c"
	offsets.SetFences(&req.Topics[0].Partitions[0].UnknownTags, f)
	return s.ask(req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
}

// claims fetches the offset of a partition of topic t with a fence.
func (s *socket) claims(number int32, f offsets.Fence) value {
	s.t.Helper()
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Version = 9
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group = "g"
	topic := kmsg.NewOffsetFetchRequestGroupTopic()
	topic.Topic, topic.Partitions = "t", []int32{number}
	offsets.SetFences(&topic.UnknownTags, f)
	g.Topics = append(g.Topics, topic)
	req.Groups = append(req.Groups, g)
	resp := s.ask(req).(*kmsg.OffsetFetchResponse).Groups[0]
	if resp.ErrorCode != 0 {
		s.t.Fatalf("group error %d", resp.ErrorCode)
	}
	p := resp.Topics[0].Partitions[0]
	return value{p.Offset, text(p.Metadata), p.ErrorCode}
}

// A commit of a former owner changes nothing, whenever it comes: after its successor has
// read, and after the coordinator has forgotten all and started anew.
func TestCommitOfAFormerOwnerIsRefused(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	cfg.Listen = daemontest.Address(t)
	d, st, s := coordinating(t, cfg, map[string]int32{"t": 2})
	illegal := kerr.IllegalGeneration.Code
	expect := func(what string, got, want int16) {
		t.Helper()
		if got != want {
			t.Errorf("%s: error %d, want %d", what, got, want)
		}
	}
	first := owning(t, st, "c-0", 0)[0]
	if got := s.claims(0, offsets.Fence{Token: first}); got != (value{-1, "", 0}) {
		t.Errorf("nothing is committed: %+v", got)
	}
	expect("by the owner", s.fenced(0, 10, offsets.Fence{Token: first, Sequence: 2}), 0)
	expect("overtaken by a later one", s.fenced(0, 9, offsets.Fence{Token: first, Sequence: 1}), illegal)
	expect("the same again", s.fenced(0, 10, offsets.Fence{Token: first, Sequence: 2}), 0)
	expect("a partition that nobody owns", s.fenced(1, 10, offsets.Fence{Token: first, Sequence: 3}), illegal)

	second := owning(t, st, "d-0", 0)[0]
	if got := s.claims(0, offsets.Fence{Token: second}); got != (value{10, "", 0}) {
		t.Errorf("its successor reads %+v", got)
	}
	expect("by the former owner", s.fenced(0, 11, offsets.Fence{Token: first, Sequence: 99}), illegal)
	if got := s.claims(0, offsets.Fence{Token: first, Sequence: 100}); got.code != illegal || got.offset != -1 {
		t.Errorf("the former owner reads %+v", got)
	}
	expect("by the owner", s.fenced(0, 20, offsets.Fence{Token: second, Sequence: 1}), 0)

	must(t, d.Close())
	d = daemontest.Start(t, cfg)
	st = openStore(t, d)
	settled(t, d, "g")
	s = dial(t, d)
	expect("by the former owner, after a restart", s.fenced(0, 12, offsets.Fence{Token: first, Sequence: 100}), illegal)
	expect("by the owner, after a restart", s.fenced(0, 21, offsets.Fence{Token: second, Sequence: 2}), 0)
	owning(t, st, "", 0)
	expect("a token that nobody has had", s.fenced(0, 13, offsets.Fence{Token: second + 1000, Sequence: 1}), illegal)
	got, _ := s.fetch(9, "g", at{topic: "t"})
	same(t, "at last", got, map[string]value{"t-0": {21, "", 0}})

	must(t, d.Close())
	d = daemontest.Start(t, cfg)
	settled(t, d, "g")
	s = dial(t, d)
	expect("without an owner key, after a restart", s.fenced(0, 14, offsets.Fence{Token: second, Sequence: 3}), illegal)
	got, _ = s.fetch(9, "g", at{topic: "t"})
	same(t, "at last", got, map[string]value{"t-0": {21, "", 0}})
}

// A consumer that is registered commits what it owns, in whatever version; a client that
// is not registered is not asked.
func TestCommitOfARegisteredConsumer(t *testing.T) {
	t.Parallel()
	_, st, s := coordinating(t, few(t), map[string]int32{"t": 3})
	put(t, st, registry.Root("").Group("g").ID("c-1"), `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`)
	owning(t, st, "c-1-0", 0)
	owning(t, st, "c-2-0", 1)
	list := []at{{topic: "t", offset: 1}, {topic: "t", number: 1, offset: 1}, {topic: "t", number: 2, offset: 1}}
	for version := int16(1); version <= 9; version++ {
		req := commitRequest(version, "g", list...)
		req.MemberID = "c-1"
		for i, p := range s.ask(req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions {
			if want := []int16{0, kerr.IllegalGeneration.Code, kerr.IllegalGeneration.Code}[i]; p.ErrorCode != want {
				t.Errorf("version %d, partition %d: error %d, want %d", version, i, p.ErrorCode, want)
			}
		}
		req.MemberID = "someone"
		for i, p := range s.ask(req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions {
			if p.ErrorCode != 0 {
				t.Errorf("version %d, partition %d of a stranger: error %d", version, i, p.ErrorCode)
			}
		}
	}
	// What it has owned until another has read.
	token := owning(t, st, "d-0", 0)[0]
	if got := s.claims(0, offsets.Fence{Token: token}); got.code != 0 {
		t.Fatalf("%+v", got)
	}
	req := commitRequest(2, "g", at{topic: "t", offset: 2})
	req.MemberID = "c-1"
	if code := s.ask(req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode; code != kerr.IllegalGeneration.Code {
		t.Errorf("by the former owner: error %d", code)
	}
}

// Fences that are none end the connection.
func TestFencesThatAreNone(t *testing.T) {
	t.Parallel()
	d, _, _ := coordinating(t, few(t), map[string]int32{"t": 2})
	for name, change := range map[string]func(*kmsg.OffsetCommitRequest){
		"cut": func(r *kmsg.OffsetCommitRequest) {
			r.Topics[0].Partitions[0].UnknownTags.Set(offsets.TagFence, make([]byte, 15))
		},
		"zero": func(r *kmsg.OffsetCommitRequest) {
			r.Topics[0].Partitions[0].UnknownTags.Set(offsets.TagFence, make([]byte, 16))
		},
		"one of two": func(r *kmsg.OffsetCommitRequest) {
			offsets.SetFences(&r.Topics[0].Partitions[0].UnknownTags, offsets.Fence{Token: 5})
		},
	} {
		req := commitRequest(8, "g", at{topic: "t"}, at{topic: "t", number: 1})
		change(req)
		if resp, err := dial(t, d).try(req); err == nil {
			t.Errorf("%s: %+v", name, resp)
		}
	}
}

// Groups that only commit are listed, described and deleted; so are their offsets.
func TestGroupsThatOnlyCommit(t *testing.T) {
	t.Parallel()
	d, st, s := coordinating(t, few(t), map[string]int32{"t": 3})
	for _, group := range []string{"g", "h", "i"} {
		settled(t, d, group)
		s.commit(2, group, at{topic: "t", offset: 1}, at{topic: "t", number: 1, offset: 2})
	}
	settled(t, d, "j") // of the partition that is left: all are asked for their groups
	for version := range int16(6) {
		req := kmsg.NewPtrListGroupsRequest()
		req.Version = version
		resp := s.ask(req).(*kmsg.ListGroupsResponse)
		if resp.ErrorCode != 0 || len(resp.Groups) != 3 {
			t.Fatalf("version %d: %+v", version, resp)
		}
		for i, g := range resp.Groups {
			if g.Group != []string{"g", "h", "i"}[i] || g.ProtocolType != "" || version >= 4 && g.GroupState != "Empty" || version >= 5 && g.GroupType != "classic" {
				t.Errorf("version %d: %+v", version, g)
			}
		}
		for filter, want := range map[string]int{"empty": 3, "Stable": 0} {
			if req.StatesFilter = []string{filter}; version < 4 {
				continue
			}
			if n := len(s.ask(req).(*kmsg.ListGroupsResponse).Groups); n != want {
				t.Errorf("version %d, state %s: %d groups", version, filter, n)
			}
		}
	}
	for version := range int16(7) {
		if g := s.describe(version, "g"); g.ErrorCode != 0 || g.State != "Empty" || g.ProtocolType != "" || len(g.Members) != 0 {
			t.Errorf("version %d: %+v", version, g)
		}
		want := int16(0)
		if version >= 6 {
			want = kerr.GroupIDNotFound.Code
		}
		if g := s.describe(version, "nobody"); g.ErrorCode != want || g.State != "Dead" {
			t.Errorf("version %d: %+v", version, g)
		}
	}
	deletes := func(version int16, group string) int16 {
		req := kmsg.NewPtrDeleteGroupsRequest()
		req.Version, req.Groups = version, []string{group}
		return s.ask(req).(*kmsg.DeleteGroupsResponse).Groups[0].ErrorCode
	}
	put(t, st, registry.Root("").Group("h").ID("c"), `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`)
	for group, want := range map[string]int16{"h": kerr.NonEmptyGroup.Code, "nobody": kerr.GroupIDNotFound.Code, "i": 0} {
		if code := deletes(2, group); code != want {
			t.Errorf("delete %s: error %d, want %d", group, code, want)
		}
	}
	if got, _ := s.fetch(2, "i"); len(got) > 0 {
		t.Errorf("deleted, and still there: %v", got)
	}
	if got, _ := s.fetch(2, "h"); len(got) != 2 {
		t.Errorf("refused, and %v", got)
	}
	owning(t, st, "c-0", 1) // in group g
	deleteOffsets := func(group string, list ...at) (map[string]int16, int16) {
		req := kmsg.NewPtrOffsetDeleteRequest()
		req.Group = group
		for _, p := range list {
			topic := kmsg.NewOffsetDeleteRequestTopic()
			topic.Topic = p.topic
			topic.Partitions = append(topic.Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: p.number})
			req.Topics = append(req.Topics, topic)
		}
		resp := s.ask(req).(*kmsg.OffsetDeleteResponse)
		codes := map[string]int16{}
		for _, topic := range resp.Topics {
			codes[fmt.Sprintf("%s-%d", topic.Topic, topic.Partitions[0].Partition)] = topic.Partitions[0].ErrorCode
		}
		return codes, resp.ErrorCode
	}
	if _, code := deleteOffsets("nobody", at{topic: "t"}); code != kerr.GroupIDNotFound.Code {
		t.Errorf("offsets of nobody: error %d", code)
	}
	codes, _ := deleteOffsets("g", at{topic: "t"}, at{topic: "nope"})
	same(t, "of a topic that is owned", codes, map[string]int16{"t-0": kerr.GroupSubscribedToTopic.Code, "nope-0": 3})
	owning(t, st, "", 1)
	codes, _ = deleteOffsets("g", at{topic: "t"}, at{topic: "t", number: 2})
	same(t, "delete", codes, map[string]int16{"t-0": 0, "t-2": 0})
	got, _ := s.fetch(2, "g")
	same(t, "left", got, map[string]value{"t-1": {2, "", 0}})
}

// Clients cannot write where the daemon keeps its own state, and a client that names the
// topic first makes it with its settings.
func TestInternalTopicIsTheDaemons(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	s := dial(t, d)
	req := kmsg.NewPtrMetadataRequest()
	req.Version = 4
	req.AllowAutoTopicCreation = true
	topic := kmsg.NewMetadataRequestTopic()
	topic.Topic = new("__consumer_offsets")
	req.Topics = append(req.Topics, topic)
	s.ask(req)
	shown(t, d, "__consumer_offsets")
	if n := len(s.ask(req).(*kmsg.MetadataResponse).Topics[0].Partitions); n != 4 {
		t.Errorf("%d partitions", n)
	}
	produce := kmsg.NewPtrProduceRequest()
	produce.Version, produce.Acks = 9, 1
	into := kmsg.NewProduceRequestTopic()
	into.Topic = "__consumer_offsets"
	part := kmsg.NewProduceRequestTopicPartition()
	part.Records = recordBatch([]offsets.Record{{Key: []byte("k"), Value: []byte("v")}})
	into.Partitions = append(into.Partitions, part)
	produce.Topics = append(produce.Topics, into)
	if code := s.ask(produce).(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode; code != kerr.InvalidTopicException.Code {
		t.Errorf("produce: error %d", code)
	}
}
