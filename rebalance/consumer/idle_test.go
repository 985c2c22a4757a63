package consumer_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// A tap opens a consumer's connections to the brokers, and sees its long fetches.
type tap struct {
	long sync.Map // the connections with a long fetch under way
}

func (p *tap) dialer() *groupapi.Dialer {
	return &groupapi.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
		nc, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return &tappedConn{Conn: nc, tap: p, closed: make(chan struct{})}, nil
	}}
}

// awaitLongFetch returns a connection with a long fetch under way.
func (p *tap) awaitLongFetch(t *testing.T) (c *tappedConn) {
	t.Helper()
	wait.Until(t, "a long fetch", func() bool {
		for conn := range p.long.Range {
			c = conn.(*tappedConn)
		}
		return c != nil
	})
	return c
}

type tappedConn struct {
	net.Conn
	tap    *tap
	silent atomic.Bool // the consumer hears nothing more, not even the connection's end
	closed chan struct{}
	closes sync.Once
}

func (c *tappedConn) Write(request []byte) (int, error) {
	r := kbin.Reader{Src: request}
	_, key, version, _ := r.Int32(), kmsg.Key(r.Int16()), r.Int16(), r.Int32()
	r.NullableString() // the client id
	fetch := kmsg.FetchRequest{Version: version}
	if fetch.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	// A long fetch ends a little early, at a shared moment.
	if key == kmsg.Fetch && fetch.ReadFrom(r.Src) == nil && int64(fetch.MaxWaitMillis) > (idleWait-time.Second).Milliseconds() {
		c.tap.long.Store(c, true)
	}
	return c.Conn.Write(request)
}

func (c *tappedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.tap.long.Delete(c)
	if c.silent.Load() {
		<-c.closed
		return 0, net.ErrClosed
	}
	return n, err
}

func (c *tappedConn) Close() error {
	c.tap.long.Delete(c)
	c.closes.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// idleRig is a consumer of two partitions on one daemon. Only the second gets records, so the first
// keeps a long fetch under way whatever happens to the second.
type idleRig struct {
	*testing.T
	tap
	cfg      consumer.Config
	c        *running
	p        registry.Partition
	producer *kgo.Client
	offsets  chan int64   // of the records that the handler has got
	failures atomic.Int64 // how many more records the handler fails
}

func (r *idleRig) handle(_ context.Context, record *consumer.Record) error {
	r.offsets <- record.Offset
	if r.failures.Add(-1) >= 0 {
		return errHandler
	}
	return nil
}

func (r *idleRig) produce() {
	r.Helper()
	must(r.T, r.producer.ProduceSync(r.Context(), &kgo.Record{Topic: r.p.Topic, Partition: r.p.Number}).FirstErr())
}

func (r *idleRig) expect(offsets ...int64) {
	r.Helper()
	for _, want := range offsets {
		if got := receive(r.T, fmt.Sprint("record ", want), r.offsets); got != want {
			r.Fatalf("got record %d, want %d", got, want)
		}
	}
}

// idleWith waits until the consumer is idle with that many partitions.
func (r *idleRig) idleWith(partitions int) {
	r.Helper()
	wait.Until(r, fmt.Sprint(partitions, " partitions"), func() bool { return len(r.c.Assigned()) == partitions })
	r.awaitLongFetch(r.T)
}

// interrupt calls f, which must end the long fetch, and waits for that.
func (r *idleRig) interrupt(f func()) {
	r.Helper()
	c := r.awaitLongFetch(r.T)
	f()
	receive(r.T, "the end of the long fetch", c.closed)
}

func (r *idleRig) order(orders placement.Record) {
	r.Helper()
	op, err := orders.Write(root.Group(r.cfg.Group).Paused())
	must(r.T, err)
	r.write(op)
}

func (r *idleRig) write(op registry.Op) {
	r.Helper()
	_, err := r.cfg.Store.Txn(r.Context(), registry.Txn{Then: []registry.Op{op}})
	must(r.T, err)
}

// idleCases begin during a long fetch, after record 0. The consumer then stops during another.
func idleCases() map[string]func(r *idleRig) {
	return map[string]func(r *idleRig){
		"record": func(r *idleRig) {
			r.produce()
			r.expect(1)
		},
		"release-and-claim": func(r *idleRig) {
			cfg := r.cfg
			cfg.ID = "z"
			cfg.FetchDialer = nil
			var other *running
			r.interrupt(func() { other = start(r.T, cfg, r.handle) })
			r.idleWith(1)
			other.stop(r.T)
			r.produce()
			r.expect(1)
		},
		"operator-resumes": func(r *idleRig) {
			scope := placement.Scope{Topic: r.p.Topic, Partitions: []int32{r.p.Number}}
			r.interrupt(func() { r.order(placement.Record{}.WithPause(scope, placement.Order{})) })
			r.idleWith(1)
			r.produce()
			r.order(placement.Record{})
			r.expect(1)
		},
		"resume-with-a-full-buffer": func(r *idleRig) {
			must(r.T, r.c.Pause(r.p))
			var last int64
			wait.Until(r, "a full buffer", func() bool {
				r.produce()
				last++
				r.idleWith(2)
				return r.c.BufferFull(r.p)
			})
			r.idleWith(2)
			r.produce()
			must(r.T, r.c.Resume(r.p))
			for offset := range last + 1 {
				r.expect(offset + 1)
			}
		},
		"retry": func(r *idleRig) {
			r.failures.Store(1)
			r.produce()
			r.expect(1, 1)
		},
		"seek": func(r *idleRig) {
			must(r.T, r.c.Seek(r.p, 0))
			r.expect(0)
		},
		"seek-beyond-the-end": func(r *idleRig) {
			must(r.T, r.c.Seek(r.p, 1000))
			r.expect(0)
		},
		"reset": func(r *idleRig) {
			value, err := registry.Encode(registry.ResetRecord{Version: 1, Time: "1", By: "test"})
			must(r.T, err)
			r.write(registry.Put(root.Group(r.cfg.Group).Reset(r.p), value, 0))
			r.expect(0)
		},
		"end": func(r *idleRig) {
			ctx, cancel := context.WithTimeout(r.Context(), patience)
			defer cancel()
			must(r.T, r.c.WaitEnd(ctx))
		},
	}
}

func runIdleCase(t *testing.T, st registry.Store, producer *kgo.Client, topic string, run func(*idleRig)) {
	r := &idleRig{T: t, producer: producer, offsets: make(chan int64, 100)}
	r.cfg = consumer.Config{
		Store:            st,
		Group:            name(t, "g"),
		ID:               "c",
		Topics:           map[string]int32{topic: 1},
		Reset:            consumer.Smallest,
		Retry:            true,
		MaxBufferedBytes: 1,
		FetchDialer:      r.dialer(),
		Logger:           logOnFailure(t),
	}
	r.c = start(t, r.cfg, r.handle)
	r.idleWith(2)
	r.p = r.c.Assigned()[1]
	r.produce()
	r.expect(0)
	r.idleWith(2)
	run(r)
	r.idleWith(2)
	r.c.stop(t)
	must(t, r.c.err)
}

func TestNothingWaitsForALongFetch(t *testing.T) {
	t.Parallel()
	for kind, run := range idleCases() {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			topic := name(t, "t")
			createTopic(t, topic, 2)
			runIdleCase(t, shared.store, newProducer(t), topic, run)
		})
	}
}

func TestNothingWaitsForALongFetchWithKafka(t *testing.T) {
	t.Parallel()
	var topics []string
	for kind := range idleCases() {
		topics = append(topics, kind)
	}
	kafka := upstreamtest.Kafka(t, kfake.SeedTopics(2, topics...))
	daemon := upstreamtest.Start(t, upstreamtest.Config(t, kafka))
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: daemon.EtcdEndpoints(), DialTimeout: patience})
	must(t, err)
	t.Cleanup(func() { st.Close() })
	producer := upstreamtest.Client(t, kafka.ListenAddrs(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for kind, run := range idleCases() {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			runIdleCase(t, st, producer, kind, run)
		})
	}
}

func TestNewTopicDoesNotWaitForALongFetch(t *testing.T) {
	t.Parallel()
	first, second := name(t, "t"), name(t, "t")
	createTopic(t, first, 1)
	var p tap
	s := newSequence(t)
	start(t, consumer.Config{Group: name(t, "g"), Topics: map[string]int32{first: 1, second: 1}, FetchDialer: p.dialer()}, s.handle)
	p.awaitLongFetch(t)
	partitions := createTopic(t, second, 1)
	produce(t, second, 1, 0, 1)
	s.reach(partitions, 1)
}

func TestLongFetchEndsWithTheRegistrationOfASilentBroker(t *testing.T) {
	t.Parallel()
	l := newLossyCluster(t)
	var p tap
	cfg := consumer.Config{Root: l.cfg.Root, Group: "g", Topics: map[string]int32{"t": 1}, CommitInterval: 20 * time.Millisecond, FetchDialer: p.dialer()}
	start(t, cfg, newJournal(t).handler("c", nil))
	silenced := p.awaitLongFetch(t)
	silenced.silent.Store(true)
	for former := l.daemon.Address(); l.daemon.Address() == former; l.startDaemon() {
		must(t, l.daemon.Close())
	}
	receive(t, "the end of the silent connection", silenced.closed)
	l.write("a")
	l.awaitCommit("g", "1")
}
