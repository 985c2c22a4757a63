//go:build linux

package deathwatch

import (
	"context"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/testkit/historytest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestRecordOfADeath(t *testing.T) {
	t.Parallel()
	group := registry.Root("").Group("g")
	for name, c := range map[string]struct {
		entries, want int
		returned      bool
	}{
		"it is added":              {entries: 1, want: 2},
		"the history is bounded":   {entries: history.Kept + 5, want: history.Kept},
		"the group has no history": {},
		"the id is in use again":   {entries: 1, want: 1, returned: true},
	} {
		t.Run(name, func(t *testing.T) {
			st := memory.New()
			put := func(op registry.Op) {
				_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}})
				must(t, err)
			}
			for i := range c.entries {
				put(history.Departure(group, "x", history.Left, time.UnixMilli(int64(i))))
			}
			if c.returned {
				put(registry.Put(key("a:1"), nil, 0))
			}
			s := newServer(ServerOptions{Store: st, call: patience})
			s.record([]Session{{Key: key("a:1")}}, time.UnixMilli(5000))
			list, _, err := historytest.Read(t.Context(), st, group)
			must(t, err)
			found := slices.ContainsFunc(list, func(e historytest.Entry) bool {
				return e.Member == "a:1" && e.Time == "5000" && e.Departure == history.DiedWatched
			})
			if len(list) != c.want || found != (c.entries > 0 && !c.returned) {
				t.Errorf("%d entries, want %d; the death is among them: %t", len(list), c.want, found)
			}
		})
	}
}

// stuckHistory is a store that does not answer for the history until free is closed.
type stuckHistory struct {
	registry.Store
	free chan struct{}
}

func (s stuckHistory) Range(context.Context, registry.RangeRequest) (registry.RangeResult, error) {
	<-s.free
	return registry.RangeResult{}, registry.ErrPermission
}

func TestRevocationDoesNotWaitForTheRecord(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	st := stuckHistory{f.st, make(chan struct{})}
	defer close(st.free)
	f.serve(func(o *ServerOptions) { o.Store = st })
	for _, id := range []string{"one", "two"} {
		c := f.child(t, id)
		c.says("watched by 1")
		c.signal(syscall.SIGKILL)
		f.gone(id + "0")
	}
}

// lateStore lets the first revocation and the first read of the history take effect, but
// loses their replies, as a stalled machine does.
type lateStore struct {
	registry.Store
	revoked, read atomic.Bool
}

func (s *lateStore) Revoke(ctx context.Context, id registry.LeaseID) error {
	err := s.Store.Revoke(ctx, id)
	if !s.revoked.Swap(true) {
		return context.DeadlineExceeded
	}
	return err
}

func (s *lateStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if !s.read.Swap(true) {
		return registry.RangeResult{}, context.DeadlineExceeded
	}
	return s.Store.Range(ctx, r)
}

func TestDeathIsRecordedDespiteLostReplies(t *testing.T) {
	t.Parallel()
	f, group := newFixture(t), registry.Root("").Group("g")
	_, err := f.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{history.Departure(group, "x", history.Left, time.UnixMilli(1))}})
	must(t, err)
	f.serve(func(o *ServerOptions) { o.Store = &lateStore{Store: f.st} })
	c := f.child(t, "one")
	c.says("watched by 1")
	c.signal(syscall.SIGKILL)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for r := range f.st.Watch(ctx, group.History(), 1) {
		for _, e := range r.Events {
			if rec, _ := registry.ParseHistory(e.KV); rec.Departure == history.DiedWatched {
				return
			}
		}
	}
	t.Error("the death is not in the history")
}
