package zookeeper_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/internal/testkit/soak"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

const smallTree = 1 << 20

// restart replaces the shop's server with one that has the given options.
func (s *shop) restart(o zookeeper.Options) *prometheus.Registry {
	metrics := prometheus.NewRegistry()
	if o.Metrics = metrics; o.Store == nil {
		o.Store = s.store
	}
	s.stop()
	s.server = startServer(s.t, o)
	return metrics
}

func kib(n int) string { return strings.Repeat("x", n<<10) }

// fillUp creates nodes until one is refused, and returns their number.
func fillUp(t *testing.T, c *zk.Client, format, data string, mode int) int {
	t.Helper()
	for n := range 1000 {
		if code := c.Do(zk.Create(fmt.Sprintf(format, n), data, mode)).Err; code == zk.SystemError {
			return n
		} else if code != zk.OK {
			t.Fatalf("create %s: error %d", format, code)
		}
	}
	t.Fatalf("1000 nodes %s of %d bytes were accepted", format, len(data))
	return 0
}

// consume does what a consumer does at its start and in a rebalance.
func (s *shop) consume() {
	s.t.Helper()
	c := s.join("a", "0", "1")
	c.Must(zk.Create(shopOffsets+"/0", "9", zk.Persistent))
	c.Must(zk.SetData(shopOffsets+"/0", "9223372036854775807", -1))
	c.Must(zk.Delete(shopOwners+"/0", -1))
	c.Must(zk.Create(shopOwners+"/0", "a-0", zk.Ephemeral))
	c.Must(zk.Create(shopIDs+"/many-topics", kib(30), zk.Ephemeral))
}

func TestTreeIsLimitedEverywhere(t *testing.T) {
	for _, test := range []struct {
		format, data string
		mode, most   int
	}{
		{"/%d", kib(50), zk.Persistent, 5},
		{"/%d", "", zk.Persistent, 256},
		{"/%d", "", zk.Ephemeral, 256},
		{"/%04000d", "", zk.Persistent, 16},
		{"/consumers/%d", kib(50), zk.Persistent, 5},
		{"/consumers/other/%d", kib(50), zk.Persistent, 5},
		{"/consumers/other/%d", "", zk.Persistent, 256},
		{"/consumers/other/ids/%d", kib(50), zk.Persistent, 5},
		{"/consumers/other/ids/%d", kib(200), zk.Ephemeral, 1},
		{"/consumers/other/offsets/%d", kib(50), zk.Persistent, 5},
	} {
		t.Run(fmt.Sprint(test.format, len(test.data)), func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				s.restart(zookeeper.Options{MaxTreeBytes: func() int64 { return smallTree }})
				c := s.client()
				c.MkdirAll("/consumers/other/ids")
				c.MkdirAll("/consumers/other/offsets")
				if n := fillUp(t, c, test.format, test.data, test.mode); n > test.most || n < test.most*3/4 {
					t.Errorf("%d nodes were accepted, want nearly %d", n, test.most)
				}
				s.consume()
			})
		})
	}
}

func TestFullTreeRefusesOnlyGrowth(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		var log strings.Builder
		for _, key := range []string{"/a", "/b", "/dir/c", "/dir/d"} {
			s.putNode(key, kib(500))
		}
		s.putNode("/small", "1")
		metrics := s.restart(zookeeper.Options{MaxTreeBytes: func() int64 { return smallTree }, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		c := s.client()
		if got := c.Must(zk.GetData("/a", false)).Data; len(got) != 500<<10 {
			t.Errorf("a stored node has %d bytes", len(got))
		}
		c.Want(zk.SystemError, zk.Mkdir("/new"))
		c.Want(zk.SystemError, zk.SetData("/small", "12", -1))
		c.Want(zk.SystemError, zk.Multi(zk.SetData("/small", "2", -1), zk.Mkdir("/new")))
		c.Want(zk.SystemError, zk.NewRequest(zk.OpSetACL, "/small", []zk.ACL{{Perms: 31, Scheme: "ip", ID: "127.0.0.1"}}, -1))
		c.Want(zk.NodeExists, zk.Mkdir("/small"))
		wantSeries(t, metrics, `writes_refused_total{reason="size"} 4`)
		if !strings.Contains(log.String(), "--zookeeper-max-bytes") {
			t.Errorf("the log does not name the limit:\n%s", &log)
		}
		c.Must(zk.SetData("/small", "2", 0))
		s.consume()
		c.Must(zk.SetData("/a", kib(499), -1))
		c.Must(zk.SetData("/a", "", -1))
		c.Must(zk.Delete("/dir/c", -1))
		c.Must(zk.Multi(zk.Delete("/dir/d", -1), zk.Delete("/b", -1), zk.Mkdir("/new")))
	})
}

func TestRunningGroupOutlastsFloodOfGroups(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.restart(zookeeper.Options{MaxTreeBytes: func() int64 { return smallTree }})
		s.join("gone").Must(zk.CloseSession())
		c := s.client()
		fillUp(t, c, "/consumers/console-consumer-%d", "", zk.Persistent)
		s.consume()

		// After any other error, the consumer of 0.8 would forget its other claims.
		fillUp(t, c, shopIDs+"/%d", "", zk.Ephemeral)
		s.put(shopTopicPath, `{"version":1,"partitions":{"0":[1],"1":[2],"2":[1]}}`)
		c.Want(zk.NodeExists, zk.Create(shopOwners+"/2", kib(1), zk.Ephemeral))
	})
}

// Requests that share a transaction count together.
func TestConcurrentWritesKeepTheLimit(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.restart(zookeeper.Options{MaxOtherBytes: smallTree / 4})
		var clients []*zk.Client
		for range 20 {
			clients = append(clients, s.client())
		}
		for i, c := range clients {
			c.Send(zk.Create(fmt.Sprint("/", i), kib(50), zk.Persistent))
		}
		accepted := 0
		for _, c := range clients {
			if c.Receive().Err == zk.OK {
				accepted++
			}
		}
		if accepted != 5 {
			t.Errorf("%d nodes were accepted, want 5", accepted)
		}
	})
}

// A server that has followed random changes counts the same bytes as one that has just started.
func TestTreeBytesDoNotDrift(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		random := rand.New(rand.NewPCG(uint64(soak.Seed(t)), 0))
		o := zookeeper.Options{MaxTreeBytes: func() int64 { return smallTree }}
		metrics := s.restart(o)
		c := s.join("a")
		nodes := []string{"/a", "/a/b", "/consumers/g", "/consumers/g/x", shopIDs + "/b", shopOwners + "/1-0", shopOffsets + "/1-0"}
		for range 500 {
			path, data := nodes[random.IntN(len(nodes))], "1"+strings.Repeat(" ", random.IntN(1<<random.IntN(18)))
			switch random.IntN(6) {
			case 0:
				s.put(path, data)
			case 1:
				s.write(registry.Delete(path))
			case 2:
				c.Do(zk.SetData(path, data, -1))
			case 3:
				c.Do(zk.Delete(path, -1))
			default:
				c.Do(zk.Create(path, data, random.IntN(2)))
			}
		}
		c.Must(zk.Sync())
		followed := treeBytes(t, metrics)
		if loaded := treeBytes(t, s.restart(o)); followed != loaded {
			t.Errorf("the server counts %s, and after a restart %s", followed, loaded)
		}
	})
}

func treeBytes(t *testing.T, metrics *prometheus.Registry) string {
	families, err := metrics.Gather()
	for _, f := range families {
		if f.GetName() == "muster_zookeeper_tree_bytes" {
			return fmt.Sprint(f.Metric)
		}
	}
	t.Fatalf("the metric is missing: %v", err)
	return ""
}

func TestRewritesAreLimited(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		metrics := s.restart(zookeeper.Options{MaxTreeBytes: func() int64 { return smallTree }})
		c := s.client()
		var multi []zk.Request
		for i := range 20 {
			c.Must(zk.Create(fmt.Sprint("/", i), kib(1), zk.Persistent))
			multi = append(multi, zk.SetData(fmt.Sprint("/", i), kib(1), -1))
		}
		c.Must(zk.Create("/n", kib(51), zk.Persistent))
		for range 9 {
			c.Must(zk.SetData("/n", kib(51), -1))
		}
		c.Want(zk.SystemError, zk.SetData("/n", kib(51), -1))
		c.Want(zk.SystemError, zk.Multi(multi...))
		wantSeries(t, metrics, `writes_refused_total{reason="rate"} 2`)
		c.Must(zk.SetData("/n", kib(50), -1))
		c.Must(multi[0])
		s.consume()

		time.Sleep(time.Minute + time.Second)
		c.Must(zk.SetData("/n", kib(51), -1))
	})
}

func TestClientsFollowTheMemoryLimit(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		o := zookeeper.Options{Memory: 16 << 20}
		metrics := s.restart(o)
		if n := watchAll(s.client(), paths(2000, 300)); n != 1000 {
			t.Errorf("a connection got %d watches, want 1 MiB of them", n)
		}
		for range 3 {
			s.bare().Write(append(zk.Encode(maxFrame), make([]byte, maxFrame-1)...))
		}
		wantSeries(t, metrics, `connections_closed_total{reason="memory"} 2`, "connections_limit 256")

		s.restart(o)
		for range 512 - 4 {
			s.attach(zk.Session{}).Close()
			synctest.Wait()
		}
		s.wantHandshake(zk.ConnectionLoss, zk.Session{})
	})
}

func TestGroupWithOffsetsStartsInAFullTree(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.restart(zookeeper.Options{MaxTreeBytes: func() int64 { return smallTree }, Lease: func() registry.LeaseID { return 0 }})
		for bytes, fits := range map[int64]bool{smallTree / 5: true, smallTree / 4: false} {
			if err := zkport.CheckRoom(t.Context(), s.store, "", zkport.Need{Groups: bytes}); fits != (err == nil) {
				t.Errorf("a bulk write of %d bytes: %v", bytes, err)
			}
		}
		for i := range 600 {
			s.put(fmt.Sprintf("/consumers/dead-%d/offsets/orders/1-0", i), "1")
		}
		s.put(shopOffsets+"/1-0", "1")
		c := s.join("a", "0", "1")
		c.Must(zk.SetData(shopOffsets+"/0", "2", -1))
		c.Want(zk.SystemError, zk.Mkdir("/consumers/new"))
		if text := s.reportAfter(time.Minute).FullText(); !strings.Contains(text, "no room for more groups") {
			t.Errorf("the report says %q", text)
		}
	})
}

func (s *shop) reportAfter(d time.Duration) zkport.Report {
	time.Sleep(d)
	reports, err := zkport.Read(s.t.Context(), s.store, "")
	if len(reports) != 1 {
		s.t.Fatalf("reports: %v, %v", reports, err)
	}
	return reports[0]
}

func TestSASLIsReportedForAWhile(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.restart(zookeeper.Options{Lease: func() registry.LeaseID { return 0 }})
		s.client().Do(zk.NewRequest(102, ""))
		if text := s.reportAfter(time.Minute).SASLText(); !strings.Contains(text, "127.0.0.1") || !strings.Contains(text, "section Client") {
			t.Errorf("the report says %q", text)
		}
		if r := s.reportAfter(6 * time.Minute); r.SASLText()+r.FullText() != "" {
			t.Errorf("later the report is %+v", r)
		}
	})
}

// The store takes fewer operations than the daemon's own member of etcd.
func TestBatchesShrinkToWhatEtcdTakes(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.restart(zookeeper.Options{Store: lateStore{s.store, fault.On(t)}, MaxTxnOps: 4096})
		var clients []*zk.Client
		for range 100 {
			clients = append(clients, s.client())
		}
		for round := range 2 {
			began := time.Now()
			for i, c := range clients {
				c.Send(zk.Mkdir(fmt.Sprint("/", round, "-", i)))
			}
			for _, c := range clients {
				if code := c.Receive().Err; code != zk.OK {
					t.Fatalf("error %d", code)
				}
			}
			if took := time.Since(began); round > 0 && took > 20*time.Millisecond {
				t.Errorf("the writes took %v, so they shared no transactions", took)
			}
		}
	})
}

type lateStore struct {
	registry.Store
	tooLarge *fault.Switch // fires when the delay has gathered more writes than the store takes
}

func (s lateStore) Txn(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
	time.Sleep(time.Millisecond)
	if max(len(txn.If), len(txn.Then)) > registry.MaxTxnOps {
		s.tooLarge.Fire()
	}
	return s.Store.Txn(ctx, txn)
}
