package consumer_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// lossyCluster is a daemon under a root of its own, with the topic t of two partitions.
type lossyCluster struct {
	t      *testing.T
	cfg    broker.Config
	daemon *broker.Daemon
	p      registry.Partition // the one that gets records
}

func newLossyCluster(t *testing.T) *lossyCluster {
	l := &lossyCluster{t: t, cfg: daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = "127.0.0.1:0"
		c.SessionTimeout = registry.MaxTTL
		c.Root = registry.Root("/" + name(t, "root"))
		c.Etcd = etcdclient.Options{Endpoints: shared.daemon.EtcdEndpoints()}
	})}
	l.startDaemon()
	rec, err := registry.CreateTopic(t.Context(), shared.store, l.cfg.Root, registry.TopicSpec{Name: "t", Partitions: 2, ReplicationFactor: 1}, []int32{1})
	must(t, err)
	l.p = rec.List("t")[1]
	return l
}

func (l *lossyCluster) startDaemon() {
	l.daemon = daemontest.Start(l.t, l.cfg)
}

// write appends one batch, with a record for each letter.
func (l *lossyCluster) write(letters string) {
	k, err := kgo.NewClient(kgo.SeedBrokers(l.daemon.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(),
		kgo.MetadataMinAge(50*time.Millisecond), kgo.UnknownTopicRetries(1000))
	must(l.t, err)
	defer k.Close()
	results := kgo.AbortingFirstErrPromise(k)
	for _, letter := range []byte(letters) {
		k.Produce(l.t.Context(), &kgo.Record{Topic: "t", Partition: l.p.Number, Value: []byte{letter}}, results.Promise())
	}
	must(l.t, k.Flush(l.t.Context()))
	must(l.t, results.Err())
}

// keepFirstBatch restarts the daemon without the rest of the log.
func (l *lossyCluster) keepFirstBatch() {
	must(l.t, l.daemon.Close())
	segment := filepath.Join(l.cfg.DataDir, "logs", "t-1", "00000000000000000000.log")
	data, err := os.ReadFile(segment)
	must(l.t, err)
	must(l.t, os.Truncate(segment, 12+int64(binary.BigEndian.Uint32(data[8:]))))
	l.startDaemon()
}

func (l *lossyCluster) awaitCommit(group, want string) {
	l.t.Helper()
	wait.For(l.t, func() string {
		kv, _, err := registry.GetKey(l.t.Context(), shared.store, l.cfg.Root.Group(group).Offset(l.p))
		if err != nil || kv == nil || string(kv.Value) != want {
			return fmt.Sprintf("group %s has not committed %s (error %v)", group, want, err)
		}
		return ""
	})
}

func TestConsumersGoBackAfterLostRecords(t *testing.T) {
	t.Parallel()
	l := newLossyCluster(t)
	var mu sync.Mutex
	got := map[string]string{}
	members := map[string]*running{}
	join := func(group, id string) *running {
		mu.Lock()
		defer mu.Unlock()
		members[group] = start(t, consumer.Config{Root: l.cfg.Root, Group: group, ID: id, Topics: map[string]int32{"t": 1},
			Reset: consumer.Smallest, CommitInterval: 20 * time.Millisecond}, func(_ context.Context, r *consumer.Record) error {
			mu.Lock()
			defer mu.Unlock()
			if got[group] += string(r.Value); group == "paused" && string(r.Value) == "b" {
				return members[group].Pause(l.p)
			}
			return nil
		})
		return members[group]
	}
	awaitShare := func(c *running, want int) {
		wait.For(t, func() string {
			if list := c.Assigned(); len(list) != want {
				return fmt.Sprintf("assigned %v, want %d partitions", list, want)
			}
			return ""
		})
	}
	l.write("a")
	l.write("bc")
	join("reading", "a")
	paused := join("paused", "a")
	atEnd := make(chan error, 1)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	go func() { atEnd <- paused.WaitEnd(ctx) }()
	// The successor takes the partition over at its end, so no record tells it the epoch.
	former := join("moved", "b")
	l.awaitCommit("moved", "3")
	successor := join("moved", "a")
	awaitShare(successor, 1)
	must(t, successor.WaitEnd(ctx))
	former.stop(t)
	awaitShare(successor, 2)
	l.awaitCommit("reading", "3")
	l.awaitCommit("paused", "2")

	l.keepFirstBatch()
	l.awaitCommit("paused", "1") // or its next owner would skip a record
	must(t, <-atEnd)
	must(t, paused.Resume(l.p))
	l.write("wxyz")
	for group, want := range map[string]string{"reading": "abcwxyz", "moved": "abcwxyz", "paused": "abwxyz"} {
		l.awaitCommit(group, "5")
		mu.Lock()
		if got[group] != want {
			t.Errorf("group %s got %s, want %s", group, got[group], want)
		}
		mu.Unlock()
	}
}

// The log is shorter than the offset at one start, and has passed it again at another.
func TestStoppedGroupsGoBackAfterLostRecords(t *testing.T) {
	t.Parallel()
	l := newLossyCluster(t)
	configs := map[string]consumer.Config{
		"registry": {},
		"topic":    {Storage: offsets.InTopic, Dual: new(false)},
		"dual":     {Storage: offsets.InBoth},
		"manual":   {Storage: offsets.InTopic, Dual: new(false), ManualCommit: true},
	}
	read := func(group, kind string, reset consumer.Reset) string {
		cfg := configs[kind]
		cfg.Root, cfg.Group, cfg.Topics, cfg.Reset = l.cfg.Root, group+kind, map[string]int32{"t": 1}, reset
		var text locked.Buffer
		var next atomic.Int64
		c := start(t, cfg, func(_ context.Context, r *consumer.Record) error {
			next.Store(r.Offset + 1)
			_, err := text.Write(r.Value)
			return err
		})
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		must(t, c.WaitEnd(ctx))
		if cfg.ManualCommit && next.Load() > 0 {
			must(t, c.Commit(ctx, map[registry.Partition]int64{l.p: next.Load()})[l.p])
		}
		c.stop(t)
		return text.String()
	}
	want := func(group string, reset consumer.Reset, records string) {
		t.Helper()
		for kind := range configs {
			if got := read(group, kind, reset); got != records {
				t.Errorf("group %s%s got %q, want %q", group, kind, got, records)
			}
		}
	}
	l.write("a")
	l.write("bcd")
	for _, group := range []string{"short", "same", "long"} {
		want(group, consumer.Smallest, "abcd")
	}
	l.keepFirstBatch()
	l.write("v")
	want("short", consumer.Largest, "v")
	l.write("wx")
	want("same", consumer.Largest, "vwx")
	want("same", consumer.Largest, "") // the same offset has a new epoch
	l.write("yz")
	want("long", consumer.Largest, "vwxyz")

	must(t, l.daemon.Close())
	l.startDaemon()
	want("long", consumer.Largest, "")
}

// A restored registry may have an older leader epoch than the log. Nothing is lost then.
func TestOlderLeaderEpochIsNoLoss(t *testing.T) {
	t.Parallel()
	l := newLossyCluster(t)
	restartIn := func(epoch int, offset string) {
		must(t, l.daemon.Close())
		state := fmt.Appendf(nil, `{"version":1,"leader":1,"leader_epoch":%d,"isr":[1],"controller_epoch":1}`, epoch)
		_, err := shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{
			registry.Put(l.cfg.Root.PartitionState("t", l.p.Number), state, 0),
			registry.Put(l.cfg.Root.Group("g").Offset(l.p), []byte(offset), 0)}})
		must(t, err)
		l.startDaemon()
	}
	l.write("a")
	restartIn(5, "1")
	l.write("bc")
	restartIn(0, "2")
	start(t, consumer.Config{Root: l.cfg.Root, Group: "g", Topics: map[string]int32{"t": 1}, CommitInterval: 20 * time.Millisecond},
		func(_ context.Context, r *consumer.Record) error {
			if r.Offset < 2 {
				t.Errorf("offset %d is delivered again", r.Offset)
			}
			return nil
		})
	l.awaitCommit("g", "3")
}

// Only the epoch shows these losses, as with --kafka: the log has passed the offset before anybody looks.
func TestEpochAloneShowsALoss(t *testing.T) {
	t.Parallel()
	l := newLossyCluster(t)
	read := func(group string, storage offsets.Storage) string {
		var text locked.Buffer
		c := start(t, consumer.Config{Root: l.cfg.Root, Group: group, Topics: map[string]int32{"t": 1}, Storage: storage}, func(_ context.Context, r *consumer.Record) error {
			_, err := text.Write(r.Value)
			return err
		})
		must(t, c.WaitEnd(t.Context()))
		c.stop(t)
		return text.String()
	}
	write := func(ops ...registry.Op) {
		_, err := shared.store.Txn(t.Context(), registry.Txn{Then: ops})
		must(t, err)
	}
	groups := map[string]offsets.Storage{"registry": "", "half": offsets.InBoth}
	l.write("a")
	l.write("bcd")
	for group, storage := range groups {
		read(group, storage)
	}
	// The registry has one half of a later commit, without an epoch.
	write(registry.Put(l.cfg.Root.Group("half").Offset(l.p), []byte("5"), 0))
	l.keepFirstBatch()
	l.write("uvwxyz")
	for group, storage := range groups {
		mark := l.cfg.Root.Group(group).LostLog(l.p)
		wait.Until(t, "the daemon has marked the group", func() bool {
			kv, _, _ := registry.GetKey(t.Context(), shared.store, mark)
			return kv != nil
		})
		write(registry.Delete(mark))
		if got := read(group, storage); got != "uvwxyz" {
			t.Errorf("group %s got %q", group, got)
		}
	}
}
