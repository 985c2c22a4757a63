package api_test

import (
	"context"
	"errors"
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/offsets"
)

// fakeGroups stores nothing, and knows of topics that the snapshot does not show.
type fakeGroups struct {
	served
	there map[string]map[int32]bool
	err   error
}

// served stands for what no test asks of fakeGroups.
type served interface{ api.Offsets }

func (g *fakeGroups) Partitions(context.Context, []string) (map[string]map[int32]bool, error) {
	return g.there, g.err
}

func (g *fakeGroups) RefuseReset(context.Context, string, []api.OffsetCommit) {}

func (g *fakeGroups) Commit(*api.OffsetCommitRequest) func(context.Context) error {
	return func(context.Context) error { return nil }
}

func (g *fakeGroups) CommitToRegistry(string, []api.OffsetCommit) func(context.Context) {
	return func(context.Context) {}
}

func (g *fakeGroups) Fetch(*api.OffsetFetchRequest) func(context.Context) error {
	return func(context.Context) error { return nil }
}

func (g *fakeGroups) FetchFromRegistry(_ context.Context, _ string, list []api.OffsetFetch) {
	for i := range list {
		list[i].Offset = offsets.None
	}
}

// "Unknown" is said of a partition only when the registry says so: a daemon that is
// behind, or cut off, has its clients ask again, and a client of 0.8 does not take that
// for "nothing is committed".
func TestUnknownIsWhatTheRegistrySays(t *testing.T) {
	groups := &fakeGroups{}
	b := start(t, api.Options{Offsets: groups})
	b.addTopic("orders", 1)
	client := b.dial(t)
	for name, c := range map[string]struct {
		there  map[string]map[int32]bool
		err    error
		fetch  int16
		commit [2]int16 // by version
	}{
		"the registry has it neither":  {fetch: 3, commit: [2]int16{3, 3}},
		"the registry has it":          {there: map[string]map[int32]bool{"new": {0: true}, "orders": {7: true}}, fetch: 14, commit: [2]int16{5, 14}},
		"the registry does not answer": {err: errors.New("no answer"), fetch: 14, commit: [2]int16{5, 14}},
	} {
		groups.there, groups.err = c.there, c.err
		for version := range int16(2) {
			for topic, partition := range map[string]int32{"new": 0, "orders": 7} {
				fetch := kmsg.NewPtrOffsetFetchRequest()
				fetch.Version, fetch.Group = version, "g"
				fetch.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{partition}}}
				if p := ask[*kmsg.OffsetFetchResponse](client, fetch).Topics[0].Partitions[0]; p.ErrorCode != c.fetch || p.Offset != -1 {
					t.Errorf("%s: fetch version %d of %s: %+v, want error %d", name, version, topic, p, c.fetch)
				}
				commit := kmsg.NewPtrOffsetCommitRequest()
				commit.Version, commit.Group = version, "g"
				part := kmsg.NewOffsetCommitRequestTopicPartition()
				part.Partition = partition
				commit.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{part}}}
				if code := ask[*kmsg.OffsetCommitResponse](client, commit).Topics[0].Partitions[0].ErrorCode; code != c.commit[version] {
					t.Errorf("%s: commit version %d of %s: error %d, want %d", name, version, topic, code, c.commit[version])
				}
			}
		}
	}
}

// What fetches of later versions have no topic for is read all the same; only an id that
// is not known cannot be.
func TestFetchOfLaterVersionsAsksForNoTopic(t *testing.T) {
	b := start(t, api.Options{Offsets: &fakeGroups{err: errors.New("no answer")}})
	client := b.dial(t)
	for version := int16(2); version <= 10; version++ {
		req := kmsg.NewPtrOffsetFetchRequest()
		req.Version, req.Group = version, "g"
		req.Topics = []kmsg.OffsetFetchRequestTopic{{Topic: "new", Partitions: []int32{0}}}
		g := kmsg.NewOffsetFetchRequestGroup()
		g.Group, g.Topics = "g", []kmsg.OffsetFetchRequestGroupTopic{{Topic: "new", TopicID: uuid.New(), Partitions: []int32{0}}}
		req.Groups = append(req.Groups, g)
		resp := ask[*kmsg.OffsetFetchResponse](client, req)
		want, code := int16(0), int16(-1)
		if version == 10 {
			want = 100
		}
		if version >= 8 {
			code = resp.Groups[0].Topics[0].Partitions[0].ErrorCode
		} else {
			code = resp.Topics[0].Partitions[0].ErrorCode
		}
		if code != want {
			t.Errorf("version %d: error %d, want %d", version, code, want)
		}
	}
}

// Who owns a partition cannot be told of one that this daemon has not seen: its owner asks
// again, and is not told that another owns it.
func TestFencedFetchOfAPartitionNotSeenYet(t *testing.T) {
	groups := &fakeGroups{there: map[string]map[int32]bool{"new": {0: true}}}
	b := start(t, api.Options{Offsets: groups})
	client := b.dial(t)
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Version = 8
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group, g.Topics = "g", []kmsg.OffsetFetchRequestGroupTopic{{Topic: "new", Partitions: []int32{0, 1}}}
	offsets.SetFences(&g.Topics[0].UnknownTags, offsets.Fence{Token: 1}, offsets.Fence{Token: 2})
	req.Groups = append(req.Groups, g)
	got := ask[*kmsg.OffsetFetchResponse](client, req).Groups[0].Topics[0].Partitions
	if got[0].ErrorCode != 14 || got[1].ErrorCode != 3 {
		t.Errorf("errors %d, %d, want 14, 3", got[0].ErrorCode, got[1].ErrorCode)
	}
}

// A small request must not ask for an answer of gigabytes, by naming one partition with
// metadata a million times.
func TestFetchOfTooManyPartitions(t *testing.T) {
	b := start(t, api.Options{Offsets: &fakeGroups{}})
	for _, version := range []int16{0, 2, 8, 10} {
		for _, n := range []int{50_000, 50_001} {
			req := kmsg.NewPtrOffsetFetchRequest()
			req.Version, req.Group = version, "g"
			for range 2 {
				req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: "t", Partitions: make([]int32, n)})
				g := kmsg.NewOffsetFetchRequestGroup()
				g.Group, g.Topics = "g", []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", Partitions: make([]int32, n)}}
				req.Groups = append(req.Groups, g)
			}
			client := b.dial(t)
			id := client.send(req)
			if n > 50_000 {
				client.closed()
			} else {
				client.receive(req, id)
			}
		}
	}
}

// largeGroup has 60,000 offsets.
type largeGroup struct{ fakeGroups }

func (*largeGroup) Fetch(req *api.OffsetFetchRequest) func(context.Context) error {
	req.List = make([]api.OffsetFetch, 60_000)
	return func(context.Context) error { return nil }
}

// A request may repeat a group, until the repetitions reach the limit on partitions.
func TestFetchOfARepeatedGroup(t *testing.T) {
	req := &kmsg.OffsetFetchRequest{Version: 8, Groups: []kmsg.OffsetFetchRequestGroup{{Group: "g"}, {Group: "g"}, {Group: "g"}}}
	got := ask[*kmsg.OffsetFetchResponse](start(t, api.Options{Offsets: &largeGroup{}}).dial(t), req).Groups
	for i, g := range got[:2] {
		if g.ErrorCode != 0 || len(g.Topics[0].Partitions) != 60_000 {
			t.Errorf("answer %d is incomplete: error %d", i, g.ErrorCode)
		}
	}
	if g := got[2]; g.ErrorCode != 42 || len(g.Topics) > 0 {
		t.Errorf("above the limit: error %d, %d topics", g.ErrorCode, len(g.Topics))
	}
}
