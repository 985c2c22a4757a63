package coordinator

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRunTakesATurn(t *testing.T) {
	virtual(t, Options[*toy]{CommitTimeout: 3 * time.Second}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		first := r.Run(0, put("a", "1"))
		if end := log.End(); end != 1 {
			t.Errorf("the log ends at %d when Run returns", end)
		}
		expect(t, "before the high watermark", first, errWaits)
		log.commit(1)
		expect(t, "after it", first, nil)

		pass(2 * time.Second)
		second := r.Run(0, put("a", "2"))
		pass(2 * time.Second)
		expect(t, "at the deadline of the first", second, errWaits)
		pass(time.Second)
		expect(t, "at its own", second, ErrTimedOut)
	})
}

func TestRunQueuesBehindOthers(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		log.following(true)
		letGo := hold(r)
		r.Submit(0, put("a", "1"))
		call := r.Run(0, put("a", "2"))
		letGo()
		expect(t, "the call", call, nil)
		if _, shown := states(t, r); shown["a"] != "2" {
			t.Errorf("%q is shown", shown["a"])
		}
	})
}

func TestRunFindsForeignRecords(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		log.foreign(one("a", "1"))
		expect(t, "the call", r.Run(0, put("b", "2")), ErrLoading)
		expect(t, "during the load", r.Run(0, barrier), ErrLoading)
		log.commit(log.End())
		synctest.Wait()
		if state, _ := states(t, r); state["a"] != "1" {
			t.Errorf("the state is %v", state)
		}
	})
}

func TestResignWaitsForRun(t *testing.T) {
	virtual(t, Options[*toy]{}, func(t *testing.T, r *Runtime[*toy], log *memLog) {
		r.Lead(0, slowLog{log})
		synctest.Wait()
		calls := make(chan *Call, 1)
		go func() { calls <- r.Run(0, put("a", "1")) }()
		synctest.Wait()
		r.Resign(0)
		if log.End() == 0 {
			t.Error("Resign has returned during an append")
		}
		expect(t, "the call", <-calls, ErrNotCoordinator)
	})
}
