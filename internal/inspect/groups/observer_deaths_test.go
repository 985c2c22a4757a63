package groups_test

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// stageWithOwner has the member a, which claimed the only partition two days ago.
func stageWithOwner(t *testing.T) *stage {
	s := &stage{t, memory.New(), root.Group("g"), map[string]registry.LeaseID{}}
	s.put(root.Topic("t"), `{"version":1,"partitions":{"0":[1]},"no_log":true}`, 0)
	s.member("a", byRange, map[string]int32{"t": 1})
	claim := registry.HistoryRecord{Member: "a", Action: registry.ActionClaimed, Partitions: map[string][]string{"t": {"1-0"}}, Causes: history.Of("a", history.Joined)}
	s.write(registry.Put(s.paths.Owners()+"t/1-0", []byte("a-0"), s.leases["a"]), history.Put(s.paths, claim, time.Now().Add(-48*time.Hour).UnixMilli(), 1))
	return s
}

func (s *stage) write(ops ...registry.Op) {
	if _, err := s.st.Txn(s.t.Context(), registry.Txn{Then: ops}); err != nil {
		s.t.Fatal(err)
	}
}

// observeFor runs a daemon's Observer, and returns its troubles at the end.
func (s *stage) observeFor(d time.Duration, meanwhile func()) []groups.Report {
	ctx, stop := context.WithCancel(s.t.Context())
	o, stopped := groups.NewObserver(), make(chan struct{})
	go func() {
		defer close(stopped)
		o.Run(ctx, groups.ObserverOptions{Store: s.st, Root: root, RecordDeaths: true})
	}()
	defer func() { stop(); <-stopped }()
	time.Sleep(5 * time.Second)
	meanwhile()
	time.Sleep(d)
	return o.Latest().Status().Troubles
}

// lastHour returns the only entry of that period.
func (s *stage) lastHour() groups.Entry {
	s.t.Helper()
	list, _, err := groups.History(s.t.Context(), s.st, root, "g", groups.HistoryFilter{Since: time.Now().Add(-time.Hour)})
	if err != nil || len(list) != 1 || list[0].Action != groups.ActionEnded {
		s.t.Fatalf("the last hour has %+v, %v", list, err)
	}
	return list[0]
}

func TestARestartHidesNoDeadGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stageWithOwner(t)
		var died time.Time
		s.observeFor(time.Minute, func() { s.dies("a"); died = time.Now() })
		if e := s.lastHour(); e.Time == nil || e.AtLatest || e.Time.Sub(died).Abs() > time.Second {
			t.Errorf("%+v, want the death at %v", e, died)
		}
		found := s.observeFor(0, func() {})
		if len(found) != 1 || found[0].Kind != groups.TroubleMembersLost || found[0].Since.Sub(died).Abs() > time.Second {
			t.Errorf("after a restart, the troubles are %+v", found)
		}

		// The member was only frozen, and tells of the same end.
		s.write(history.Departure(s.paths, "a", history.LostSession, time.Now()))
		if e := s.lastHour(); *e.Reason != "a lost its session" || e.Time.Sub(died).Abs() > time.Second {
			t.Errorf("after the member's own entry: %+v", e)
		}
		time.Sleep(25 * time.Hour)
		if found := s.observeFor(time.Minute, func() {}); len(found) > 0 {
			t.Errorf("a restart makes an old death new: %+v", found)
		}
	})
}

func TestADeathThatNobodyHasSeenGetsBounds(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stageWithOwner(t)
		s.dies("a")
		if e := s.lastHour(); e.Time != nil || e.After == nil {
			t.Errorf("without a daemon: %+v", e)
		}
		if found := s.observeFor(time.Minute, func() {}); len(found) != 1 {
			t.Errorf("the troubles are %+v", found)
		}
		if e := s.lastHour(); e.Time == nil || !e.AtLatest {
			t.Errorf("after a daemon's start: %+v", e)
		}
	})
}

func TestKeysThatGoWithTheirTopicAreAMove(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stageWithOwner(t)
		s.observeFor(10*time.Second, func() { s.write(registry.Delete(root.Topic("t")), registry.Delete(s.paths.Owners()+"t/1-0")) })
		list, _, err := groups.History(t.Context(), s.st, root, "g", groups.HistoryFilter{})
		if err != nil {
			t.Fatal(err)
		}
		moves := groups.MovesOf(list)
		if last := moves[len(moves)-1]; len(list) != 2 || last.Cause != "topic t was deleted" || last.Time.IsZero() || len(last.Handovers) != 1 {
			t.Errorf("the entries are %+v, and the last move is %+v", list, last)
		}
	})
}

// fullStore refuses writes while full is set.
type fullStore struct {
	*memory.Store
	full atomic.Bool
}

func (s *fullStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.full.Load() && slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Kind == registry.OpPut }) {
		return registry.TxnResult{}, registry.ErrNoSpace
	}
	return s.Store.Txn(ctx, t)
}

func TestADeathThatCannotBeRecordedIsALastingFailure(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := stageWithOwner(t)
		st, failures := &fullStore{Store: s.st}, retrylog.NewTracker(slog.New(slog.DiscardHandler))
		st.full.Store(true)
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer stop()
		running.Go(func() {
			groups.NewObserver().Run(ctx, groups.ObserverOptions{Store: st, Root: root, RecordDeaths: true, Failures: failures})
		})
		s.dies("a")
		time.Sleep(10 * time.Minute)
		if list := failures.Lasting(time.Now()); len(list) != 1 || !errors.Is(list[0].Cause, registry.ErrNoSpace) || time.Since(list[0].Since) < 9*time.Minute {
			t.Errorf("the failures are %v", list)
		}
		st.full.Store(false)
		time.Sleep(time.Minute)
		if list := failures.Lasting(time.Now()); len(list) > 0 || s.lastHour().Time == nil {
			t.Errorf("with room, the failures are %v, and the entry is %+v", list, s.lastHour())
		}
	})
}

func TestAProblemOfAGroupReturnsAfterARestart(t *testing.T) {
	for name, c := range map[string]struct {
		kind    groups.TroubleKind
		breakIt func(*mill)
	}{
		"a stall":      {groups.TroubleStalled, func(*mill) {}},
		"no owner":     {groups.TroubleOwnerless, func(m *mill) { m.stage.write(registry.Delete(m.stage.paths.Owners() + "t/1-0")) }},
		"a death":      {groups.TroubleNoMembers, func(m *mill) { m.recordOwnership(registry.ActionClaimed, history.Joined); m.stage.dies("a") }},
		"a clean exit": {groups.TroubleNoMembers, func(m *mill) { m.recordOwnership(registry.ActionReleased, history.Left); m.stage.dies("a") }},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				m := newMill(t, 0, 5, queue{arrive: even(10), can: even(20)})
				m.run(30)
				m.change(0, func(q *queue) { q.stopped = true })
				c.breakIt(m)
				for _, when := range []string{"before", "after"} {
					m.run(150)
					if m.trouble(c.kind) == nil {
						t.Fatalf("%s a restart, the troubles are %+v", when, m.facts().Troubles)
					}
					m.stop()
					m.startObserver()
				}
			})
		})
	}
}

// recordOwnership writes the entry of the member a for the only partition.
func (m *mill) recordOwnership(action, event string) {
	rec := registry.HistoryRecord{Member: "a", Action: action, Partitions: map[string][]string{"t": {"1-0"}}, Causes: history.Of("a", event)}
	m.stage.write(history.Put(m.stage.paths, rec, time.Now().UnixMilli(), 1))
}
