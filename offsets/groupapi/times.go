package groupapi

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// maxTimedBatch bounds the decompressed batch in which Times looks for a record.
const maxTimedBatch = 1 << 30

var errNoTimestamps = errors.New("its records have no timestamps, or a format before Kafka 0.11")

// Times returns, for each offset of each partition, a timestamp from which a reader of a copy of the log
// misses none of the records from that offset on. That is the timestamp of the next committed
// record. At the end of the log it is that of the last batch, and it is 0 if the log no longer tells.
func (c *Client) Times(ctx context.Context, offsets map[Partition][]int64) (map[Partition]map[int64]int64, error) {
	partitions := slices.Collect(maps.Keys(offsets))
	starts, err := c.ListOffsets(ctx, partitions, Earliest)
	if err != nil {
		return nil, fmt.Errorf("ask where the logs begin: %w", err)
	}
	ends, err := c.ListOffsets(ctx, partitions, Latest)
	if err != nil {
		return nil, fmt.Errorf("ask where the logs end: %w", err)
	}
	times, failed := map[Partition]map[int64]int64{}, map[Partition]error{}
	for _, p := range partitions {
		times[p] = map[int64]int64{}
	}
	work, m := c.leaders(ctx, partitions, failed)
	askEach(ctx, c, work, func(b *client.Broker, led []Partition) (bool, error) {
		for _, p := range led {
			log := timedLog{Partition: p, broker: b, topicID: m.Topics[p.Topic].TopicID, start: starts[p], end: ends[p]}
			for _, offset := range slices.Compact(slices.Sorted(slices.Values(offsets[p]))) {
				at, err := log.timeOf(ctx, offset)
				if err != nil {
					return false, fmt.Errorf("read %s at offset %d: %w", safetext.Partition(p.Topic, p.Number), offset, err)
				}
				times[p][offset] = at
			}
		}
		return true, nil
	}, func(led []Partition, _ bool, err error) {
		for _, p := range led {
			failed[p] = err
		}
	})
	maps.DeleteFunc(failed, func(_ Partition, err error) bool { return err == nil })
	return times, client.JoinErrors(slices.Collect(maps.Values(failed))...)
}

// timedLog is a log in which Times looks.
type timedLog struct {
	Partition
	broker     *client.Broker
	topicID    [16]byte
	start, end int64
	scanner    recordbatch.Scanner
}

func (l *timedLog) timeOf(ctx context.Context, offset int64) (int64, error) {
	switch {
	case offset > l.end:
		return 0, fmt.Errorf("the log ends at %d", l.end)
	case offset < l.start || l.start == l.end:
		return 0, nil
	}
	// The batch before the offset gives the answer if no record follows.
	var before int64
	for next := max(offset-1, l.start); next < l.end; {
		got, err := l.fetch(ctx, next)
		if err != nil {
			return 0, err
		}
		from, aborts := next, client.NewAborts(got.AbortedTransactions)
		for batch, rest, err := recordbatch.Cut(got.RecordBatches); err == nil; batch, rest, err = recordbatch.Cut(rest) {
			next = max(next, batch.Next())
			hidden := aborts.Step(&batch.Header) || batch.Attributes&recordbatch.Control != 0
			if batch.BaseOffset < offset {
				before = max(batch.MaxTimestamp, 0)
			}
			if hidden || batch.Next() <= offset {
				continue
			}
			if at, found, err := l.firstTime(&batch, offset); found || err != nil {
				return at, err
			}
		}
		if next == from && len(got.RecordBatches) > 0 {
			return 0, errNoTimestamps
		} else if next == from {
			return 0, errors.New("an open transaction hides the next record; try again when it has ended")
		}
	}
	return before, nil
}

// firstTime returns the timestamp of the batch's first record from offset on. Compaction may have left none.
func (l *timedLog) firstTime(batch *recordbatch.Batch, offset int64) (at int64, found bool, err error) {
	_, err = l.scanner.Scan(&batch.Header, batch.Body, maxTimedBatch, func(delta int32, timestamp int64) {
		if !found && batch.BaseOffset+int64(delta) >= offset {
			at, found = timestamp, true
		}
	})
	if batch.Attributes&recordbatch.LogAppendTime != 0 {
		at = batch.MaxTimestamp
	}
	if err == nil && found && at < 0 {
		err = errNoTimestamps
	}
	return at, found, err
}

func (l *timedLog) fetch(ctx context.Context, offset int64) (*kmsg.FetchResponseTopicPartition, error) {
	res, err := probeRequest(l.Partition, l.topicID, offset).RequestWith(ctx, l.broker)
	if err != nil {
		return nil, err
	}
	if len(res.Topics) != 1 || len(res.Topics[0].Partitions) != 1 {
		return nil, client.ErrNoAnswer
	}
	got := &res.Topics[0].Partitions[0]
	return got, kerr.ErrorForCode(got.ErrorCode)
}

// probeRequest asks for the first few committed batches from an offset on.
func probeRequest(of Partition, topicID [16]byte, offset int64) *kmsg.FetchRequest {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = of.Number, offset, probeBytes
	req := kmsg.NewPtrFetchRequest()
	req.IsolationLevel, req.MinBytes, req.MaxBytes, req.MaxWaitMillis = client.ReadCommitted, 1, probeBytes, int32(probeWait.Milliseconds())
	req.Topics = []kmsg.FetchRequestTopic{{Topic: of.Topic, TopicID: topicID, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return req
}
