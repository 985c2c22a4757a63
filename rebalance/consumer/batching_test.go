package consumer

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

// withBatches runs a test with a consumer of batches. h lists them, and h.then gets their first records.
func withBatches(t *testing.T, cfg Config, limits Batching, test func(t *testing.T, b *bench, h *handed)) {
	bubble.Test(t, func(t *testing.T) {
		b, h := newBenchOf(t, cfg, quiet, nil), &handed{}
		defer b.close()
		c, err := NewBatch(b.d.c.cfg, limits, func(ctx context.Context, list []*Record) error {
			for i, r := range list {
				if r.Offset != list[0].Offset+int64(i) || string(r.Value) != fmt.Sprint(r.Offset) || ctx.Err() != nil {
					t.Errorf("record %d of a batch: offset %d, value %s, context %v", i, r.Offset, r.Value, ctx.Err())
				}
			}
			h.mu.Lock()
			h.list = append(h.list, fmt.Sprintf("%d@%d+%d", list[0].Partition.Number, list[0].Offset, len(list)))
			h.mu.Unlock()
			if h.then == nil {
				return nil
			}
			return h.then(ctx, list[0])
		})
		b.must(err)
		b.d.c.batcher = c.batcher
		test(t, b, h)
	})
}

func (b *bench) commitsAt(o *delivery, want int64) {
	b.t.Helper()
	synctest.Wait()
	if got := o.next.Load(); got != want {
		b.t.Errorf("the offset to commit is %d, want %d", got, want)
	}
}

func TestBatchComesWhenFullAfterWaitAndBeforeARelease(t *testing.T) {
	withBatches(t, Config{}, Batching{Records: 3}, func(t *testing.T, b *bench, h *handed) {
		o := b.startAt(0, 0)
		o.feed(0, 2)
		o.feed(2, 4)
		time.Sleep(999 * time.Millisecond)
		o.feed(4, 5)
		h.is(t, "[0@0+3]")
		o.finishBelow(5) // as Commit does
		b.commitsAt(o, 3)
		time.Sleep(time.Millisecond)
		h.is(t, "[0@0+3 0@3+2]")
	})
	withBatches(t, Config{}, Batching{Bytes: 5}, func(t *testing.T, b *bench, h *handed) {
		o, large, lost := b.startAt(0, 10), b.startAt(1, 100000), b.startAt(2, 0)
		o.feed(10, 15)
		lost.feed(0, 1)
		h.is(t, "[0@10+2 0@12+2]")
		b.revokes[o]()
		b.lose(lost)
		b.commitsAt(o, 15)
		b.commitsAt(lost, 0)
		large.feed(100000, 100001)
		h.is(t, "[0@10+2 0@12+2 0@14+1 1@100000+1]")
	})
}

func TestFullBufferDeliversBatches(t *testing.T) {
	limits := Batching{Records: 1 << 30, Bytes: 1 << 30, Wait: time.Hour}
	withBatches(t, Config{MaxBufferedBytes: 1, MaxTotalBytes: 100 * recordOverhead}, limits, func(t *testing.T, b *bench, h *handed) {
		idle, busy := b.startAt(0, 0), b.startAt(1, 0)
		idle.feed(0, 90)
		h.is(t, "[]")
		busy.feed(0, 20) // it is within its quota
		busy.feed(20, 60)
		busy.feed(60, 160)
		h.is(t, "[1@0+60 1@60+100]")
		b.lose(idle)
		synctest.Wait()
		if n := b.d.c.batcher.memory.Load(); n != 0 {
			t.Errorf("%d bytes are still counted", n)
		}
	})
}

func TestBatchesOfOneStreamRunConcurrently(t *testing.T) {
	withBatches(t, Config{}, Batching{Records: 1}, func(t *testing.T, b *bench, h *handed) {
		h.then = func(ctx context.Context, _ *Record) error { <-ctx.Done(); return ctx.Err() }
		b.startAt(0, 0).feed(0, 2)
		b.startAt(1, 0).feed(0, 2)
		h.is(t, "[0@0+1 1@0+1]")
	})
}

func TestWaitingBatchObeysSeekPauseAndReset(t *testing.T) {
	withBatches(t, Config{}, Batching{Records: 3}, func(t *testing.T, b *bench, h *handed) {
		o, c := b.startAt(0, 0), b.d.c
		b.fetched(o, 0, 2)
		h.is(t, "[]")
		b.must(c.Seek(part(0), 10))
		b.fetched(o, 10, 15)
		h.is(t, "[0@10+3]")
		b.must(c.Pause(part(0)))
		time.Sleep(time.Minute)
		h.is(t, "[0@10+3]")
		b.commitsAt(o, 13)
		if from := b.d.fetch.want[o.number()].offset; from != 13 || o.reached(15) {
			t.Errorf("fetches again from %d; at the end: %v", from, o.reached(15))
		}
		b.must(c.Resume(part(0)))
		b.fetched(o, 10, 17)
		o.queue.push(queued{number: b.d.fetch.adds, reset: true, offset: 50})
		h.is(t, "[0@10+3 0@13+3 0@16+1]")
	})
}

func TestHeldOrFailedBatchIsNotCommitted(t *testing.T) {
	withBatches(t, Config{}, Batching{Records: 2}, func(t *testing.T, b *bench, h *handed) {
		var done func(error)
		h.then = func(_ context.Context, r *Record) error {
			switch r.Offset {
			case 0:
				done = r.Hold()
			case 4:
				return errors.New("no")
			}
			return nil
		}
		o := b.startAt(0, 0)
		o.feed(0, 9)
		h.is(t, "[0@0+2 0@2+2 0@4+2]")
		b.commitsAt(o, 0)
		done(nil)
		b.commitsAt(o, 4)
	})
}

func TestBadBatching(t *testing.T) {
	withBatches(t, Config{}, Batching{}, func(t *testing.T, b *bench, _ *handed) {
		for _, limits := range []Batching{{Records: -1}, {Bytes: -1}, {Wait: -1}} {
			if _, err := NewBatch(b.d.c.cfg, limits, b.d.c.batcher.handler); err == nil {
				t.Errorf("%+v is accepted", limits)
			}
		}
		if _, err := NewBatch(b.d.c.cfg, Batching{}, nil); err == nil {
			t.Error("no handler is accepted")
		}
	})
}

func TestQuietPartitionKeepsNoLargeResponse(t *testing.T) {
	response := make([]byte, 1000)
	small, large := &kgo.Record{Value: response[:10]}, &kgo.Record{Value: response[10:]}
	detachSmall(kgo.Fetches{{Topics: []kgo.FetchTopic{{Partitions: []kgo.FetchPartition{{Records: []*kgo.Record{small}}, {Records: []*kgo.Record{large}}}}}}})
	if &small.Value[0] == &response[0] || &large.Value[0] != &response[10] {
		t.Error("want a copy of only the small part")
	}
}

func TestHeldRecordsAreFlushedOrLogged(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var held []func(error)
		flush := func() {
			for _, done := range held {
				done(nil)
			}
		}
		cfg := Config{MaxBufferedBytes: 3 * recordOverhead, Flush: func(_ context.Context, p registry.Partition) {
			if p == part(0) {
				flush()
			}
		}}
		b := newBenchOf(t, cfg, func(_ context.Context, r *Record) error { held = append(held, r.Hold()); return nil }, nil)
		defer b.close()
		o := b.startAt(0, 0)
		o.feed(0, 8)
		b.commitsAt(o, 6)
		b.revokes[o]()
		b.commitsAt(o, 8)

		stuck := b.startAt(1, 20)
		stuck.feed(20, 28)
		time.Sleep(10 * time.Second)
		b.lose(stuck)
		time.Sleep(10 * time.Second)
		synctest.Wait()
		for _, warning := range []string{"exceed MaxBufferedBytes", "still unfinished"} {
			if !b.log.HasLine(warning, "partition=1-1", "offset=20") {
				t.Errorf("no warning %q in:\n%s", warning, b.log.String())
			}
		}
		flush()
	})
}

func TestOneHeldRecordKeepsNoOthers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var done func(error)
		b := newBench(t, time.Hour, func(_ context.Context, r *Record) error {
			if r.Offset == 0 {
				done = r.Hold()
			}
			return nil
		}, nil)
		defer b.close()
		o := b.startAt(0, 0)
		o.feed(0, 1000)
		b.commitsAt(o, 0)
		if o.oldest != o.newest {
			t.Error("finished records are still listed")
		}
		done(nil)
		b.commitsAt(o, 1000)
	})
}

func TestNoBatchFollowsAHeldRecordThatHasFailed(t *testing.T) {
	withBatches(t, Config{}, Batching{Records: 2}, func(t *testing.T, b *bench, h *handed) {
		var done func(error)
		h.then = func(_ context.Context, r *Record) error { done = r.Hold(); return nil }
		o := b.startAt(0, 0)
		o.feed(0, 3)
		h.is(t, "[0@0+2]")
		done(errors.New("bad"))
		o.feed(3, 6)
		time.Sleep(time.Minute)
		h.is(t, "[0@0+2]")
		b.commitsAt(o, 0)
	})
}

func TestFailuresNameTheWholeBatch(t *testing.T) {
	const name = "batch of offsets 0 to 11 (4 records)"
	feed := func(b *bench, h *handed) *delivery {
		b.d.c.batcher.handler = func(ctx context.Context, list []*Record) error { return h.then(ctx, list[0]) } // it allows the gap
		o := b.startAt(0, 0)
		o.feed(0, 2)
		o.feed(10, 12)
		return o
	}
	refuse := func(context.Context, *Record) error { return errors.New("no") }
	withBatches(t, Config{}, Batching{Records: 4}, func(t *testing.T, b *bench, h *handed) {
		h.then = refuse
		feed(b, h)
		synctest.Wait()
		for _, text := range []string{(*b.d.failure.Load()).Error(), fmt.Sprint(b.d.Failure())} {
			if !strings.Contains(text, name+": no") {
				t.Errorf("the failure is %q", text)
			}
		}
	})
	withBatches(t, Config{Retry: true}, Batching{Records: 4}, func(t *testing.T, b *bench, h *handed) {
		h.then = func(context.Context, *Record) error { panic("no") }
		o := feed(b, h)
		for range 2 {
			time.Sleep(time.Minute)
			b.d.fetch.mu.Lock()
			fetch := b.d.fetch.want[o.number()].number
			b.d.fetch.mu.Unlock()
			o.feedFor(fetch, 0, 2)
			o.feedFor(fetch, 10, 12)
		}
		b.failsAfter(0, "at offset 0: "+name+": panic: no")
		b.hasLogged("the handler panicked", "offset=0", "last_offset=11")
		b.hasLogged("trying again", name)
	})
	withBatches(t, Config{Isolation: ReadUncommitted}, Batching{Records: 4}, func(t *testing.T, b *bench, h *handed) {
		h.then = func(ctx context.Context, _ *Record) error {
			<-ctx.Done()
			return nil
		}
		b.d.work.Go(b.d.watchCalls)
		o := feed(b, h)
		synctest.Wait()
		b.revokes[o]()
		b.failsAfter(2*hangAfter, "at offset 0: batch of offsets 0 to 11 (4 records, read_uncommitted): the handler hangs")
		b.hasLogged("the handler is slow", "offset=0", "last_offset=11")
	})
}
