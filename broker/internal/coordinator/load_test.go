package coordinator

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

// loadLog leads a log in a bubble, and returns what came of it.
func loadLog(t *testing.T, log *memLog, test func(t *testing.T, state map[string]string, info Loaded, bad []BadRecord)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		log.moved = make(chan struct{}) // one of the bubble
		var info []Loaded
		var bad []BadRecord
		r := New(Options[*toy]{New: newToy, Listener: Listener{
			Loaded:    func(l Loaded) { info = append(info, l) },
			BadRecord: func(b BadRecord) { bad = append(bad, b) },
		}})
		defer r.Close()
		r.Lead(0, log)
		synctest.Wait()
		if len(info) != 1 {
			t.Fatalf("loaded %d times", len(info))
		}
		state, shown := states(t, r)
		if !maps.Equal(state, shown) {
			t.Errorf("newest %v, shown %v", state, shown)
		}
		if info[0].Took < 0 || int(info[0].Bad) != len(bad) {
			t.Errorf("loaded %+v, bad %+v", info[0], bad)
		}
		// What comes next goes behind all of it.
		log.following(true)
		expect(t, "afterwards", r.Submit(0, put("later", "1")), nil)
		if len(info) != 1 {
			t.Errorf("loaded %d times", len(info))
		}
		test(t, state, info[0], bad)
	})
}

func committed(batches ...[]byte) *memLog {
	log := newMemLog()
	log.auto = true
	for _, b := range batches {
		log.foreign(b)
	}
	log.auto = false
	return log
}

func one(key, value string) []byte { return batchOf(record(key, []byte(value))) }

func TestLoadAllCodecs(t *testing.T) {
	compress := map[int16]func([]byte) []byte{
		storage.CodecGzip: func(b []byte) []byte {
			var out bytes.Buffer
			w := gzip.NewWriter(&out)
			_, err := w.Write(b)
			if err := errors.Join(err, w.Close()); err != nil {
				t.Fatal(err)
			}
			return out.Bytes()
		},
		storage.CodecSnappy: func(b []byte) []byte { return snappy.Encode(nil, b) },
		storage.CodecLz4: func(b []byte) []byte {
			var out bytes.Buffer
			w := lz4.NewWriter(&out)
			_, err := w.Write(b)
			if err := errors.Join(err, w.Close()); err != nil {
				t.Fatal(err)
			}
			return out.Bytes()
		},
		storage.CodecZstd: func(b []byte) []byte {
			w, err := zstd.NewWriter(nil)
			if err != nil {
				t.Fatal(err)
			}
			return w.EncodeAll(b, nil)
		},
	}
	want := map[string]string{}
	var batches [][]byte
	for codec := range int16(5) {
		key := fmt.Sprint("codec", codec)
		want[key] = "2"
		b := batchOf(record(key, []byte("1")), record("gone", []byte("x")), record(key, []byte("2")), record("gone", nil))
		if f := compress[codec]; f != nil {
			b = rawBatch(codec, 4, f(b[61:]))
		}
		batches = append(batches, b)
	}
	loadLog(t, committed(batches...), func(t *testing.T, state map[string]string, info Loaded, bad []BadRecord) {
		if !maps.Equal(state, want) || info.Records != 20 || len(bad) > 0 || info.Next != 20 {
			t.Errorf("%v, %+v, bad %+v", state, info, bad)
		}
	})
}

func TestLoadPassesOverTransactions(t *testing.T) {
	body := one("a", "2")[61:]
	log := committed(one("a", "1"), rawBatch(recordbatch.Transactional, 1, body), rawBatch(recordbatch.Transactional|recordbatch.Control, 1, body), one("b", "3"))
	loadLog(t, log, func(t *testing.T, state map[string]string, info Loaded, _ []BadRecord) {
		if !maps.Equal(state, map[string]string{"a": "1", "b": "3"}) || info.Records != 2 || info.Skipped != 2 {
			t.Errorf("%v, %+v", state, info)
		}
	})
}

// What cannot be read costs no more than itself.
func TestLoadPassesOverBadRecords(t *testing.T) {
	good, bad := one("a", "1")[61:], []byte{4 << 1, 0, 0, 2 << 1, 60 << 1} // the key does not fit
	empty, delta := []byte{0}, []byte{6 << 1, 0, 0, 77 << 1, 1, 1, 0}      // an offset outside of the batch
	last := kmsg.Record{OffsetDelta: 4, Key: []byte("b"), Value: []byte("2")}
	last.Length = int32(len(last.AppendTo(nil)) - 1)
	records := last.AppendTo(slices.Concat(good, bad, empty, delta))
	log := committed(
		rawBatch(0, 5, records),
		rawBatch(storage.CodecGzip, 1, []byte("this is no gzip")),
		rawBatch(0, 2, slices.Concat(one("c", "3")[61:], []byte{60 << 1})), // longer than the batch
		rawBatch(0, 3, one("d", "4")[61:]),                                 // fewer than it says
		one("e", "5"),
	)
	loadLog(t, log, func(t *testing.T, state map[string]string, info Loaded, bad []BadRecord) {
		want := map[string]string{"a": "1", "b": "2", "c": "3", "d": "4", "e": "5"}
		if !maps.Equal(state, want) || info.Records != 5 || info.Next != 12 {
			t.Errorf("%v, %+v", state, info)
		}
		var offsets []int64
		for _, b := range bad {
			offsets = append(offsets, b.Offset)
		}
		if !slices.Equal(offsets, []int64{1, 2, 3, 5, 7, 9}) {
			t.Errorf("bad: %+v", bad)
		}
	})
}

// Damaged batches, of any number and size, are passed over; what is between them is not.
func TestLoadPassesOverDamage(t *testing.T) {
	for n := range 40 {
		log := newMemLog()
		log.auto = true
		want := map[string]string{}
		for i := range 30 {
			key := fmt.Sprint("k", i)
			if i >= 5 && i < 5+n || i == 3 {
				key = "damaged"
			} else {
				want[key] = "2"
			}
			log.foreign(batchOf(record(key, []byte("1")), record(key, []byte("2"))))
		}
		log.auto = false
		log.damaged = func(b []byte) bool { return bytes.Contains(b, []byte("damaged")) }
		loadLog(t, log, func(t *testing.T, state map[string]string, info Loaded, bad []BadRecord) {
			if !maps.Equal(state, want) || info.Next != 60 || len(bad) == 0 || bad[0].Offset != 6 {
				t.Errorf("%d damaged: %v, %+v, %+v", n, state, info, bad)
			}
		})
	}
}

// Compaction leaves gaps between batches and in them.
func TestLoadWithGaps(t *testing.T) {
	log := committed(one("a", "1"), one("a", "2"), batchOf(record("b", []byte("1")), record("b", []byte("2"))), one("c", "3"))
	log.batches = slices.Delete(log.batches, 0, 1)
	loadLog(t, log, func(t *testing.T, state map[string]string, info Loaded, bad []BadRecord) {
		if !maps.Equal(state, map[string]string{"a": "2", "b": "2", "c": "3"}) || len(bad) > 0 || info.Records != 4 {
			t.Errorf("%v, %+v, bad %+v", state, info, bad)
		}
	})
}

// The log begins in the middle of a batch.
func TestLoadFromTheStart(t *testing.T) {
	log := committed(batchOf(record("a", []byte("1")), record("b", []byte("2"))))
	log.start = 1
	loadLog(t, log, func(t *testing.T, state map[string]string, info Loaded, _ []BadRecord) {
		if !maps.Equal(state, map[string]string{"b": "2"}) || info.Records != 1 {
			t.Errorf("%v, %+v", state, info)
		}
	})
}

// A log that returns what was read already does not bring the load back.
func TestLoadGoesForward(t *testing.T) {
	c := &core[*toy]{machine: newToy(0)}
	c.startLoad(0)
	first, second := one("a", "1"), one("a", "2")
	setBase(second, 1)
	for i, chunk := range [][]byte{slices.Concat(first, second), first, second, nil} {
		if c.loadChunk(chunk) != (i == 0) || c.next != 2 || c.machine.state["a"] != "2" || c.machine.applies != 2 {
			t.Errorf("chunk %d: next %d, %v", i, c.next, c.machine.state)
		}
		if len(c.machine.tail) > 0 {
			t.Errorf("chunk %d: what was read is not said to be committed", i)
		}
	}
}

// The beginning of the log is deleted while it is read.
func TestLoadWhileTheStartMoves(t *testing.T) {
	log := committed(one("a", "1"), one("b", "2"), one("c", "3"))
	log.onRead = func(offset int64) {
		if offset == 0 {
			log.mu.Lock()
			log.start, log.batches = 2, log.batches[2:]
			log.mu.Unlock()
		}
	}
	loadLog(t, log, func(t *testing.T, state map[string]string, info Loaded, bad []BadRecord) {
		if !maps.Equal(state, map[string]string{"c": "3"}) || len(bad) > 0 || info.Next != 3 {
			t.Errorf("%v, %+v, bad %+v", state, info, bad)
		}
	})
}

// Field case 21: loading ends, whatever the log holds.
func TestCase21LoadingEnds(t *testing.T) {
	t.Run("only tombstones, and an end beyond what can be read", func(t *testing.T) {
		log := committed(batchOf(record("a", nil), record("b", nil)), one("c", "3"))
		log.readable = 2
		loadLog(t, log, func(t *testing.T, state map[string]string, info Loaded, bad []BadRecord) {
			if len(state) > 0 || info.Next != 3 || len(bad) != 1 || bad[0].Offset != 2 {
				t.Errorf("%v, %+v, bad %+v", state, info, bad)
			}
		})
	})
	t.Run("the clock steps back", func(t *testing.T) {
		bubble.Test(t, func(t *testing.T) {
			log := newMemLog()
			log.auto = true
			value := []byte(strings.Repeat("v", 10_000))
			for i := range 1000 {
				log.foreign(batchOf(record(fmt.Sprint("k", i), value)))
			}
			var back atomic.Int64
			log.onRead = func(offset int64) {
				if offset > 500 {
					back.Store(int64(5 * time.Minute))
				}
			}
			var info Loaded
			r := New(Options[*toy]{
				New: newToy, Listener: Listener{Loaded: func(l Loaded) { info = l }},
				Now: func() time.Time { return time.Now().Add(-time.Duration(back.Load())) },
			})
			defer r.Close()
			r.Lead(0, log)
			synctest.Wait()
			if state, _ := states(t, r); len(state) != 1000 || info.Took < 0 {
				t.Errorf("%d keys, %+v", len(state), info)
			}
			back.Add(int64(5 * time.Minute))
			expect(t, "a commit", r.Submit(0, put("k", "1")), nil)
		})
	})
}

// A partition is not served before all is read that was appended before, though it be
// committed later.
func TestLoadWaitsForTheEnd(t *testing.T) {
	loads, state := 0, map[string]string{}
	opts := Options[*toy]{Loaded: func(m *toy, now time.Time) Result {
		loads++
		state = maps.Clone(m.state)
		if m.committed != m.next || len(m.tail) > 0 {
			t.Errorf("what is read at %d is not said to be committed, only to %d", m.next, m.committed)
		}
		return put("loaded", "1")(m, now)
	}}
	virtual(t, opts, func(t *testing.T, r *Runtime[*toy], _ *memLog) {
		synctest.Wait()
		if loads != 1 || len(state) > 0 {
			t.Errorf("%d loads of an empty log, %v", loads, state)
		}
		log := committed(one("a", "1"))
		log.foreign(one("a", "2"))
		r.Lead(0, log)
		expect(t, "while it is read", r.Submit(0, barrier), ErrLoading)
		if loads != 1 || !r.Leads(0) {
			t.Error("it is served too early")
		}
		log.commit(2)
		synctest.Wait()
		if loads != 2 || state["a"] != "2" {
			t.Errorf("%d loads, %v", loads, state)
		}
		var newest, shown map[string]string
		expect(t, "a look", r.Submit(0, look(&newest, &shown)), nil)
		if newest["loaded"] != "1" || shown["loaded"] != "" {
			t.Errorf("what the hook has made: newest %v, shown %v", newest, shown)
		}
		// One that is resigned does not wait.
		log = committed(one("a", "1"))
		log.foreign(one("a", "2"))
		r.Lead(0, log)
		synctest.Wait()
		r.Resign(0)
	})
}

// The records of the hook are written a second later if they cannot be at once.
func TestLoadedHookIsRetried(t *testing.T) {
	opts := Options[*toy]{Loaded: func(m *toy, now time.Time) Result { return put("loaded", "1")(m, now) }}
	virtual(t, opts, func(t *testing.T, r *Runtime[*toy], _ *memLog) {
		log := newMemLog()
		log.auto, log.refuse = true, errFull
		r.Lead(0, log)
		synctest.Wait()
		if state, _ := states(t, r); len(state) > 0 {
			t.Errorf("%v", state)
		}
		log.refusing(nil)
		pass(2 * time.Second)
		if state, _ := states(t, r); state["loaded"] != "1" {
			t.Errorf("%v", state)
		}
	})
}

func TestLoadFails(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var failed []Failed
		r := New(Options[*toy]{New: newToy, Listener: Listener{Failed: func(f Failed) { failed = append(failed, f) }}})
		defer r.Close()
		log := committed(one("a", "1"))
		log.start = 5 // nothing that is asked for is there
		r.Lead(0, log)
		synctest.Wait()
		call := r.Submit(0, barrier)
		expect(t, "after a failed load", call, errOutOfRange)
		expect(t, "after a failed load", call, kerr.UnknownServerError)
		if len(failed) != 1 {
			t.Errorf("told %+v", failed)
		}
	})
}

// A log that cannot be read is read again, ever less often, until it can be; that is told
// once each time.
func TestLoadIsTriedAgain(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var failed []Failed
		r := New(Options[*toy]{New: newToy, Listener: Listener{Failed: func(f Failed) { failed = append(failed, f) }}})
		log := committed(one("a", "1"))
		log.auto = true
		for round := 1; round <= 2; round++ {
			log.unreadable(errFull)
			r.Lead(0, log)
			pass(500 * time.Millisecond)
			expect(t, "while it cannot be read", r.Submit(0, barrier), kerr.NotCoordinator)
			before := log.hasRead()
			pass(3 * time.Second) // after one second, and two more
			if n := log.hasRead() - before; n != 2 {
				t.Errorf("read %d times in three seconds", n)
			}
			expect(t, "while it cannot be read", r.Submit(0, barrier), kerr.NotCoordinator)
			pass(time.Hour)
			before = log.hasRead()
			pass(10 * time.Minute)
			if n := log.hasRead() - before; n != 10 {
				t.Errorf("read %d times in ten minutes", n)
			}
			if len(failed) != round || !errors.Is(failed[round-1].Err, errFull) {
				t.Errorf("told %+v", failed)
			}
			log.unreadable(nil)
			pass(time.Minute)
			expect(t, "when it can be read again", r.Submit(0, put("b", "2")), nil)
			if state, _ := states(t, r); state["a"] != "1" {
				t.Errorf("%v", state)
			}
		}
		log.unreadable(errFull)
		r.Lead(0, log)
		pass(500 * time.Millisecond)
		r.Close() // does not wait for the next time
	})
}

func TestPartitionsLoadTogether(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := New(Options[*toy]{New: newToy})
		defer r.Close()
		proceed := make(chan struct{})
		for p := range int32(20) {
			log := committed(one("a", fmt.Sprint(p)))
			if p > 0 {
				log.onRead = func(int64) { <-proceed }
			}
			r.Lead(p, log)
		}
		synctest.Wait()
		if state, _ := states(t, r); state["a"] != "0" {
			t.Errorf("%v", state)
		}
		expect(t, "another", r.Submit(19, barrier), ErrLoading)
		close(proceed)
		synctest.Wait()
		expect(t, "another", r.Submit(19, barrier), nil)
	})
}
