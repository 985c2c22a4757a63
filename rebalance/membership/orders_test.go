package membership_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/historytest"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// order replaces the group's pauses and drains.
func (a *arena) order(r placement.Record) {
	a.t.Helper()
	op, err := r.Write(a.group.Paused())
	a.must(err)
	a.write(op)
}

func pauseOf(topic string, numbers ...int32) placement.Record {
	return placement.Record{}.WithPause(placement.Scope{Topic: topic, Partitions: numbers}, placement.Order{})
}

func drainOf(member string) placement.Record {
	return placement.Record{}.WithDrain(placement.Drain{Member: member})
}

// allReasons returns the reasons of the history's entries, in order.
func (a *arena) allReasons() string {
	synctest.Wait()
	entries, _, err := historytest.Read(a.t.Context(), a.st, a.group)
	a.must(err)
	var list []string
	for _, e := range entries {
		list = append(list, e.Reason)
	}
	return strings.Join(list, " | ")
}

func (a *arena) grow(topic string, partitions int32) {
	a.t.Helper()
	_, rec, _, err := a.root.ParseTopic(a.list(a.root.Topic(topic))[0])
	a.must(err)
	for n := range partitions {
		rec.Partitions[n] = []int32{1}
	}
	value, err := registry.Encode(rec)
	a.must(err)
	a.write(registry.Put(a.root.Topic(topic), value, 0))
}

func TestPauseMovesNoOtherPartition(t *testing.T) {
	for _, strategy := range []string{"range", "roundrobin", "sticky"} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("t", 2)
			cfg := membership.Config{ID: "a", Strategies: []string{strategy}}
			m := a.join(cfg, nil)
			a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
			tokens := a.tokens()
			a.order(pauseOf("t", 1))
			a.ownedAs(0, "t/0:a-0")
			a.order(placement.Record{})
			a.ownedAs(0, "t/0:a-0 t/1:a-0")
			a.claimedAnew(tokens, "t/1")
			if got := a.allReasons(); got != "joined | paused by an operator | resumed by an operator" {
				t.Errorf("the history says: %s", got)
			}

			a.order(pauseOf("t", 1))
			m.leave()
			m = a.join(cfg, nil)
			time.Sleep(time.Minute)
			if got := m.story(); got != "begin 0" {
				t.Errorf("after a restart: %s", got)
			}
			a.endAll(m)
		})
	}
}

func TestPauseHoldsInAGroupThatCannotBeDivided(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		a.topic("u", 1)
		m := a.join(membership.Config{ID: "a", Strategies: []string{"roundrobin"}}, nil)
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		lease, err := a.st.Grant(t.Context(), window)
		a.must(err)
		a.write(registry.Put(a.group.ID("b"), []byte(`{"version":1,"subscription":{"u":1},"pattern":"static","timestamp":"1","strategy":["roundrobin"]}`), lease.ID))
		time.Sleep(time.Second)
		if !a.log.Contains("the group cannot be assigned") {
			t.Fatalf("the group is not refused:\n%s", &a.log)
		}
		a.order(pauseOf("t", 0))
		a.ownedAs(0, "t/1:a-0")
		a.endAll(m)
	})
}

// The command has returned when it finds no owner key, so a claim that is under way must not create one.
func TestClaimUnderWayDoesNotOutrunAPause(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		m := a.join(membership.Config{ID: "a", Store: a.beforeClaims(func(registry.Txn) { a.order(pauseOf("t")) })}, nil)
		time.Sleep(time.Minute)
		if n := a.claims(); n != 0 || len(a.list(a.group.Paused())) == 0 {
			t.Errorf("%d claims; the member was told: %s", n, m.story())
		}
		a.endAll(m)
	})
}

func TestPauseEndsWithItsTopic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		_, rec, _, err := a.root.ParseTopic(a.list(a.root.Topic("t"))[0])
		a.must(err)
		a.order(placement.Record{}.WithPause(placement.Scope{Topic: "t", TopicID: rec.TopicID}, placement.Order{}))
		m := a.join(membership.Config{ID: "a"}, nil)
		time.Sleep(time.Second)
		a.ownedAs(0, "")
		a.write(registry.Op{Kind: registry.OpDelete, Key: a.root.Topic("t"), Prefix: true})
		a.topic("t", 1)
		a.ownedAs(time.Second, "t/0:a-0")
		a.endAll(m)
	})
}

func TestGrowthBetweenPauseAndResumeHasNoOverlap(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		counts := make(chan string, 100)
		stop := a.runWork(func(ctx context.Context, o *membership.Ownership) error {
			began := o.Partitions()
			<-ctx.Done()
			counts <- fmt.Sprint(began, "-", o.Partitions())
			return nil
		})
		ended := func(n int, want string) {
			t.Helper()
			for range n {
				if got := <-counts; got != want {
					t.Errorf("an ownership began and ended with %s partitions, want %s", got, want)
				}
			}
		}
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		a.order(pauseOf("t"))
		ended(2, "2-2")
		a.grow("t", 3)
		time.Sleep(time.Minute)
		a.ownedAs(0, "")
		a.order(placement.Record{})
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0 t/2:a-0")
		a.grow("t", 4)
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0 t/2:a-0 t/3:a-0")
		a.order(pauseOf("t", 0, 1, 2))
		ended(3, "3-4")
		a.must(stop())
	})
}

func TestDrainedMemberStaysReadyWithoutPartitions(t *testing.T) {
	for _, strategy := range []string{"range", "roundrobin", "sticky"} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("t", 2)
			filter := membership.Subscription{Pattern: registry.PatternWhiteList, Filter: "t.*", Streams: 1}
			cfg := membership.Config{ID: "a", Strategies: []string{strategy}, Subscription: filter, RestartWindow: window}
			first := a.join(cfg, nil)
			a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
			second := a.join(membership.Config{ID: "b", Strategies: cfg.Strategies, Subscription: filter}, nil)
			a.ownedAs(time.Second, "t/0:a-0 t/1:b-0")
			before, _ := a.registration("a")
			first.story()

			a.order(drainOf("a"))
			a.ownedAs(time.Second, "t/0:b-0 t/1:b-0")
			time.Sleep(time.Second)
			kv, rec := a.registration("a")
			if kv.CreateRevision == before.CreateRevision || len(rec.Subscription) > 0 || placement.Undrained(rec).Subscription["t.*"] != 1 {
				t.Errorf("want a new key that names the former subscription, got %s", kv.Value)
			}
			if s, _ := first.Standing(t.Context()); !s.Registered || first.story() != "revoked 0" {
				t.Errorf("the drained member stands as %+v", s)
			}
			if a.log.Contains("level=WARN") || !strings.Contains(a.allReasons(), "a was drained") {
				t.Errorf("the history says %s, and the log:\n%s", a.allReasons(), &a.log)
			}

			// A reservation would leave partitions unread once the drain ends.
			first.leave()
			if kv, _ := a.registration("a"); kv.Key != "" {
				t.Errorf("a drained member has reserved its place: %s", kv.Value)
			}
			tokens := a.tokens()
			first = a.join(cfg, nil)
			time.Sleep(time.Minute)
			a.claimedAnew(tokens, "")
			a.order(placement.Record{})
			time.Sleep(time.Second)
			if s, _ := first.Standing(t.Context()); s.Owned != 1 {
				t.Errorf("after the drain it stands as %+v", s)
			}
			a.endAll(first, second)
		})
	}
}

func TestDrainOfAHostTakesFixedAndRandomIDs(t *testing.T) {
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		fixed := a.join(membership.Config{ID: "a"}, nil)
		a.ownedAs(time.Second, "t/0:a-0 t/1:a-0")
		a.order(placement.Record{}.WithDrain(placement.Drain{Host: host}))
		random := a.join(membership.Config{}, nil)
		time.Sleep(time.Minute)
		if a.ownedAs(0, ""); random.story() != "" {
			t.Error("a member that starts on a drained host has got a partition")
		}
		a.endAll(fixed, random)
	})
}

func TestUnreadableOrdersAreReportedAndSkipped(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		a.write(registry.Put(a.group.Paused(), []byte("{"), 0))
		m := a.join(membership.Config{ID: "a"}, nil)
		if a.ownedAs(time.Second, "t/0:a-0"); !a.log.HasLine("record skipped", a.group.Paused()) {
			t.Errorf("the log has:\n%s", &a.log)
		}
		a.endAll(m)
	})
}

// A drain deletes the registration and creates another. A successor of any release may come between.
func TestDrainIsGracefulWhenASuccessorTakesTheID(t *testing.T) {
	for _, stops := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("t", 2)
			slowly := func(context.Context, registry.LeaseID) error { time.Sleep(100 * time.Millisecond); return nil }
			old, other := a.join(membership.Config{ID: "a", Prepare: slowly}, drainFor(10*time.Second)), a.join(membership.Config{ID: "b"}, nil)
			a.ownedAs(time.Second, "t/0:a-0 t/1:b-0")
			next := a.join(membership.Config{ID: "a", RestartWindow: window}, nil)
			time.Sleep(time.Second)
			a.order(drainOf("a"))
			time.Sleep(time.Second)
			if s, _ := next.Standing(t.Context()); !s.Registered {
				t.Error("the successor has not taken the id")
			}
			if stops {
				old.leave()
			}
			a.ownedAs(10*time.Second, "t/0:b-0 t/1:b-0")
			if got := old.story(); got != "begin 0, revoked 0" {
				t.Errorf("the predecessor was told: %s", got)
			}
			if !stops {
				if got := a.allReasons(); strings.Contains(got, "leaving") {
					t.Errorf("the history says: %s", got)
				}
				time.Sleep(time.Minute)
				next.leave()
				a.order(placement.Record{})
				a.ownedAs(5*time.Second, "t/0:a-0 t/1:b-0")
			}
			a.endAll(old, next, other)
		})
	}
}
