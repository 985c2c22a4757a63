//go:build integration

package tests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// readUntil polls up to a record with a value. It returns the record, and the offset to
// which the client went back after a loss, or -1.
func readUntil(t *testing.T, k *kgo.Client, value string) (_ *kgo.Record, resetTo int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for resetTo = -1; ctx.Err() == nil; {
		fetches := k.PollFetches(ctx)
		for _, e := range fetches.Errors() {
			if loss, ok := errors.AsType[*kgo.ErrDataLoss](e.Err); ok {
				resetTo = loss.ResetTo
			}
		}
		for r := range fetches.RecordsAll() {
			if string(r.Value) == value {
				return r, resetTo
			}
		}
	}
	t.Fatalf("%v: record %q was skipped", k.GetConsumeTopics(), value)
	return nil, 0
}

func awaitEpoch(t *testing.T, st registry.Store, topic string, epoch int32) {
	t.Helper()
	key := registry.Root("").PartitionState(topic, 0)
	wait.For(t, func() string {
		if state := string(keys(t, st, key)[key].Value); !strings.Contains(state, fmt.Sprintf(`"leader_epoch":%d,`, epoch)) {
			return fmt.Sprintf("%s is %s, want epoch %d", key, state, epoch)
		}
		return ""
	})
}

func TestLostRecordsBeginALeaderEpoch(t *testing.T) {
	t.Parallel()
	const segment, mark = "00000000000000000000.log", "clean-close"
	cases := map[string]struct {
		flush   string
		remove  string
		keep    float64 // of the segment's two batches; 0 leaves it alone
		epoch   int32
		resetTo int64
	}{
		"clean":      {"1000", "", 0, 0, -1},
		"killed":     {"1", mark, 0, 0, -1},
		"power-lost": {"1000", mark, 1, 1, 1},
		"torn":       {"1", mark, 1.5, 1, 1},
		"shortened":  {"1", "", 1, 1, 1},
		"emptied":    {"1", "*", 0, 1, -1}, // the new log begins beyond the reader
		"removed":    {"1", ".", 0, 1, -1},
	}
	cfg := few(t)
	cfg.Listen = daemontest.Address(t)
	d := daemontest.Start(t, cfg)
	k := producer(t, d, kgo.ProducerLinger(0))
	readers := map[string]*kgo.Client{}
	for topic, c := range cases {
		withSettings(t, d, topic, map[string]string{"flush.messages": c.flush})
		produce(t, k, topic, 0, "a")
		produce(t, k, topic, 0, "b")
		readers[topic] = newClient(t, d, kgo.ConsumeTopics(topic), kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }))
		readUntil(t, readers[topic], "b")
		commitOffset(t, d, topic, topic, 2)
	}
	put(t, openStore(t, d), formerTopicNote, "1")
	must(t, d.Close())
	for topic, c := range cases {
		dir := filepath.Join(cfg.DataDir, "logs", topic+"-0")
		if c.keep > 0 {
			info, err := os.Stat(filepath.Join(dir, segment))
			must(t, err)
			must(t, os.Truncate(filepath.Join(dir, segment), int64(float64(info.Size())*c.keep/2)))
		}
		if c.remove != "" {
			names, err := filepath.Glob(filepath.Join(dir, c.remove))
			must(t, err)
			for _, name := range names {
				must(t, os.RemoveAll(name))
			}
		}
	}

	d = daemontest.Start(t, cfg)
	st, k := openStore(t, d), producer(t, d, kgo.ProducerLinger(0))
	shown, err := kadm.NewClient(k).ListTopics(t.Context())
	must(t, err)
	for topic, c := range cases {
		if epoch := shown[topic].Partitions[0].LeaderEpoch; epoch != c.epoch {
			t.Errorf("%s: Metadata has epoch %d, want %d", topic, epoch, c.epoch)
			continue
		}
		produce(t, k, topic, 0, "c")
		produce(t, k, topic, 0, "d")
		if r, resetTo := readUntil(t, readers[topic], "c"); r.LeaderEpoch != c.epoch || resetTo != c.resetTo {
			t.Errorf("%s: the consumer went back to %d and read offset %d in epoch %d", topic, resetTo, r.Offset, r.LeaderEpoch)
		}
		awaitEpoch(t, st, topic, c.epoch)
	}
	awaitCheck(t, st)
	wantMarked(t, st, "power-lost", "shortened", "torn")
}

func TestFailedSyncBeginsALeaderEpoch(t *testing.T) {
	t.Parallel()
	var disk badDisk
	cfg := config(t)
	cfg.FS = disk.fs()
	d := daemontest.Start(t, cfg)
	withSettings(t, d, "orders", map[string]string{"flush.messages": "1000"})
	k := producer(t, d, kgo.DisableIdempotentWrite(), kgo.RequiredAcks(kgo.LeaderAck()))
	reader := newClient(t, d, kgo.ConsumeTopics("orders"))
	produce(t, k, "orders", 0, "lost")
	readUntil(t, reader, "lost")

	disk.set(storage.OpSync, "orders-0", syscall.EIO)
	deleted, err := kadm.NewClient(newClient(t, d, kgo.RequestRetries(0))).DeleteRecords(t.Context(), kadm.Offsets{"orders": {0: {At: 1}}})
	if err == nil && deleted.Error() == nil { // it syncs first
		t.Fatal("the sync did not fail")
	}
	disk.set("", "", nil)
	awaitEpoch(t, openStore(t, d), "orders", 1)
	produce(t, k, "orders", 0, "new")
	if r, resetTo := readUntil(t, reader, "new"); r.Offset != 0 || r.LeaderEpoch != 1 || resetTo != 0 {
		t.Errorf("the consumer went back to %d and read offset %d in epoch %d", resetTo, r.Offset, r.LeaderEpoch)
	}
}
