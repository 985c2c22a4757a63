package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// CommitBatch is the number of partitions per request that suits bulk commits.
const CommitBatch = 1000

// taggedVersion is the first version of both requests that can carry fences. A Channel
// sends it as is; franz-go negotiates its own.
const taggedVersion = 8

// ErrNoAnswer is the error of a partition or group that is missing from a response.
var ErrNoAnswer = errors.New("the coordinator left it out")

// Offset is an offset to commit.
type Offset struct {
	registry.TopicPartition
	Offset   int64
	Epoch    int32
	Metadata string
	Tags     kmsg.Tags
}

// NewOffset returns an Offset without a leader epoch.
func NewOffset(topic string, number int32, offset int64) Offset {
	return Offset{TopicPartition: registry.TopicPartition{Topic: topic, Number: number}, Offset: offset, Epoch: -1}
}

// CommitRequest is a commit that belongs to no generation of the group.
type CommitRequest struct {
	Group, Member string
	Offsets       []Offset
	Tags          kmsg.Tags
}

// Commit sends c and returns an error for each offset, nil if it was stored. If the
// request as a whole fails, it may still have taken effect.
func Commit(ctx context.Context, r kmsg.Requestor, c CommitRequest) ([]error, error) {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Version, req.Group, req.Generation, req.MemberID, req.UnknownTags = taggedVersion, c.Group, -1, c.Member, c.Tags
	for _, indexes := range byTopic(c.Offsets, func(o Offset) string { return o.Topic }) {
		t := kmsg.OffsetCommitRequestTopic{Topic: c.Offsets[indexes[0]].Topic}
		for _, i := range indexes {
			o, p := &c.Offsets[i], kmsg.NewOffsetCommitRequestTopicPartition()
			p.Partition, p.Offset, p.LeaderEpoch, p.Metadata, p.UnknownTags = o.Number, o.Offset, o.Epoch, &o.Metadata, o.Tags
			t.Partitions = append(t.Partitions, p)
		}
		req.Topics = append(req.Topics, t)
	}
	res, err := req.RequestWith(ctx, r)
	if err != nil {
		return nil, err
	}
	codes := make(map[registry.TopicPartition]int16, len(c.Offsets))
	for _, t := range res.Topics {
		for _, p := range t.Partitions {
			codes[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = p.ErrorCode
		}
	}
	errs := make([]error, len(c.Offsets))
	for i, o := range c.Offsets {
		errs[i] = ErrNoAnswer
		if code, ok := codes[o.TopicPartition]; ok {
			errs[i] = kerr.ErrorForCode(code)
		}
	}
	return errs, nil
}

// Fetched is the coordinator's answer for one partition.
type Fetched struct {
	registry.TopicPartition
	Offset   int64 // -1 if nothing is committed
	Epoch    int32 // the leader epoch that was committed with it, or -1
	Metadata string
	Err      error
}

// FetchedTopic is the coordinator's answer for one topic of a group.
type FetchedTopic struct {
	Partitions []Fetched
	Tags       kmsg.Tags
}

// FetchedGroup is the coordinator's answer for one group.
type FetchedGroup struct {
	Topics   []FetchedTopic
	Unstable []registry.TopicPartition // those with UNSTABLE_OFFSET_COMMIT; see Stable
	Pending  []private.PendingOffset   // see private.TagPending
}

// Fetch returns the group's offset for each of the partitions. If tag is not nil, it
// sets the tags of each topic, given the indexes of that topic's partitions.
func Fetch(ctx context.Context, r kmsg.Requestor, group string, partitions []registry.TopicPartition, tag func(tags *kmsg.Tags, indexes []int)) ([]Fetched, error) {
	var topics []kmsg.OffsetFetchRequestGroupTopic
	for _, indexes := range byTopic(partitions, func(p registry.TopicPartition) string { return p.Topic }) {
		t := kmsg.OffsetFetchRequestGroupTopic{Topic: partitions[indexes[0]].Topic}
		for _, i := range indexes {
			t.Partitions = append(t.Partitions, partitions[i].Number)
		}
		if tag != nil {
			tag(&t.UnknownTags, indexes)
		}
		topics = append(topics, t)
	}
	res, err := fetchTopics(ctx, r, []string{group}, topics, kmsg.Tags{})
	if err != nil {
		return nil, err
	}
	found := make(map[registry.TopicPartition]Fetched, len(partitions))
	for _, t := range res[group].Topics {
		for _, f := range t.Partitions {
			found[f.TopicPartition] = f
		}
	}
	list := make([]Fetched, len(partitions))
	for i, p := range partitions {
		list[i] = cmp.Or(found[p], Fetched{TopicPartition: p, Offset: -1, Epoch: -1, Err: ErrNoAnswer})
	}
	return list, nil
}

// FetchAll returns all offsets of the groups, by group. It fails if any of them cannot
// be read. The tags are sent with each group. With stable, it lists the unstable partitions.
func FetchAll(ctx context.Context, r kmsg.Requestor, groups []string, tags kmsg.Tags, stable bool) (map[string]FetchedGroup, error) {
	if stable {
		r = Stable(r)
	}
	res, err := fetchTopics(ctx, r, groups, nil, tags)
	if err != nil {
		return nil, err
	}
	for _, group := range groups {
		if res[group].Topics == nil {
			return nil, groupError(groups, group, ErrNoAnswer)
		}
		for _, t := range res[group].Topics {
			for _, f := range t.Partitions {
				if f.Err != nil && (!stable || f.Err != kerr.UnstableOffsetCommit) {
					return nil, groupError(groups, group, fmt.Errorf("%s: %w", safetext.Partition(f.Topic, f.Number), f.Err))
				}
			}
		}
	}
	return res, nil
}

// HasConsumerProtocol reports whether the broker may have groups that DescribeGroups does not know.
func (b *Broker) HasConsumerProtocol() bool {
	return b.Supports(kmsg.ConsumerGroupDescribe, 0) && b.Supports(kmsg.ConsumerGroupHeartbeat, 0)
}

// DescribeGroups sends req, and adds the states and members of consumer-protocol groups (KIP-848) and of
// streams groups (KIP-1071), which Kafka reports as dead. A group of another type, or one that does not exist, is
// dead, without an error.
func DescribeGroups(ctx context.Context, b *Broker, req *kmsg.DescribeGroupsRequest) ([]kmsg.DescribeGroupsResponseGroup, error) {
	res, err := req.RequestWith(ctx, b)
	if err != nil || len(res.Groups) != len(req.Groups) {
		return nil, cmp.Or(err, ErrNoAnswer)
	}
	dead := map[string]*kmsg.DescribeGroupsResponseGroup{}
	for i := range res.Groups {
		if g := &res.Groups[i]; g.ErrorCode == kerr.GroupIDNotFound.Code || (g.ErrorCode == 0 && g.State == "Dead") {
			g.ErrorCode, g.State = 0, "Dead"
			dead[g.Group] = g
		}
	}
	if len(dead) == 0 || !b.HasConsumerProtocol() {
		return res.Groups, nil
	}
	newer, err := (&kmsg.ConsumerGroupDescribeRequest{Groups: slices.Collect(maps.Keys(dead))}).RequestWith(ctx, b)
	if err != nil || len(newer.Groups) != len(dead) {
		return nil, cmp.Or(err, ErrNoAnswer)
	}
	for _, in := range newer.Groups {
		if g := dead[in.Group]; g != nil && in.ErrorCode != kerr.GroupIDNotFound.Code && in.ErrorCode != kerr.UnsupportedVersion.Code {
			g.ErrorCode, g.State = in.ErrorCode, in.State
			for _, m := range in.Members {
				g.Members = append(g.Members, kmsg.DescribeGroupsResponseGroupMember{InstanceID: m.InstanceID, ClientID: m.ClientID, ClientHost: m.ClientHost})
			}
			delete(dead, in.Group)
		}
	}
	return res.Groups, describeStreamsGroups(ctx, b, dead)
}

// describeStreamsGroups fills in those of the dead groups that are streams groups.
func describeStreamsGroups(ctx context.Context, b *Broker, dead map[string]*kmsg.DescribeGroupsResponseGroup) error {
	if len(dead) == 0 || !b.Supports(kmsg.StreamsGroupDescribe, 0) {
		return nil
	}
	res, err := (&kmsg.StreamsGroupDescribeRequest{Groups: slices.Collect(maps.Keys(dead))}).RequestWith(ctx, b)
	if err != nil || len(res.Groups) != len(dead) {
		return cmp.Or(err, ErrNoAnswer)
	}
	for _, in := range res.Groups {
		if g := dead[in.Group]; g != nil && in.ErrorCode != kerr.GroupIDNotFound.Code && in.ErrorCode != kerr.UnsupportedVersion.Code {
			g.ErrorCode, g.State = in.ErrorCode, in.State
			for _, m := range in.Members {
				g.Members = append(g.Members, kmsg.DescribeGroupsResponseGroupMember{ClientID: m.ClientID, ClientHost: m.ClientHost})
			}
		}
	}
	return nil
}

// fetchTopics sends one OffsetFetch. Nil topics means all.
func fetchTopics(ctx context.Context, r kmsg.Requestor, groups []string, topics []kmsg.OffsetFetchRequestGroupTopic, tags kmsg.Tags) (map[string]FetchedGroup, error) {
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Version = taggedVersion
	for _, name := range groups {
		g := kmsg.NewOffsetFetchRequestGroup()
		g.Group, g.Topics, g.UnknownTags = name, topics, tags
		req.Groups = append(req.Groups, g)
	}
	res, err := req.RequestWith(ctx, r)
	if err != nil {
		return nil, err
	}
	found := map[string]FetchedGroup{}
	for _, g := range res.Groups {
		if err := kerr.ErrorForCode(g.ErrorCode); err != nil {
			return nil, groupError(groups, g.Group, err)
		}
		list := make([]FetchedTopic, len(g.Topics))
		var unstable []registry.TopicPartition
		for i, t := range g.Topics {
			list[i].Tags = t.UnknownTags
			for _, p := range t.Partitions {
				f := Fetched{registry.TopicPartition{Topic: t.Topic, Number: p.Partition}, p.Offset, p.LeaderEpoch, *cmp.Or(p.Metadata, new(string)), kerr.ErrorForCode(p.ErrorCode)}
				list[i].Partitions = append(list[i].Partitions, f)
				if f.Err == kerr.UnstableOffsetCommit {
					unstable = append(unstable, f.TopicPartition)
				}
			}
		}
		pending, _ := readJSON[[]private.PendingOffset](&g.UnknownTags, private.TagPending)
		found[g.Group] = FetchedGroup{list, unstable, pending}
	}
	return found, nil
}

// groupError names the group that failed if the request had several.
func groupError(groups []string, group string, err error) error {
	if len(groups) == 1 {
		return err
	}
	return fmt.Errorf("group %s: %w", group, err)
}

// byTopic groups the indexes of list by topic, keeping their order.
func byTopic[T any](list []T, topic func(T) string) (indexes [][]int) {
	positions := map[string]int{}
	for i, v := range list {
		at, ok := positions[topic(v)]
		if !ok {
			at, indexes = len(indexes), append(indexes, nil)
			positions[topic(v)] = at
		}
		indexes[at] = append(indexes[at], i)
	}
	return indexes
}
