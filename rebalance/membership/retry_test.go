package membership_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
)

func retrying(c *membership.Config) { c.Retry = true }

// failingRecord returns the value of a member's key in failing/, or "".
func (a *arena) failingRecord(id string) string {
	synctest.Wait()
	for _, kv := range a.list(a.group.Failing(id)) {
		return string(kv.Value)
	}
	return ""
}

func TestRetryKeepsTheFailingPartition(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		var mu sync.Mutex
		var calls []time.Time
		var mended atomic.Bool
		stop := a.runWork(func(ctx context.Context, o *membership.Ownership) error {
			if o.Partition.Number == 1 && !mended.Load() {
				mu.Lock()
				defer mu.Unlock()
				calls = append(calls, time.Now())
				return errors.New("bad row")
			}
			<-ctx.Done()
			return nil
		}, retrying)
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		tokens := a.tokens()
		time.Sleep(2 * time.Second)
		if got := a.failingRecord("a"); got != "" {
			t.Errorf("after two failures: %s", got)
		}
		time.Sleep(2 * time.Second)
		if got, want := a.failingRecord("a"), `{"version":1,"partitions":["t/1"],"failure":"bad row"}`; got != want {
			t.Errorf("after three failures: %s, want %s", got, want)
		}
		time.Sleep(5 * time.Minute)
		a.claimedAnew(tokens, "")
		mu.Lock()
		var delays []time.Duration
		for i := range 7 {
			delays = append(delays, calls[i+1].Sub(calls[i]))
		}
		mu.Unlock()
		if got := fmt.Sprint(delays); got != "[1s 2s 4s 8s 16s 30s 30s]" {
			t.Errorf("the delays are %s", got)
		}
		mended.Store(true)
		time.Sleep(62 * time.Second)
		if got := a.failingRecord("a"); got != "" {
			t.Errorf("after the mend: %s", got)
		}
		a.must(stop())
	})
}

func TestRevocationEndsTheDelayOfARetry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		stop := a.runWork(func(context.Context, *membership.Ownership) error { return errors.New("") }, retrying)
		time.Sleep(40 * time.Second)
		b := a.join(membership.Config{ID: "b"}, nil)
		a.ownedAs(time.Second, "t/0:a-0 t/1:b-0")
		time.Sleep(time.Second)
		if got, want := a.failingRecord("a"), `{"version":1,"partitions":["t/0"],"failure":"an error of type *errors.errorString"}`; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		b.leave()
		began := time.Now()
		if err := stop(); err != nil || time.Since(began) > 0 || a.failingRecord("a") != "" {
			t.Errorf("stopped after %s with %v, and left %q", time.Since(began), err, a.failingRecord("a"))
		}
	})
}
