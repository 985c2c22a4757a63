//go:build integration

package tests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// badDisk is the machine's, but for one kind of operation on files whose names hold a text.
type badDisk struct {
	mu   sync.Mutex
	op   storage.Op
	text string
	err  error
}

func (b *badDisk) set(op storage.Op, text string, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.op, b.text, b.err = op, text, err
}

func (b *badDisk) fs() storage.FS {
	return &storage.FaultFS{FS: storage.OS{}, Before: func(op storage.Op, name string) error {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.err != nil && op == b.op && strings.Contains(name, b.text) {
			return b.err
		}
		return nil
	}}
}

// A partition whose disk fails or is full can be read, and takes records again by itself
// when the disk does; others go on. What a producer sent meanwhile is there once, in order.
func TestPartitionsRecoverFromTheirDisk(t *testing.T) {
	t.Parallel()
	var disk badDisk
	var log locked.Buffer
	cfg := withHTTP(t)
	cfg.FS, cfg.Logger = disk.fs(), slog.New(slog.NewTextHandler(&log, nil))
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "orders", 2, 1)
	k := producer(t, d)
	reader := newClient(t, d, kgo.MaxVersions(fetch11()))
	next := int64(0)
	send := func(partition int32) int64 {
		return produce(t, k, "orders", partition, fmt.Sprint(next))
	}
	for _, c := range []struct {
		name string
		op   storage.Op
		err  error
		said string
	}{
		{"a sync fails", storage.OpSync, syscall.EIO, "partition failed and is read-only"},
		{"a sync has no room", storage.OpSync, syscall.ENOSPC, "partition failed and is read-only"},
		{"a write fails", storage.OpWrite, syscall.EIO, "partition failed and is read-only"},
		{"a write has no room", storage.OpWrite, syscall.ENOSPC, "partition has no room and is read-only"},
	} {
		if at := send(0); at != next {
			t.Fatalf("%s: before, %d is at offset %d", c.name, next, at)
		}
		next++
		before := log.String()
		disk.set(c.op, "orders-0", c.err)
		const waiting = 20
		done := make(chan error, waiting)
		for i := range int64(waiting) {
			r := &kgo.Record{Topic: "orders", Partition: 0, Value: fmt.Append(nil, next+i)}
			k.Produce(t.Context(), r, func(r *kgo.Record, err error) {
				if err == nil && fmt.Sprint(r.Offset) != string(r.Value) {
					err = fmt.Errorf("%s is at offset %d", r.Value, r.Offset)
				}
				done <- err
			})
		}
		wait.For(t, func() string {
			if n, _ := sample(t, d.HTTPAddress(), "muster_partitions_failed"); n != 1 {
				return fmt.Sprintf("%s: %v partitions failed", c.name, n)
			}
			return ""
		})
		if err := fetchCode(t, reader, "orders", 0, 0); err != nil {
			t.Errorf("%s: read meanwhile: %v", c.name, err)
		}
		send(1)
		disk.set("", "", nil)
		for range waiting {
			if err := <-done; err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}
		}
		next += waiting
		said := strings.TrimPrefix(log.String(), before)
		if strings.Count(said, c.said) != 1 || !strings.Contains(said, filepath.Join("logs", "orders-0")) || !strings.Contains(said, "partition takes records again") {
			t.Errorf("%s: %s", c.name, said)
		}
	}
	wait.For(t, func() string {
		if n, _ := sample(t, d.HTTPAddress(), "muster_partitions_failed"); n != 0 {
			return fmt.Sprintf("%v partitions failed", n)
		}
		return ""
	})
}

func TestStatusNamesALogThatHasFailed(t *testing.T) {
	soak.Only(t, "waits 10 s for real timers")
	t.Parallel()
	for op, file := range map[storage.Op]string{storage.OpMkdir: "orders-0", storage.OpWrite: "00.log"} { // while it opens, and later
		t.Run(string(op), func(t *testing.T) {
			t.Parallel()
			var disk badDisk
			cfg := withHTTP(t)
			cfg.FS = disk.fs()
			d := daemontest.Start(t, cfg)
			told := func(n float64) {
				showing(t, d.HTTPAddress(), map[string]float64{`muster_troubles{kind="logs_failed"}`: n})
			}
			disk.set(op, file, syscall.EIO)
			create(t, openStore(t, d), "orders", 1, 1)
			producer(t, d).Produce(t.Context(), &kgo.Record{Topic: "orders"}, nil)
			told(1)
			disk.set("", "", nil)
			told(0)
		})
	}
}

// Offsets are committed again when the disk of the journal is back, and none is lost.
func TestTheJournalRecoversFromItsDisk(t *testing.T) {
	t.Parallel()
	var disk badDisk
	cfg := config(t)
	cfg.FS = disk.fs()
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "t", 1, 1)
	s := dial(t, d)
	commit := func(offset int64) int16 { return s.commit(2, "g", at{topic: "t", offset: offset})["t-0"] }
	commits := func(offset int64) {
		t.Helper()
		wait.For(t, func() string {
			if code := commit(offset); code != 0 {
				return fmt.Sprintf("commit of %d: code %d", offset, code)
			}
			return ""
		})
	}
	coordinated(t, d, "g")
	commits(1)
	disk.set(storage.OpSync, "journal", syscall.EIO)
	if code := commit(2); code == 0 {
		t.Error("a commit was acknowledged without a sync")
	}
	disk.set("", "", nil)
	wait.For(t, func() string {
		values, code := s.fetch(1, "g", at{topic: "t"})
		if v := values["t-0"]; code != 0 || v.code != 0 || v.offset != 1 && v.offset != 2 {
			return fmt.Sprintf("%+v, code %d", values, code)
		}
		return ""
	})
	commits(3)
}

// A client that reads damage is told so, of that partition only, and the log says once
// where it is.
func TestDamageIsToldToTheClient(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	dir := t.TempDir()
	cfg := configIn(t, dir)
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "orders", 2, 1)
	k := producer(t, d)
	for i := range 5 {
		produce(t, k, "orders", 0, fmt.Sprint("value ", i))
	}
	produce(t, k, "orders", 1, "other")
	file := filepath.Join(dir, "logs", "orders-0", "00000000000000000000.log")
	data, err := os.ReadFile(file)
	must(t, err)
	second := bytes.Index(data, []byte("value 0")) + len("value 0") + 1 // after it comes the number of headers
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteAt([]byte{99}, int64(second)+16) // its format
	must(t, errors.Join(err, f.Close()))
	reader := newClient(t, d, kgo.MaxVersions(fetch11()))
	for range 3 {
		if err := fetchCode(t, reader, "orders", 1, 0); !errors.Is(err, kerr.CorruptMessage) {
			t.Errorf("read damage: %v", err)
		}
	}
	if err := fetchCode(t, reader, "orders", 0, 0); err != nil {
		t.Errorf("read what is before: %v", err)
	}
	produce(t, k, "orders", 0, "more")
	produce(t, k, "orders", 1, "more")
	if said := log.String(); strings.Count(said, "partition has a damaged part") != 1 ||
		!strings.Contains(said, "orders-0 is damaged: segment 00000000000000000000, position "+fmt.Sprint(second)+", offset 1") {
		t.Error(said)
	}
}

// Old segments go though the disk has no room for a new one.
func TestRetentionMakesRoomOnAFullDisk(t *testing.T) {
	t.Parallel()
	var disk badDisk
	dir := t.TempDir()
	cfg := configIn(t, dir)
	cfg.FS, cfg.RetentionCheck = disk.fs(), 20*time.Millisecond
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	create(t, st, "orders", 1, 1)
	_, err := registry.AlterTopicConfig(t.Context(), st, "", "orders", map[string]string{"segment.bytes": "1048576"}, nil)
	must(t, err)
	segments := func() int {
		names, err := filepath.Glob(filepath.Join(dir, "logs", "orders-0", "*.log"))
		must(t, err)
		return len(names)
	}
	k, large := producer(t, d), strings.Repeat("v", 200_000)
	for n := 0; segments() < 3; n++ {
		if n > 100 {
			t.Fatal("20 MB are in one segment")
		}
		produce(t, k, "orders", 0, large)
	}
	disk.set(storage.OpCreate, ".log", syscall.ENOSPC)
	_, err = registry.AlterTopicConfig(t.Context(), st, "", "orders", map[string]string{"retention.ms": "1"}, nil)
	must(t, err)
	wait.For(t, func() string {
		if n := segments(); n != 1 {
			return fmt.Sprintf("%d segments", n)
		}
		return ""
	})
}

// A compaction that the disk has cut off while it put a segment in its place keeps the log
// from getting smaller only until the disk is well.
func TestCompactionGoesOnAfterTroubleWithTheDisk(t *testing.T) {
	t.Parallel()
	var disk badDisk
	var log locked.Buffer
	dir := t.TempDir()
	cfg := configIn(t, dir)
	cfg.FS, cfg.Logger = disk.fs(), slog.New(slog.NewTextHandler(&log, nil))
	cfg.HTTP = "127.0.0.1:0"
	d := daemontest.Start(t, cfg)
	_, err := registry.CreateTopic(t.Context(), openStore(t, d), cfg.Root, registry.TopicSpec{Name: "state", Partitions: 1, ReplicationFactor: 1,
		Config: map[string]string{"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}}, []int32{1})
	must(t, err)
	disk.set(storage.OpRename, ".log", syscall.ENOSPC)
	k := producer(t, d)
	for _, value := range []string{"replaced", "newest"} {
		r := &kgo.Record{Topic: "state", Key: []byte("key"), Value: []byte(value)}
		must(t, k.ProduceSync(t.Context(), r).FirstErr())
	}
	wait.For(t, func() string {
		if n, _ := sample(t, d.HTTPAddress(), "muster_log_compaction_failures_total"); n == 0 {
			return "no compaction failed"
		}
		return ""
	})
	disk.set("", "", nil)
	wait.For(t, func() string {
		names, err := filepath.Glob(filepath.Join(dir, "logs", "state-0", "*.log"))
		must(t, err)
		for _, name := range names {
			if b, err := os.ReadFile(name); err != nil || bytes.Contains(b, []byte("replaced")) {
				return fmt.Sprintf("%s is not compacted, %v: %s", name, err, log.String())
			}
		}
		return ""
	})
}

// A consumer that waits at the end of a partition gets what comes after trouble with the
// disk, though its fetch session names the partition no more.
func TestAConsumerGoesOnAfterTroubleWithTheDisk(t *testing.T) {
	t.Parallel()
	var disk badDisk
	cfg := withHTTP(t)
	cfg.FS = disk.fs()
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "orders", 1, 1)
	k := producer(t, d)
	consumer := newClient(t, d, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"orders": {0: kgo.NewOffset().AtStart()}}))
	next := func(want string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		for {
			fetches := consumer.PollFetches(ctx)
			if ctx.Err() != nil {
				t.Fatalf("%s does not come", want)
			}
			if records := fetches.Records(); len(records) > 0 {
				if string(records[0].Value) != want {
					t.Fatalf("%s came, not %s", records[0].Value, want)
				}
				return
			}
		}
	}
	for _, value := range []string{"first", "second", "third"} { // until it waits in a session
		produce(t, k, "orders", 0, value)
		next(value)
	}
	disk.set(storage.OpSync, "orders-0", syscall.EIO)
	done := make(chan error, 1)
	k.Produce(t.Context(), &kgo.Record{Topic: "orders", Value: []byte("fourth")}, func(_ *kgo.Record, err error) { done <- err })
	wait.For(t, func() string {
		if n, _ := sample(t, d.HTTPAddress(), "muster_partitions_failed"); n != 1 {
			return fmt.Sprintf("%v partitions failed", n)
		}
		return ""
	})
	disk.set("", "", nil)
	must(t, <-done)
	next("fourth")
}
