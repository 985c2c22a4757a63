package membership_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// runWork starts Run as the member "a". stop ends it and returns its error.
func (a *arena) runWork(work func(context.Context, *membership.Ownership) error) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	cfg := membership.Config{Store: a.st, Group: "g", ID: "a", Subscription: membership.Subscription{Topics: map[string]int32{"t": 1}}}
	go func() { done <- membership.Run(ctx, cfg, work) }()
	return func() error {
		cancel()
		defer a.nothingLeft()
		return <-done
	}
}

func TestRunOwnsUntilWorkReturns(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		var calls atomic.Int64
		stop := a.runWork(func(ctx context.Context, o *membership.Ownership) error {
			if calls.Add(1); o.Partition.Number == 0 {
				return nil
			}
			<-ctx.Done()
			if time.Sleep(10 * time.Second); !o.Alive() {
				t.Error("the partition was released before work returned")
			}
			return ctx.Err()
		})
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		b := a.join(membership.Config{ID: "b"}, nil)
		time.Sleep(9 * time.Second)
		a.ownedAs(0, "t/0:a-0 t/1:a-0")
		a.ownedAs(2*time.Second, "t/0:a-0 t/1:b-0")
		b.leave()
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		if err := stop(); err != nil || calls.Load() != 3 {
			t.Errorf("%d calls, error %v; want 3 and nil", calls.Load(), err)
		}
	})
}

func TestRunAfterALoss(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		var calls, active atomic.Int64
		stop := a.runWork(func(ctx context.Context, _ *membership.Ownership) error {
			defer active.Add(-1)
			if calls.Add(1); active.Add(1) > 1 {
				t.Error("two calls for one partition overlap")
			}
			<-ctx.Done()
			time.Sleep(time.Minute) // longer than LeaveTimeout
			return errCut
		})
		a.ownedAs(time.Second, "t/0:a-0")
		a.write(registry.Delete(a.list(a.group.Owners())[0].Key))
		time.Sleep(2 * time.Minute)
		if err := stop(); err != membership.ErrLeftBehind || calls.Load() != 2 || active.Load() != 0 {
			t.Errorf("%d calls, %d active, error %v", calls.Load(), active.Load(), err)
		}
	})
}

func TestRunLeavesAfterAnError(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		stop := a.runWork(func(ctx context.Context, o *membership.Ownership) error {
			if o.Partition.Number == 0 {
				return errCut
			}
			<-ctx.Done()
			return nil
		})
		time.Sleep(time.Second)
		a.nothingLeft()
		if err := stop(); !errors.Is(err, errCut) {
			t.Errorf("got %v", err)
		}
	})
}
