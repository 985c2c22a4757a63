package groupregistry

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
	"github.com/muster-io/muster/registry/registrytest"
)

func TestClaimAndRelease(t *testing.T) {
	st := memory.New()
	w, _ := start(t, st, nil)
	for range 2 {
		must(t, <-call(w.Claim, "a/b"))
		wantClaimed(t, w, "a/b")
	}
	kv, _, err := registry.GetKey(t.Context(), st, root.Group("a/b").Protocol())
	must(t, err)
	if rec, err := registry.ParseProtocol(*kv); err != nil || rec != (registry.ProtocolRecord{Version: 1, Type: registry.ProtocolClassic}) {
		t.Errorf("record %+v, %v", rec, err)
	}
	for range 2 {
		must(t, <-call(release(w, false), "a/b"))
	}
	if keys := keysUnder(t, st, "/"); keys != nil {
		t.Errorf("left behind: %q", keys)
	}
}

func TestRefusalNamesMembers(t *testing.T) {
	st, g := memory.New(), root.Group("g")
	put(t, st, g.ID("m1"), g.ID("m2"), g.ID("m3"), g.ID("m4"))
	w, _ := start(t, st, nil)
	refused, other := call(w.Claim, "g"), call(w.Claim, "other")
	if err := <-refused; !errors.Is(err, kerr.InconsistentGroupProtocol) || !strings.Contains(err.Error(), "m1") || !strings.Contains(err.Error(), "and 1 more") {
		t.Errorf("got %v", err)
	}
	must(t, <-other)
	wantClaimed(t, w, "other")
}

func TestOnEachStore(t *testing.T) {
	for name, st := range map[string]registry.Store{"memory": memory.New(), "etcd": registrytest.Start(t)} {
		t.Run(name+"/long names", func(t *testing.T) { testLongNames(t, st) })
		t.Run(name+"/race", func(t *testing.T) { testRace(t, st) })
	}
}

// Full batches stay within etcd's limits on operations and bytes.
func testLongNames(t *testing.T, st registry.Store) {
	w, _ := start(t, st, nil)
	for _, op := range []func(string, func(error)){w.Claim, release(w, true)} {
		var results []<-chan error
		for i := range 300 {
			results = append(results, call(op, fmt.Sprint(i)))
		}
		for i := range 70 {
			results = append(results, call(op, fmt.Sprint(strings.Repeat("/", 1020), i)))
		}
		for _, result := range results {
			must(t, <-result)
		}
	}
	wantClaimed(t, w)
}

// Of a registration and a claim at the same time, exactly one succeeds.
func testRace(t *testing.T, st registry.Store) {
	w, _ := start(t, st, nil)
	s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: registry.MaxTTL})
	must(t, err)
	defer s.Close(t.Context())
	for i := range soak.Rounds(60, 3000) {
		name := fmt.Sprint("g", i)
		registered, claimed := make(chan error, 1), make(chan error, 1)
		racers := []func(){
			func() { claimed <- <-call(w.Claim, name) },
			func() {
				_, err := registry.Register(t.Context(), st, s, root.Group(name).ID("m"), nil)
				registered <- err
			},
		}
		go racers[i%2]()
		go racers[1-i%2]()
		claim, register := <-claimed, <-registered
		one := claim == nil && errors.Is(register, registry.ErrGroupProtocol) || register == nil && errors.Is(claim, kerr.InconsistentGroupProtocol)
		if keys := keysUnder(t, st, root.Group(name).Prefix()); !one || len(keys) != 1 {
			t.Fatalf("claim: %v; registration: %v; keys %q", claim, register, keys)
		}
	}
}

func TestGroupsShareTransactions(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { time.Sleep(time.Millisecond); return nil }})
		w, _ := start(t, st, nil)
		var results []<-chan error
		for i := range 5 * registry.MaxNested {
			results = append(results, call(w.Claim, fmt.Sprint(i)))
		}
		for _, result := range results {
			must(t, <-result)
		}
		if synctest.Wait(); st.txns.Load() > 6 || w.groups != nil {
			t.Errorf("%d transactions, %d groups in memory", st.txns.Load(), len(w.groups))
		}
	})
}

func TestLateClaimDoesNotFollowRelease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, _ := start(t, st, nil)
		st.delay.Store(new(registry.OpPut))
		if err := <-call(w.Claim, "g"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		must(t, <-call(release(w, false), "g"))
		st.deliver(t)
		wantClaimed(t, w)
	})
}

func TestLateReleaseSparesClaimAfterRestart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, stop := start(t, st, nil)
		must(t, <-call(w.Claim, "g"))
		st.delay.Store(new(registry.OpDelete))
		if err := <-call(release(w, false), "g"); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		stop()
		w, _ = start(t, st, nil)
		must(t, <-call(w.Claim, "g"))
		st.deliver(t)
		wantClaimed(t, w, "g")
	})
}

func TestLostReplies(t *testing.T) {
	errLost := errors.New("reply lost")
	for lost := 1; lost <= 3; lost++ {
		st, n := memory.New(), 0
		st.SetHooks(memory.Hooks{After: func(context.Context, string) error {
			if n++; n == lost {
				return errLost
			}
			return nil
		}})
		w, _ := start(t, st, nil)
		for _, op := range []func(string, func(error)){w.Claim, release(w, true)} {
			err := <-call(op, "g")
			if errors.Is(err, errLost) {
				err = <-call(op, "g")
			}
			must(t, err)
		}
		other, _ := start(t, st, nil) // does not know the fence's revision
		must(t, <-call(other.Claim, "other"))
		wantClaimed(t, w, "other")
	}
}

func TestReleaseWhileFull(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := newFaultyStore()
		w, _ := start(t, st, nil)
		must(t, <-call(w.Claim, "g"))
		st.delay.Store(new(registry.OpPut))
		call(w.Claim, "timed out")
		synctest.Wait()
		st.full.Store(true)
		claim, released := call(w.Claim, "new"), call(release(w, false), "g")
		if err := <-claim; !errors.Is(err, registry.ErrNoSpace) {
			t.Errorf("claim: %v", err)
		}
		must(t, <-released)
		wantClaimed(t, w)
	})
}

func TestRecordReplacesKey(t *testing.T) {
	st, g := newFaultyStore(), root.Group("g")
	w, _ := start(t, st, nil)
	must(t, <-call(release(w, true), "g")) // as after a refused claim
	wantKeys(t, st)
	for range 2 { // the record alone needs no Settle
		must(t, <-call(w.Claim, "g"))
		st.full.Store(true)
		if err := <-call(release(w, true), "g"); !errors.Is(err, registry.ErrNoSpace) {
			t.Fatalf("release while full: %v", err)
		}
		wantClaimed(t, w, "g")
		st.full.Store(false)
		must(t, <-call(release(w, true), "g"))
		wantKeys(t, st, g.Migration())
	}
	w.Forget("g")
	call(w.Claim, "g")
	must(t, <-call(release(w, true), "g"))
	wantKeys(t, st, g.Migration())
}

func TestForgetDeletesUnneededRecord(t *testing.T) {
	g, p := root.Group("g"), registry.Partition{Topic: "t", Home: 1}
	for key, want := range map[string][]string{
		g.Since():     nil,
		g.ID("m"):     {g.ID("m"), g.Migration()},
		g.Offset(p):   {g.Migration(), g.Offset(p)},
		g.Migration(): {g.Migration()}, // no longer the coordinator's
	} {
		bubble.Test(t, func(t *testing.T) {
			st := newFaultyStore()
			w, _ := start(t, st, nil)
			call(w.Claim, "g")
			must(t, <-call(release(w, true), "g"))
			put(t, st, key)
			st.full.Store(true)
			w.Forget("g")
			synctest.Wait()
			wantKeys(t, st, want...)
		})
	}
}

func TestSlowGroupDelaysOnlyItself(t *testing.T) {
	p, slow := registry.Partition{Topic: "t", Home: 1}, root.Group("slow")
	for _, key := range []string{slow.Offset(p), slow.Reset(p), slow.Migration()} {
		bubble.Test(t, func(t *testing.T) {
			st, answers := memory.New(), make(chan error)
			put(t, st, key, root.Group("quick").Offset(p))
			var calls []bool
			w, _ := start(t, st, func(_ context.Context, group string, releasing bool) error {
				if group != "slow" {
					return nil
				}
				calls = append(calls, releasing)
				return <-answers
			})
			results := []<-chan error{call(w.Claim, "slow"), call(release(w, false), "slow"), call(release(w, false), "slow")}
			must(t, <-call(w.Claim, "quick"))
			for i, answer := range []error{nil, errors.New("no coordinator"), nil} {
				if synctest.Wait(); len(results[i]) > 0 {
					t.Fatalf("operation %d did not wait for the offsets", i)
				}
				wantClaimed(t, w, "quick", "slow")
				answers <- answer
				if err := <-results[i]; !errors.Is(err, answer) {
					t.Fatalf("operation %d: %v, want %v", i, err, answer)
				}
			}
			if wantClaimed(t, w, "quick"); !slices.Equal(calls, []bool{false, true, true}) {
				t.Errorf("releasing: %v", calls)
			}
		})
	}
}

func TestOperationsEndWithoutRegistry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, began := newFaultyStore(), time.Now()
		st.hung.Store(true)
		w, stop := start(t, st, nil)
		var results []<-chan error
		for i := range 5000 {
			results = append(results, call(w.Claim, fmt.Sprint(i%500)))
		}
		time.Sleep(maxWait + 2*callTimeout)
		if slices.ContainsFunc(results, func(r <-chan error) bool { return len(r) == 0 }) {
			t.Errorf("claims still wait after %s", time.Since(began))
		}
		results = append(results, call(w.Claim, "g"), call(release(w, false), "g"))
		stop()
		for _, result := range append(results, call(w.Claim, "g")) {
			if err := <-result; err == nil || errors.Is(err, kerr.InconsistentGroupProtocol) {
				t.Fatalf("got %v", err)
			}
		}
	})
}

func TestClaimedReadsAllPages(t *testing.T) {
	st := memory.New()
	for i := range 3 * maxPage {
		put(t, st, root.Group("m").HistoryEntry(1, "protocol", uint64(i)))
	}
	put(t, st, root.Group("a").Protocol(), root.Group("m").ID("protocol"), root.Group("z").Protocol(), root.Groups()+"%zz/protocol")
	w, _ := start(t, st, nil)
	wantClaimed(t, w, "a", "z")
}
