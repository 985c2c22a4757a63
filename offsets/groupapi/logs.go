package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Times that Logs can be asked for, beside milliseconds since 1970.
const (
	Latest   int64 = -1
	Earliest int64 = -2
)

// ComparePartitions orders by topic, then number.
func ComparePartitions(a, b Partition) int {
	if c := strings.Compare(a.Topic, b.Topic); c != 0 {
		return c
	}
	return cmp.Compare(a.Number, b.Number)
}

// Logs tells for each partition the offset of the first record from a time on: -1 if
// there is none so late. Partitions whose leader does not tell are left out.
func (c *Client) Logs(ctx context.Context, partitions []Partition, time int64) map[Partition]int64 {
	return Logs(ctx, c.kgo, partitions, time)
}

// Logs is Client.Logs with a client that is there already.
func Logs(ctx context.Context, client *kgo.Client, partitions []Partition, time int64) map[Partition]int64 {
	topics := map[string]*kmsg.ListOffsetsRequestTopic{}
	asked := map[Partition]bool{}
	for _, p := range partitions {
		if asked[p] {
			continue
		}
		asked[p] = true
		if topics[p.Topic] == nil {
			topics[p.Topic] = &kmsg.ListOffsetsRequestTopic{Topic: p.Topic}
		}
		q := kmsg.NewListOffsetsRequestTopicPartition()
		q.Partition, q.Timestamp = p.Number, time
		topics[p.Topic].Partitions = append(topics[p.Topic].Partitions, q)
	}
	req := kmsg.NewPtrListOffsetsRequest()
	for _, t := range topics {
		req.Topics = append(req.Topics, *t)
	}
	found := map[Partition]int64{}
	if len(topics) == 0 {
		return found
	}
	// Brokers answer apart; one that does not must not hide the others.
	for _, shard := range client.RequestSharded(ctx, req) {
		res, ok := shard.Resp.(*kmsg.ListOffsetsResponse)
		if shard.Err != nil || !ok {
			continue
		}
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					found[Partition{t.Topic, p.Partition}] = p.Offset
				}
			}
		}
	}
	return found
}

// Topics tells how many partitions topics have; those that do not exist are left out.
// Without names it tells of all.
func (c *Client) Topics(ctx context.Context, names ...string) (map[string]int32, error) {
	req := kmsg.NewPtrMetadataRequest()
	for _, name := range names {
		t := kmsg.NewMetadataRequestTopic()
		t.Topic = kmsg.StringPtr(name)
		req.Topics = append(req.Topics, t)
	}
	res, err := req.RequestWith(ctx, c.kgo)
	if err != nil {
		return nil, fmt.Errorf("ask brokers for topics: %w", err)
	}
	found := map[string]int32{}
	for _, t := range res.Topics {
		err := kerr.ErrorForCode(t.ErrorCode)
		switch {
		case errors.Is(err, kerr.UnknownTopicOrPartition):
		case err != nil:
			return nil, fmt.Errorf("ask brokers for topic %s: %w", *cmp.Or(t.Topic, new(string)), err)
		case t.Topic != nil:
			found[*t.Topic] = int32(len(t.Partitions))
		}
	}
	return found, nil
}
