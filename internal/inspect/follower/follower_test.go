package follower

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// An expensive batch delays the next one, which then covers all changes in between.
// OnEvents is not delayed.
func TestPauseAfterExpensiveBatch(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, began := memory.New(), time.Now()
		claim := func(n int) {
			op := registry.Put(fmt.Sprintf("/consumers/g/owners/t/1-%d", n), []byte("a-0"), 0)
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
				t.Error(err)
			}
		}
		var updates []string
		var events []time.Duration
		note := func(u Update) {
			updates = append(updates, fmt.Sprintf("%s: %d claims until %s", time.Since(began), u.Claims, u.At.Sub(began)))
		}
		f, err := Open(t.Context(), st, Options{Group: "g", OnEvents: func(registry.Snapshot, []registry.Event) {
			events = append(events, time.Since(began))
		}}, note)
		if err != nil {
			t.Fatal(err)
		}
		for n, at := range []time.Duration{time.Second, 3 * time.Second, 4 * time.Second} {
			time.AfterFunc(at, func() { claim(n) })
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		f.Run(ctx, func(u Update) { note(u); time.Sleep(time.Second) })
		f.Close()
		if want := []string{"0s: 0 claims until 0s", "1s: 1 claims until 1s", "12s: 2 claims until 4s"}; !slices.Equal(updates, want) {
			t.Errorf("updates %q, want %q", updates, want)
		}
		if got, want := fmt.Sprint(events), "[1s 3s 4s]"; got != want {
			t.Errorf("events at %s, want %s", got, want)
		}
	})
}

// Otherwise `groups watch` would call a group empty after the line about its new member.
func TestEventsDoNotOvertakeAnUpdate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, claims := memory.New(), 0
		claim := func() {
			claims++
			op := registry.Put(fmt.Sprintf("/consumers/g/owners/t/1-%d", claims), []byte("a-0"), 0)
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
				t.Error(err)
			}
			synctest.Wait()
		}
		var told []string
		o := Options{Group: "g", OnEvents: func(registry.Snapshot, []registry.Event) { told = append(told, "event") }}
		f, err := Open(t.Context(), st, o, func(Update) {})
		if err != nil {
			t.Fatal(err)
		}
		claim()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		f.Run(ctx, func(Update) {
			if claims == 1 {
				claim()
			}
			told = append(told, "update")
		})
		f.Close()
		if want := []string{"event", "update", "event", "update"}; !slices.Equal(told, want) {
			t.Errorf("told %q, want %q", told, want)
		}
	})
}
