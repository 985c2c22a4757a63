package membership_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// slowStop is the member "a", whose work on partition 0 returns only when the test says so.
type slowStop struct {
	slow   *membership.Ownership
	finish chan struct{}
	result chan error
	log    locked.Buffer
}

// stopSlowly lets "a" own partitions 0 and 1 of four, and "b" the others. It then stops "a".
func (a *arena) stopSlowly(change func(*membership.Config)) (_ *slowStop, b *member) {
	a.topic("t", 4)
	s := &slowStop{finish: make(chan struct{}), result: make(chan error, 1)}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	cfg := membership.Config{Store: a.st, Group: "g", ID: "a", Subscription: membership.Subscription{Topics: map[string]int32{"t": 1}}}
	loggingTo(&s.log)(&cfg)
	change(&cfg)
	begun := make(chan *membership.Ownership, 1)
	go func() {
		s.result <- membership.Run(ctx, cfg, func(ctx context.Context, o *membership.Ownership) error {
			if o.Partition.Number == 0 {
				begun <- o
				<-s.finish
			}
			<-ctx.Done()
			return nil
		})
	}()
	s.slow = <-begun
	b = a.join(membership.Config{ID: "b", Strategies: cfg.Strategies}, nil)
	a.ownedAs(5*time.Second, "t/0:a-0 t/1:a-0 t/2:b-0 t/3:b-0")
	return s, b
}

const (
	onlySlowStays = "t/0:a-0 t/1:b-0 t/2:b-0 t/3:b-0"
	allMoved      = "t/0:b-0 t/1:b-0 t/2:b-0 t/3:b-0"
)

func TestSlowStopKeepsOnlyItsOwnPartitionUntilWorkReturns(t *testing.T) {
	for _, strategy := range []string{rebalance.StrategyRange, rebalance.StrategySticky} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			s, b := a.stopSlowly(func(c *membership.Config) { c.Strategies = []string{strategy} })
			a.ownedAs(2*time.Second, onlySlowStays)
			time.Sleep(27 * time.Second)
			if !s.slow.Alive() {
				t.Error("the ownership has ended before 30 s")
			}
			time.Sleep(4 * time.Second)
			if s.slow.Alive() || s.slow.Context().Err() == nil {
				t.Error("the ownership has not ended after 30 s")
			}
			time.Sleep(10 * time.Minute)
			a.ownedAs(0, onlySlowStays)
			if n := strings.Count(s.log.String(), "the next owner waits"); n < 10 {
				t.Errorf("%d warnings in ten minutes:\n%s", n, s.log.String())
			}
			close(s.finish)
			a.ownedAs(time.Second, allMoved)
			if err := <-s.result; !errors.Is(err, membership.ErrLeftBehind) {
				t.Errorf("Run returned %v", err)
			}
			for _, move := range a.moves()[2:] { // after the two joins
				if move.Cause != "a left" {
					t.Errorf("partitions have moved because %q: %+v", move.Cause, move.Handovers)
				}
			}
			b.leave()
			a.nothingLeft()
		})
	}
}

func TestStopWithinItsTimeIsCleanAlthoughOtherPartitionsMoveFirst(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		s, b := a.stopSlowly(func(*membership.Config) {})
		a.ownedAs(2*time.Second, onlySlowStays)
		// An owner without a registration would count as damage, which the doctor repairs by deleting its key.
		if rec, err := registry.ParseConsumer(a.list(a.group.IDs())[0]); err != nil || !rec.Stopping || len(rec.Subscription) > 0 {
			t.Errorf("the registration is %+v, error %v", rec, err)
		}
		close(s.finish)
		a.must(<-s.result)
		a.ownedAs(time.Second, allMoved)
		b.leave()
		a.nothingLeft()
	})
}

// Nothing of its share is idle at first, so the member stays as it is until another one leaves.
func TestSlowStopMakesWayOnlyWhenAPartitionWaitsForIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 3)
		finish := make(chan struct{})
		m := a.join(membership.Config{ID: "a"}, func(o *membership.Ownership) bool {
			if o.Partition.Number == 0 {
				<-finish
			}
			return true
		})
		b, c := a.join(membership.Config{ID: "b"}, nil), a.join(membership.Config{ID: "c"}, nil)
		a.ownedAs(5*time.Second, "t/0:a-0 t/1:b-0 t/2:c-0")
		before := a.list(a.group.IDs())[0].ModRevision
		m.cancel()
		time.Sleep(10 * time.Second)
		if a.list(a.group.IDs())[0].ModRevision != before {
			t.Error("the member has changed its registration for nothing")
		}
		b.leave() // which gives partition 1 to "a"
		a.ownedAs(2*time.Second, "t/0:a-0 t/1:c-0 t/2:c-0")
		close(finish)
		m.leave()
		c.leave()
		a.nothingLeft()
	})
}

func TestExplicitTimeoutsEndTheWaitForASlowStop(t *testing.T) {
	for limit, change := range map[time.Duration]func(*membership.Config){
		30 * time.Second: func(c *membership.Config) { c.LeaveTimeout = membership.DefaultLeaveTimeout },
		10 * time.Second: func(c *membership.Config) { c.ReleaseTimeout = 10 * time.Second },
		50 * time.Second: func(c *membership.Config) { c.ReleaseTimeout = 50 * time.Second },
	} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			s, b := a.stopSlowly(change)
			time.Sleep(limit - time.Second)
			a.ownedAs(0, onlySlowStays)
			a.ownedAs(2*time.Second, allMoved)
			close(s.finish)
			if err := <-s.result; !errors.Is(err, membership.ErrLeftBehind) {
				t.Errorf("Run returned %v", err)
			}
			b.leave()
			a.nothingLeft()
		})
	}
}

func TestSlowStopKeepsItsPlaceWhileItMayStillReserveIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		s, b := a.stopSlowly(func(c *membership.Config) { c.RestartWindow = time.Minute })
		time.Sleep(29 * time.Second)
		a.ownedAs(0, "t/0:a-0 t/2:b-0 t/3:b-0")
		a.ownedAs(3*time.Second, onlySlowStays)
		close(s.finish)
		a.ownedAs(time.Second, allMoved)
		<-s.result
		b.leave()
		a.nothingLeft()
	})
}

func TestSlowStopEndsWithItsSession(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		c := a.cableToCut()
		s, b := a.stopSlowly(func(cfg *membership.Config) { cfg.Store = c })
		time.Sleep(time.Minute)
		c.cut.Store(true)
		a.ownedAs(2*registry.DefaultTTL, allMoved)
		close(s.finish)
		if err := <-s.result; !errors.Is(err, membership.ErrLeftBehind) {
			t.Errorf("Run returned %v", err)
		}
		b.leave()
	})
}

func TestSlowDrainsKeepTheirPartitionsEachUntilItReturns(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		m := a.join(membership.Config{ID: "a"}, func(o *membership.Ownership) bool {
			time.Sleep(time.Duration(o.Partition.Number+1) * time.Minute)
			return false
		})
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		m.cancel()
		b := a.join(membership.Config{ID: "b"}, nil)
		time.Sleep(59 * time.Second)
		a.ownedAs(0, "t/0:a-0 t/1:a-0")
		time.Sleep(time.Minute)
		a.ownedAs(0, "t/0:b-0 t/1:a-0")
		a.ownedAs(2*time.Second, "t/0:b-0 t/1:b-0")
		<-m.done
		b.leave()
		a.nothingLeft()
	})
}
