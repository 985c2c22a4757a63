package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	// linger is Kafka's own default.
	linger = 5 * time.Millisecond
	// buffered is what records that were not acknowledged may take; Kafka's own default, too.
	buffered = 32 << 20
	// pace is how often a producer with a rate looks what it owes.
	pace = time.Millisecond
	// sampled is of how many records one has its latency taken.
	sampled = 8
	// endLimit bounds what comes after the time that is counted: the last acknowledgements.
	endLimit = time.Minute
)

// producer writes to all partitions in turn.
type producer struct {
	meter
	cl        *kgo.Client
	at        place
	values    [][]byte
	slab      []kgo.Record // from which the next records are taken
	sent      int64
	next      []int64 // offset of the next record of each partition; the client calls back one after the other
	latencies []time.Duration
	failed    atomic.Pointer[error]
}

func produce(ctx context.Context, o options) (*result, error) {
	p := &producer{meter: meter{options: o}, values: makeValues(o.size)}
	opts := []kgo.Opt{kgo.DefaultProduceTopic(o.topic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(linger),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MaxBufferedBytes(buffered), kgo.MaxBufferedRecords(buffered)}
	if o.acks == "1" {
		opts = append(opts, kgo.RequiredAcks(kgo.LeaderAck()))
	}
	if o.acks == "1" || o.legacy != "" {
		// As many requests under way as an idempotent producer has.
		opts = append(opts, kgo.DisableIdempotentWrite(), kgo.MaxProduceRequestsInflightPerBroker(5))
	}
	var err error
	if p.cl, err = o.client(opts...); err != nil {
		return nil, err
	}
	defer p.cl.Close()
	if p.at, err = find(ctx, p.cl, o.topic, o.partitions); err != nil {
		return nil, err
	}
	if p.next, err = p.at.begin(ctx, o.topic, o.partitions); err != nil {
		return nil, err
	}
	return p.run(ctx)
}

func (p *producer) run(ctx context.Context) (*result, error) {
	writing, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if p.rate > 0 {
			p.writePaced(writing)
		} else {
			p.write(writing)
		}
	}()
	err := p.meter.run(ctx)
	stop()
	<-ended
	end, cancel := context.WithTimeoutCause(ctx, endLimit, fmt.Errorf("not all is acknowledged after %s", endLimit))
	defer cancel()
	if err := errors.Join(err, p.cl.Flush(end)); err != nil {
		return nil, errors.Join(err, context.Cause(end))
	}
	if failed := p.failed.Load(); failed != nil {
		return nil, *failed
	}
	if err := p.at.verify(ctx, p.topic, p.next); err != nil {
		return nil, err
	}
	r := p.result()
	if p.rate > 0 {
		r.P50, r.P99 = percentile(p.latencies, 50), percentile(p.latencies, 99)
	}
	return r, nil
}

// record is the next one. They are allocated by the thousand.
func (p *producer) record() *kgo.Record {
	if len(p.slab) == 0 {
		p.slab = make([]kgo.Record, 1024)
	}
	r := &p.slab[0]
	p.slab = p.slab[1:]
	r.Partition = int32(p.sent % int64(p.partitions))
	r.Value = p.values[p.sent%different]
	p.sent++
	return r
}

// write goes on until ctx ends. Records that were accepted by then are still sent: they have
// another context.
func (p *producer) write(ctx context.Context) {
	for ctx.Err() == nil && p.failed.Load() == nil {
		p.cl.Produce(context.WithoutCancel(ctx), p.record(), p.acknowledged)
	}
}

// writePaced takes latencies from the moment at which a record was due, so that a server
// that stops the producer does not hide what came of that.
func (p *producer) writePaced(ctx context.Context) {
	began := time.Now()
	tick := time.NewTicker(pace)
	defer tick.Stop()
	for ctx.Err() == nil && p.failed.Load() == nil {
		due := time.Now()
		for owed := int64(due.Sub(began).Seconds() * float64(p.rate)); p.sent < owed; {
			promise := p.acknowledged
			if p.sent%sampled == 0 && due.Sub(began) > p.warm {
				promise = func(r *kgo.Record, err error) {
					p.latencies = append(p.latencies, time.Since(due))
					p.acknowledged(r, err)
				}
			}
			p.cl.Produce(context.WithoutCancel(ctx), p.record(), promise)
		}
		<-tick.C
	}
}

func (p *producer) acknowledged(r *kgo.Record, err error) {
	if err == nil && r.Offset != p.next[r.Partition] {
		err = fmt.Errorf("partition %d: a record has offset %d, after %d", r.Partition, r.Offset, p.next[r.Partition]-1)
	}
	if err != nil {
		p.failed.CompareAndSwap(nil, &err)
		return
	}
	p.next[r.Partition]++
	p.records.Add(1)
}
