package consumer

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// gatedStore grants leases only while it is open, and counts the streams that have a watch. Each view has its own.
type gatedStore struct {
	registry.Store
	open    atomic.Bool
	streams sync.Map // of each running watch of a view
}

func (s *gatedStore) views() int {
	distinct := map[any]bool{}
	for _, stream := range s.streams.Range {
		distinct[stream] = true
	}
	return len(distinct)
}

func (s *gatedStore) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	if !s.open.Load() {
		return registry.Lease{}, errors.New("no lease in this test")
	}
	return s.Store.Grant(ctx, ttl)
}

func (s *gatedStore) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	if stream := registry.JoinWatchHints(hints).Stream; stream.OfView() {
		s.streams.Store(&stream, stream)
		context.AfterFunc(ctx, func() { s.streams.Delete(&stream) })
	}
	return s.Store.Watch(ctx, prefix, from, hints...)
}

func TestConsumerAsksNothingWithoutASession(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := &bench{t: t, st: memory.New()}
		st := &gatedStore{Store: b.st}
		value, err := registry.Encode(registry.BrokerRecord{Version: 1, Host: "127.0.0.1", Port: 1, Timestamp: "1"})
		b.must(err)
		b.write(registry.Put(registry.Root("").Broker(1), value, 0))
		_, err = registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: "t", Partitions: 1, ReplicationFactor: 1}, []int32{1})
		b.must(err)
		var dials atomic.Int64
		cfg := Config{Store: st, Group: "g", Topics: map[string]int32{"t": 1}}
		cfg.FetchDialer = &groupapi.Dialer{Dial: func(context.Context, string) (net.Conn, error) {
			dials.Add(1)
			return nil, errors.New("no broker in this test")
		}}
		c, err := New(cfg, quiet)
		b.must(err)
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- c.Run(ctx) }()
		expect := func(when string, asks bool) {
			time.Sleep(time.Minute)
			// The one view is the membership's, which needs it before it asks for a lease.
			if n := dials.Swap(0); (n > 0) != asks || st.views() != 1 {
				t.Errorf("%s: %d dials, %d views", when, n, st.views())
			}
		}
		expect("before the first session", false)
		st.open.Store(true)
		expect("in the first session", true)

		// A client that has been given a partition asks for metadata by itself.
		d := c.driver.Load()
		d.fetch.add(d.table.get(part(0)), 0)
		time.Sleep(time.Second)
		st.open.Store(false)
		b.st.SetHooks(memory.Hooks{KeepAlive: func(context.Context, registry.LeaseID) error { return errors.New("no renewal in this test") }})
		time.Sleep(registry.DefaultTTL)
		dials.Store(0)
		expect("after the loss", false)
		b.st.SetHooks(memory.Hooks{})
		st.open.Store(true)
		expect("in the second session", true)

		// The fetcher's purge of a topic waits for the client's lookup, which must not keep the consumer from stopping.
		d.fetch.links.Suspend()
		d.fetch.client.ForceMetadataRefresh()
		time.Sleep(time.Minute)
		d.work.Go(func() { d.fetch.client.PurgeTopicsFromConsuming("t") })
		stop()
		select {
		case err := <-ended:
			b.must(err)
		case <-time.After(time.Hour):
			t.Fatal("the consumer does not stop")
		}
	})
}

func TestSlowBrokerIsAskedOnceUntilItCountsAsSilent(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var dials atomic.Int64
		dialer := &groupapi.Dialer{Dial: func(context.Context, string) (net.Conn, error) {
			dials.Add(1)
			near, far := net.Pipe()
			go func() { _, _ = io.Copy(io.Discard, far) }()
			return near, nil
		}}
		b := newBenchOf(t, Config{FetchDialer: dialer}, quiet, nil)
		defer b.close()
		b.d.fetch.seed([]string{"127.0.0.1:1"})
		o := b.own(0, 0)
		b.d.work.Go(func() { b.d.start([]*delivery{o}) })
		time.Sleep(14 * time.Second)
		if n := dials.Load(); n != 1 {
			t.Errorf("%d connections while the first request is pending", n)
		}
		time.Sleep(3 * time.Second)
		if n := dials.Load(); n != 2 {
			t.Errorf("%d connections after the limit, want 2", n)
		}
		time.Sleep(listLimit)
		b.says("no answer from the partition's broker")
	})
}

func TestCommitThatIsQueuedAtASlowEtcdIsNotRepeated(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, quiet, nil)
		defer b.close()
		b.d.work.Go(b.d.commits.run)
		o := b.finished(0, 7)
		var sent atomic.Int64
		b.st.SetHooks(memory.Hooks{Before: func(ctx context.Context, op string) error {
			if op == "txn" {
				sent.Add(1)
				pause.Sleep(ctx, 12*time.Second)
			}
			return ctx.Err()
		}})
		b.answered(b.last(o), true, time.Minute)
		if n := sent.Load(); n != 1 {
			t.Errorf("%d commits", n)
		}
	})
}

func TestPartitionsOfSeveralBrokersShareTheReadsOfTheirStart(t *testing.T) {
	readsFor := func(brokers int32) int64 {
		var reads atomic.Int64
		bubble.Test(t, func(t *testing.T) {
			b := newBenchOf(t, Config{Storage: offsets.InRegistry}, quiet, nil)
			defer b.close()
			var list []*delivery
			for n := range brokers {
				o := b.own(n, 0)
				o.Partition.Home = n
				list = append(list, o)
			}
			b.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error {
				reads.Add(1)
				return nil
			}})
			b.d.work.Go(func() { b.d.start(list) })
			time.Sleep(time.Millisecond) // the starts now wait for a broker
		})
		return reads.Load()
	}
	if one, three := readsFor(1), readsFor(3); one == 0 || three != one {
		t.Errorf("%d reads for one broker, and %d for three", one, three)
	}
}

func TestLagOfAFetchedPartitionNeedsNoRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		dialer := &groupapi.Dialer{Dial: func(context.Context, string) (net.Conn, error) { return nil, errors.New("no broker in this test") }}
		b := newBenchOf(t, Config{FetchDialer: dialer}, quiet, nil)
		defer b.close()
		b.d.fetch.seed([]string{"127.0.0.1:1"})
		idle, other := b.finished(0, 7), b.finished(1, 7)
		idle.logEnd.Store(7)
		other.logEnd.Store(7)
		b.d.work.Go(b.d.followEnds)
		time.Sleep(time.Minute)
		for range 60 { // this partition has lag, but its fetches tell the end
			other.endFetched.Store(true)
			other.logEnd.Store(8)
			time.Sleep(time.Second)
		}
		if n := b.d.fetch.links.Failures(); n != 0 {
			t.Errorf("%d dials", n)
		}
		// Its fetches stop. The request for its end fails, which puts both ends in doubt.
		time.Sleep(time.Minute)
		if idle.logEnd.Load() != offsets.None || other.logEnd.Load() != offsets.None {
			t.Errorf("without a broker, the ends are %d and %d", idle.logEnd.Load(), other.logEnd.Load())
		}
	})
}
