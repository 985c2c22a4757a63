package consumer

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

// failsAfter waits, and then expects a failing record with that text, or none.
func (b *bench) failsAfter(wait time.Duration, want string) {
	b.t.Helper()
	time.Sleep(wait)
	synctest.Wait()
	if got := b.d.failing.Record(); !strings.Contains(got, want) || want == "" && got != "" {
		b.t.Errorf("the failing record is %q, want %q", got, want)
	}
}

func (b *bench) hasLogged(parts ...string) {
	b.t.Helper()
	if !b.log.HasLine(parts...) {
		b.t.Errorf("no line has %q:\n%s", parts, b.log.String())
	}
}

func TestHangFailsOnceItHasBlockedOthers(t *testing.T) {
	for name, block := range map[string]func(b *bench, hung *delivery){
		"other partitions": func(b *bench, _ *delivery) { b.fetched(b.startAt(0, 0), 0, 1) },
		"the release":      func(b *bench, hung *delivery) { b.revokes[hung]() },
		"the partition, which": func(b *bench, hung *delivery) {
			b.ends[hung]()
			b.d.Lost(hung.Ownership, "test")
			b.own(2, 0)
		},
	} {
		bubble.Test(t, func(t *testing.T) {
			mended := make(chan struct{})
			b := newBenchOf(t, Config{}, func(_ context.Context, r *Record) error {
				if r.Offset == 3 {
					<-mended
				}
				return nil
			}, nil)
			defer b.close()
			b.d.work.Go(b.d.watchCalls)
			hung := b.startAt(2, 0)
			b.startAt(1, 0) // it has no records, so it is not blocked
			b.fetched(hung, 0, 5)
			b.failsAfter(2*hangAfter, "")
			b.hasLogged("the handler is slow", "partition=1-2", "offset=3")
			block(b, hung)
			b.failsAfter(hangAfter-time.Nanosecond, "")
			b.failsAfter(2*hangCheck, `["t/2"],"failure":"at offset 3: the handler hangs, and blocks `+name)
			close(mended)
			b.failsAfter(hangCheck, "")
		})
	}
}

func TestSlowCallsThatReturnAreNoHang(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBenchOf(t, Config{}, func(context.Context, *Record) error { time.Sleep(hangAfter - time.Second); return nil }, nil)
		defer b.close()
		b.d.work.Go(b.d.watchCalls)
		for n := range int32(4) {
			b.fetched(b.startAt(n, 0), 0, 2)
		}
		for range 8 * hangAfter / hangCheck {
			b.failsAfter(hangCheck, "")
		}
	})
}

func TestHangOfABatchBlocksOnlyItsRelease(t *testing.T) {
	withBatches(t, Config{}, Batching{Records: 2}, func(t *testing.T, b *bench, h *handed) {
		h.then = func(ctx context.Context, _ *Record) error { <-ctx.Done(); return nil }
		b.d.work.Go(b.d.watchCalls)
		o := b.startAt(1, 0)
		b.fetched(o, 0, 4)
		b.fetched(b.startAt(0, 0), 0, 4)
		b.failsAfter(2*hangAfter, "")
		b.revokes[o]()
		b.d.failing.Set(part(0), "an error")
		b.failsAfter(hangAfter+hangCheck, `["t/1","t/0"],"failure":"at offset 0: batch of offsets 0 to 1: the handler hangs`)
	})
}

func TestHangOfFlushAndOfAHeldRecord(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		held, flushed := make(chan func(error), 1), make(chan struct{})
		cfg := Config{Flush: func(context.Context, registry.Partition) { <-flushed }}
		b := newBenchOf(t, cfg, func(_ context.Context, r *Record) error { held <- r.Hold(); return nil }, nil)
		defer b.close()
		b.d.work.Go(b.d.watchCalls)
		o := b.startAt(0, 0)
		b.fetched(o, 0, 1)
		b.failsAfter(2*hangAfter, "")
		b.revokes[o]()
		b.failsAfter(hangAfter+hangCheck, "at offset 0: Flush hangs")
		close(flushed)
		b.failsAfter(hangAfter+hangCheck, "at offset 0: a held record hangs")
		(<-held)(nil)
		b.failsAfter(hangCheck, "")
	})
}

func panicOnRecord(context.Context, *Record) error { panic(ErrStop) }

func TestPanicIsAFailureWithRetry(t *testing.T) {
	check := func(b *bench) {
		o := b.startAt(0, 0)
		for _, want := range []string{"", "", "at offset 0: panic: stop consuming"} {
			b.fetched(o, 0, 1)
			b.failsAfter(10*time.Second, want)
		}
		b.commitsAt(o, 0)
		b.hasLogged("the handler panicked", "offset=0", "panicOnRecord")
	}
	bubble.Test(t, func(t *testing.T) {
		b := newBenchOf(t, Config{Retry: true}, panicOnRecord, nil)
		defer b.close()
		check(b)
	})
	withBatches(t, Config{Retry: true}, Batching{}, func(_ *testing.T, b *bench, h *handed) {
		h.then = panicOnRecord
		check(b)
	})
}

func TestPanicsOfCallbacksWithRetry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var assigns, flushes atomic.Int64
		held := make(chan func(error), 1)
		cfg := Config{Retry: true, Flush: func(context.Context, registry.Partition) {
			if flushes.Add(1) <= 3 {
				panic("no")
			}
			(<-held)(nil)
		}}
		cfg.Listener.Assigned = func(context.Context, Assignment) {
			if assigns.Add(1) <= 3 {
				panic("no")
			}
		}
		cfg.Listener.Revoked = func(registry.Partition, int64) { panic("no") }
		h := &handed{then: func(_ context.Context, r *Record) error { held <- r.Hold(); return nil }}
		b := newBenchOf(t, cfg, h.handle, nil)
		defer b.close()
		o := b.startAt(0, 0)
		b.fetched(o, 0, 1)
		b.failsAfter(3*time.Second, "Listener.Assigned: panic: no")
		h.is(t, "[]")
		b.failsAfter(4*time.Second, "")
		b.revokes[o]()
		b.failsAfter(3*time.Second, "Flush: panic: no")
		b.failsAfter(4*time.Second, "")
		b.d.Revoked(o.Ownership)
		b.hasLogged("Listener.Revoked panicked", "partition=1-0", "offset=1")
	})
}

func TestPanicWithoutRetryNamesTheRecord(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBenchOf(t, Config{}, panicOnRecord, nil)
		defer b.close()
		defer func() {
			if got := fmt.Sprint(recover()); got != "the handler panicked on t:2 offset 7: stop consuming" {
				t.Errorf("the panic is %s", got)
			}
		}()
		b.must(b.d.handle(&ticket{o: b.startAt(2, 0), offset: 7}, &Record{}))
	})
}
