package membership

import (
	"context"
	"errors"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// pruneEvery is how many entries a member writes before it prunes the history. Each member
// starts counting at a different number, so many members that write few entries prune too.
const pruneEvery = 100

// note returns the function that adds an entry to each transaction of a claim or release.
func (m *Membership) note(action, reason string, causes []history.Cause, snapshot int64) registry.Note {
	strategy := m.strategy
	return func(keys []string) (string, []byte) {
		partitions := map[string][]string{}
		for _, key := range keys {
			p, err := m.group.ParsePartition(key)
			if err != nil {
				continue // impossible for a key that the member has built
			}
			partitions[p.Topic] = append(partitions[p.Topic], p.Name())
		}
		n := m.entries.Add(1)
		if (n+m.pruneFrom)%pruneEvery == 0 {
			m.pruneDue.Store(true)
		}
		op := history.Put(m.group, registry.HistoryRecord{Member: m.cfg.ID, Action: action, Partitions: partitions,
			Reason: reason, Causes: causes, Strategy: strategy, Snapshot: snapshot}, time.Now().UnixMilli(), n)
		return op.Key, op.Value
	}
}

// explainRelease returns the causes and the reason of a release, with the error that has stopped
// the Work, if any.
func (m *Membership) explainRelease(a rebalance.Release) ([]history.Cause, string) {
	if change := m.registration.YieldsFor(); change != "" {
		causes := history.Of(m.cfg.ID, change) // rebalance.Member takes this for a stop
		return causes, history.Reason(m.cfg.ID, causes)
	}
	if w, ok := m.work.(FallibleWork); ok {
		if failure := w.Failure(); failure != nil {
			causes := slices.Concat(a.Causes, failure)
			return causes, history.Reason(m.cfg.ID, causes)
		}
	}
	return a.Causes, a.Reason
}

// departure returns the write of the entry which says how this member's session ends. A group
// that has nothing to divide gets none, because the entry would keep it in existence. An empty how gives none either.
func (m *Membership) departure(how string) []registry.Op {
	idle := !m.hadTopics && m.entries.Load() == 0
	if how == "" || idle {
		return nil
	}
	// Counting would not do: this may be the only entry of every run of the member.
	if rand.N(pruneEvery) == 0 {
		m.pruneDue.Store(true)
	}
	return []registry.Op{history.Departure(m.group, m.cfg.ID, how, time.Now())}
}

// recordLoss writes the departure entry of a session that was lost, unless another process has
// the member's id by now. It fails only if another attempt may succeed.
func (m *Membership) recordLoss(ctx context.Context, lost *registry.Session, departure []registry.Op) error {
	if len(departure) == 0 {
		return nil
	}
	key := m.group.ID(m.cfg.ID)
	_, err := m.store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.HeldBy(key, lost.Lease())}, Then: departure,
		Else: []registry.Op{registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(key)}, Then: departure})}})
	if errors.Is(err, registry.ErrNoSpace) || errors.Is(err, registry.ErrPermission) {
		m.log.Debug("cannot write a history entry", "error", err)
		return nil
	}
	return err
}

// prune deletes old entries now and then.
func (m *Membership) prune(ctx context.Context) {
	if !m.pruneDue.Swap(false) {
		return
	}
	if err := history.Prune(ctx, m.store, m.group, 0); err != nil && m.ctx.Err() == nil {
		m.log.Debug("cannot prune the history; another member will", "error", err)
	}
}

// pruneStart is where a member begins to count.
func pruneStart(id string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(id))
	return h.Sum64() % pruneEvery
}
