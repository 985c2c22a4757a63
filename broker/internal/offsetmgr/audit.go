package offsetmgr

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/etcdlog"
	"github.com/muster-io/muster/broker/internal/group"
	"github.com/muster-io/muster/broker/partition"
	"github.com/muster-io/muster/internal/coordkeys"
	"github.com/muster-io/muster/internal/pause"
)

const (
	// auditDelay lets the partitions that load together share an audit.
	auditDelay = 200 * time.Millisecond
	// maxLoadWait keeps one slow partition from delaying the audit of the others.
	maxLoadWait = 10 * time.Second
	// auditRetry is the delay after a failed audit.
	auditRetry = 2 * time.Second
)

// requestAudit has the protocol keys compared with the classic groups soon.
func (m *Manager) requestAudit() {
	select {
	case m.audits <- struct{}{}:
	default:
	}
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
	for ctx.Err() == nil && slices.ContainsFunc(m.ledPartitions(), m.runtime.Loading) {
		pause.Sleep(ctx, auditDelay/4)
	}
}

// restoreLastRecords appends a tombstone that deletes nothing to the logs on disk that end
// without a record.
func (m *Manager) restoreLastRecords() {
	for _, p := range m.ledPartitions() {
		if log, ok := m.logs.Load(p); ok && !m.inEtcd(p) && etcdlog.LacksLastRecord(log.(partition.Partition)) {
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
	for _, p := range m.ledPartitions() {
		keys[p] = map[string]bool{}
	}
	if len(keys) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, sweepTimeout)
	defer cancel()
	names, err := m.names.Claimed(ctx)
	if err != nil {
		return err
	}
	for _, name := range names {
		if p, err := m.localPartition(name); err == nil && keys[p] != nil {
			keys[p][name] = true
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
	return nil
}
