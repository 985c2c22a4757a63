package consumer

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

var errBadRecord = errors.New("bad record")

// fetchesFrom fails unless the fetcher is to read the delivery from that offset.
func (b *bench) fetchesFrom(o *delivery, want int64) {
	b.t.Helper()
	synctest.Wait()
	b.d.fetch.mu.Lock()
	defer b.d.fetch.mu.Unlock()
	if got := b.d.fetch.want[o.number()].offset; got != want {
		b.t.Errorf("%s is fetched from %d, want %d", o.Partition, got, want)
	}
}

func TestRetryRepeatsTheFailedRecord(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var mended atomic.Bool
		h := &handed{then: func(_ context.Context, r *Record) error {
			if r.Partition.Number == 0 && r.Offset == 1 && !mended.Load() {
				return errBadRecord
			}
			return nil
		}}
		b := newBenchOf(t, Config{Retry: true}, h.handle, nil)
		defer b.close()
		bad, good := b.startAt(0, 0), b.startAt(1, 0)
		b.fetched(bad, 0, 500)
		b.fetched(bad, 500, 900)
		h.is(t, "[0@0 0@1]")
		b.fetched(good, 0, 1) // it shares the stream
		h.is(t, "[0@0 0@1 1@0]")
		if n := b.held(); n != 0 {
			t.Errorf("the failing partition keeps %d bytes", n)
		}
		for i, delay := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second} {
			if listed := strings.Contains(b.d.failing.Record(), `["t/0"],"failure":"at offset 1: bad record"`); listed != (i == 2) {
				t.Errorf("after %d failures the record is %q", i+1, b.d.failing.Record())
			}
			time.Sleep(delay - time.Nanosecond)
			b.fetchesFrom(bad, parkedOffset)
			b.commitsAt(bad, 1)
			time.Sleep(time.Nanosecond)
			b.fetchesFrom(bad, 1)
			mended.Store(i == 2)
			b.fetched(bad, 0, 3)
			synctest.Wait()
		}
		h.is(t, "[0@0 0@1 1@0 0@1 0@1 0@1 0@2]")
		if b.commitsAt(bad, 3); b.d.failing.Len() != 0 || b.stops.Load() != 0 {
			t.Errorf("%d stops, and the record is %q", b.stops.Load(), b.d.failing.Record())
		}
	})
}

func TestRetryRepeatsTheSameBatch(t *testing.T) {
	withBatches(t, Config{Retry: true}, Batching{Records: 5}, func(t *testing.T, b *bench, h *handed) {
		var calls atomic.Int64
		h.then = func(context.Context, *Record) error {
			if calls.Add(1) == 1 {
				return errBadRecord
			}
			return nil
		}
		o := b.startAt(0, 0)
		b.fetched(o, 0, 3)
		time.Sleep(2 * time.Second) // Batching.Wait, and then the delay
		b.commitsAt(o, 0)
		b.fetched(o, 0, 8)
		h.is(t, "[0@0+3 0@0+3 0@3+5]")
		b.commitsAt(o, 8)
	})
}

// A held record that fails takes the later ones with it, whether or not they are finished.
func TestRetryOfHeldRecordsSkipsNone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		held := make(chan func(error), 100)
		h := &handed{then: func(_ context.Context, r *Record) error { held <- r.Hold(); return nil }}
		b := newBenchOf(t, Config{Retry: true}, h.handle, nil)
		defer b.close()
		o := b.startAt(0, 0)
		b.fetched(o, 0, 5)
		done := []func(error){<-held, <-held, <-held, <-held, <-held}
		done[3](nil)
		done[2](errBadRecord)
		done[4](nil)
		done[1](errBadRecord)
		b.commitsAt(o, 0)
		done[0](nil)
		b.commitsAt(o, 1)
		time.Sleep(time.Second) // both failures count as one
		b.fetchesFrom(o, 1)
		b.fetched(o, 0, 5)
		for range 4 {
			(<-held)(nil)
		}
		h.is(t, "[0@0 0@1 0@2 0@3 0@4 0@1 0@2 0@3 0@4]")
		b.commitsAt(o, 5)
	})
}

func TestSeekAndReleaseEndTheDelayOfARetry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h := &handed{then: func(_ context.Context, r *Record) error {
			if r.Offset == 0 {
				return errBadRecord
			}
			return nil
		}}
		b := newBenchOf(t, Config{Retry: true}, h.handle, nil)
		defer b.close()
		sought, revoked := b.startAt(0, 0), b.startAt(1, 0)
		for range 3 {
			time.Sleep(time.Minute)
			b.fetched(sought, 0, 1)
			b.fetched(revoked, 0, 1)
			synctest.Wait()
		}
		b.must(b.d.c.Seek(part(0), 7))
		b.fetched(sought, 7, 9)
		b.commitsAt(sought, 9)
		b.revokes[revoked]()
		if b.commitsAt(revoked, 0); !revoked.ended() || b.d.failing.Len() != 1 {
			t.Errorf("ended: %v; the record is %q", revoked.ended(), b.d.failing.Record())
		}
		b.d.Revoked(revoked.Ownership)
		time.Sleep(time.Minute)
		if b.fetchesFrom(sought, 7); b.d.failing.Len() != 0 {
			t.Errorf("the record is %q", b.d.failing.Record())
		}
	})
}
