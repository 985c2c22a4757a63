package alarms

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// fullStore has room after its third Reclaim.
type fullStore struct {
	mu       sync.Mutex
	health   etcdclient.Health
	began    time.Time
	reclaims []int // seconds after began
}

func (s *fullStore) Health(context.Context, registry.Root) (etcdclient.Health, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.health, nil
}

func (s *fullStore) Reclaim(context.Context) ([]etcdclient.Reclaimed, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.health.Size = 1 // another member may still be full
	if s.reclaims = append(s.reclaims, int(time.Since(s.began).Seconds())); len(s.reclaims) < 3 {
		return nil, etcdclient.ErrNoSpace
	}
	s.health.NoSpace = false
	return nil, nil
}

func TestReclaimOnlyAFullEmbeddedEtcd(t *testing.T) {
	leader, follower := func() bool { return true }, func() bool { return false }
	for name, c := range map[string]struct {
		size     int64
		corrupt  bool
		isLeader func() bool
		want     []int
	}{
		"leader":         {1000, false, leader, []int{1, 31, 91}},
		"follower":       {1000, false, follower, []int{121, 151, 211}},
		"external":       {1000, false, nil, nil},
		"raised by hand": {10, false, leader, nil},
		"corrupt":        {1000, true, leader, nil},
	} {
		bubble.Test(t, func(t *testing.T) {
			var log strings.Builder
			store := &fullStore{began: time.Now(), health: etcdclient.Health{NoSpace: true, Corrupt: c.corrupt, Size: c.size, Quota: 1000}}
			m := New("", prometheus.NewRegistry(), slog.New(slog.NewTextHandler(&log, nil)))
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			defer cancel()
			m.Run(ctx, store, c.isLeader)
			if !slices.Equal(store.reclaims, c.want) || (m.Err() == nil) != (c.want != nil) || strings.Count(log.String(), "registry rejects writes") != 1 {
				t.Errorf("%s: reclaimed at %v, want %v; error %v\n%s", name, store.reclaims, c.want, m.Err(), &log)
			}
		})
	}
}
