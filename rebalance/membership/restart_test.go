package membership_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/historytest"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

const window = 10 * time.Second

// tokens returns the create revision of each owner key.
func (a *arena) tokens() map[string]int64 {
	synctest.Wait()
	tokens := map[string]int64{}
	for _, kv := range a.list(a.group.Owners()) {
		tokens[kv.Key] = kv.CreateRevision
	}
	return tokens
}

// claimedAnew fails unless exactly the partitions in want, such as "t/1 t/2", have other tokens than before.
func (a *arena) claimedAnew(before map[string]int64, want string) {
	a.t.Helper()
	var got []string
	for key, token := range a.tokens() {
		if p, _ := a.group.ParsePartition(key); token != before[key] {
			got = append(got, fmt.Sprint(p.Topic, "/", p.Number))
		}
	}
	if slices.Sort(got); strings.Join(got, " ") != want {
		a.t.Errorf("claimed anew: %v, want %s", got, want)
	}
}

// registration returns a member's key and record. Both are zero if it has none.
func (a *arena) registration(id string) (registry.KV, registry.ConsumerRecord) {
	synctest.Wait()
	kv, _, err := registry.GetKey(a.t.Context(), a.st, a.group.ID(id))
	if a.must(err); kv == nil {
		return registry.KV{}, registry.ConsumerRecord{}
	}
	rec, err := registry.ParseConsumer(*kv)
	a.must(err)
	return *kv, rec
}

// claims counts the partitions that the history says were claimed.
func (a *arena) claims() (n int) {
	synctest.Wait()
	entries, _, err := historytest.Read(a.t.Context(), a.st, a.group)
	a.must(err)
	for _, e := range entries {
		if e.Action == registry.ActionClaimed {
			n += len(e.Partitions["t"])
		}
	}
	return n
}

// endAll stops the members, lets their reservations run out, and checks that nothing is left.
func (a *arena) endAll(members ...*member) {
	for _, m := range members {
		m.leave()
	}
	time.Sleep(window + time.Second)
	a.nothingLeft()
}

func TestRollingRestartClaimsEachPartitionOnce(t *testing.T) {
	for _, strategy := range []string{"range", "range-numeric", "roundrobin", "sticky"} {
		for _, successorFirst := range []bool{false, true} {
			t.Run(fmt.Sprint(strategy, ", successor first: ", successorFirst), func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) { roll(t, strategy, successorFirst) })
			})
		}
	}
}

func roll(t *testing.T, strategy string, successorFirst bool) {
	a := newArena(t)
	a.topic("t", 60)
	join := func(i int) *member {
		return a.join(membership.Config{ID: fmt.Sprint("m", i), Strategies: []string{strategy}, RestartWindow: window}, nil)
	}
	var members []*member
	for i := range 6 {
		members = append(members, join(i))
	}
	time.Sleep(time.Minute)
	owners, claims := a.owners(), a.claims()
	for i, old := range members {
		if successorFirst {
			members[i] = join(i)
			time.Sleep(2 * time.Minute)
			if s, err := members[i].Standing(t.Context()); err != nil || !s.Waiting || s.Registered {
				t.Fatalf("the successor stands as %+v, %v", s, err)
			}
			old.leave()
			a.ownedAs(0, owners)
		} else {
			old.leave()
			time.Sleep(window - time.Second)
			members[i] = join(i)
			a.ownedAs(200*time.Millisecond, owners)
		}
		if s, _ := members[i].Standing(t.Context()); s.Waiting || s.Owned != 10 {
			t.Errorf("the successor stands as %+v", s)
		}
	}
	time.Sleep(time.Minute)
	if got := a.claims() - claims; got != 60 || a.owners() != owners {
		t.Errorf("%d claims, want 60; owned as %s", got, a.owners())
	}
	a.endAll(members...)
}

func TestUnusedReservationRunsOut(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		first, second := a.join(membership.Config{ID: "a", RestartWindow: window}, nil), a.join(membership.Config{ID: "b"}, nil)
		a.ownedAs(time.Second, "t/0:a-0 t/1:b-0")
		first.leave()
		time.Sleep(window - time.Millisecond)
		a.ownedAs(0, "t/1:b-0")
		a.ownedAs(time.Second, "t/0:b-0 t/1:b-0")
		a.endAll(second)
	})
}

// A consumer of Kafka 0.8 watches only the list of ids, so it must see a changed subscription as a new key.
func TestSuccessorWithAnotherSubscriptionCreatesItsKey(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		var created []int64
		for _, streams := range []int32{1, 1, 2} {
			m := a.join(membership.Config{ID: "a", RestartWindow: window, Subscription: membership.Subscription{Topics: map[string]int32{"t": streams}}}, nil)
			a.ownedAs(time.Second, "t/0:a-0")
			kv, _ := a.registration("a")
			created = append(created, kv.CreateRevision)
			m.leave()
		}
		if created[0] != created[1] || created[1] == created[2] {
			t.Errorf("the registrations were created at %v", created)
		}
		a.endAll()
	})
}

func TestNothingIsReservedAfterAnError(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		stop := a.runWork(func(context.Context, *membership.Ownership) error { return errCut }, func(c *membership.Config) { c.RestartWindow = window })
		time.Sleep(time.Second)
		if err := stop(); !errors.Is(err, errCut) {
			t.Error(err)
		}
	})
}

// spoiler fails the transaction that writes a reservation, before or after it has applied.
type spoiler struct {
	registry.Store
	applies bool
	err     error
	fired   func()
}

func (s spoiler) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if len(t.Then) == 0 || !strings.Contains(string(t.Then[0].Value), `"reserved"`) {
		return s.Store.Txn(ctx, t)
	}
	s.fired()
	if s.applies {
		_, _ = s.Store.Txn(ctx, t) // the test checks the keys
	}
	return registry.TxnResult{}, s.err
}

func TestFailedReservationLeavesNothing(t *testing.T) {
	for _, s := range []spoiler{{err: registry.ErrNoSpace}, {err: errCut, applies: true}} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("t", 1)
			s.Store, s.fired = a.st, a.fault("a failed reservation")
			m := a.join(membership.Config{Store: s, ID: "a", RestartWindow: window}, nil)
			a.ownedAs(time.Second, "t/0:a-0")
			m.leave()
			a.nothingLeft()
		})
	}
}

// The record of a member's offset store guards a migration. It must exist during the restart, and be the
// successor's before its first claim.
func TestStorageRecordOutlastsARestart(t *testing.T) {
	for _, successorFirst := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			a.topic("t", 1)
			id, storage := a.group.ID("a"), a.group.Storage("a")
			join := func(value string) *member {
				// Like the consumer, this writes nothing while another lease has the id.
				return a.join(membership.Config{ID: "a", RestartWindow: window, Prepare: func(ctx context.Context, lease registry.LeaseID) error {
					put := []registry.Op{registry.Put(storage, []byte(value), lease)}
					_, err := a.st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.Absent(id)}, Then: put,
						Else: []registry.Op{registry.Nested(registry.Txn{If: []registry.Cond{registry.HeldBy(id, lease)}, Then: put})}})
					return err
				}}, nil)
			}
			old := join("old")
			a.ownedAs(time.Second, "t/0:a-0")
			created := a.list(storage)[0].CreateRevision
			if !successorFirst {
				old.leave()
			}
			next := join("new")
			time.Sleep(time.Second)
			old.leave()
			time.Sleep(2 * window)
			kvs, owner := a.list(storage), a.list(a.group.Owners())[0]
			if len(kvs) != 1 || string(kvs[0].Value) != "new" || kvs[0].CreateRevision != created || kvs[0].ModRevision > owner.CreateRevision {
				t.Errorf("the record is %+v, first created at %d; the claim was at %d", kvs, created, owner.CreateRevision)
			}
			a.endAll(next)
		})
	}
}

func TestWaitingSuccessorLeavesItsPredecessorAlone(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		stop := a.runWork(func(context.Context, *membership.Ownership) error { return errCut }, retrying)
		time.Sleep(time.Minute)
		kv, _ := a.registration("a")
		next := a.join(membership.Config{ID: "a", RestartWindow: window}, nil)
		time.Sleep(2 * time.Minute)
		next.leave()
		if now, _ := a.registration("a"); now.ModRevision != kv.ModRevision || a.failingRecord("a") == "" {
			t.Errorf("the predecessor's keys have changed: %+v, %q", now, a.failingRecord("a"))
		}
		if !a.log.HasLine("level=WARN", "another process still has this member's id") {
			t.Errorf("no warning in:\n%s", &a.log)
		}
		a.must(stop())
	})
}

func TestPlaceSettingsAreChecked(t *testing.T) {
	for want, cfg := range map[string]membership.Config{
		"needs a fixed id": {RestartWindow: time.Second},
		"want 0 to 60s":    {ID: "a", RestartWindow: time.Minute + 1},
		"-1s":              {ID: "a", RestartWindow: -time.Second},
		"1024 bytes":       {Address: strings.Repeat("x", 1025)},
		"UTF-8":            {Address: "\xff"},
	} {
		cfg.Group, cfg.Subscription.Topics = "g", map[string]int32{"t": 1}
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestSuccessorThatStopsAtOnceKeepsThePlace(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 2)
		first, other := a.join(membership.Config{ID: "a", RestartWindow: window}, nil), a.join(membership.Config{ID: "b"}, nil)
		a.ownedAs(time.Second, "t/0:a-0 t/1:b-0")
		first.leave()
		// The successor has taken the reservation, but has not entered the group when it stops.
		slow := membership.Listener{Registered: func(string, registry.LeaseID) { time.Sleep(time.Second) }}
		next := a.join(membership.Config{ID: "a", RestartWindow: window, Listener: slow}, nil)
		time.Sleep(time.Second / 2)
		if _, rec := a.registration("a"); rec.Reserved != "" {
			t.Fatal("the successor has not taken the reservation")
		}
		next.leave()
		time.Sleep(window / 2)
		a.ownedAs(0, "t/1:b-0")
		a.endAll(other)
	})
}
