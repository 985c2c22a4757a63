package etcdlog_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// judged is a Writer whose transactions pass a judge, and whose pages take pageTime.
type judged struct {
	registry.Store
	*etcdlog.Writer
	t        *testing.T
	judge    atomic.Pointer[func(registry.Txn) error]
	pageTime time.Duration

	piggyback registry.Txn
	done      func(revision int64)
}

func newJudged(t *testing.T) *judged {
	j := &judged{Store: memory.New(), t: t}
	j.Writer = etcdlog.NewWriter(etcdlog.Options{Store: j, Patience: 5 * time.Second, Deposed: func() {},
		Piggyback: func(registry.Store, int) (registry.Txn, func(int64)) { return j.piggyback, j.done },
		Metrics:   prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
	var wg sync.WaitGroup
	wg.Go(func() { j.Run(t.Context(), nil) })
	t.Cleanup(wg.Wait)
	return j
}

func (j *judged) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if judge := j.judge.Load(); judge != nil && len(t.If) > 0 {
		time.Sleep(time.Millisecond) // so that records come together
		if err := (*judge)(t); err != nil {
			return registry.TxnResult{}, err
		}
	}
	return j.Store.Txn(ctx, t)
}

func (j *judged) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if !pause.Sleep(ctx, j.pageTime) {
		return registry.RangeResult{}, ctx.Err()
	}
	return j.Store.Range(ctx, r)
}

func (j *judged) must(err error) {
	j.t.Helper()
	if err != nil {
		j.t.Fatal(err)
	}
}

// lead takes a partition.
func (j *judged) lead(p int32) etcdlog.Lead {
	lead := etcdlog.Lead{Partition: p, StateKey: fmt.Sprint("/state/", p), State: []byte("led"), Prefix: fmt.Sprintf("/records/%d/", p)}
	res, err := j.Store.Txn(j.t.Context(), registry.Txn{Then: []registry.Op{registry.Put(lead.StateKey, lead.State, 0)}})
	j.must(err)
	lead.Revision = res.Revision
	return lead
}

func (j *judged) open(p int32) *etcdlog.Log {
	log, err := j.Open(j.t.Context(), j.lead(p))
	j.must(err)
	return log
}

// add appends n records with new keys and values of a size.
func (j *judged) add(log *etcdlog.Log, n, size int) {
	b := recordbatch.Builder{MaxBytes: 1 << 30}
	for i := range int64(n) {
		b.Add(1, fmt.Append(nil, "key", log.End()+i), make([]byte, size))
	}
	_, err := log.Append(b.Finish())
	j.must(err)
}

func (j *judged) wantKeys(p int32, want int) {
	j.t.Helper()
	kvs, _, err := registry.List(j.t.Context(), j.Store, fmt.Sprintf("/records/%d/", p), 0)
	if err != nil || len(kvs) != want {
		j.t.Errorf("partition %d has %d keys, want %d: %v", p, len(kvs), want, err)
	}
}

func lowLimits(t registry.Txn) error {
	size := 0
	for _, op := range t.Then {
		size += len(op.Value)
	}
	if len(t.Then) > 16 || t.Then[0].Kind == registry.OpTxn || size > 10_000 {
		return registry.ErrTxnLimit
	}
	return nil
}

func TestOnlyARecordAboveTheLimitFails(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		j := newJudged(t)
		many, large, tooLarge := j.open(0), j.open(1), j.open(2)
		j.judge.Store(new(lowLimits))
		j.add(many, 3000, 1)
		j.add(large, 10, 6000)
		j.add(tooLarge, 3, 1)
		j.add(tooLarge, 1, 20_000)
		time.Sleep(10 * time.Second)
		for p, want := range []int{3000, 10, 3} {
			j.wantKeys(int32(p), want)
		}
		if many.HighWatermark() != 3000 || large.HighWatermark() != 10 || !tooLarge.Closed() || j.Trouble() != nil {
			t.Errorf("watermarks %d and %d, closed %v, trouble %v", many.HighWatermark(), large.HighWatermark(), tooLarge.Closed(), j.Trouble())
		}
		if n := j.open(2).MaxBatchBytes(); n < 10_000 || n > 20_000+len("key3") {
			t.Errorf("the next lead accepts batches of %d bytes", n)
		}
		if time.Sleep(time.Minute); many.MaxBatchBytes() != etcdlog.MaxRecordBytes {
			t.Errorf("the limit stays at %d", many.MaxBatchBytes())
		}
	})
}

// A part of a write must not follow an attempt of the whole that may still be applied.
func TestRefusalAfterAnUnclearAttemptEndsTheLead(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		j := newJudged(t)
		log := j.open(0)
		j.judge.Store(new(func(registry.Txn) error {
			j.judge.Store(new(lowLimits))
			return errors.New("etcd is restarting")
		}))
		j.add(log, 100, 1)
		if time.Sleep(time.Second); !log.Closed() {
			t.Error("the log is still open")
		}
		j.wantKeys(0, 0)
	})
}

func TestDeniedPartitionWaitsAlone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		j := newJudged(t)
		denied, other := j.open(0), j.open(1)
		j.judge.Store(new(func(t registry.Txn) error {
			if slices.ContainsFunc(t.Then, func(op registry.Op) bool { return strings.HasPrefix(op.Key, "/records/0/") }) {
				return registry.ErrPermission
			}
			return nil
		}))
		j.add(denied, 2, 1)
		for n := range int64(100) {
			j.add(other, 1, 1)
			if time.Sleep(100 * time.Millisecond); other.HighWatermark() != n+1 {
				t.Fatalf("record %d of the other partition is not stored", n)
			}
		}
		if err := j.Trouble(); !errors.Is(err, registry.ErrPermission) || !denied.Fresh() {
			t.Errorf("trouble %v, fresh %v", err, denied.Fresh())
		}
		j.judge.Store(nil)
		if time.Sleep(2 * time.Second); denied.HighWatermark() != 2 || j.Trouble() != nil {
			t.Errorf("with the permission: watermark %d, trouble %v", denied.HighWatermark(), j.Trouble())
		}
	})
}

func TestMoveMeetsRefusals(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		j := newJudged(t)
		source := j.open(0)
		j.add(source, 300, 1)
		j.must(source.AwaitHighWatermark(ctx, 300))
		j.add(source, 1, 20_000)
		j.must(source.AwaitHighWatermark(ctx, 301))
		j.judge.Store(new(lowLimits))
		c, err := j.BeginCopy(ctx, j.lead(1), source)
		j.must(err)
		if err := c.CatchUp(ctx); !errors.Is(err, registry.ErrTxnLimit) {
			t.Errorf("the copy of a record above the limit: %v", err)
		}
		j.wantKeys(1, 300)

		j.judge.Store(new(func(registry.Txn) error { return registry.ErrPermission }))
		if _, err := j.BeginCopy(ctx, j.lead(1), source); !errors.Is(err, registry.ErrPermission) {
			t.Errorf("a copy without the permission: %v", err)
		}
		if _, err := source.Switch(ctx, []byte("on disk"), registry.Absent("/guard")); !errors.Is(err, registry.ErrPermission) {
			t.Errorf("a switch without the permission: %v", err)
		}
	})
}

func TestEachPageOfAListingHasItsOwnTime(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		j := newJudged(t)
		log := j.open(0)
		j.add(log, 12_000, 1) // three pages, and more than stays in memory
		time.Sleep(time.Minute)
		j.pageTime = 15 * time.Second
		if b, err := log.Read(0, 1); len(b) == 0 {
			t.Errorf("no records: %v", err)
		}
	})
}
