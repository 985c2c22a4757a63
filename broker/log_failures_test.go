package broker

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// writeAndCommit gives topic t two records with the same key, and commits an offset.
func writeAndCommit(t *testing.T, ln *pipeListener) {
	k, err := kgo.NewClient(kgo.SeedBrokers(ln.Addr().String()), kgo.Dialer(func(context.Context, string, string) (net.Conn, error) { return ln.Dial() }))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	for range 2 {
		if err := k.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Key: []byte("key"), Value: []byte("value")}).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	if err := kadm.NewClient(k).CommitAllOffsets(t.Context(), "g", kadm.Offsets{"t": {0: {Topic: "t", At: 1}}}); err != nil {
		t.Fatal(err)
	}
}

// isOpening reports whether the caller opens a log. A log that cannot be opened is another problem.
func isOpening() bool { return bytes.Contains(debug.Stack(), []byte("partition.OpenLocal")) }

func TestWorkOnALogThatKeepsFailingIsReported(t *testing.T) {
	for _, c := range []struct {
		subject  string
		settings map[string]string
		op       storage.Op
		file     string // a part of its name
	}{
		{"compacting partition 0 of topic t", map[string]string{"cleanup.policy": "compact", "segment.ms": "60000"}, storage.OpCreate, ".cleaned"},
		{"deleting old records of partition 0 of topic t", map[string]string{"retention.ms": "60000"}, storage.OpRename, "log-start-offset"},
		{"loading partition 0 of topic __consumer_offsets", nil, storage.OpRead, "__consumer_offsets-0/00000000000000000000.log"},
	} {
		t.Run(c.subject, func(t *testing.T) {
			dir := scratch.Dir(t)
			bubble.Test(t, func(t *testing.T) {
				var log locked.Buffer
				var faulty atomic.Bool
				cfg := configWith(func(c *Config) {
					c.DataDir = dir
					c.OffsetsTopicPartitions = 1
					c.Logger = slog.New(slog.NewTextHandler(&log, nil))
				})
				cfg.FS = &storage.FaultFS{FS: storage.NewMemFS(), Before: func(op storage.Op, name string) error {
					if faulty.Load() && op == c.op && strings.Contains(name, c.file) && !isOpening() {
						return syscall.EACCES
					}
					return nil
				}}
				store := memory.New()
				start := func() (*Daemon, *pipeListener) {
					ln := newPipeListener()
					d, err := startVirtual(cfg, store, ln)
					if err != nil {
						t.Fatal(err)
					}
					return d, ln
				}
				d, ln := start()
				defer func() {
					if err := d.Close(); err != nil {
						t.Error(err)
					}
					time.Sleep(time.Minute) // for the goroutines of the closed client
				}()
				spec := registry.TopicSpec{Name: "t", Partitions: 1, ReplicationFactor: 1, Config: c.settings}
				if _, err := registry.CreateTopic(t.Context(), store, "", spec, []int32{cfg.ID}); err != nil {
					t.Fatal(err)
				}
				writeAndCommit(t, ln)
				if err := d.Close(); err != nil {
					t.Fatal(err)
				}
				faulty.Store(true)
				d, _ = start()
				failing := func() string { return selfCheck{d}.Report().Failing }

				time.Sleep(6 * time.Minute) // retention is checked every five
				for range 30 {
					if got := failing(); !strings.Contains(got, c.subject+" keeps failing") || !strings.Contains(got, syscall.EACCES.Error()) {
						t.Fatalf("the daemon reports %q; its log:\n%s", got, log.String())
					}
					time.Sleep(retrylog.Gap / 2)
				}
				faulty.Store(false)
				time.Sleep(11 * time.Minute) // the longest pause is ten
				var said string              // only of partitions, because the check of the offsets waits for a coordinator's load too
				for line := range strings.Lines(log.String()) {
					if strings.Contains(line, " partition=") {
						said += line
					}
				}
				if got := failing(); got != "" || strings.Count(said, "work keeps failing") != 1 || strings.Count(said, "succeeds again") != 1 {
					t.Errorf("the daemon reports %q; its log:\n%s", got, said)
				}
			})
		})
	}
}
