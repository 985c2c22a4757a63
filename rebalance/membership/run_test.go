package membership_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/historytest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/logtest"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// runWork starts Run as the member "a". stop ends it and returns its error.
func (a *arena) runWork(work func(context.Context, *membership.Ownership) error, changes ...func(*membership.Config)) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	cfg := membership.Config{Store: a.st, Group: "g", ID: "a", Subscription: membership.Subscription{Topics: map[string]int32{"t": 1}}}
	for _, change := range changes {
		change(&cfg)
	}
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
		entries, _, err := historytest.Read(t.Context(), a.st, a.group)
		a.must(err)
		if got := entries[1].Reason; !strings.HasPrefix(got, "leaving; work failed on t:0; error ") {
			t.Errorf("the history says %s", got)
		}
	})
}

func loggingTo(log *locked.Buffer) func(*membership.Config) {
	return func(c *membership.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) }
}

func TestRunWithoutALoggerWarnsTheDefaultAndNeverWaitsForIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		log := logtest.NewBlocked()
		logtest.SetDefault(t, log)
		a := newArena(t)
		stop := a.runWork(func(ctx context.Context, _ *membership.Ownership) error {
			<-ctx.Done()
			return errors.New("last words")
		})
		time.Sleep(time.Minute) // the member warns of the missing topic
		a.topic("t", 1)
		a.ownedAs(time.Second, "t/0:a-0")
		time.AfterFunc(time.Second, log.Release)
		if err := stop(); err != nil || !log.HasLine("WARN", "group=g", "topic") || !log.HasLine("WARN", "last words") || log.Contains("INFO") {
			t.Errorf("error %v; log:\n%s", err, log)
		}
	})
}

func TestRunSurvivesADriversOwnErrorForCancellation(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		var log locked.Buffer
		stop := a.runWork(func(ctx context.Context, _ *membership.Ownership) error {
			<-ctx.Done()
			return errors.New("canceling statement")
		}, loggingTo(&log))
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		b := a.join(membership.Config{ID: "b"}, nil)
		time.Sleep(time.Minute)
		a.ownedAs(0, "t/0:a-0 t/1:b-0")
		b.leave()
		if err := stop(); err != nil || !log.HasLine("WARN", "canceling statement") {
			t.Errorf("error %v; log:\n%s", err, log.String())
		}
	})
}

func TestASlowHandOverOfManyPartitionsLogsFewWarnings(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 200)
		finish := make(chan struct{})
		slow := a.join(membership.Config{ID: "a"}, func(o *membership.Ownership) bool {
			<-finish
			return o.Alive()
		})
		time.Sleep(time.Second)
		other := a.join(membership.Config{ID: "b"}, nil)
		time.Sleep(30 * time.Second)
		for _, message := range []string{"the previous owner has not released the partition", "unfinished work delays the release of the partition"} {
			if n := strings.Count(a.log.String(), `WARN msg="`+message); n != 11 || !a.log.HasLine("WARN", message, "more=90") {
				t.Errorf("%d warnings say that %s; want 10, and one that counts the others", n, message)
			}
		}
		close(finish)
		other.leave()
		slow.leave()
	})
}

func TestHungWorkIsLoggedAndEndsAfterReleaseTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		var log locked.Buffer
		stop := a.runWork(func(_ context.Context, o *membership.Ownership) error {
			<-o.Context().Done()
			return nil
		}, loggingTo(&log), func(c *membership.Config) { c.ReleaseTimeout = 10 * time.Second })
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		b := a.join(membership.Config{ID: "b"}, nil)
		time.Sleep(9 * time.Second)
		a.ownedAs(0, "t/0:a-0 t/1:a-0")
		if !log.HasLine("delays the release", "partition=") {
			t.Errorf("no warning in:\n%s", log.String())
		}
		a.ownedAs(2*time.Second, "t/0:a-0 t/1:b-0")
		b.leave()
		if err := stop(); err != membership.ErrLeftBehind {
			t.Errorf("a stop that lost its partitions returned %v", err)
		}
	})
}

func TestMisspelledRootIsRefusedUnlessItHasKeys(t *testing.T) {
	for _, root := range []registry.Root{"/", "/m/", "m", "/m//n", "/m\x00"} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			var log locked.Buffer
			var calls atomic.Int64
			try := func() (created, ran error) {
				_, created = registry.CreateTopic(t.Context(), a.st, root, registry.TopicSpec{Name: "t", Partitions: 1, NoLog: true}, nil)
				stop := a.runWork(func(context.Context, *membership.Ownership) error { calls.Add(1); return nil },
					loggingTo(&log), func(c *membership.Config) { c.Root = root })
				time.Sleep(time.Second)
				return created, stop()
			}
			if created, ran := try(); created == nil || ran == nil || len(a.list(root.Prefix())) > 0 {
				t.Errorf("%q without keys: %v, %v", root, created, ran)
			}
			a.write(registry.Put(root.ClusterID(), []byte("id"), 0))
			if err := errors.Join(try()); err != nil || calls.Load() != 1 || !log.HasLine("WARN", "misspelled") {
				t.Errorf("%q with keys: %d calls, error %v; log:\n%s", root, calls.Load(), err, log.String())
			}
		})
	}
}

func TestListenerCanAskForTheStanding(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		var self *membership.Membership
		known := make(chan struct{})
		m := a.join(membership.Config{ID: "a", Listener: membership.Listener{Rebalanced: func(rebalance.Rebalanced) {
			<-known
			for range 2 {
				if s, err := self.Standing(t.Context()); err != nil || !s.Registered {
					t.Errorf("%+v, error %v", s, err)
				}
				time.Sleep(time.Second)
			}
		}}}, nil)
		self = m.Membership
		close(known)
		a.ownedAs(5*time.Second, "t/0:a-0")
		m.leave()
	})
}
