// Package alarms follows the alarms of the daemon's etcd, and makes room in an embedded
// etcd that has reached its quota.
package alarms

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

const (
	pollInterval = time.Second
	pollTimeout  = 5 * time.Second
	// reclaimTimeout allows for the defragmentation of several members of 8 GiB.
	reclaimTimeout = 15 * time.Minute
	// Defragmentation stalls a member, so the delay between attempts doubles within these
	// bounds.
	minBackoff, maxBackoff = 30 * time.Second, 30 * time.Minute
	// followerDelay gives the leader the first turn. A follower must act too, because its
	// database may be the only full one.
	followerDelay = 2 * time.Minute
)

// Store is the part of [etcdclient.Store] that a Monitor uses.
type Store interface {
	Health(context.Context, registry.Root) (etcdclient.Health, error)
	Reclaim(context.Context) ([]etcdclient.Reclaimed, error)
}

// Monitor holds etcd's last known health. It is safe for concurrent use.
type Monitor struct {
	root   registry.Root
	log    *slog.Logger
	health atomic.Pointer[etcdclient.Health]
}

// New returns a Monitor that knows of no alarm.
func New(root registry.Root, metrics prometheus.Registerer, log *slog.Logger) *Monitor {
	m := &Monitor{root: root, log: log}
	m.health.Store(&etcdclient.Health{})
	metric.BoolFunc(metrics, "registry_full", "1 while etcd has the alarm NOSPACE, else 0.", func() bool { return m.health.Load().NoSpace })
	metric.BoolFunc(metrics, "registry_corrupt", "1 while etcd has the alarm CORRUPT, else 0.", func() bool { return m.health.Load().Corrupt })
	metric.GaugeFunc(metrics, "registry_size_bytes", "Size of etcd's database; 0 if it is unknown.", func() int64 { return m.health.Load().Size })
	metric.GaugeFunc(metrics, "registry_quota_bytes", "Size at which etcd refuses writes; 0 if it is unknown.", func() int64 { return m.health.Load().Quota })
	return m
}

// Err returns the active alarm, or nil.
func (m *Monitor) Err() error { return m.health.Load().Err() }

// Quota returns the size at which etcd refuses writes, or 0 if that is unknown.
func (m *Monitor) Quota() int64 { return m.health.Load().Quota }

// NoLeader reports whether etcd's member had no leader at its last answer.
func (m *Monitor) NoLeader() bool { return m.health.Load().NoLeader }

// Run polls etcd until ctx ends. isLeader is nil for an external etcd, which Run never
// changes, because its history may belong to others.
func (m *Monitor) Run(ctx context.Context, store Store, isLeader func() bool) {
	var wg sync.WaitGroup
	defer wg.Wait()
	if isLeader != nil {
		wg.Go(func() {
			for pause.UntilTick(ctx, pollInterval) {
				// With a smaller database, the alarm is another member's or an operator's.
				if h := m.health.Load(); h.NoSpace && h.Size >= h.Quota/10*9 && h.Quota > 0 {
					m.reclaim(ctx, store, isLeader())
				}
			}
		})
	}
	for ok := true; ok; ok = pause.UntilTick(ctx, pollInterval) {
		m.poll(ctx, store)
	}
}

// poll updates the health and logs what has changed.
func (m *Monitor) poll(ctx context.Context, store Store) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	now, err := store.Health(ctx, m.root)
	if err != nil {
		return // the session and the view report a silent etcd
	}
	before := m.health.Load()
	switch {
	case now.NoSpace == before.NoSpace && now.Corrupt == before.Corrupt:
	case now.Err() != nil:
		m.log.Error("registry rejects writes", "error", now.Err())
	default:
		m.log.Info("registry accepts writes again")
	}
	for _, warning := range now.Warnings() {
		if !slices.Contains(before.Warnings(), warning) {
			m.log.Warn(warning)
		}
	}
	m.health.Store(&now)
}

// reclaim tries to make room until the alarm or ctx ends.
func (m *Monitor) reclaim(ctx context.Context, store Store, leader bool) {
	due, backoff := time.Now(), pause.Backoff{Min: minBackoff, Max: maxBackoff}
	if !leader {
		due = due.Add(followerDelay)
	}
	for ok := true; ok && m.health.Load().NoSpace; ok = pause.Sleep(ctx, pollInterval) {
		if time.Now().Before(due) || m.health.Load().Corrupt {
			continue
		}
		m.log.Warn("dropping the registry's history to make room")
		limited, cancel := context.WithTimeout(ctx, reclaimTimeout)
		_, err := store.Reclaim(limited)
		cancel()
		due = time.Now().Add(backoff.Next())
		if err != nil && ctx.Err() == nil {
			m.log.Error("cannot make room in the registry, trying again", "pause", backoff.Last(), "error", err)
		}
	}
}
