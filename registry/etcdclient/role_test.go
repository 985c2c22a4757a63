package etcdclient

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry"
)

func openWithUser(t testing.TB, endpoint, user string, log *locked.Buffer) *Store {
	t.Helper()
	st, err := Open(t.Context(), Options{Endpoints: []string{endpoint}, User: user, Password: user, DialTimeout: longEnough,
		Logger: slog.New(slog.NewTextHandler(log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { st.Close() })
	return st
}

func TestOnlyALimitedRoleHasItsLeasesChecked(t *testing.T) {
	t.Parallel()
	secured := etcdtest.StartWithRole(t)
	for _, c := range []struct {
		name, endpoint, user string
		want                 bool
	}{
		{"a limited role", secured, "worker", true},
		{"root", secured, "root", false},
		{"no authentication", etcdtest.Start(t, nil), "worker", false},
	} {
		var log locked.Buffer
		store := openWithUser(t, c.endpoint, c.user, &log)
		st := registry.Measured(store, func(registry.Call) {})
		if got := registry.NeedsShortTxns(t.Context(), st, maxAdvisedKeys); got != c.want || log.Contains("role=") {
			t.Errorf("%s: checked = %v, want %v and no warning:\n%s", c.name, got, c.want, log.String())
		}
		for range 2 {
			registry.NeedsShortTxns(t.Context(), st, maxAdvisedKeys+1)
		}
		store.flushLog()
		warned := strings.Count(log.String(), "role=") == 1 && log.HasLine("WARN", "user=worker", "role=limited", "keys=1001")
		if warned != c.want {
			t.Errorf("%s: one warning = %v, want %v:\n%s", c.name, warned, c.want, log.String())
		}
	}
}

func TestFailureToReadTheRolesIsLoggedOnce(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	st := openWithUser(t, etcdtest.StartWithRole(t), "root", &log)
	st.callLimit = 0
	for range 2 {
		if !st.ChecksLeases(t.Context(), 1) {
			t.Error("unknown roles count as root")
		}
	}
	st.flushLog()
	if strings.Count(log.String(), "cannot read the roles") != 1 || !log.HasLine("WARN", "user=root", "error=") {
		t.Errorf("want one warning:\n%s", log.String())
	}
}

// BenchmarkClaimsWithARole measures one member's claim of many partitions, and the longest
// time for which another program's write waits meanwhile.
func BenchmarkClaimsWithARole(b *testing.B) {
	endpoint := etcdtest.StartWithRole(b)
	neighbour := openWithUser(b, endpoint, "root", &locked.Buffer{})
	for _, user := range []string{"root", "worker"} {
		st := openWithUser(b, endpoint, user, &locked.Buffer{})
		for _, partitions := range []int{1000, 3000} {
			b.Run(fmt.Sprint(user, "/", partitions), func(b *testing.B) {
				ctx, stop := context.WithCancel(b.Context())
				var longest time.Duration
				var writing sync.WaitGroup
				writing.Go(func() {
					for ctx.Err() == nil {
						began := time.Now()
						_, _ = neighbour.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put("/neighbour", nil, 0)}}) // only the time counts
						longest = max(longest, time.Since(began))
						time.Sleep(10 * time.Millisecond)
					}
				})
				for b.Loop() {
					claimAndLeave(b, st, partitions)
				}
				stop()
				writing.Wait()
				b.ReportMetric(float64(longest.Milliseconds()), "ms-longest-wait")
			})
		}
	}
}

func claimAndLeave(b *testing.B, st *Store, partitions int) {
	s, err := registry.OpenSession(b.Context(), st, registry.SessionOptions{TTL: registry.MaxTTL})
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close(b.Context())
	member, err := registry.Register(b.Context(), st, s, "/consumers/g/ids/a", []byte("a"))
	if err != nil {
		b.Fatal(err)
	}
	claims := make([]registry.OwnerClaim, partitions)
	for i := range claims {
		claims[i] = registry.OwnerClaim{Key: fmt.Sprint("/consumers/g/owners/t/1-", i), Value: []byte("a-0")}
	}
	if _, _, err := registry.Claim(b.Context(), st, s.Lease(), registry.Guard{Registration: member}, claims, nil); err != nil {
		b.Fatal(err)
	}
}
