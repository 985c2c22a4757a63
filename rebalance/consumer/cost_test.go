package consumer

import (
	"context"
	"encoding/binary"
	"maps"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A ledger counts what a consumer asks of the registry and of the brokers. It leaves out renewals, fetches and
// requests for progress, which go on for as long as the consumer runs.
type ledger struct {
	registry.Store
	network kfake.VirtualNetwork

	mu       sync.Mutex
	requests map[string]int
	open     map[string]int // connections, by address
	most     int            // of those to one broker
	fetches  []time.Time
	silent   bool // the brokers get no further fetch
}

func (l *ledger) note(request string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests[request]++
}

// noteFetch reports whether the fetch reaches its broker.
func (l *ledger) noteFetch() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.fetches = append(l.fetches, time.Now())
	return !l.silent
}

func (l *ledger) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	l.note("Range")
	return l.Store.Range(ctx, r)
}

func (l *ledger) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	l.note("Txn")
	return l.Store.Txn(ctx, t)
}

func (l *ledger) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	l.note("Watch")
	return l.Store.Watch(ctx, prefix, from, hints...)
}

func (l *ledger) WatchKey(ctx context.Context, key string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	l.note("WatchKey")
	return l.Store.WatchKey(ctx, key, from, hints...)
}

func (l *ledger) dial(ctx context.Context, address string) (net.Conn, error) {
	nc, err := l.network.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	l.note("connect")
	l.addOpen(address, 1)
	return &countedConn{Conn: nc, ledger: l, address: address}, nil
}

func (l *ledger) addOpen(address string, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[address] += n
	l.most = max(l.most, l.open[address])
}

type countedConn struct {
	net.Conn
	ledger  *ledger
	address string
	closes  sync.Once
}

func (c *countedConn) Write(request []byte) (int, error) {
	if key := kmsg.Key(binary.BigEndian.Uint16(request[4:])); key != kmsg.Fetch {
		c.ledger.note(key.Name())
	} else if !c.ledger.noteFetch() {
		return len(request), nil
	}
	return c.Conn.Write(request)
}

func (c *countedConn) Close() error {
	c.closes.Do(func() { c.ledger.addOpen(c.address, -1) })
	return c.Conn.Close()
}

// withLedger calls test a minute after a consumer has started on the four partitions of a topic. Before the
// start, prepare may write to the registry.
func withLedger(t *testing.T, brokers int, prepare func(*bench), test func(*testing.T, *ledger, *Consumer)) {
	bubble.Test(t, func(t *testing.T) {
		b, root := &bench{t: t, st: memory.New()}, registry.Root("")
		l := &ledger{Store: b.st, requests: map[string]int{}, open: map[string]int{}}
		ports := []int{9092, 9093, 9094}[:brokers]
		cluster, err := kfake.NewCluster(kfake.Ports(ports...), kfake.ListenFn(l.network.Listen), kfake.ClusterID("c"), kfake.SeedTopics(4, "t"))
		b.must(err)
		defer cluster.Close()
		b.write(registry.Put(root.ClusterID(), []byte("c"), 0))
		var ids []int32
		for id, port := range ports {
			value, err := registry.Encode(registry.BrokerRecord{Version: 1, Host: "localhost", Port: int32(port), Timestamp: "1"})
			b.must(err)
			lease, err := b.st.Grant(t.Context(), time.Hour)
			b.must(err)
			b.write(registry.Put(root.Broker(int32(id)), value, lease.ID))
			ids = append(ids, int32(id))
		}
		rec, err := registry.CreateTopic(t.Context(), b.st, root, registry.TopicSpec{Name: "t", Partitions: 4, ReplicationFactor: 1}, ids)
		b.must(err)
		for _, p := range rec.List("t") {
			b.must(cluster.MoveTopicPartition("t", p.Number, p.Home))
		}
		prepare(b)
		dialer := client.WithRegistry(client.Dialer{Dial: l.dial}, l, root)
		c, err := New(Config{Store: l, Group: "g", ID: "c", Topics: map[string]int32{"t": 1}, FetchDialer: &dialer}, quiet)
		b.must(err)
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- c.Run(ctx) }()
		time.Sleep(time.Minute)
		if n := len(c.Assigned()); n != 4 {
			t.Errorf("the consumer has %d partitions", n)
		}
		test(t, l, c)
		stop()
		b.must(<-ended)
		l.wantOpen(t, 0)
	})
}

func (l *ledger) wantOpen(t *testing.T, each int) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for address, n := range l.open {
		if n != each {
			t.Errorf("%d connections to %s are open, want %d", n, address, each)
		}
	}
	if l.most > 2 {
		t.Errorf("%d connections to one broker were open at once", l.most)
	}
}

// Each further request here makes a fleet's start longer; see docs/performance.md.
func TestRequestsOfAStart(t *testing.T) {
	committed := func(b *bench) {
		for number := range int32(4) {
			b.write(registry.Put(registry.Root("").Group("g").Offset(registry.Partition{Topic: "t", Number: number}), registry.FormatOffset(0), 0))
		}
	}
	for name, c := range map[string]struct {
		prepare func(*bench)
		want    map[string]int
	}{
		// The transactions are the probe, the list, the registration, the claim, the read of the offsets, the dialer's
		// check after the daemon's first answer, and the commit of the start.
		"new group": {func(*bench) {}, map[string]int{"Txn": 7, "Watch": 6,
			"connect": 1, "ApiVersions": 2, "Metadata": 2, "ListOffsets": 1, "OffsetForLeaderEpoch": 1}},
		"committed offsets": {committed, map[string]int{"Txn": 6, "Watch": 6,
			"connect": 1, "ApiVersions": 2, "Metadata": 2, "ListOffsets": 2, "OffsetForLeaderEpoch": 1}},
	} {
		t.Run(name, func(t *testing.T) {
			withLedger(t, 1, c.prepare, func(t *testing.T, l *ledger, _ *Consumer) {
				l.mu.Lock()
				defer l.mu.Unlock()
				if !maps.Equal(l.requests, c.want) {
					t.Errorf("the consumer has asked for\n%v, want\n%v", l.requests, c.want)
				}
			})
		})
	}
}

func TestConsumerKeepsOneConnectionToEachBroker(t *testing.T) {
	for _, brokers := range []int{1, 3} {
		withLedger(t, brokers, func(*bench) {}, func(t *testing.T, l *ledger, c *Consumer) {
			l.wantOpen(t, 1)
			for range 2 * brokers { // the client asks each broker by its id, and then one as a seed
				c.driver.Load().fetch.client.ForceMetadataRefresh()
				time.Sleep(300 * time.Millisecond)
			}
			if err := c.WaitEnd(t.Context()); err != nil {
				t.Error(err)
			}
			l.wantOpen(t, 2)
			time.Sleep(time.Second)
			l.wantOpen(t, 1)
		})
	}
}

func TestIdleConsumerFetchesSeldomAndNoticesASilentBrokerWithin20Seconds(t *testing.T) {
	withLedger(t, 1, func(*bench) {}, func(t *testing.T, l *ledger, _ *Consumer) {
		fetchesOfAMinute := func(silent bool) []time.Time {
			l.mu.Lock()
			l.fetches, l.silent = nil, silent
			l.mu.Unlock()
			time.Sleep(time.Minute)
			l.mu.Lock()
			defer l.mu.Unlock()
			l.silent = false
			return l.fetches
		}
		idle := fetchesOfAMinute(false)
		isOffBeat := func(at time.Time) bool { return at.Sub(at.Round(500*time.Millisecond)).Abs() > time.Millisecond }
		if len(idle) == 0 || len(idle) > 5 || slices.ContainsFunc(idle, isOffBeat) {
			t.Errorf("the fetches of an idle minute are at %v", idle)
		}
		// The client repeats the fetch on a new connection, after a pause of its own.
		if sent := fetchesOfAMinute(true); len(sent) < 2 || sent[1].Sub(sent[0]) > 20*time.Second+maxRetryBackoff {
			t.Errorf("a silent broker gets fetches at %v", sent)
		}
	})
}
