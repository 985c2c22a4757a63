package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	readTopic      = "read"
	readPartitions = 1000
	feedPause      = 10 * time.Millisecond
)

// readers is a consumer group of franz-go clients. It must be closed.
type readers struct {
	address, group string
	driver         *kgo.Client // produces and describes
	members        []*reader
	polls          sync.WaitGroup
	heartbeats     atomic.Int64

	mu         sync.Mutex
	partitions []ownership
	failed     error // the first error of a poll
}

// reader is a member of readers.
type reader struct{ *kgo.Client }

// ownership is the newest assignment of a partition.
type ownership struct {
	owner *reader
	read  time.Time // when the owner first polled a record of it
}

func newReaders(address, group, topic string, partitions int) (*readers, error) {
	driver, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	return &readers{address: address, group: group, driver: driver, partitions: make([]ownership, partitions)}, err
}

// OnBrokerWrite is a hook of the members that counts their heartbeats.
func (g *readers) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == kmsg.ConsumerGroupHeartbeat.Int16() {
		g.heartbeats.Add(1)
	}
}

// join starts a member with stock settings. The hook and the callback only observe it.
func (g *readers) join(ctx context.Context) (_ *reader, err error) {
	r := &reader{}
	r.Client, err = kgo.NewClient(kgo.SeedBrokers(g.address), kgo.ConsumerGroup(g.group), kgo.ConsumeTopics(readTopic), kgo.ServerSideBalancer(),
		kgo.WithHooks(g), kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, added map[string][]int32) {
			g.mu.Lock()
			defer g.mu.Unlock()
			for _, p := range added[readTopic] {
				g.partitions[p] = ownership{owner: r}
			}
		}))
	if err != nil {
		return nil, err
	}
	g.members = append(g.members, r)
	g.polls.Go(func() {
		for {
			fetches := r.PollFetches(ctx)
			if fetches.IsClientClosed() || ctx.Err() != nil {
				return
			}
			g.polled(r, fetches, time.Now())
		}
	})
	return r, nil
}

func (g *readers) polled(r *reader, fetches kgo.Fetches, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.failed = cmp.Or(g.failed, fetches.Err())
	fetches.EachPartition(func(p kgo.FetchTopicPartition) {
		if len(p.Records) > 0 && g.partitions[p.Partition] == (ownership{owner: r}) {
			g.partitions[p.Partition].read = now
		}
	})
}

func (g *readers) leave(r *reader) {
	r.Close()
	g.members = slices.DeleteFunc(g.members, func(m *reader) bool { return m == r })
}

func (g *readers) close() {
	for _, r := range g.members {
		g.polls.Go(r.Close)
	}
	g.polls.Wait()
	g.driver.Close()
}

// settle waits until the group is stable and each partition has been read by its final owner.
//
// Meanwhile it writes to all partitions of the members that have yet to read one. So they see
// a busy topic, in which no fetch waits, while the rest of the group causes no load.
func (g *readers) settle(ctx context.Context) error {
	return until(ctx, feedPause, answerLimit, "settle group "+g.group, func() (bool, error) {
		hungry, even, err := g.survey()
		switch {
		case err != nil:
			return false, err
		case len(hungry) > 0:
			return false, g.produce(ctx, hungry)
		case !even:
			return false, nil
		}
		return g.stable(ctx)
	})
}

// survey returns the partitions of the members that have yet to read one, and whether all
// partitions are spread evenly over the members.
func (g *readers) survey() (hungry []int32, even bool, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	owned, waits := map[*reader][]int32{}, map[*reader]bool{}
	for n, p := range g.partitions {
		owned[p.owner] = append(owned[p.owner], int32(n))
		waits[p.owner] = waits[p.owner] || p.read.IsZero()
	}
	total, least := 0, len(g.partitions)/len(g.members)
	even = true
	for _, r := range g.members {
		if waits[r] {
			hungry = append(hungry, owned[r]...)
		}
		total += len(owned[r])
		even = even && (len(owned[r]) == least || len(owned[r]) == least+1)
	}
	return hungry, even && total == len(g.partitions), g.failed
}

// produce writes one record to each of the partitions.
func (g *readers) produce(ctx context.Context, partitions []int32) error {
	first := kgo.AbortingFirstErrPromise(g.driver)
	for _, p := range partitions {
		g.driver.Produce(ctx, &kgo.Record{Partition: p, Value: []byte("record")}, first.Promise())
	}
	return errors.Join(g.driver.Flush(ctx), first.Err())
}

// stable asks the coordinator. It fails if the clients have fallen back to a classic group.
func (g *readers) stable(ctx context.Context) (bool, error) {
	resp, err := (&kmsg.ConsumerGroupDescribeRequest{Groups: []string{g.group}}).RequestWith(ctx, g.driver)
	if err != nil {
		return false, fmt.Errorf("describe group %s: %w", g.group, err)
	}
	d := resp.Groups[0]
	return d.State == "Stable" && len(d.Members) == len(g.members), kerr.ErrorForCode(d.ErrorCode)
}

// reads returns when r first read the earliest and the latest of its partitions. nil stands
// for all members.
func (g *readers) reads(r *reader) (first, last time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	var times []time.Time
	for _, p := range g.partitions {
		if r == nil || p.owner == r {
			times = append(times, p.read)
		}
	}
	return slices.MinFunc(times, time.Time.Compare), slices.MaxFunc(times, time.Time.Compare)
}
