package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/kafka/untimed"
	"github.com/muster-io/muster/registry"
)

// maxTimedBatch bounds the decompressed batch in which Times looks for a record.
const maxTimedBatch = 1 << 30

var errNoTimestamps = errors.New("its records have no timestamps, or a format before Kafka 0.11")

// Times returns, for each offset of each partition, a timestamp from which a reader of a copy of the log
// misses none of the records from that offset on. That is the timestamp of the next committed
// record. At the end of the log it is that of the last batch, and it is 0 if the log no longer tells.
func (c *Client) Times(ctx context.Context, offsets map[registry.TopicPartition][]int64) (map[registry.TopicPartition]map[int64]int64, error) {
	partitions := slices.Collect(maps.Keys(offsets))
	starts, err := c.ListOffsets(ctx, partitions, Earliest)
	if err != nil {
		return nil, fmt.Errorf("ask where the logs begin: %w", err)
	}
	ends, err := c.ListOffsets(ctx, partitions, Latest)
	if err != nil {
		return nil, fmt.Errorf("ask where the logs end: %w", err)
	}
	times, failed := map[registry.TopicPartition]map[int64]int64{}, map[registry.TopicPartition]error{}
	for _, p := range partitions {
		times[p] = map[int64]int64{}
	}
	work, m := c.leaders(ctx, partitions, failed)
	askEach(ctx, c, work, func(b *client.Broker, led []registry.TopicPartition) (bool, error) {
		for _, p := range led {
			log := timedLog{TopicPartition: p, broker: b, topicID: m.Topics[p.Topic].TopicID, start: starts[p], end: ends[p]}
			for _, offset := range slices.Compact(slices.Sorted(slices.Values(offsets[p]))) {
				at, err := log.timeOf(ctx, offset)
				if err != nil {
					return false, fmt.Errorf("read %s at offset %d: %w", safetext.Partition(p.Topic, p.Number), offset, err)
				}
				times[p][offset] = at
			}
		}
		return true, nil
	}, func(led []registry.TopicPartition, _ bool, err error) {
		for _, p := range led {
			failed[p] = err
		}
	})
	maps.DeleteFunc(failed, func(_ registry.TopicPartition, err error) bool { return err == nil })
	return times, client.JoinErrors(slices.Collect(maps.Values(failed))...)
}

// timedLog is a log in which Times looks.
type timedLog struct {
	registry.TopicPartition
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
	return l.send(ctx, probeRequest(l.TopicPartition, l.topicID, offset))
}

func (l *timedLog) send(ctx context.Context, req *kmsg.FetchRequest) (*kmsg.FetchResponseTopicPartition, error) {
	res, err := req.RequestWith(ctx, l.broker)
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
func probeRequest(of registry.TopicPartition, topicID [16]byte, offset int64) *kmsg.FetchRequest {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.PartitionMaxBytes = of.Number, offset, probeBytes
	req := kmsg.NewPtrFetchRequest()
	req.IsolationLevel, req.MinBytes, req.MaxBytes, req.MaxWaitMillis = client.ReadCommitted, 1, probeBytes, int32(probeWait.Milliseconds())
	req.Topics = []kmsg.FetchRequestTopic{{Topic: of.Topic, TopicID: topicID, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return req
}

// coldWait is how long a broker may take for old records, which can be in remote storage.
const coldWait = 4 * time.Second

// A TimedStart is where a reader begins in order to miss no record from some time on.
type TimedStart struct {
	// Offset is -1 if all records are older.
	Offset int64
	// Doubt says why the age of some records is unknown. It is empty if the offset is exact.
	Doubt string
}

// TimedStarts is like ListOffsets for a time, but it does not pass over records without a timestamp
// unless an older record follows them, nor over records that Kafka's search misses. It reads a few records of each partition for that.
func (c *Client) TimedStarts(ctx context.Context, partitions []registry.TopicPartition, at time.Time) (map[registry.TopicPartition]TimedStart, error) {
	// The ends come first, so that no record lies before them that the search has not seen.
	ends, errEnds := c.ListOffsets(ctx, partitions, Latest)
	firsts, errFirsts := c.ListOffsets(ctx, partitions, Earliest)
	found, errFound := c.searchTime(ctx, partitions, max(0, at.UnixMilli())) // negative times have special meanings
	partitions = slices.DeleteFunc(slices.Clone(partitions), func(p registry.TopicPartition) bool {
		_, hasEnd := ends[p]
		_, hasFirst := firsts[p]
		_, hasFound := found[p]
		return !hasEnd || !hasFirst || !hasFound
	})
	starts, failed := map[registry.TopicPartition]TimedStart{}, map[registry.TopicPartition]error{}
	work, m := c.leaders(ctx, partitions, failed)
	askEach(ctx, c, work, func(b *client.Broker, led []registry.TopicPartition) (map[registry.TopicPartition]TimedStart, error) {
		rewound := map[registry.TopicPartition]TimedStart{}
		for _, p := range led {
			log := timedLog{TopicPartition: p, broker: b, topicID: m.Topics[p.Topic].TopicID, start: firsts[p], end: ends[p]}
			start, err := c.rewind(ctx, &log, found[p], at)
			if err != nil {
				return rewound, fmt.Errorf("search %s: %w", safetext.Partition(p.Topic, p.Number), err)
			}
			rewound[p] = start
		}
		return rewound, nil
	}, func(led []registry.TopicPartition, rewound map[registry.TopicPartition]TimedStart, err error) {
		maps.Copy(starts, rewound)
		for _, p := range led {
			failed[p] = err
		}
	})
	return starts, cmp.Or(errEnds, errFirsts, errFound, client.JoinErrors(slices.Collect(maps.Values(failed))...))
}

// searchTime is ListOffsets for a time. A log whose format has no timestamps has no record from that time on.
func (c *Client) searchTime(ctx context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	var oldFormat []registry.TopicPartition
	request := func(list []registry.TopicPartition) *kmsg.ListOffsetsRequest {
		return listOffsetsRequest(list, timestamp)
	}
	found, err := c.listOffsets(ctx, partitions, request, func(res *kmsg.ListOffsetsResponse) {
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == kerr.UnsupportedForMessageFormat.Code {
					oldFormat = append(oldFormat, registry.TopicPartition{Topic: t.Topic, Number: p.Partition})
				}
			}
		}
	})
	for _, p := range oldFormat {
		found[p] = -1
	}
	if slices.ContainsFunc(partitions, func(p registry.TopicPartition) bool { _, known := found[p]; return !known }) {
		return found, err
	}
	return found, nil
}

// rewind moves a broker's answer for a time back over the records of unknown age.
func (c *Client) rewind(ctx context.Context, l *timedLog, answer int64, at time.Time) (TimedStart, error) {
	log := untimed.Log{
		Start: l.start,
		End:   l.end,
		Search: func(timestamp int64) (int64, error) {
			answers, err := c.searchTime(ctx, []registry.TopicPartition{l.TopicPartition}, timestamp)
			if offset, found := answers[l.TopicPartition]; found {
				return offset, nil
			}
			return -1, err
		},
		MaxTimestamp: func() (int64, error) {
			res, err := listOffsetsRequest([]registry.TopicPartition{l.TopicPartition}, untimed.AskMaxTimestamp).RequestWith(ctx, l.broker)
			return untimed.MaxTimestampIn(res), err
		},
		Read: func(offset int64) ([]byte, error) {
			req := probeRequest(l.TopicPartition, l.topicID, offset)
			req.IsolationLevel, req.MaxWaitMillis = 0, int32(coldWait.Milliseconds())
			got, err := l.send(ctx, req)
			if err != nil {
				return nil, err
			}
			return got.RecordBatches, nil
		},
	}
	found := answer
	if answer < 0 {
		found = l.end
	}
	switch offset, err := log.Rewind(answer, at, time.Now()); {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return TimedStart{answer, "without the right Read on the topic, it is unknown whether this skips records that have no timestamps"}, nil
	case err != nil:
		return TimedStart{}, err
	case offset < found:
		return TimedStart{offset, "some records have no timestamps, or the broker's search has passed over them, so those from there on may be older than that time"}, nil
	}
	return TimedStart{Offset: answer}, nil
}
