package coordinator

import (
	"errors"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

// virtual runs a test in virtual time with a runtime that leads partition 0, loaded.
// That no goroutine is left, and none is busy, is what the bubble sees to.
func virtual(t *testing.T, opts Options[*toy], test func(t *testing.T, r *Runtime[*toy], log *memLog)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		opts.New = newToy
		log, r := newMemLog(), New(opts)
		defer r.Close()
		r.Lead(0, log)
		synctest.Wait()
		test(t, r, log)
	})
}

// result is what a call has ended with, once all that can happen has.
func result(call *Call) error {
	synctest.Wait()
	select {
	case <-call.Done():
		return call.err
	default:
		return errWaits
	}
}

var errWaits = errors.New("it waits")

func expect(t *testing.T, what string, call *Call, want error) {
	t.Helper()
	if err := result(call); !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

// hold keeps the loop busy until it is let go, so that what is submitted meanwhile
// belongs to one turn.
func hold(r *Runtime[*toy]) (letGo func()) {
	c := make(chan struct{})
	r.Submit(0, func(*toy, time.Time) Result {
		<-c
		return Result{}
	})
	synctest.Wait()
	return func() { close(c) }
}

func states(t *testing.T, r *Runtime[*toy]) (state, shown map[string]string) {
	t.Helper()
	expect(t, "a look", r.Submit(0, look(&state, &shown)), nil)
	return state, shown
}

func barrier(*toy, time.Time) Result { return Result{Barrier: true} }

func TestAnswersWaitForTheHighWatermark(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		expect(t, "a barrier where nothing waits", r.Submit(0, barrier), nil)
		first := r.Submit(0, put("a", "1"))
		expect(t, "appended", first, errWaits)
		wait := r.Submit(0, barrier)
		second := r.Submit(0, put("a", "2"))
		last := r.Submit(0, barrier)
		state, shown := states(t, r)
		if state["a"] != "2" || shown["a"] != "" {
			t.Errorf("newest %q, shown %q", state["a"], shown["a"])
		}
		expect(t, "barrier", wait, errWaits)
		log.commit(1)
		expect(t, "first", first, nil)
		expect(t, "barrier", wait, nil)
		expect(t, "second", second, errWaits)
		expect(t, "last", last, errWaits)
		if _, shown = states(t, r); shown["a"] != "1" {
			t.Errorf("%q is shown", shown["a"])
		}
		log.commit(2)
		expect(t, "second", second, nil)
		expect(t, "last", last, nil)
	})
}

func TestWhatWaitsIsAppendedTogether(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		letGo := hold(r)
		var calls []*Call
		for range 100 {
			calls = append(calls, r.Submit(0, put("a", "1")))
		}
		letGo()
		synctest.Wait()
		if log.appends != 1 || len(log.batches) != 1 || log.End() != 100 {
			t.Errorf("%d appends, %d batches, the end is %d", log.appends, len(log.batches), log.End())
		}
		log.commit(100)
		for _, call := range calls {
			expect(t, "committed", call, nil)
		}
	})
}

func TestCommitTimeout(t *testing.T) {
	virtual(t, Options[*toy]{CommitTimeout: 3 * time.Second}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		first := r.Submit(0, put("a", "1"))
		pass(2 * time.Second)
		wait := r.Submit(0, barrier)
		expect(t, "before its time", first, errWaits)
		pass(1500 * time.Millisecond)
		expect(t, "late", first, kerr.RequestTimedOut)
		expect(t, "a barrier after it", wait, errWaits)
		pass(2 * time.Second)
		expect(t, "a late barrier", wait, ErrTimedOut)
		if state, _ := states(t, r); state["a"] != "1" {
			t.Errorf("%q is there", state["a"])
		}
		log.commit(1)
		synctest.Wait()
		if _, shown := states(t, r); shown["a"] != "1" {
			t.Errorf("%q is shown", shown["a"])
		}
	})
}

// slowLog takes its time for an append, as one does that begins a segment on a busy disk.
type slowLog struct{ *memLog }

func (l slowLog) Append(b []byte) (partition.Appended, error) {
	time.Sleep(10 * time.Second)
	return l.memLog.Append(b)
}

// What an append takes is not taken off the time that its records have to be committed.
func TestCommitTimeoutBeginsAfterTheAppend(t *testing.T) {
	virtual(t, Options[*toy]{CommitTimeout: 3 * time.Second}, func(t *testing.T, r *Runtime[*toy], _ *memLog) {
		log := newMemLog()
		r.Lead(0, slowLog{log})
		synctest.Wait()
		call := r.Submit(0, put("a", "1"))
		pass(12 * time.Second)
		expect(t, "two seconds after the append", call, errWaits)
		pass(2 * time.Second)
		expect(t, "four seconds after it", call, ErrTimedOut)
	})
}

// What could not be appended is gone, and who has seen it asks again.
func TestFullDisk(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		log.following(true)
		expect(t, "before", r.Submit(0, put("a", "0")), nil)
		log.refusing(errFull)
		letGo := hold(r)
		first := r.Submit(0, put("a", "1"))
		var saw []string
		look := r.Submit(0, func(m *toy, _ time.Time) Result {
			saw = append(saw, m.state["a"])
			return Result{}
		})
		second := r.Submit(0, put("a", "2"))
		letGo()
		expect(t, "first", first, kerr.NotCoordinator)
		expect(t, "first", first, errFull)
		expect(t, "second", second, errFull)
		expect(t, "look", look, nil)
		if len(saw) != 2 || saw[0] != "1" || saw[1] != "0" {
			t.Errorf("it saw %q", saw)
		}
		if state, shown := states(t, r); state["a"] != "0" || shown["a"] != "0" {
			t.Errorf("newest %q, shown %q", state["a"], shown["a"])
		}
		log.refusing(nil)
		expect(t, "with room again", r.Submit(0, put("a", "3")), nil)
		if state, shown := states(t, r); state["a"] != "3" || shown["a"] != "3" {
			t.Errorf("newest %q, shown %q", state["a"], shown["a"])
		}
	})
}

func TestBoundedQueue(t *testing.T) {
	virtual(t, Options[*toy]{MaxQueued: 5}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		letGo := hold(r)
		var calls []*Call
		for range 4 {
			calls = append(calls, r.Submit(0, put("a", "1")))
		}
		if r.Queued() != 5 {
			t.Errorf("%d are queued", r.Queued())
		}
		over := r.Submit(0, put("a", "2"))
		expect(t, "one too many", over, ErrOverloaded)
		expect(t, "one too many", over, kerr.CoordinatorLoadInProgress)
		letGo()
		synctest.Wait()
		calls = append(calls, r.Submit(0, put("a", "1")))
		expect(t, "appended ones count", r.Submit(0, put("a", "1")), ErrOverloaded)
		log.commit(log.End())
		for _, call := range calls {
			expect(t, "admitted", call, nil)
		}
		if r.Queued() != 0 {
			t.Errorf("%d are queued", r.Queued())
		}
	})
}

func TestResign(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		appended := r.Submit(0, put("a", "1"))
		expect(t, "appended", appended, errWaits)
		letGo := hold(r)
		queued := r.Submit(0, put("a", "2"))
		resigned := make(chan struct{})
		go func() { r.Resign(0); close(resigned) }()
		synctest.Wait()
		expect(t, "afterwards", r.Submit(0, put("a", "3")), ErrNotCoordinator)
		select {
		case <-resigned:
			t.Error("Resign does not wait for the loop")
		default:
		}
		letGo()
		<-resigned
		expect(t, "appended", appended, ErrNotCoordinator)
		calls := log.calls
		if err := result(queued); !errors.Is(err, ErrNotCoordinator) {
			t.Errorf("queued: %v", err)
		}
		log.commit(log.end)
		pass(time.Minute)
		if log.calls != calls {
			t.Error("the log is used after Resign")
		}
		if r.Leads(0) {
			t.Error("it still leads")
		}
		r.Resign(0) // nothing happens
		r.Close()
		r.Lead(0, log)
		expect(t, "closed", r.Submit(0, put("a", "3")), ErrNotCoordinator)
	})
}

func TestEpochs(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		waits := r.Submit(0, put("a", "old"))
		expect(t, "appended", waits, errWaits)
		newer := newMemLog()
		newer.epoch, newer.auto = 2, true
		newer.foreign(batchOf(record("a", []byte("new"))))
		letGo := hold(r)
		r.Lead(0, newer)
		expect(t, "while the old one ends", r.Submit(0, barrier), ErrLoading)
		if newer.calls > 0 {
			t.Error("the new leader reads while the old one may still append")
		}
		letGo()
		expect(t, "of the old epoch", waits, ErrNotCoordinator)
		older := newMemLog()
		older.epoch = 1
		r.Lead(0, older)
		if state, _ := states(t, r); state["a"] != "new" {
			t.Errorf("%q is there", state["a"])
		}
		if older.calls > 0 {
			t.Error("the log of an older epoch was read")
		}
		// The log refuses what comes with an epoch that is over.
		newer.refusing(kerr.FencedLeaderEpoch)
		expect(t, "fenced", r.Submit(0, put("a", "1")), ErrNotCoordinator)
	})
}

// Whether calls wait or not, they learn what has become of the log, and so do later ones.
func TestLogFails(t *testing.T) {
	for _, idle := range []bool{false, true} {
		for cause, want := range map[error]error{
			kerr.NotLeaderForPartition:   kerr.NotCoordinator,
			kerr.KafkaStorageError:       kerr.NotCoordinator,
			kerr.UnknownTopicOrPartition: kerr.CoordinatorNotAvailable,
			errors.New("a mystery"):      kerr.UnknownServerError,
		} {
			told := 0
			opts := Options[*toy]{Listener: Listener{Failed: func(f Failed) {
				if told++; f.Append || !errors.Is(f.Err, cause) {
					t.Errorf("told %+v", f)
				}
			}}}
			virtual(t, opts, func(t *testing.T, r *Runtime[*toy], log *memLog) {
				var calls []*Call
				if !idle {
					calls = append(calls, r.Submit(0, put("a", "1")), r.Submit(0, barrier))
					expect(t, "appended", calls[0], errWaits)
				}
				log.fail(cause)
				synctest.Wait()
				calls = append(calls, r.Submit(0, put("a", "2")), r.Submit(0, barrier))
				for _, call := range calls {
					expect(t, "after the failure", call, want)
				}
				if told != 1 || log.appends > 1 {
					t.Errorf("told %d times, %d appends", told, log.appends)
				}
				former := r.leaders[0]
				again := newMemLog()
				again.auto = true
				r.Lead(0, again)
				synctest.Wait()
				expect(t, "submitted too late", former.submit(&operation[*toy]{run: barrier}), ErrNotCoordinator)
				expect(t, "led anew", r.Submit(0, put("a", "3")), nil)
			})
		}
	}
}

// Records that others have appended are taken in, in their place.
func TestForeignRecords(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		log.following(true)
		expect(t, "ours", r.Submit(0, put("a", "1")), nil)
		log.foreign(batchOf(record("a", []byte("2"))))
		synctest.Wait()
		if state, _ := states(t, r); state["a"] != "2" {
			t.Errorf("%q is there", state["a"])
		}
		// Between two of our appends, before anybody has seen it.
		letGo := hold(r)
		log.following(false)
		log.foreign(batchOf(record("b", []byte("3"))))
		call := r.Submit(0, put("b", "4"))
		behind := r.Submit(0, barrier)
		letGo()
		expect(t, "in between", call, kerr.CoordinatorLoadInProgress)
		expect(t, "behind", behind, kerr.CoordinatorLoadInProgress)
		expect(t, "loading", r.Submit(0, barrier), ErrLoading)
		log.commit(log.End())
		synctest.Wait()
		if state, _ := states(t, r); !maps.Equal(state, map[string]string{"a": "2", "b": "4"}) {
			t.Errorf("%v is there", state)
		}
	})
}

func TestTimers(t *testing.T) {
	var fired []string
	started := time.Time{}
	opts := Options[*toy]{OnTimer: func(_ *toy, key string, now time.Time) Result {
		fired = append(fired, key+now.Sub(started).String())
		if key == "once" {
			return Result{}
		}
		return put(key, "fired")(nil, now)
	}}
	timer := func(key string, after time.Duration) func(*toy, time.Time) Result {
		return func(_ *toy, now time.Time) Result {
			at := time.Time{}
			if after > 0 {
				at = now.Add(after)
			}
			return Result{Timers: []Timer{{Key: key, At: at}, {Key: "", At: now}}}
		}
	}
	virtual(t, opts, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		log.following(true)
		started = time.Now()
		for _, op := range []func(*toy, time.Time) Result{
			timer("once", 3*time.Second), timer("twice", 2*time.Second), timer("moved", 5*time.Second),
			timer("moved", 4*time.Second), timer("never", 3*time.Second), timer("never", 0), timer("unknown", 0),
		} {
			expect(t, "set", r.Submit(0, op), nil)
		}
		log.refusing(errFull)
		pass(2500 * time.Millisecond)
		log.refusing(nil)
		pass(time.Hour)
		want := []string{"twice2s", "once3s", "twice3s", "moved4s"}
		if len(fired) != len(want) {
			t.Fatalf("fired %v, want %v", fired, want)
		}
		for i := range want {
			if fired[i] != want[i] {
				t.Errorf("fired %v, want %v", fired, want)
			}
		}
		if state, _ := states(t, r); state["twice"] != "fired" || state["moved"] != "fired" {
			t.Errorf("%v is there", state)
		}
		expect(t, "set", r.Submit(0, timer("forgotten", time.Minute)), nil)
		r.Resign(0)
		r.Lead(0, log)
		pass(time.Hour)
		if len(fired) != len(want) {
			t.Errorf("fired %v", fired)
		}
	})
}

// A timer that comes with records that cannot be appended is not set.
func TestTimerOfFailedAppend(t *testing.T) {
	fired := 0
	opts := Options[*toy]{OnTimer: func(*toy, string, time.Time) Result { fired++; return Result{} }}
	virtual(t, opts, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		log.following(true)
		op := func(_ *toy, now time.Time) Result {
			res := put("a", "1")(nil, now)
			res.Timers = []Timer{{Key: "t", At: now.Add(time.Second)}}
			return res
		}
		log.refusing(errFull)
		expect(t, "refused", r.Submit(0, op), errFull)
		pass(time.Minute)
		if fired != 0 {
			t.Error("the timer has fired")
		}
		log.refusing(nil)
		expect(t, "appended", r.Submit(0, op), nil)
		pass(time.Minute)
		if fired != 1 {
			t.Errorf("the timer has fired %d times", fired)
		}
	})
}

func TestTooLarge(t *testing.T) {
	virtual(t, Options[*toy]{MaxBatchBytes: 1000}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		log.following(true)
		call := r.Submit(0, put("a", string(make([]byte, 1000))))
		expect(t, "too large", call, ErrTooLarge)
		expect(t, "too large", call, kerr.MessageTooLarge)
		if state, _ := states(t, r); len(state) > 0 || log.appends > 0 {
			t.Error("it was taken in")
		}
		expect(t, "as large as may be", r.Submit(0, put("a", string(make([]byte, 1000-61-24)))), nil)
	})
}

func TestIdlePartitionsCostNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := New(Options[*toy]{New: newToy})
		defer r.Close()
		var logs []*memLog
		for p := range int32(50) {
			logs = append(logs, newMemLog())
			r.Lead(p, logs[p])
		}
		synctest.Wait()
		calls := 0
		for _, log := range logs {
			calls += log.calls
		}
		pass(24 * time.Hour)
		synctest.Wait()
		for _, log := range logs {
			calls -= log.calls
		}
		if calls != 0 {
			t.Errorf("%d calls in a day", -calls)
		}
	})
}

// pass lets time pass, and all that is due happen.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}
