package backups

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/disk"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	topicKey  = "/brokers/topics/orders"
	offsetKey = "/consumers/shop/offsets/orders/1-0"
)

// A node is a Keeper in virtual time, with a registry that has a topic and an offset.
type node struct {
	t           *testing.T
	opts        Options
	src         Source
	store       *memory.Store
	metrics     *prometheus.Registry
	total, free atomic.Int64
	stop        func()
}

func newNode(t *testing.T) *node {
	n := &node{t: t, store: memory.New(), stop: func() {}}
	n.total.Store(1 << 40)
	n.free.Store(1 << 39)
	n.src = Source{Store: n.store, ClusterID: "c"}
	n.opts = Options{BrokerID: 1, Dir: filepath.Join(t.TempDir(), "backups"), Interval: time.Hour, Keep: 3, FirstUsed: time.Now(),
		Stat: func(string) (int64, int64) { return n.total.Load(), n.free.Load() }, Logger: slog.New(slog.DiscardHandler)}
	n.change(put("/cluster/id", "c"), put(topicKey, "{}"), put(offsetKey, "42"))
	return n
}

func withNode(t *testing.T, f func(*testing.T, *node)) {
	bubble.Test(t, func(t *testing.T) {
		n := newNode(t)
		defer func() { n.stop() }()
		f(t, n)
	})
}

func put(key, value string) registry.Op { return registry.Put(key, []byte(value), 0) }

func (n *node) change(ops ...registry.Op) {
	n.t.Helper()
	if _, err := n.store.Txn(n.t.Context(), registry.Txn{Then: ops}); err != nil {
		n.t.Fatal(err)
	}
}

// start starts the Keeper, or restarts it.
func (n *node) start() {
	n.stop()
	n.metrics = prometheus.NewRegistry()
	n.opts.Metrics = n.metrics
	k, src := New(n.opts), n.src
	ctx, cancel := context.WithCancel(n.t.Context())
	var running sync.WaitGroup
	running.Go(func() { k.Run(ctx, src) })
	n.stop = func() { cancel(); running.Wait() }
	synctest.Wait()
}

func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (n *node) files() []file {
	files, _, _ := list(n.opts.Dir, n.opts.BrokerID)
	return files
}

// wantSerials also checks that each backup is valid and private, and that nothing unfinished is left.
func (n *node) wantSerials(want ...int64) {
	n.t.Helper()
	files, parts, _ := list(n.opts.Dir, n.opts.BrokerID)
	var got []int64
	for _, f := range files {
		got = append(got, f.serial)
		r, err := os.Open(filepath.Join(n.opts.Dir, f.name()))
		if err != nil {
			n.t.Fatal(err)
		}
		info, _ := r.Stat()
		if _, _, err := registry.ReadBackup("", r); err != nil || info.Mode().Perm() != 0o600 {
			n.t.Errorf("%s has mode %v; error %v", f.name(), info.Mode(), err)
		}
		r.Close()
	}
	if !slices.Equal(got, want) || len(parts) > 0 {
		n.t.Errorf("got the backups %v and the parts %v, want %v", got, parts, want)
	}
}

func (n *node) metric(name string) float64 {
	families, _ := n.metrics.Gather()
	for _, f := range families {
		if f.GetName() == "muster_backup_"+name {
			return f.Metric[0].GetGauge().GetValue() + f.Metric[0].GetCounter().GetValue()
		}
	}
	n.t.Fatalf("no metric %s", name)
	return 0
}

func (n *node) wantMetric(name string, want float64) {
	n.t.Helper()
	if got := n.metric(name); got != want {
		n.t.Errorf("%s is %v, want %v", name, got, want)
	}
}

func TestKeepsTheLastOfHourlyBackups(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.start()
		pass(59 * time.Minute)
		n.wantSerials()
		pass(4*time.Hour + 11*time.Minute)
		n.wantSerials(3, 4, 5)
		n.wantMetric("age_seconds", 600)
		n.wantMetric("interval_seconds", 3600)
		n.wantMetric("files", 3)
		n.wantMetric("size_bytes", float64(totalSize(n.files())))
		if n.store.Leases() != 0 {
			t.Error("a turn has left its lease")
		}
	})
}

func TestOffWritesNothing(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.opts.Interval = 0
		n.start()
		pass(48 * time.Hour)
		n.wantMetric("age_seconds", -1)
		if _, err := os.Stat(n.opts.Dir); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the directory: %v", err)
		}
	})
}

func TestRestartsNeitherPutOffNorAddBackups(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		for range 19 {
			n.start()
			pass(7 * time.Minute)
		}
		n.wantSerials(1, 2)
		n.wantMetric("age_seconds", 13*60)
		n.stop()
		pass(10 * time.Hour)
		n.start()
		n.wantSerials(1, 2, 3)
	})
}

func TestBackupsFromTheFutureAreTheOldest(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.start()
		pass(3 * time.Hour)
		n.stop()
		for _, f := range n.files() {
			name := f.name()
			f.time = f.time.AddDate(10, 0, 0)
			if err := os.Rename(filepath.Join(n.opts.Dir, name), filepath.Join(n.opts.Dir, f.name())); err != nil {
				t.Fatal(err)
			}
		}
		n.start()
		n.wantSerials(2, 3, 4)
		n.start()
		pass(time.Hour)
		n.wantSerials(3, 4, 5)
	})
}

func TestDeletesWhatACrashLeftAndNoFileOfOthers(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		ours := file{broker: 1, serial: 1, cluster: checksum("c"), grade: complete}
		theirs := ours
		theirs.broker = 12
		others := []string{"registry.backup", ours.name() + ".gz", "copy-" + ours.name(), theirs.name(), partName(12, ours.cluster), ".broker1-notes.part"}
		n.start()
		for _, name := range append(others, partName(1, ours.cluster)) {
			if err := os.WriteFile(filepath.Join(n.opts.Dir, name), []byte("x"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		n.start()
		n.wantSerials()
		pass(5 * time.Hour)
		n.wantSerials(3, 4, 5)
		for _, name := range others {
			if _, err := os.Stat(filepath.Join(n.opts.Dir, name)); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestALossPushesOutNoGoodBackup(t *testing.T) {
	for name, c := range map[string]struct {
		lose []registry.Op
		id   string
		want []int64
	}{
		"empty":               {[]registry.Op{registry.Delete(topicKey), registry.Delete(offsetKey)}, "c", []int64{1, 2, 3, 8, 9, 10}},
		"no offsets":          {[]registry.Op{registry.Delete(offsetKey)}, "c", []int64{1, 2, 3, 8, 9, 10}},
		"no cluster id":       {[]registry.Op{registry.Delete("/cluster/id")}, "c", []int64{1, 2, 3}},
		"a restore under way": {[]registry.Op{put("/restoring", strings.Repeat("a", 64))}, "c", []int64{1, 2, 3}},
		"a new cluster":       {[]registry.Op{put("/cluster/id", "d")}, "d", []int64{1, 2, 3, 9, 10, 11}},
	} {
		t.Run(name, func(t *testing.T) {
			withNode(t, func(t *testing.T, n *node) {
				n.start()
				pass(3 * time.Hour)
				n.change(c.lose...)
				n.src.ClusterID = c.id
				n.start()
				pass(7 * time.Hour)
				n.wantSerials(c.want...)
			})
		})
	}
}

func TestEmptyBackupsGoFirst(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.change(registry.Delete(offsetKey))
		n.start()
		pass(3 * time.Hour)
		n.change(registry.Delete(topicKey), put("/brokers/topics/__consumer_offsets", "{}"))
		pass(4 * time.Hour)
		n.wantSerials(1, 2, 3, 5, 6, 7)
		n.change(put("/coordination/__consumer_offsets/7/shop/offsets/orders/0", "x"))
		pass(time.Hour)
		n.wantSerials(2, 3, 8)
	})
}

func TestBackupsFromBeforeARestoreStayForAWeek(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.opts.Interval, n.opts.Keep = 24*time.Hour, 2
		n.start()
		for range 2 { // the second restore must spare the backups since the first
			pass(48 * time.Hour)
			n.change(put("/cluster/restored", fmt.Sprint(time.Now().UnixMilli())))
		}
		pass(6 * 24 * time.Hour)
		n.wantSerials(1, 2, 3, 4, 9, 10)
		pass(24 * time.Hour)
		n.wantSerials(10, 11)
	})
}

func TestBackupsStayWithinATenthOfTheDisk(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.opts.Keep = 24
		n.total.Store(10 * 45_000)
		n.change(put("/cluster/kept/large", strings.Repeat("x", 10_000)))
		n.start()
		pass(6 * time.Hour)
		n.wantSerials(4, 5, 6)

		n.change(put("/cluster/kept/large", strings.Repeat("x", 50_000)))
		pass(2 * time.Hour)
		n.wantSerials(4, 5, 6)
		n.wantMetric("age_seconds", 7200)

		// This one would fit only in place of all the good ones.
		n.change(put("/cluster/kept/large", strings.Repeat("x", 40_000)), registry.Delete(offsetKey))
		pass(2 * time.Hour)
		n.wantSerials(4, 5, 6)

		n.change(put("/cluster/kept/large", strings.Repeat("x", 40_000)), put(offsetKey, "43"))
		pass(time.Hour)
		n.wantSerials(7)
	})
}

func TestOlderBackupsWithOffsetsYieldIfSpaceIsShort(t *testing.T) {
	old := []file{{serial: 1, grade: complete, size: 10}, {serial: 2, grade: complete, size: 10}, {serial: 3, grade: complete, size: 10}}
	for name, c := range map[string]struct {
		f     file
		fresh bool
		want  []file
		err   error
	}{
		"room for all":        {f: file{grade: noOffsets, size: 5}},
		"room for two":        {f: file{grade: noOffsets, size: 6}, want: old[:1]},
		"room for the newest": {f: file{grade: noOffsets, size: 25}, want: old[:2]},
		"room for none":       {f: file{grade: noOffsets, size: 26}, err: errTooLarge},
		"an empty registry":   {f: file{grade: empty, size: 6}, err: errTooLarge},
		"a fresh restore":     {f: file{grade: noOffsets, size: 6, restore: "r"}, fresh: true, err: errTooLarge},
		"a new cluster":       {f: file{grade: noOffsets, size: 6, cluster: "d"}, err: errTooLarge},
	} {
		if got, err := choose(old, c.f, c.fresh, 24, 35); !slices.Equal(got, c.want) || !errors.Is(err, c.err) {
			t.Errorf("%s: pushes out %v, error %v", name, got, err)
		}
	}
}

// hookedStore calls before ahead of each page of a backup.
type hookedStore struct {
	registry.Store
	before func(registry.RangeRequest)
}

func (s hookedStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if r.Key == "/" {
		s.before(r)
	}
	return s.Store.Range(ctx, r)
}

// fill adds enough keys for several pages.
func (n *node) fill() {
	for i := range 400 {
		n.change(put(fmt.Sprint("/cluster/kept/", i), strings.Repeat("x", 2000)))
	}
}

func TestGivesUpWhenTheDiskFillsMeanwhile(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.fill()
		var filling atomic.Bool
		n.src.Store = hookedStore{n.store, func(r registry.RangeRequest) {
			n.free.Store(1 << 39)
			if r.Revision != 0 && filling.Load() {
				n.free.Store(disk.BackupFloor(n.total.Load()) + 1000)
			}
		}}
		n.start()
		pass(3 * time.Hour)
		filling.Store(true)
		pass(time.Hour)
		n.wantSerials(1, 2, 3)
		n.wantMetric("failures_total", 1)
		filling.Store(false)
		pass(firstRetry)
		n.wantSerials(2, 3, 4)
	})
}

func TestReportsAnUnusableDirectoryAtOnce(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		if err := os.WriteFile(n.opts.Dir, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		n.start()
		n.wantMetric("failures_total", 1)
		pass(3 * time.Hour)
		n.start()
		n.wantMetric("age_seconds", 3*3600)
	})
}

func TestRestsUnlessTheHistoryIsTooShort(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.fill()
		const page = 100 * time.Millisecond
		var began time.Time
		var history, took atomic.Int64
		n.src.Store = hookedStore{n.store, func(r registry.RangeRequest) {
			if r.Revision == 0 {
				began = time.Now()
			}
			time.Sleep(page)
			took.Store(int64(time.Since(began)))
			if took.Load() > history.Load() {
				n.change(put("/later", ""))
				n.store.Compact(n.store.Revision())
			}
		}}
		history.Store(int64(time.Minute))
		n.start()
		pass(time.Hour + time.Minute)
		if got := time.Duration(took.Load()); got != 3*page+2*restFactor*page {
			t.Errorf("three pages took %s", got)
		}
		history.Store(int64(5 * page))
		pass(time.Hour)
		n.wantSerials(1, 2)
		n.wantMetric("failures_total", 0)
	})
}

func TestDaemonsTakeTurns(t *testing.T) {
	withNode(t, func(t *testing.T, first *node) {
		var reading atomic.Int32
		slow := hookedStore{first.store, func(registry.RangeRequest) {
			if reading.Add(1) > 1 {
				t.Error("two daemons back up at once")
			}
			time.Sleep(20 * time.Second)
			reading.Add(-1)
		}}
		nodes := []*node{first, newNode(t), newNode(t)}
		for i, n := range nodes {
			n.opts.BrokerID, n.opts.Dir, n.src.Store = int32(i+1), first.opts.Dir, slow
			n.start()
			defer n.stop()
		}
		pass(2*time.Hour + 2*time.Minute)
		for _, n := range nodes {
			n.wantSerials(1, 2)
		}
	})
}

func TestGoesAheadWithoutATurn(t *testing.T) {
	t.Run("another daemon hangs", func(t *testing.T) {
		withNode(t, func(t *testing.T, n *node) {
			n.change(put(turnPath, "2"))
			n.start()
			pass(time.Hour + turnLimit - time.Second)
			n.wantSerials()
			pass(time.Minute)
			n.wantSerials(1)
		})
	})
	for _, refused := range []string{"grant", "txn"} {
		t.Run("a full etcd refuses "+refused, func(t *testing.T) {
			withNode(t, func(t *testing.T, n *node) {
				var refusals atomic.Int32
				n.store.SetHooks(memory.Hooks{Before: func(_ context.Context, op string) error {
					if strings.EqualFold(op, refused) {
						refusals.Add(1)
						return registry.ErrNoSpace
					}
					return nil
				}})
				n.start()
				pass(time.Hour + time.Minute)
				n.wantSerials(1)
				if refusals.Load() == 0 {
					t.Error("nothing was refused")
				}
			})
		})
	}
}

func TestAStopLeavesNoPartAndNoTurn(t *testing.T) {
	withNode(t, func(t *testing.T, n *node) {
		n.fill()
		n.src.Store = hookedStore{n.store, func(registry.RangeRequest) { time.Sleep(time.Second) }}
		n.start()
		pass(time.Hour + 1500*time.Millisecond)
		n.stop()
		n.wantSerials()
		n.wantMetric("failures_total", 0)
		if n.store.Leases() != 0 {
			t.Error("the turn has left its lease")
		}
	})
}
