package groupapi

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// StableEnds returns the last stable offsets: where the oldest open transaction of each log
// begins, or else where the log ends. It is otherwise like ListOffsets.
func (c *Client) StableEnds(ctx context.Context, partitions []registry.TopicPartition) (map[registry.TopicPartition]int64, error) {
	return c.listOffsets(ctx, partitions, func(list []registry.TopicPartition) *kmsg.ListOffsetsRequest {
		req := listOffsetsRequest(list, Latest)
		req.IsolationLevel = client.ReadCommitted
		return req
	}, nil)
}

// Ends says where logs end, and how much of them is left to read.
type Ends struct {
	Offsets map[registry.TopicPartition]int64 // the high watermarks
	tails   map[registry.TopicPartition]*tail // of the logs that have had transactions or a gap
}

// tail is what transactions and a gap mean for the readers of one log.
type tail struct {
	stable, recordsEnd int64
	gapEnd             int64
	open               *OpenTransaction
	// unread counts the offsets without a record to read between a reader's offset and recordsEnd.
	unread map[int64]int64
	// drained has the readers' offsets from which a probe has found nothing to read before stable.
	drained map[int64]bool
}

// RecordsEnd returns the offset after the last plain or committed record of a log.
func (e Ends) RecordsEnd(p registry.TopicPartition) int64 {
	if t := e.tails[p]; t != nil {
		return t.recordsEnd
	}
	return e.Offsets[p]
}

// GapEnd returns the offset of the first record of a log that has replaced a lost one, or 0.
func (e Ends) GapEnd(p registry.TopicPartition) int64 {
	if t := e.tails[p]; t != nil {
		return t.gapEnd
	}
	return 0
}

// Lag returns how many records a log has from an offset on. It is negative past the end.
func (e Ends) Lag(p registry.TopicPartition, offset int64) int64 {
	if t := e.tails[p]; t != nil && offset <= e.Offsets[p] {
		return max(t.recordsEnd-offset-max(t.unread[offset], t.gapEnd-offset), 0)
	}
	return e.Offsets[p] - offset
}

// Open returns the oldest open transaction of a log and its first offset, or nil.
func (e Ends) Open(p registry.TopicPartition) (_ *OpenTransaction, first int64) {
	if t := e.tails[p]; t != nil {
		return t.open, t.stable
	}
	return nil, 0
}

// Waits reports whether a reader at an offset has read all that precedes an open transaction. A
// reader beyond its first offset does not wait, because it reads uncommitted records.
func (e Ends) Waits(p registry.TopicPartition, offset int64) bool {
	t := e.tails[p]
	return t != nil && t.open != nil && offset <= t.stable && (t.drained[offset] || e.Lag(p, offset) == e.Lag(p, t.stable))
}

// Ends asks where logs end. It is like ListOffsets, and for logs without transactions or a gap it sends the
// same requests. For the others it calls readers, which returns the offsets for which the
// caller will ask [Ends.Lag] and [Ends.Waits]. Lag omits the latest 1,000 markers of a log.
//
// If it cannot tell in time whether records or only markers are left to read, it returns all ends
// with an error, and Lag counts the markers.
//
// A caller that polls passes the same Probes each time, and any other passes nil.
func (c *Client) Ends(ctx context.Context, partitions []registry.TopicPartition, readers func(registry.TopicPartition) []int64, probes *Probes) (Ends, error) {
	e := Ends{tails: map[registry.TopicPartition]*tail{}}
	inKafka, err := c.readTails(ctx, &e, partitions, nil)
	behind := map[registry.TopicPartition][]int64{}
	for p, t := range e.tails {
		offsets := slices.DeleteFunc(slices.Sorted(slices.Values(readers(p))), func(o int64) bool { return o >= t.recordsEnd })
		if offsets = slices.Compact(offsets); len(offsets) > 0 {
			behind[p] = append(offsets[:min(len(offsets), private.MaxTailOffsets-1)], t.stable)
		}
	}
	_, _ = c.readTails(ctx, &e, slices.Collect(maps.Keys(behind)), behind) // without it, only the markers at the end are known
	errProbe := c.probe(ctx, e, inKafka, readers, probes)
	return e, cmp.Or(err, errProbe)
}

// readTails updates e for the partitions, with the markers that follow the given offsets.
func (c *Client) readTails(ctx context.Context, e *Ends, partitions []registry.TopicPartition, offsets map[registry.TopicPartition][]int64) (inKafka bool, err error) {
	ends := map[registry.TopicPartition]int64{}
	found, err := c.listOffsets(ctx, partitions, func(list []registry.TopicPartition) *kmsg.ListOffsetsRequest {
		return tailRequest(list, offsets)
	}, func(res *kmsg.ListOffsetsResponse) {
		inKafka = inKafka || client.HasField(&res.UnknownTags, private.TagTail)
		for _, topic := range res.Topics {
			for i := range topic.Partitions {
				if told, ok := client.ReadTail(&topic.Partitions[i].UnknownTags); ok {
					p := registry.TopicPartition{Topic: topic.Topic, Number: topic.Partitions[i].Partition}
					e.tails[p], ends[p] = newTail(told, offsets[p]), told.End
				}
			}
		}
	})
	if e.Offsets == nil {
		e.Offsets = found
	}
	maps.Copy(e.Offsets, ends)
	return inKafka, err
}

func tailRequest(list []registry.TopicPartition, offsets map[registry.TopicPartition][]int64) *kmsg.ListOffsetsRequest {
	req := listOffsetsRequest(list, Latest)
	req.UnknownTags.Set(private.TagTail, nil)
	for _, t := range req.Topics {
		for i := range t.Partitions {
			if from := offsets[registry.TopicPartition{Topic: t.Topic, Number: t.Partitions[i].Partition}]; from != nil {
				private.SetTailOffsets(&t.Partitions[i].UnknownTags, from)
			}
		}
	}
	return req
}

func newTail(told private.Tail, offsets []int64) *tail {
	t := &tail{stable: told.Stable, recordsEnd: told.RecordsEnd, gapEnd: told.GapEnd, unread: map[int64]int64{}, drained: map[int64]bool{}}
	if told.Stable < told.End {
		t.open = openTransaction(told.Open)
	}
	for i := range min(len(offsets), len(told.Markers)) {
		t.unread[offsets[i]] = told.Markers[i] + max(told.GapEnd-offsets[i], 0)
	}
	return t
}
