package groupcoord

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
)

const (
	// auditDelay lets the partitions that load together share an audit.
	auditDelay = 200 * time.Millisecond
	// maxLoadWait keeps one slow partition from delaying the audit of the others.
	maxLoadWait = 10 * time.Second
	// auditRetry is the delay after a failed audit.
	auditRetry = 2 * time.Second
	// tidyBatch is how many groups are tidied at a time. Joins wait behind them.
	tidyBatch = 1000
)

// requestAudit has the registry's keys compared with the Kafka groups soon.
func (m *Manager) requestAudit() {
	pause.Signal(m.audits)
}

// auditLoop runs the requested audits until ctx ends.
func (m *Manager) auditLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.audits:
		}
		m.awaitLoads(ctx)
		for delay := auditDelay; pause.Sleep(ctx, delay); delay = auditRetry {
			select {
			case <-m.audits: // this audit serves it
			default:
			}
			m.restoreLastRecords()
			err := cmp.Or(m.audit(ctx), m.purgeLoaded(ctx))
			if err == nil || ctx.Err() != nil {
				break
			}
			if delay == auditDelay {
				m.opts.Logger.Warn("cannot check the protocol keys of groups; retrying", "error", err)
			}
		}
	}
}

// awaitLoads waits until no partition is loading, because an audit of many groups would
// slow the loads down and then have to run again.
func (m *Manager) awaitLoads(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, maxLoadWait)
	defer cancel()
	for ctx.Err() == nil && slices.ContainsFunc(m.host.Led(), m.runtime.Loading) {
		pause.Sleep(ctx, auditDelay/4)
	}
}

// restoreLastRecords appends a tombstone that deletes nothing to the logs on disk that end
// without a record.
func (m *Manager) restoreLastRecords() {
	for _, p := range m.host.Led() {
		if term := m.host.Term(p); term.Log != nil && !term.InEtcd && etcdlog.LacksLastRecord(term.Log) {
			m.runtime.Post(p, func(*shard, time.Time) coordinator.Result {
				return coordinator.Result{Records: []coordinator.Record{{Key: coordkeys.Nothing()}}}
			})
		}
	}
}

// audit tells each group whether its key exists, unless it has both members and a key, and
// removes what deleted groups have left. It skips partitions that are loading, since each load
// requests another audit.
func (m *Manager) audit(ctx context.Context) error {
	keys := map[int32]map[string]bool{}
	for _, p := range m.host.Led() {
		keys[p] = map[string]bool{}
	}
	if len(keys) == 0 {
		return nil
	}
	found, err := m.names.Survey(ctx)
	if err != nil {
		return err
	}
	traced := map[int32][]string{}
	for _, g := range found {
		p, err := m.localPartition(g.Group)
		if err != nil || keys[p] == nil {
			continue
		}
		if g.Claimed {
			keys[p][g.Group] = true
		}
		if g.Mixed {
			m.standIns.Wake(g.Group)
		} else if g.Claimed && g.Migrated && m.opts.Roster != nil {
			m.opts.Roster.Start() // it reports requests to join
		}
		if g.Tidy {
			traced[p] = append(traced[p], g.Group)
		}
	}
	for p, hasKey := range keys {
		m.runtime.Post(p, func(t *shard, _ time.Time) coordinator.Result {
			check := func(name string) {
				if !t.active(name) || !hasKey[name] {
					m.post(t, func(now time.Time) group.Output { return t.groups.Audit(name, hasKey[name], now) })
				}
			}
			for name := range hasKey {
				check(name)
			}
			for g := range t.groups.All() {
				check(g.Name)
			}
			return coordinator.Result{Once: true}
		})
	}
	for p, names := range traced {
		for some := range slices.Chunk(names, tidyBatch) {
			if err := m.tidy(ctx, p, some); err != nil && !notLoaded(err) && ctx.Err() == nil && m.groupWarnings.Allow() {
				m.opts.Logger.Warn("the keys of deleted groups are left for the next check", "partition", p, "error", err)
			}
		}
	}
	return nil
}

// tidy removes the registry's keys of those groups that do not exist. A crash or a change of
// leader can come between a group's deletion and that of its keys.
func (m *Manager) tidy(ctx context.Context, p int32, names []string) error {
	// The barrier waits until the deletions are durable.
	err := m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		names = slices.DeleteFunc(slices.Clone(names), t.exists)
		return coordinator.Result{Barrier: len(names) > 0}
	}).Wait(ctx)
	if err != nil || len(names) == 0 {
		return err
	}
	results, started := make(chan error, len(names)), 0
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		for _, name := range names {
			if !t.exists(name) { // here, so that it is in order with the group's claims
				m.names.Tidy(name, func(err error) { results <- err })
				started++
			}
		}
		return coordinator.Result{Once: true}
	}).Wait(ctx)
	if err != nil {
		return err
	}
	for range started {
		select {
		case result := <-results:
			err = cmp.Or(err, result)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return err
}

// notLoaded reports whether err means that a partition is loading or has moved. Its next load
// requests an audit.
func notLoaded(err error) bool {
	return errors.Is(err, coordinator.ErrLoading) || errors.Is(err, coordinator.ErrNotCoordinator)
}
