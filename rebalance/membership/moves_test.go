package membership_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// moves returns the group's moves, and checks that walking them leads to the present owners.
func (a *arena) moves() []groups.GroupMove {
	a.t.Helper()
	history, bad, err := groups.History(a.t.Context(), a.st, a.root, "g", groups.HistoryFilter{})
	if err != nil || len(bad) > 0 {
		a.t.Fatal(err, bad)
	}
	moves, owners := groups.MovesOf(history), map[int32]string{}
	for _, m := range moves {
		for _, h := range m.Handovers {
			if h.Stopped != nil && h.Resumed != nil && h.Resumed.Before(*h.Stopped) || (h.To != "") != (h.Resumed != nil) {
				a.t.Errorf("%s: %+v", m.Cause, h)
			}
			for _, n := range h.Partitions {
				if owners[n] != h.From {
					a.t.Errorf("%s takes partition %d from %q, but %q has it", m.Cause, n, h.From, owners[n])
				}
				owners[n] = h.To
			}
		}
	}
	var walked []string
	for _, n := range slices.Sorted(maps.Keys(owners)) {
		if owners[n] != "" {
			walked = append(walked, fmt.Sprintf("t/%d:%s-0", n, owners[n]))
		}
	}
	if got := strings.Join(walked, " "); got != a.owners() {
		a.t.Errorf("the moves lead to %s, the owners are %s", got, a.owners())
	}
	return moves
}

// oneSession is a store that grants one lease, so that a member cannot join again.
type oneSession struct {
	registry.Store
	granted atomic.Bool
}

func (s *oneSession) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	if s.granted.Swap(true) {
		return registry.Lease{}, errDead
	}
	return s.Store.Grant(ctx, ttl)
}

var errDead = errors.New("the process is dead")

// mortalStore is the store of one process, which writes nothing after its death.
type mortalStore struct {
	registry.Store
	dead    atomic.Bool
	refused atomic.Bool // a transaction has come after the death
}

func (s *mortalStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.dead.Load() {
		s.refused.Store(true)
		return registry.TxnResult{}, errDead
	}
	return s.Store.Txn(ctx, t)
}

// expire ends a member's session, as if its process had died. Its goroutines
// still run, and would record the loss if they could reach the store.
func (m *member) expire() {
	kv, _, err := registry.GetKey(m.a.t.Context(), m.a.st, m.a.group.ID(m.ID()))
	m.a.must(err)
	m.store.dead.Store(true)
	m.a.st.Expire(kv.Lease)
}

// crash is expire, and ends the member's goroutines.
func (m *member) crash() {
	m.expire()
	m.cancel()
	<-m.done
}

func TestCrashedMemberRecordsNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.damaged = true
		a.topic("t", 1)
		m := a.join(membership.Config{Store: &oneSession{Store: a.st}, ID: "a"}, nil)
		a.ownedAs(time.Second, "t/0:a-0")
		m.expire()
		synctest.Wait() // the member notices the loss before it is stopped
		if !m.store.refused.Load() {
			t.Error("the member has not tried to reach the store")
		}
		m.cancel()
		<-m.done
		if moves := a.moves(); len(moves) != 2 || moves[1].Cause != "a "+history.Died {
			t.Errorf("moves = %+v, want a join and a death", moves)
		}
	})
}

// randomGroup starts and stops members at random, and returns the cause of each step.
func randomGroup(a *arena, r *rand.Rand, settle func()) (causes []string) {
	a.damaged = true
	a.topic("t", 7)
	strategy := []string{[]string{"range", "roundrobin", "sticky"}[r.IntN(3)]}
	running := map[string]*member{}
	a.t.Cleanup(func() {
		for _, m := range running {
			m.leave()
		}
	})
	for range 25 {
		id := []string{"a", "b", "c", strings.Repeat("long", 20) + ":1"}[r.IntN(4)]
		m, how := running[id], history.Joined
		delete(running, id)
		if m == nil {
			pause := time.Duration(r.IntN(20)) * time.Millisecond
			running[id] = a.join(membership.Config{Store: &oneSession{Store: a.st}, ID: id, Strategies: strategy},
				func(*membership.Ownership) bool { time.Sleep(pause); return true })
		} else if kv, _, _ := registry.GetKey(a.t.Context(), a.st, a.group.ID(id)); kv == nil || r.IntN(3) == 0 {
			m.leave()
			how = history.Left
		} else if m.crash(); r.IntN(2) == 0 {
			how = history.Died
		} else {
			time.Sleep(time.Duration(r.IntN(2)) * time.Millisecond) // before or after the takeover
			a.write(history.Departure(a.group, id, history.DiedWatched, time.Now()))
			how = history.DiedWatched
		}
		causes = append(causes, id+" "+how)
		settle()
	}
	return causes
}

func TestEachCauseIsOneMove(t *testing.T) {
	for _, seed := range soak.Seeds(t, 1, 212040502723165) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { testEachCauseIsOneMove(t, seed) })
	}
}

func testEachCauseIsOneMove(t *testing.T, seed uint64) {
	for i := range uint64(soak.Rounds(10, 1000)) {
		bubble.Test(t, func(t *testing.T) {
			a := newArena(t)
			want := randomGroup(a, rand.New(rand.NewPCG(uint64(seed), i)), func() { time.Sleep(time.Second); synctest.Wait() })
			var got []string
			for _, m := range a.moves() {
				got = append(got, m.Cause)
			}
			if !slices.Equal(got, want) {
				t.Fatalf("run %d: moves\n%s\nwant\n%s", i, strings.Join(got, "\n"), strings.Join(want, "\n"))
			}
		})
	}
}

func TestOverlappingMovesLeadToTheOwners(t *testing.T) {
	seed := soak.Seed(t)
	for i := range uint64(soak.Rounds(10, 1000)) {
		bubble.Test(t, func(t *testing.T) {
			a, r := newArena(t), rand.New(rand.NewPCG(uint64(seed), i))
			causes := randomGroup(a, r, func() { time.Sleep(time.Duration(1+r.IntN(15)) * time.Millisecond) })
			time.Sleep(time.Minute)
			synctest.Wait()
			a.moves()
			entries, _, err := groups.History(t.Context(), a.st, a.root, "g", groups.HistoryFilter{})
			a.must(err)
			for _, e := range entries {
				for _, c := range e.Causes {
					died := func(s string) bool { return strings.HasPrefix(s, c.Member+" died") }
					if history.IsDeath(c) && !slices.ContainsFunc(causes, died) {
						t.Errorf("run %d: %s %s, but it never did", i, c.Member, c.Event)
					}
				}
			}
		})
	}
}

// The record of a departure must not keep a group that never had a partition.
func TestLeavingWithoutATopicLeavesNoKey(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		m := a.join(membership.Config{ID: "c1"}, nil)
		time.Sleep(time.Second)
		m.leave()
		if left := a.list(a.group.Prefix()); len(left) > 0 {
			t.Errorf("%s is left behind", left[0].Key)
		}
	})
}

// fullStore refuses the transactions that write a departure.
type fullStore struct {
	registry.Store
	fired func()
}

func (s fullStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if slices.ContainsFunc(t.Then, func(op registry.Op) bool { return strings.Contains(string(op.Value), `"departure"`) }) {
		s.fired()
		return registry.TxnResult{}, registry.ErrNoSpace
	}
	return s.Store.Txn(ctx, t)
}

func TestLeavingNeedsNoSpace(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := newArena(t)
		a.topic("t", 1)
		m := a.join(membership.Config{Store: fullStore{a.st, a.fault("a full store")}, ID: "c1"}, nil)
		a.ownedAs(time.Second, "t/0:c1-0")
		m.leave()
		a.nothingLeft()
	})
}
