package groups_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const registration = `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`

const brokerRecord = `{"version":1,"host":"localhost","port":1,"timestamp":"1"}`

func observe(t *testing.T, st registry.Store) *groups.Observer {
	return observeWith(t, groups.ObserverOptions{Store: st, Root: root})
}

func observeWith(t *testing.T, opts groups.ObserverOptions) *groups.Observer {
	o := groups.NewObserver()
	runObserver(t, o, opts)
	return o
}

func runObserver(t *testing.T, o *groups.Observer, opts groups.ObserverOptions) {
	var running sync.WaitGroup
	running.Go(func() { o.Run(t.Context(), opts) })
	t.Cleanup(running.Wait)
}

func remove(t *testing.T, st registry.Store, prefix string) {
	t.Helper()
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: prefix, Prefix: true}}}); err != nil {
		t.Fatal(err)
	}
}

func TestObserverAgreesWithDescribeAndSurvey(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(10, 500)) {
		bubble.Test(t, func(t *testing.T) {
			st, r := memory.New(), rand.New(rand.NewPCG(seed, 0))
			o := observe(t, st)
			for range 5 {
				for range 30 {
					changeSomething(t, st, r)
					time.Sleep(time.Duration(r.IntN(3)*r.IntN(800)) * time.Millisecond)
				}
				st.HoldWatches(false)
				time.Sleep(20 * time.Second)
				surveyed, _, err := groups.Survey(t.Context(), st, root, nil, nil)
				if latest := o.Latest(); err != nil || latest.Err != nil || len(latest.Groups) != len(surveyed) {
					t.Fatalf("seed %d: %v, %v; %d groups, want %d", seed, err, latest.Err, len(latest.Groups), len(surveyed))
				}
				for _, s := range surveyed {
					d, _, _ := groups.Describe(t.Context(), st, root, s.Facts.Group, nil, nil, groups.Elsewhere{})
					want, listed, got := timeless(d), timeless(s.Facts.Description), timeless(o.Current(t.Context(), d.Group)[0].Description)
					if got != want || listed != want {
						t.Fatalf("seed %d:\nobserved %s\n  listed %s\n    want %s", seed, got, listed, want)
					}
				}
			}
		})
	}
}

// The Observer reads a new group before it polls it, and the group may go in between.
func TestObserverForgetsAGroupThatNoPollHasSeen(t *testing.T) {
	for lifetime := 100 * time.Millisecond; lifetime < 2*time.Second; lifetime += 100 * time.Millisecond {
		bubble.Test(t, func(t *testing.T) {
			st := memory.New()
			o := observe(t, st)
			time.Sleep(3*time.Second + time.Millisecond) // just after a poll
			put(t, st, root.Group("g").Offset(registry.Partition{Topic: "t", Home: 1}), "1")
			time.Sleep(lifetime)
			remove(t, st, root.Group("g").Prefix())
			time.Sleep(20 * time.Second)
			if left := o.Latest().Groups; len(left) > 0 {
				t.Errorf("group %s is still listed; it existed for %s", left[0].Group, lifetime)
			}
		})
	}
}

// A followed group may have no keys at its first read.
func TestObserverFindsAGroupThatReturnsBeforeItsFirstPoll(t *testing.T) {
	for away := 100 * time.Millisecond; away < 2*time.Second; away += 100 * time.Millisecond {
		bubble.Test(t, func(t *testing.T) {
			st, key := memory.New(), root.Group("g").Offset(registry.Partition{Topic: "t", Home: 1})
			o := observe(t, st)
			time.Sleep(2200 * time.Millisecond)
			put(t, st, root.Group("other").ID("a"), registration) // the next read waits for a second
			time.Sleep(100 * time.Millisecond)
			put(t, st, key, "1")
			remove(t, st, key)
			time.Sleep(away)
			put(t, st, key, "2")
			time.Sleep(20 * time.Second)
			if n := len(o.Latest().Groups); n != 2 {
				t.Errorf("%d groups after %s without keys, want 2", n, away)
			}
		})
	}
}

// lateStore delays its answers, so that keys can change after they have been read.
type lateStore struct{ registry.Store }

func (s lateStore) Range(ctx context.Context, req registry.RangeRequest) (registry.RangeResult, error) {
	defer time.Sleep(150 * time.Millisecond)
	return s.Store.Range(ctx, req)
}

func (s lateStore) Txn(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
	defer time.Sleep(150 * time.Millisecond)
	return s.Store.Txn(ctx, txn)
}

// A commit may come between the read that finds no keys and the Observer's decision to drop the group.
func TestObserverFindsAGroupThatReturnsDuringARead(t *testing.T) {
	for _, lifetime := range []time.Duration{0, 5 * time.Second} {
		for away := 100 * time.Millisecond; away < 7*time.Second; away += 100 * time.Millisecond {
			bubble.Test(t, func(t *testing.T) {
				st, key := memory.New(), root.Group("g").Offset(registry.Partition{Topic: "t", Home: 1})
				o := observe(t, lateStore{st})
				time.Sleep(2200 * time.Millisecond)
				put(t, st, key, "1")
				time.Sleep(lifetime)
				remove(t, st, key)
				time.Sleep(away)
				put(t, st, key, "2")
				time.Sleep(20 * time.Second)
				if len(o.Latest().Groups) != 1 {
					t.Errorf("the group is missing after %s with a key and %s without", lifetime, away)
				}
			})
		}
	}
}

func timeless(d *groups.Description) string {
	copied := *d
	copied.Revision = 0
	text, _ := json.Marshal(copied)
	return string(text)
}

func changeSomething(t *testing.T, st *memory.Store, r *rand.Rand) {
	g, member := root.Group([]string{"a", "a b", "ab"}[r.IntN(3)]), fmt.Sprint("m", r.IntN(2))
	p := registry.Partition{Topic: "t", Home: 1, Number: r.Int32N(3)}
	switch r.IntN(14) {
	case 0:
		put(t, st, root.Topic("t"), []string{`{"version":1,"partitions":{"0":[1]}}`, `{"version":1,"partitions":{"0":[1],"1":[1]}}`}[r.IntN(2)])
	case 1:
		remove(t, st, root.Topic("t"))
	case 2:
		put(t, st, g.ID(member), registration)
	case 3:
		put(t, st, g.ID(member), `{"version":1,"subscription":{"t.*":1},"pattern":"white_list","timestamp":"1"}`)
	case 4:
		remove(t, st, g.ID(member))
	case 5:
		put(t, st, g.Owner(p), member+"-0")
	case 6:
		remove(t, st, g.Owner(p))
	case 7, 8:
		put(t, st, g.Offset(p), fmt.Sprint(r.IntN(100)))
	case 9:
		remove(t, st, g.Offsets())
	case 10:
		remove(t, st, g.Prefix())
	case 11:
		put(t, st, g.Migration(), `{"version":1,"phase":"`+[]string{"registry", "topic"}[r.IntN(2)]+`"}`)
	case 12:
		st.HoldWatches(r.IntN(2) == 0)
	case 13:
		st.Compact(st.Revision())
	}
}

func TestObserverTellsSubscribers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		put(t, st, root.Topic("t"), `{"version":1,"partitions":{"0":[1]}}`)
		put(t, st, root.Group("quiet").ID("a"), registration)
		put(t, st, root.Group("quiet").Owners()+"t/1-0", "a-0")
		put(t, st, root.Group("g").ID("a"), registration)
		put(t, st, root.Broker(1), brokerRecord)
		o := groups.NewObserver()
		o.AskInstead(churn.New(0))
		runObserver(t, o, groups.ObserverOptions{Store: st, Root: root})
		changed, cancel := o.Subscribe("g")
		defer cancel()
		within := func(limit time.Duration, what string, done func(*groups.Observation) bool) *groups.Observation {
			t.Helper()
			for deadline := time.After(limit); ; {
				select {
				case <-changed:
					if latest := o.Latest(); done(latest) {
						return latest
					}
				case <-deadline:
					t.Fatalf("%s: not within %s: %+v", what, limit, o.Latest())
				}
			}
		}
		first := within(time.Second, "the first list", func(l *groups.Observation) bool { return !l.At.IsZero() })
		if len(first.Groups) != 2 {
			t.Fatalf("want both groups: %+v", first.Groups)
		}
		within(12*time.Second, "the trouble", func(l *groups.Observation) bool { return len(l.Groups[0].Troubles) == 1 })
		put(t, st, root.Group("g").Owners()+"t/1-0", "a-0")
		second := within(100*time.Millisecond, "the claim", func(l *groups.Observation) bool { return l.Groups[0].Owned == 1 })
		if len(second.Groups[0].Troubles) > 0 || second.Groups[1] != first.Groups[1] {
			t.Errorf("want no trouble, and the same facts of the quiet group: %+v", second.Groups)
		}
		st.SetHooks(memory.Hooks{Before: func(ctx context.Context, _ string) error { <-ctx.Done(); return ctx.Err() }})
		silent := within(5*time.Second, "the outage", func(l *groups.Observation) bool { return l.Err != nil })
		if !errors.Is(silent.Err, context.DeadlineExceeded) || !slices.Equal(silent.Groups, second.Groups) {
			t.Errorf("want the old facts: %+v", silent)
		}
		st.SetHooks(memory.Hooks{})
		within(5*time.Second, "the recovery", func(l *groups.Observation) bool { return l.Err == nil && l.At.After(silent.At) })
	})
}

func TestObserverDatesADeathThatNobodyRecords(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, g := memory.New(), root.Group("g")
		put(t, st, root.Topic("t"), `{"version":1,"partitions":{"0":[1]}}`)
		o := observe(t, st)
		for range 2 { // the second death has the same cause
			put(t, st, g.ID("a"), registration)
			claim := `{"version":1,"timestamp":"1","member":"a","action":"claimed","partitions":{"t":["1-0"]},"reason":"a joined"}`
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(g.Owners()+"t/1-0", []byte("a-0"), 0),
				registry.Put(g.HistoryEntry(time.Now().UnixMilli(), "a", 1), []byte(claim), 0)}}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			remove(t, st, g.IDs())
			remove(t, st, g.Owners())
			died := time.Now()
			time.Sleep(time.Minute)
			put(t, st, g.Migration(), `{"version":1,"phase":"topic"}`) // so that it is read again
			time.Sleep(time.Minute)
			f := o.Latest().Groups[0]
			if m := f.LastMove; f.Moves[len(f.Moves)-1].Time != m.Time || m.Cause != "a died (its session ended)" || m.Time.Sub(died).Abs() > time.Second {
				t.Fatalf("%+v, want the death at %v", m, died)
			}
		}
	})
}

func TestIgnoredGroupHasNoTroubles(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		put(t, st, root.Topic("t"), `{"version":1,"partitions":{"0":[1]}}`)
		o := observeWith(t, groups.ObserverOptions{Store: st, Root: root, Ignore: regexp.MustCompile(`^nightly-`)})
		session, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer session.Close(t.Context())
		for _, name := range []string{"shop", "nightly-1"} { // their members claim nothing
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.Group(name).ID("a"), []byte(registration), session.Lease())}}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		s := o.Latest().Status()
		var troubled []string
		for _, r := range s.Troubles {
			if r.Group != nil {
				troubled = append(troubled, *r.Group)
			}
		}
		if !slices.Equal(slices.Compact(troubled), []string{"shop"}) || !slices.Contains(s.Unknown, "--ignore-groups hides any problems of group nightly-1") {
			t.Errorf("troubles %+v and unknown %q", s.Troubles, s.Unknown)
		}
	})
}

func TestObserverPrefersGroupsWithMembers(t *testing.T) {
	soak.Only(t, "observes the largest number of groups")
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		for i := range groups.MaxObserved + 10 {
			put(t, st, root.Group(fmt.Sprintf("g%05d", i)).Migration(), `{"version":1,"phase":"topic"}`)
		}
		o := observe(t, st)
		time.Sleep(time.Second)
		put(t, st, root.Group("zz").ID("a"), registration)
		remove(t, st, root.Group(fmt.Sprintf("g%05d", groups.MaxObserved+5)).Prefix())
		time.Sleep(30 * time.Second)
		if l := o.Latest(); len(l.Groups) != groups.MaxObserved || l.Omitted != 10 || l.Groups[0].Group != "zz" {
			t.Errorf("%d groups, %d omitted", len(l.Groups), l.Omitted)
		}
	})
}

func TestObserverLimitsPartitions(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("slow with the race detector")
	}
	bubble.Test(t, func(t *testing.T) {
		const size, fit = groups.MaxObservedPartitions / 10, 10
		st := memory.New()
		if _, err := registry.CreateTopic(t.Context(), st, root, registry.TopicSpec{Name: "t", Partitions: size, NoLog: true}, nil); err != nil {
			t.Fatal(err)
		}
		for i := range fit + 3 {
			put(t, st, root.Group(fmt.Sprint("g", i)).ID("a"), registration)
		}
		some, all := observe(t, st), observeWith(t, groups.ObserverOptions{Store: st, Root: root, AllOrNothing: true})
		time.Sleep(time.Minute)
		if l := some.Latest(); len(l.Groups) != fit || l.Omitted != 3 || !all.Latest().Outdated() || all.Latest().Groups != nil {
			t.Fatalf("%d groups, %d omitted; all or nothing: %+v", len(l.Groups), l.Omitted, all.Latest())
		}
		for _, f := range some.Latest().Groups[:4] {
			remove(t, st, root.Group(f.Group).Prefix())
		}
		time.Sleep(10 * time.Minute)
		for _, o := range []*groups.Observer{some, all} {
			if l := o.Latest(); len(l.Groups) != fit-1 || l.Omitted != 0 {
				t.Errorf("%d groups, %d omitted", len(l.Groups), l.Omitted)
			}
		}
	})
}
