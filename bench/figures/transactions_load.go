package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

const (
	txnTopic      = "transactions"
	txnPartitions = 16
	txnRecords    = 10
	txnValueBytes = 100
	txnRetryPause = 20 * time.Millisecond
)

type txnProtocol string

const (
	firstProtocol  txnProtocol = "first protocol"
	secondProtocol txnProtocol = "second protocol"
	// standIn makes the synced steps of a transaction with plain requests.
	standIn txnProtocol = "stand-in"
)

// txnLoad is producers that commit one transaction after another, and a reader of them all.
type txnLoad struct {
	protocol  txnProtocol
	producers int
	offsets   bool
}

func (l txnLoad) String() string {
	name := fmt.Sprintf("%s, %d producer", l.protocol, l.producers)
	if l.producers > 1 {
		name += "s"
	}
	if l.offsets {
		name += ", offsets"
	}
	return name
}

type txnResult struct {
	rate      float64 // transactions a second
	visibleMs float64 // the median time from the call of commit until the reader has the records
}

// txnProducer has its own client, partition, transactional id and group.
type txnProducer struct {
	txnLoad
	*kgo.Client
	id        string
	partition int32
	took      time.Duration       // for the transactions in called
	last      int64               // the offset of its latest record
	called    map[int64]time.Time // when commit was called, by the transaction's last offset
}

func (l txnLoad) newProducer(address string, partition int32, more ...kgo.Opt) (p *txnProducer, err error) {
	p = &txnProducer{txnLoad: l, id: fmt.Sprint("producer-", partition), partition: partition, called: map[int64]time.Time{}}
	versions := kversion.V3_9_0()
	if l.protocol == secondProtocol {
		versions = kversion.V4_0_0()
	}
	if l.protocol != standIn {
		more = append(more, kgo.TransactionalID(p.id))
	}
	p.Client, err = kgo.NewClient(append(more, kgo.SeedBrokers(address), kgo.MaxVersions(versions), kgo.DisableClientMetrics(), kgo.ManualFlushing(),
		// By default, a batch that Kafka refuses with a retriable error may wait 5 s for new metadata.
		kgo.MetadataMinAge(txnRetryPause), kgo.RetryBackoffFn(func(int) time.Duration { return txnRetryPause }),
		kgo.RequestRetries(int(transferLimit/txnRetryPause)), // a new Kafka takes seconds to load its coordinators
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	return p, err
}

// write sends n records in one batch.
func (p *txnProducer) write(ctx context.Context, n int) error {
	var record *kgo.Record
	first := kgo.AbortingFirstErrPromise(p.Client)
	for range n {
		record = &kgo.Record{Topic: txnTopic, Partition: p.partition, Value: make([]byte, txnValueBytes)}
		p.Produce(ctx, record, first.Promise())
	}
	if err := p.Flush(ctx); err != nil {
		return err
	}
	err := first.Err()
	p.last = record.Offset
	return err
}

func (p *txnProducer) transact(ctx context.Context) error {
	if p.protocol == standIn {
		return p.imitate(ctx)
	}
	if err := errors.Join(p.BeginTransaction(), p.write(ctx, txnRecords)); err != nil {
		return err
	}
	if p.offsets {
		if err := p.sendOffset(ctx); err != nil {
			return err
		}
	}
	p.called[p.last] = time.Now()
	return p.EndTransaction(ctx, kgo.TryCommit)
}

// imitate commits an offset for each record of the coordinator, and writes a record for the marker.
func (p *txnProducer) imitate(ctx context.Context) error {
	err := errors.Join(p.commitOffset(ctx), p.write(ctx, txnRecords))
	if p.offsets {
		err = errors.Join(err, p.commitOffset(ctx), p.commitOffset(ctx))
	}
	p.called[p.last+1] = time.Now()
	return errors.Join(err, p.commitOffset(ctx), p.write(ctx, 1))
}

func (p *txnProducer) commitOffset(ctx context.Context) error {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = p.id
	req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: txnTopic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Partition: p.partition, Offset: p.last}}}}
	resp, err := req.RequestWith(ctx, p)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// sendOffset makes the requests itself, because franz-go sends offsets only for a group's member.
func (p *txnProducer) sendOffset(ctx context.Context) error {
	id, epoch, err := p.ProducerID(ctx)
	if err != nil {
		return err
	}
	group := "group-of-" + p.id
	if p.protocol == firstProtocol {
		added, err := (&kmsg.AddOffsetsToTxnRequest{TransactionalID: p.id, ProducerID: id, ProducerEpoch: epoch, Group: group}).RequestWith(ctx, p)
		if err != nil {
			return err
		}
		if added.ErrorCode != 0 {
			return kerr.ErrorForCode(added.ErrorCode)
		}
	}
	req := &kmsg.TxnOffsetCommitRequest{TransactionalID: p.id, ProducerID: id, ProducerEpoch: epoch, Group: group, Generation: -1}
	req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: txnTopic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Partition: p.partition, Offset: p.last}}}}
	resp, err := req.RequestWith(ctx, p)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// checkProtocol runs a first transaction, which raises the epoch only in the second protocol.
func (p *txnProducer) checkProtocol(ctx context.Context) error {
	_, before, err := p.ProducerID(ctx)
	if err := errors.Join(err, p.transact(ctx)); err != nil {
		return err
	}
	_, after, err := p.ProducerID(ctx)
	if err == nil && (after != before) != (p.protocol == secondProtocol) {
		return fmt.Errorf("the epoch went from %d to %d", before, after)
	}
	return err
}

// newTxnReader returns a read_committed client that starts at each producer's latest record.
func newTxnReader(address string, producers []*txnProducer, more ...kgo.Opt) (*kgo.Client, error) {
	from := map[int32]kgo.Offset{}
	for _, p := range producers {
		from[p.partition] = kgo.NewOffset().At(p.last)
	}
	return kgo.NewClient(append(more, kgo.SeedBrokers(address), kgo.DisableClientMetrics(), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{txnTopic: from}))...)
}

// arrivals has the time at which the reader got each offset of each partition.
type arrivals [txnPartitions]map[int64]time.Time

func (a *arrivals) poll(ctx context.Context, reader *kgo.Client) error {
	fetches := reader.PollFetches(ctx)
	now := time.Now()
	fetches.EachRecord(func(r *kgo.Record) { a[r.Partition][r.Offset] = now })
	return fetches.Err()
}

// catchUp reads until each producer's latest record has arrived.
func (a *arrivals) catchUp(ctx context.Context, reader *kgo.Client, producers []*txnProducer) (err error) {
	for err == nil && slices.ContainsFunc(producers, func(p *txnProducer) bool { return a[p.partition][p.last].IsZero() }) {
		err = a.poll(ctx, reader)
	}
	return err
}

func eachProducer(producers []*txnProducer, f func(*txnProducer) error) error {
	errs := make([]error, len(producers))
	var all sync.WaitGroup
	for i, p := range producers {
		all.Go(func() { errs[i] = f(p) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// measure connects all clients, and then counts transactions for so long.
func (l txnLoad) measure(ctx context.Context, s *store, long time.Duration) (_ txnResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, long+transferLimit)
	defer cancel()
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s, %s: %w", s.name, l, err)
		}
	}()
	var arrived arrivals
	producers := make([]*txnProducer, l.producers)
	for i := range producers {
		if producers[i], err = l.newProducer(s.address, int32(i)); err != nil {
			return txnResult{}, err
		}
		defer producers[i].Close()
		arrived[i] = map[int64]time.Time{}
	}
	if err := eachProducer(producers, func(p *txnProducer) error { return p.checkProtocol(ctx) }); err != nil {
		return txnResult{}, err
	}
	reader, err := newTxnReader(s.address, producers)
	if err != nil {
		return txnResult{}, err
	}
	defer reader.Close()
	if err := arrived.catchUp(ctx, reader, producers); err != nil {
		return txnResult{}, err
	}

	producing, stop := context.WithCancel(ctx)
	var reading sync.WaitGroup
	reading.Go(func() {
		for producing.Err() == nil {
			arrived.poll(producing, reader) // catchUp reports an error that lasts
		}
	})
	began := time.Now()
	err = eachProducer(producers, func(p *txnProducer) (err error) {
		clear(p.called)
		for err == nil && (len(p.called) == 0 || time.Since(began) < long) {
			err = p.transact(ctx)
		}
		p.took = time.Since(began)
		return err
	})
	stop()
	reading.Wait()
	if err != nil {
		return txnResult{}, err
	}
	if err := arrived.catchUp(ctx, reader, producers); err != nil {
		return txnResult{}, err
	}
	return arrived.result(producers)
}

func (a *arrivals) result(producers []*txnProducer) (txnResult, error) {
	var rate float64
	var delays []time.Duration
	for _, p := range producers {
		rate += float64(len(p.called)) / p.took.Seconds() // one that ends late does not count against the others
		for offset, called := range p.called {
			delays = append(delays, a[p.partition][offset].Sub(called))
		}
	}
	slices.Sort(delays)
	if delays[0] < 0 {
		return txnResult{}, errors.New("a record was read before its commit, or never")
	}
	return txnResult{rate, delays[len(delays)/2].Seconds() * 1000}, nil
}
