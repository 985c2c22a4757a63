package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/brokertest"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// filled returns the configuration of a new group, on a new topic with so many records.
func filled(t *testing.T, records int) (consumer.Config, []registry.Partition) {
	topic := name(t, "t")
	ps := createTopic(t, topic, 1)
	produce(t, topic, 1, 0, records)
	return consumer.Config{Group: name(t, "g"), Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest}, ps
}

func awaitPosition(t *testing.T, c *running, want int64) {
	t.Helper()
	wait.For(t, func() string {
		if list, _ := c.Positions(); len(list) != 1 || list[0].Next != want {
			return fmt.Sprintf("at %v, want %d", list, want)
		}
		return ""
	})
}

func accept(context.Context, *consumer.Record) error { return nil }

func TestFailedBatchIsNamedInTheErrorAndTheHistory(t *testing.T) {
	t.Parallel()
	type key struct{}
	srv, ctx := brokertest.Start(t), context.WithValue(t.Context(), key{}, "value")
	must(t, srv.CreateTopic(ctx, "orders", 2))
	must(t, srv.Produce(ctx, "orders", 1, "a", "b", "c", "d"))
	if err := srv.Produce(ctx, "orders", 2, "a"); err == nil {
		t.Error("produced to a partition that does not exist")
	}
	cfg := consumer.Config{Store: srv.Store, Group: "g", ID: "a", Topics: map[string]int32{"orders": 1}, Reset: consumer.Smallest, SessionTimeout: registry.MaxTTL}
	c, err := consumer.NewBatch(cfg, consumer.Batching{Records: 2, Wait: time.Hour}, func(ctx context.Context, batch []*consumer.Record) error {
		if ctx.Value(key{}) == nil {
			t.Error("the context lacks the values of Run's")
		}
		if batch[0].Offset > 0 {
			return errHandler
		}
		return nil
	})
	must(t, err)
	err = c.Run(ctx)
	if e, ok := errors.AsType[*consumer.HandlerError](err); !ok || e.Partition.Number != 1 || e.Offset != 2 || !errors.Is(err, errHandler) {
		t.Errorf("Run returned %v", err)
	}
	entries, _, err := groups.History(ctx, srv.Store, "", "g", groups.HistoryFilter{})
	must(t, err)
	if got, want := *entries[len(entries)-1].Reason, `a left; work failed on orders:1 at offset 2; error "batch of offsets 2 to 3: handler says no"`; got != want {
		t.Errorf("the history ends with %s, want %s", got, want)
	}
	if err := c.Run(ctx); err == nil || !strings.Contains(err.Error(), "create a new one") {
		t.Errorf("a second Run returned %v", err)
	}
}

func TestReleaseTimeoutCommitsNothingUnfinished(t *testing.T) {
	t.Parallel()
	cfg, ps := filled(t, 10)
	var log locked.Buffer
	slow, hangs := cfg, make(chan struct{}, 2)
	slow.ID, slow.ReleaseTimeout, slow.Logger = "b", 50*time.Millisecond, warningsTo(&log)
	b := start(t, slow, func(ctx context.Context, r *consumer.Record) error {
		if r.Offset == 3 {
			hangs <- struct{}{}
			<-ctx.Done()
		}
		return nil
	})
	<-hangs
	committedAs(t, cfg.Group, ps, "3")
	cfg.ID = "a"
	var got []int64
	a := start(t, cfg, func(_ context.Context, r *consumer.Record) error { got = append(got, r.Offset); return nil })
	awaitPosition(t, a, 10)
	b.stop(t)
	must(t, b.err)
	if !slices.Equal(got, []int64{3, 4, 5, 6, 7, 8, 9}) || !log.HasLine("release timeout", "partition=1-0", "offset=3") {
		t.Errorf("the next owner got %v; log:\n%s", got, log.String())
	}
}

func TestManualCommitSkipsNoDeliveredRecord(t *testing.T) {
	t.Parallel()
	for _, before := range []string{"none", "1000"} {
		cfg, ps := filled(t, 5)
		cfg.ManualCommit, cfg.Reset = true, consumer.Largest
		if before != "none" {
			_, err := shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.Group(cfg.Group).Offset(ps[0]), []byte(before), 0)}})
			must(t, err)
		}
		c := start(t, cfg, accept)
		awaitPosition(t, c, 5)
		produce(t, ps[0].Topic, 1, 5, 10)
		awaitPosition(t, c, 15)
		must(t, c.Seek(ps[0], 2000)) // the reset that follows leaves a good commit alone
		awaitPosition(t, c, 15)
		c.stop(t)
		if got := committed(t, cfg.Group, ps[0]); got != "5" {
			t.Errorf("after %s, the next owner starts at %s, want 5", before, got)
		}
	}
}

func TestManualCommitGoesBackAfterLostRecords(t *testing.T) {
	t.Parallel()
	l := newLossyCluster(t)
	l.write("a")
	l.write("bc")
	c := start(t, consumer.Config{Root: l.cfg.Root, Group: "g", Topics: map[string]int32{"t": 1}, Reset: consumer.Smallest, ManualCommit: true}, accept)
	must(t, c.WaitEnd(t.Context()))
	must(t, c.Commit(t.Context(), map[registry.Partition]int64{l.p: 3})[l.p])
	l.keepFirstBatch()
	l.awaitCommit("g", "1")
}

func TestFlushCanCommit(t *testing.T) {
	t.Parallel()
	cfg, ps := filled(t, 5)
	var c *running
	cfg.ManualCommit = true
	cfg.Flush = func(ctx context.Context, p registry.Partition) { c.Commit(ctx, map[registry.Partition]int64{p: 5}) }
	c = start(t, cfg, accept)
	awaitPosition(t, c, 5)
	c.stop(t)
	committedAs(t, cfg.Group, ps, "5")
}

func TestUnreadRecordDelaysNoStop(t *testing.T) {
	t.Parallel()
	cfg, ps := filled(t, 5)
	c := start(t, cfg, nil)
	for range 3 {
		_, err := c.Streams()[0].Next(t.Context())
		must(t, err)
	}
	c.Streams()[0].Unread()
	c.stop(t)
	must(t, c.err)
	committedAs(t, cfg.Group, ps, "2")
	if c.Run(t.Context()) == nil {
		t.Error("a second Run returned nil")
	}
}

func TestKeptRecordsStayValid(t *testing.T) {
	t.Parallel()
	cfg, ps := filled(t, 100)
	var kept []*consumer.Record
	c := start(t, cfg, func(_ context.Context, r *consumer.Record) error { kept = append(kept, r); return nil })
	for n := 100; n < 500; n += 100 {
		produce(t, ps[0].Topic, 1, n, 100)
		awaitPosition(t, c, int64(n+100))
	}
	c.stop(t)
	for i, r := range kept {
		if r.Offset != int64(i) || string(r.Value) != fmt.Sprint(i) {
			t.Fatalf("record %d has become %d: %q", i, r.Offset, r.Value)
		}
	}
}

// The lag grows even when the buffer is full, so that nothing is fetched.
func TestMetricsOfAHungHandler(t *testing.T) {
	t.Parallel()
	cfg, ps := filled(t, 10)
	cfg.Metrics, cfg.MaxBufferedBytes = membership.NewMetrics(), 1
	all := prometheus.NewPedanticRegistry()
	all.MustRegister(cfg.Metrics)
	await := func(metric string, least, most float64) {
		t.Helper()
		wait.For(t, func() string {
			families, err := all.Gather()
			must(t, err)
			sum := 0.0
			for _, f := range families {
				for _, m := range f.Metric {
					if f.GetName() == "muster_member_"+metric {
						sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
					}
				}
			}
			if sum < least || sum > most {
				return fmt.Sprintf("%s is %v, want %v to %v", metric, sum, least, most)
			}
			return ""
		})
	}
	hang, end := context.WithCancel(t.Context())
	defer end()
	c := start(t, cfg, func(_ context.Context, r *consumer.Record) error {
		if r.Offset < 4 {
			return nil
		}
		<-hang.Done()
		return consumer.ErrStop
	})
	await("records_total", 4, 4)
	await("commits_total", 2, 5) // the start, and at most one for each record
	for n := 1; n <= 2; n++ {
		produce(t, ps[0].Topic, 1, 10*n, 10)
		await("lag_records", float64(10*n+6), float64(10*n+6))
	}
	end()
	c.wait(t)
	await("lag_records", 0, 0)
}
