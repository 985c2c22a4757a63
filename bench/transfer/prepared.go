package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// underWay is how many requests are sent before the first is answered, as an idempotent producer does it.
	underWay = 5
	// requestBytes is about what a request of prepared batches has.
	requestBytes = 1_000_000
	// topicLimit bounds the wait for the leaders of a new topic.
	topicLimit = time.Minute
)

// place is where a topic is.
type place struct {
	id     [16]byte
	client *kgo.Client
	broker *kgo.Broker // for prepared batches, which need all partitions on one broker
}

// find waits until all partitions have a leader.
func find(ctx context.Context, cl *kgo.Client, topic string, partitions int) (at place, err error) {
	ctx, cancel := context.WithTimeout(ctx, topicLimit)
	defer cancel()
	for {
		req := kmsg.NewPtrMetadataRequest()
		asked := kmsg.NewMetadataRequestTopic()
		asked.Topic = &topic
		req.Topics = append(req.Topics, asked)
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			return at, fmt.Errorf("find topic %q: %w", topic, err)
		}
		led := 0
		for _, p := range resp.Topics[0].Partitions {
			if p.ErrorCode == 0 && p.Leader >= 0 {
				led++
				at.client, at.broker = cl, cl.Broker(int(p.Leader))
			}
		}
		if at.id = resp.Topics[0].TopicID; led == partitions {
			return at, nil
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return at, fmt.Errorf("topic %q has %d partitions with a leader, not %d: %w", topic, led, partitions, context.Cause(ctx))
		}
	}
}

// ends are the offsets after the last record of each partition that consumers may have.
func (at place) ends(ctx context.Context, topic string, partitions int) ([]int64, error) {
	req := kmsg.NewPtrListOffsetsRequest()
	asked := kmsg.NewListOffsetsRequestTopic()
	asked.Topic = topic
	for n := range partitions {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition, p.Timestamp, p.MaxNumOffsets = int32(n), -1, 1
		asked.Partitions = append(asked.Partitions, p)
	}
	req.Topics = append(req.Topics, asked)
	kresp, err := at.client.Request(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("ends of topic %q: %w", topic, err)
	}
	ends := make([]int64, partitions)
	for _, p := range kresp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions {
		if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
			return nil, fmt.Errorf("end of partition %d: %w", p.Partition, err)
		}
		ends[p.Partition] = slices.Max(append(p.OldStyleOffsets, p.Offset)) // version 0 has a list
	}
	return ends, nil
}

// begin are the ends before the first record. Kafka names the leader of a new partition before that knows it.
func (at place) begin(ctx context.Context, topic string, partitions int) ([]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, topicLimit)
	defer cancel()
	for {
		ends, err := at.ends(ctx, topic, partitions)
		if !kerr.IsRetriable(err) {
			return ends, err
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// verify waits until all partitions end as expected: Kafka acknowledges acks=1 before
// consumers may have the records.
func (at place) verify(ctx context.Context, topic string, want []int64) error {
	ctx, cancel := context.WithTimeout(ctx, endLimit)
	defer cancel()
	for {
		ends, err := at.ends(ctx, topic, len(want))
		if err != nil || slices.Equal(ends, want) {
			return err
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("topic %q ends at %v: the records that were acknowledged end at %v", topic, ends, want)
		}
	}
}

// preparedProducer sends the same batch again and again, to all partitions in turn.
type preparedProducer struct {
	meter
	at    place
	batch []byte
	per   int64 // records of the batch
	in    int   // batches of a request
	mu    sync.Mutex
	first int     // partition of the next batch
	next  []int64 // offset of the next record of each partition
}

func producePrepared(ctx context.Context, o options) (*result, error) {
	p := &preparedProducer{meter: meter{options: o}, per: int64(batchRecords(o.size))}
	p.batch = makeBatch(makeValues(o.size), int(p.per))
	p.in = min(o.partitions, max(1, requestBytes/len(p.batch)))
	cl, err := o.client()
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	if p.at, err = find(ctx, cl, o.topic, o.partitions); err != nil {
		return nil, err
	}
	if p.next, err = p.at.begin(ctx, o.topic, o.partitions); err != nil {
		return nil, err
	}
	if err := p.run(ctx); err != nil {
		return nil, err
	}
	if err := p.at.verify(ctx, o.topic, p.next); err != nil {
		return nil, err
	}
	if o.records > 0 {
		return &result{Total: p.records.Load()}, nil
	}
	return p.result(), nil
}

func (p *preparedProducer) run(ctx context.Context) error {
	writing, stop := context.WithCancel(ctx)
	defer stop()
	errs := make(chan error, underWay)
	for range underWay {
		go func() {
			for writing.Err() == nil && (p.options.records == 0 || p.records.Load() < p.options.records) {
				if err := p.send(context.WithoutCancel(writing)); err != nil {
					errs <- err
					return
				}
			}
			errs <- nil
		}()
	}
	var err error
	if p.options.records == 0 {
		err = p.meter.run(ctx)
		stop()
	}
	for range underWay {
		err = errors.Join(err, <-errs)
	}
	return err
}

// send sends one request and waits for its answer.
func (p *preparedProducer) send(ctx context.Context) error {
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis = -1, int32(endLimit.Milliseconds())
	if p.acks == "1" {
		req.Acks = 1
	}
	topic := kmsg.NewProduceRequestTopic()
	topic.Topic, topic.TopicID = p.topic, p.at.id
	p.mu.Lock()
	for range p.in {
		part := kmsg.NewProduceRequestTopicPartition()
		part.Partition, part.Records = int32(p.first), p.batch
		topic.Partitions = append(topic.Partitions, part)
		p.next[p.first] += p.per
		p.first = (p.first + 1) % p.partitions
	}
	p.mu.Unlock()
	req.Topics = append(req.Topics, topic)
	kresp, err := p.at.broker.Request(ctx, req)
	if err != nil {
		return err
	}
	for _, part := range kresp.(*kmsg.ProduceResponse).Topics[0].Partitions {
		if err := kerr.ErrorForCode(part.ErrorCode); err != nil {
			return fmt.Errorf("partition %d: %w", part.Partition, err)
		}
	}
	p.records.Add(p.per * int64(p.in))
	return nil
}

// scan counts the records of a partition's answer, which may end with a part of a batch, and returns
// the offset after them.
func scan(b []byte, from int64) (records, next int64, err error) {
	const header, atLength, beforeLength, atLastDelta, atRecords = 61, 8, 12, 23, 57
	next = from
	for len(b) >= header {
		length := int(binary.BigEndian.Uint32(b[atLength:]))
		if beforeLength+length > len(b) {
			break
		}
		base := int64(binary.BigEndian.Uint64(b))
		last := base + int64(binary.BigEndian.Uint32(b[atLastDelta:]))
		if base > next || last < next {
			return 0, 0, fmt.Errorf("a batch has offsets %d to %d, wanted is %d", base, last, next)
		}
		records += int64(binary.BigEndian.Uint32(b[atRecords:])) - (next - base)
		next, b = last+1, b[beforeLength+length:]
	}
	return records, next, nil
}

// fetchPrepared asks for all partitions, again and again, and does not look into the batches.
func fetchPrepared(ctx context.Context, o options) (*result, error) {
	cl, err := o.client()
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	at, err := find(ctx, cl, o.topic, o.partitions)
	if err != nil {
		return nil, err
	}
	f := &preparedFetcher{meter: meter{options: o}, at: at, next: make([]int64, o.partitions)}
	// What is under way at the end is waited for.
	return f.read(ctx, func(ctx context.Context) error { return f.fetch(context.WithoutCancel(ctx)) })
}

type preparedFetcher struct {
	meter
	at   place
	next []int64
	turn int
}

func (f *preparedFetcher) fetch(ctx context.Context) error {
	req := kmsg.NewPtrFetchRequest()
	req.MaxWaitMillis, req.MinBytes, req.MaxBytes = fetchWait, 1, fetchBytes
	topic := kmsg.NewFetchRequestTopic()
	topic.Topic, topic.TopicID = f.topic, f.at.id
	// Those that had nothing in the answer before come first.
	for n := range f.next {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = int32((f.turn + n) % len(f.next))
		p.FetchOffset, p.PartitionMaxBytes = f.next[p.Partition], partitionBytes
		topic.Partitions = append(topic.Partitions, p)
	}
	req.Topics = append(req.Topics, topic)
	kresp, err := f.at.broker.Request(ctx, req)
	if err != nil {
		return err
	}
	resp := kresp.(*kmsg.FetchResponse)
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return fmt.Errorf("partition %d: %w", p.Partition, err)
			}
			records, next, err := scan(p.RecordBatches, f.next[p.Partition])
			if err != nil {
				return fmt.Errorf("partition %d: %w", p.Partition, err)
			}
			if records > 0 {
				f.turn = int(p.Partition) + 1
			}
			if f.next[p.Partition] = next; next >= p.HighWatermark {
				f.next[p.Partition] = 0
			}
			f.records.Add(records)
		}
	}
	return nil
}
