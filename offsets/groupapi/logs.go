package groupapi

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// Times that Logs can be asked for, beside milliseconds since 1970.
const (
	Latest   int64 = -1
	Earliest int64 = -2
)

// ComparePartitions orders by topic, then number.
func ComparePartitions(a, b registry.TopicPartition) int {
	if c := strings.Compare(a.Topic, b.Topic); c != 0 {
		return c
	}
	return cmp.Compare(a.Number, b.Number)
}

// Logs tells for each partition the offset of the first record from a time on: -1 if
// there is none so late. Partitions whose leader does not tell are left out.
func (c *Client) Logs(ctx context.Context, partitions []registry.TopicPartition, time int64) map[registry.TopicPartition]int64 {
	found, _ := c.ListOffsets(ctx, partitions, time)
	return found
}

// Bounds of the retries for a log. The first is for a partition that the metadata lacks. Once it is
// listed there, its leader may still have to learn of it, and to open its log.
const (
	unknownTopicLimit = 300 * time.Millisecond
	openingLimit      = 4 * time.Second
)

// ListOffsets is like Logs, but also returns why partitions were left out.
func (c *Client) ListOffsets(ctx context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	return c.listOffsets(ctx, partitions, func(list []registry.TopicPartition) *kmsg.ListOffsetsRequest {
		return listOffsetsRequest(list, timestamp)
	}, nil)
}

// listOffsets sends each leader the request for its partitions. If read is not nil, it gets one
// response at a time.
func (c *Client) listOffsets(ctx context.Context, partitions []registry.TopicPartition, request func([]registry.TopicPartition) *kmsg.ListOffsetsRequest,
	read func(*kmsg.ListOffsetsResponse)) (map[registry.TopicPartition]int64, error) {
	found, failed := make(map[registry.TopicPartition]int64, len(partitions)), make(map[registry.TopicPartition]error, len(partitions))
	if len(partitions) == 0 {
		return found, nil
	}
	pending, start := slices.Clone(partitions), time.Now()
	listed := map[registry.TopicPartition]bool{} // by any broker so far
	client.Repeat(ctx, openingLimit, func() bool {
		late := time.Since(start) > unknownTopicLimit
		work, _ := c.leaders(ctx, pending, failed)
		askEach(ctx, c, work, func(b *client.Broker, list []registry.TopicPartition) (*kmsg.ListOffsetsResponse, error) {
			return request(list).RequestWith(ctx, b)
		}, func(list []registry.TopicPartition, res *kmsg.ListOffsetsResponse, err error) {
			for _, p := range list {
				listed[p] = true
				failed[p] = cmp.Or(err, client.ErrNoAnswer)
			}
			if err == nil {
				readListOffsets(res, found, failed)
			}
			if err == nil && read != nil {
				read(res)
			}
		})
		pending = slices.DeleteFunc(pending, func(p registry.TopicPartition) bool {
			missing := late && !listed[p] && failed[p] == kerr.UnknownTopicOrPartition
			return missing || !kerr.IsRetriable(failed[p])
		})
		return len(pending) > 0
	})
	maps.DeleteFunc(failed, func(_ registry.TopicPartition, err error) bool { return err == nil })
	return found, client.JoinErrors(slices.Collect(maps.Values(failed))...)
}

// leaders sorts partitions by their leader, and adds those without one to failed.
func (c *Client) leaders(ctx context.Context, partitions []registry.TopicPartition, failed map[registry.TopicPartition]error) (map[client.Node][]registry.TopicPartition, client.Metadata) {
	topics := byTopic(partitions)
	m, err := c.cluster.Metadata(ctx, slices.Collect(maps.Keys(topics))...)
	for _, p := range partitions {
		failed[p] = cmp.Or(err, kerr.ErrorForCode(m.Topics[p.Topic].ErrorCode), error(kerr.UnknownTopicOrPartition))
	}
	work := map[client.Node][]registry.TopicPartition{}
	for name, t := range m.Topics {
		for _, info := range t.Partitions {
			if _, asked := slices.BinarySearch(topics[name], info.Partition); !asked {
				continue
			}
			p := registry.TopicPartition{Topic: name, Number: info.Partition}
			if node, err := m.Leader(info); err != nil {
				failed[p] = err
			} else {
				work[node] = append(work[node], p)
			}
		}
	}
	return work, m
}

// Logs is like Client.Logs, but uses a franz-go client. Any silent broker can stall it.
func Logs(ctx context.Context, client *kgo.Client, partitions []registry.TopicPartition, time int64) map[registry.TopicPartition]int64 {
	found := map[registry.TopicPartition]int64{}
	if len(partitions) == 0 {
		return found
	}
	for _, shard := range client.RequestSharded(ctx, listOffsetsRequest(partitions, time)) {
		if res, ok := shard.Resp.(*kmsg.ListOffsetsResponse); ok && shard.Err == nil {
			readListOffsets(res, found, map[registry.TopicPartition]error{})
		}
	}
	return found
}

// byTopic returns the distinct partition numbers of each topic, sorted.
func byTopic(partitions []registry.TopicPartition) map[string][]int32 {
	topics := map[string][]int32{}
	for _, p := range partitions {
		topics[p.Topic] = append(topics[p.Topic], p.Number)
	}
	for topic, numbers := range topics {
		slices.Sort(numbers)
		topics[topic] = slices.Compact(numbers)
	}
	return topics
}

func listOffsetsRequest(partitions []registry.TopicPartition, timestamp int64) *kmsg.ListOffsetsRequest {
	req := kmsg.NewPtrListOffsetsRequest()
	for topic, numbers := range byTopic(partitions) {
		t := kmsg.ListOffsetsRequestTopic{Topic: topic, Partitions: make([]kmsg.ListOffsetsRequestTopicPartition, 0, len(numbers))}
		for _, n := range numbers {
			p := kmsg.NewListOffsetsRequestTopicPartition()
			p.Partition, p.Timestamp, p.MaxNumOffsets = n, timestamp, 1
			t.Partitions = append(t.Partitions, p)
		}
		req.Topics = append(req.Topics, t)
	}
	return req
}

func readListOffsets(res *kmsg.ListOffsetsResponse, found map[registry.TopicPartition]int64, failed map[registry.TopicPartition]error) {
	for _, t := range res.Topics {
		for _, answer := range t.Partitions {
			p := registry.TopicPartition{Topic: t.Topic, Number: answer.Partition}
			failed[p] = kerr.ErrorForCode(answer.ErrorCode)
			switch {
			case failed[p] != nil:
			case res.Version > 0:
				found[p] = answer.Offset
			case len(answer.OldStyleOffsets) > 0:
				found[p] = answer.OldStyleOffsets[0]
			}
		}
	}
}

// Topics tells how many partitions topics have; those that do not exist are left out.
// Without names it tells of all.
func (c *Client) Topics(ctx context.Context, names ...string) (map[string]int32, error) {
	m, err := c.cluster.Metadata(ctx, names...)
	if err != nil {
		return nil, fmt.Errorf("ask brokers for topics: %w", err)
	}
	found := map[string]int32{}
	for name, t := range m.Topics {
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil {
			return nil, fmt.Errorf("ask brokers for topic %s: %w", name, err)
		}
		found[name] = int32(len(t.Partitions))
	}
	return found, nil
}

// TopicIDs returns the ids of all topics. They are zero at a Kafka before 2.8.
func (c *Client) TopicIDs(ctx context.Context) (map[string]uuid.UUID, error) {
	m, err := c.cluster.Metadata(ctx)
	if err != nil {
		return nil, fmt.Errorf("ask brokers for topics: %w", err)
	}
	found := make(map[string]uuid.UUID, len(m.Topics))
	for name, t := range m.Topics {
		found[name] = t.TopicID
	}
	return found, nil
}
