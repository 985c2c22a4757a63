package storage_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
)

// All that the daemon does with a log it does at the same time: producers and readers,
// changed settings, retention, deletions and compaction, until the log is closed.
func TestAllAtOnce(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { allAtOnce(t, seed) })
	}
}

func allAtOnce(t *testing.T, seed uint64) {
	mem := storage.NewMemFS()
	opts := storage.Options{SegmentBytes: 2000, IndexIntervalBytes: 200}
	l, _ := open(t, mem, opts)
	const appenders, each = 3, 300
	var writers, others sync.WaitGroup
	for w := range appenders {
		writers.Go(func() {
			for i := range each {
				record := keyed{key: fmt.Sprint(i % 7), value: fmt.Sprint(w, i), ts: int64(i)}
				at, err := l.Append(keyedBatch(0, int64(w), int32(i), []keyed{record}), 0, int64(i))
				if err == nil && i%3 == 0 {
					err = l.AwaitDurable(t.Context(), at.Next)
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	again := func(stream uint64, f func(rng *rand.Rand) error) {
		rng := rand.New(rand.NewPCG(seed, stream))
		others.Go(func() {
			for {
				err := f(rng)
				if errors.Is(err, storage.ErrClosed) {
					return
				}
				if err != nil && !errors.Is(err, kerr.OffsetOutOfRange) {
					t.Error(err)
					return
				}
				time.Sleep(time.Duration(rng.IntN(300)) * time.Microsecond)
			}
		})
	}
	again(1, func(rng *rand.Rand) error {
		return l.Change(func(o *storage.Options) {
			o.FlushMessages, o.FlushAfter = rng.Int64N(30), time.Duration(rng.IntN(2000))*time.Microsecond
		})
	})
	again(2, func(*rand.Rand) error { return l.Roll() })
	again(3, func(*rand.Rand) error {
		_, err := l.Compact(t.Context(), storage.CompactOptions{})
		return err
	})
	again(4, func(rng *rand.Rand) error {
		_, err := l.DeleteRecords(l.Start() + rng.Int64N(20))
		if _, removeErr := l.RemoveSegments(); err == nil || errors.Is(err, kerr.OffsetOutOfRange) {
			err = removeErr
		}
		return err
	})
	again(5, func(rng *rand.Rand) error {
		from := l.Start() + rng.Int64N(50)
		_, err := l.Read(from, l.Durable(), 1000)
		if r, regionErr := l.Region(from, 1000); r != nil {
			bytesOf(t, r)
			r.Release()
		} else {
			err = errors.Join(err, regionErr)
		}
		return err
	})
	again(6, func(rng *rand.Rand) error {
		_, _, err := l.OffsetForTime(rng.Int64N(each))
		_, _, err2 := l.MaxTimestamp()
		_, err3 := l.Segments(nil)
		_, err4 := l.Dirt()
		l.EpochEnd(0, 0)
		l.Producers()
		return errors.Join(err, err2, err3, err4)
	})
	writers.Wait()
	await(t, l, l.End())
	start, end := l.Start(), l.End()
	closeLog(t, l)
	others.Wait()
	l, recovery := open(t, mem, opts)
	if l.End() != end || l.Start() < start || end != appenders*each || !recovery.Clean {
		t.Errorf("%d to %d, then %d to %d: %s", start, end, l.Start(), l.End(), recovery)
	}
	for w := range int64(appenders) {
		if at := appendTo(t, l, keyedBatch(0, w, each-1, []keyed{{key: "a", value: "b"}})); !at.Duplicate {
			t.Errorf("producer %d is forgotten", w)
		}
	}
	closeLog(t, l)
}
