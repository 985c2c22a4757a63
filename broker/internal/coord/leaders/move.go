package leaders

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// A leader moves its partitions one at a time to the store that the topic's setting names. One
// compare-and-swap of the state decides which store counts, and neither is served until its
// result is known. It also compares the daemon's registration, so that it cannot land after a
// restarted daemon has read the state.

const (
	// The pause after a failed move doubles within these bounds.
	minMoveRetry, maxMoveRetry = 250 * time.Millisecond, 30 * time.Second
	// withheldTimeout bounds the part of a move for which groups wait, up to the switch.
	withheldTimeout = 30 * time.Second
)

// move is a partition that is to change its store.
type move struct {
	catalog.State
	topicID    uuid.UUID
	to         string
	log        partition.Partition
	registered registry.Cond
	discardLog func() error // set once a move to disk has written its log
}

func (l *Leaders) moveLoop(ctx context.Context) {
	clean := map[int32]bool{}
	retry := pause.Backoff{Min: minMoveRetry, Max: maxMoveRetry}
	for ctx.Err() == nil {
		failed := false
		misplaced, staying := l.surveyStores()
		note := func(p int32, err error) {
			failed = failed || err != nil
			l.noteAttempt(ctx, "changing the store of", p, err)
		}
		for _, p := range misplaced {
			delete(clean, p)
			note(p, l.move(ctx, p))
		}
		for _, s := range staying {
			if !clean[s.Partition] {
				err := l.discardCopy(ctx, s)
				clean[s.Partition] = err == nil
				note(s.Partition, err)
			}
		}
		if failed {
			retry.Wait(ctx)
			continue
		}
		retry.Reset()
		select {
		case <-ctx.Done():
		case <-l.wakeMoves:
		}
	}
}

// surveyStores returns the partitions that are served here but not from the wanted store, and
// those that the setting keeps on this disk.
func (l *Leaders) surveyStores() (misplaced []int32, staying []catalog.State) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	for _, s := range l.planner.view.States {
		if l.source(s) != nil {
			misplaced = append(misplaced, s.Partition)
		} else if l.planner.view.Store == registry.StoreDisk && l.disk[s.Partition] != nil && s.Value != nil {
			staying = append(staying, s)
		}
	}
	return misplaced, staying
}

// discardCopy removes the keys of a move to etcd that was called off.
func (l *Leaders) discardCopy(ctx context.Context, s catalog.State) error {
	ctx, cancel := context.WithTimeout(ctx, withheldTimeout)
	defer cancel()
	return l.writer.DiscardCopy(ctx, l.newLead(s.Partition, s.LeaderEpoch, s.Value, s.Revision))
}

// source returns the log to move, or nil. The caller holds l.mu.
func (l *Leaders) source(s catalog.State) partition.Partition {
	switch view, ld := &l.planner.view, l.leads[s.Partition]; {
	case l.leaving || view.TopicID == uuid.Nil || s.Leader != l.opts.BrokerID:
	case view.Store == registry.StoreEtcd && !s.InEtcd():
		return l.disk[s.Partition]
	case view.Store == registry.StoreDisk && s.InEtcd() && ld != nil && ld.log != nil && ld.Epoch == s.LeaderEpoch:
		return ld.log
	}
	return nil
}

// move moves a partition, if that is still wanted.
func (l *Leaders) move(ctx context.Context, p int32) (err error) {
	l.mu.RLock()
	view := l.planner.view
	s, _ := view.State(p)
	m := move{State: s, topicID: view.TopicID, to: view.Store, log: l.source(s)}
	l.mu.RUnlock()
	var registered bool
	m.registered, registered = l.registration(&view)
	if m.log == nil {
		return nil
	} else if !registered {
		return errors.New("the daemon is not registered")
	}
	began := time.Now()
	defer l.release(ctx, p)
	var revision int64
	if m.to == registry.StoreEtcd {
		revision, err = l.moveToEtcd(ctx, &m)
	} else {
		revision, err = l.moveToDisk(ctx, &m)
	}
	if err == nil {
		err = l.awaitSwitch(ctx, s, revision)
	}
	if m.discardLog != nil && (errors.Is(err, etcdlog.ErrDeposed) || refusal.Final(err)) { // after other errors the log may count
		return errors.Join(err, m.discardLog())
	}
	if err != nil {
		return err
	}
	l.moves.WithLabelValues(m.to).Inc()
	l.opts.Logger.Info("partition moved", "topic", l.opts.Topic, "partition", p, "store", m.to, "took", time.Since(began))
	return nil
}

// moveToEtcd copies a log while it is served, and then the rest. It returns the revision of the
// state after the switch.
func (l *Leaders) moveToEtcd(ctx context.Context, m *move) (int64, error) {
	epoch := max(m.LeaderEpoch, m.log.LeaderEpoch()) + 1
	before, err := m.EncodeOver(m.Value)
	if m.Value != nil {
		before = m.Value
	}
	after, errAfter := l.successor(m.State, l.opts.BrokerID, epoch, registry.StoreEtcd)
	if err := cmp.Or(err, errAfter); err != nil {
		return 0, err
	}
	c, err := l.writer.BeginCopy(ctx, l.newLead(m.Partition, m.LeaderEpoch, before, m.Revision), m.log)
	// The second pass copies what was written during the first, and leaves little for the last.
	for pass := 0; err == nil && pass < 2; pass++ {
		err = c.CatchUp(ctx)
	}
	if err != nil {
		return 0, err
	}
	l.withhold(ctx, m.Partition)
	l.mu.RLock()
	reopened := l.disk[m.Partition] != m.log
	l.mu.RUnlock()
	if reopened {
		return 0, errors.New("its log was opened again meanwhile")
	}
	limited, cancel := context.WithTimeout(ctx, withheldTimeout)
	defer cancel()
	if err := c.CatchUp(limited); err != nil {
		return 0, err
	}
	return c.Finish(ctx, after, m.registered)
}

// moveToDisk writes a partition to this daemon's disk. It returns the revision of the state
// after the switch.
func (l *Leaders) moveToDisk(ctx context.Context, m *move) (int64, error) {
	log := m.log.(*etcdlog.Log)
	after, err := l.successor(m.State, l.opts.BrokerID, m.LeaderEpoch+1, "")
	if err != nil {
		return 0, err
	}
	limited, cancel := context.WithTimeout(ctx, withheldTimeout)
	defer cancel()
	if err := l.becomeReplica(limited, m); err != nil {
		return 0, err
	}
	l.withhold(ctx, m.Partition)
	defer l.drop([]int32{m.Partition}) // after a failure it is taken and read anew
	batches, err := log.Export(limited)
	if err != nil {
		return 0, err
	}
	m.discardLog, err = l.opts.Import(l.opts.Topic, m.Partition, m.topicID, batches)
	if err != nil {
		return 0, err
	}
	return log.Switch(ctx, after, m.registered)
}

// becomeReplica names this daemon in the topic's record, which only counts on disk.
func (l *Leaders) becomeReplica(ctx context.Context, m *move) error {
	key, own := l.opts.Root.Topic(l.opts.Topic), []int32{l.opts.BrokerID}
	for {
		kv, _, err := registry.GetKey(ctx, l.opts.Store, key)
		if err != nil || kv == nil {
			return fmt.Errorf("read %s: %w", key, cmp.Or(err, registry.ErrNoTopic))
		}
		_, rec, _, err := l.opts.Root.ParseTopic(*kv)
		if replicas, exists := rec.Partitions[m.Partition]; err != nil || !exists || slices.Equal(replicas, own) {
			return err
		}
		if rec.Home == nil {
			rec.Home = map[int32]int32{}
		}
		rec.Home[m.Partition] = rec.Partition(l.opts.Topic, m.Partition).Home
		rec.Partitions[m.Partition] = own
		value, err := registry.Encode(rec)
		if err != nil {
			return err
		}
		t := registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, kv.ModRevision)}, Then: []registry.Op{registry.Put(key, value, 0)}}
		if _, err := l.opts.Store.Txn(ctx, t); err != nil {
			return fmt.Errorf("write %s: %w", key, err)
		}
	}
}

// withhold takes a partition from the coordinator until release.
func (l *Leaders) withhold(ctx context.Context, p int32) {
	l.drain(ctx, p)
	l.mu.Lock()
	l.withheld[p] = true
	l.mu.Unlock()
	l.hand()
}

// release ends withhold. A daemon that is stopping may not know which store counts.
func (l *Leaders) release(ctx context.Context, p int32) {
	l.mu.Lock()
	withheld := l.withheld[p]
	if withheld && ctx.Err() == nil {
		delete(l.withheld, p)
		l.beginHandover(p, false)
	}
	l.mu.Unlock()
	if withheld {
		l.hand()
		pause.Signal(l.wakeLeads)
	}
}

// awaitSwitch waits for the state of the given revision. It returns ErrDeposed if the partition
// is then in the same store as before.
func (l *Leaders) awaitSwitch(ctx context.Context, before catalog.State, revision int64) error {
	now, err := l.awaitState(ctx, before.Partition, revision)
	if err == nil && now.InEtcd() == before.InEtcd() {
		return etcdlog.ErrDeposed
	}
	return err
}

// awaitState returns a partition's state once the view has at least the given revision of it.
func (l *Leaders) awaitState(ctx context.Context, p int32, revision int64) (catalog.State, error) {
	for {
		l.mu.RLock()
		s, _ := l.planner.view.State(p)
		l.mu.RUnlock()
		if s.Revision >= revision || s.Value == nil {
			return s, nil
		}
		if !pause.Sleep(ctx, handoverPoll) {
			return s, ctx.Err()
		}
	}
}
