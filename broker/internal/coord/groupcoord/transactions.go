package groupcoord

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/offsets"
)

// Transactions connects the shards with the transaction coordinator.
type Transactions struct {
	Config txn.Config
	Memory *txn.Memory
	// Decided is txncoord.Coordinator.Decided. ctx ends when the shard is out of use.
	Decided func(ctx context.Context, p int32, t txn.Transaction)
}

// openTransactions gives a new shard its machines of transactions, and returns what frees them.
func (m *Manager) openTransactions(t *shard) (free func()) {
	o := &m.opts.Transactions
	account := &txn.Account{Memory: cmp.Or(o.Memory, &txn.Memory{}), PerRecord: t.memory.perOffset}
	ctx, cancel := context.WithCancel(m.ctx)
	t.ctx = ctx
	t.uncopied = map[int64][]txnrecord.Pending{}
	t.transactions = txn.New(o.Config, account, func(decided txn.Transaction) { o.Decided(ctx, t.partition, decided) })
	t.pending = txn.NewOffsets(account)
	return func() { cancel(); account.Close() }
}

// SubmitTransaction implements txncoord.Shards.
func (m *Manager) SubmitTransaction(p int32, op func(*txn.Machine, time.Time) coordinator.Result) *coordinator.Call {
	return m.runtime.Submit(p, func(t *shard, now time.Time) coordinator.Result { return op(t.transactions, now) })
}

// PostTransaction implements txncoord.Shards.
func (m *Manager) PostTransaction(p int32, op func(*txn.Machine, time.Time) coordinator.Result) {
	m.runtime.Post(p, func(t *shard, now time.Time) coordinator.Result { return op(t.transactions, now) })
}

// EndOffsets implements txncoord.Shards. A repeated marker waits for the records of the first, and
// makes the registry's copy if the wait of the first was cut short.
func (m *Manager) EndOffsets(p int32, marker partition.Marker) func(context.Context) error {
	var ended []txnrecord.Pending
	var more bool
	active := map[string]bool{}
	end := func(t *shard, now time.Time) coordinator.Result {
		var records []offsets.Record
		var piece []txnrecord.Pending
		records, piece, more = t.pending.End(marker, now)
		for i := range piece {
			name := piece[i].Of.Group
			if !marker.Commit && !t.Table.Has(name) {
				t.groups.Keep(name) // as in Kafka, it outlives its last offset
			}
		}
		if marker.Commit && len(piece) > 0 {
			t.uncopied[marker.ProducerID] = append(t.uncopied[marker.ProducerID], piece...)
		}
		ended = t.uncopied[marker.ProducerID]
		for i := range ended {
			active[ended[i].Of.Group] = t.active(ended[i].Of.Group)
		}
		return coordinator.Result{Records: t.records(records), Barrier: true}
	}
	call := m.runtime.Submit(p, end)
	return func(ctx context.Context) error {
		for {
			if err := call.Wait(ctx); err != nil {
				return err
			}
			if !more {
				break
			}
			call = m.runtime.Submit(p, end)
		}
		if len(ended) > 0 {
			m.runtime.Post(p, func(t *shard, _ time.Time) coordinator.Result {
				delete(t.uncopied, marker.ProducerID)
				return coordinator.Result{}
			})
			m.copyCommitted(ended, active)
		}
		return nil
	}
}

// copyWait bounds the time for which a marker waits for the registry. Its sender gives up after 5 s.
const copyWait = 4 * time.Second

// copyCommitted passes a transaction's offsets on to the registry. It goes on if the marker's sender
// leaves, because a repeated marker would not find them. active has the groups with Kafka members.
func (m *Manager) copyCommitted(list []txnrecord.Pending, active map[string]bool) {
	ctx, cancel := context.WithTimeout(m.ctx, copyWait)
	defer cancel()
	byGroup, topics := map[string][]api.OffsetCommit{}, m.opts.Cluster.Snapshot().Topics
	for _, c := range list {
		topic, _ := topics.Get(c.Of.Topic)
		if info, exists := topic.Partition(c.Of.Partition); exists && !c.Overtaken && c.Commit.For(topic.ID) {
			byGroup[c.Of.Group] = append(byGroup[c.Of.Group], api.OffsetCommit{Topic: topic.Name, Partition: info.Number, Home: info.Home, Offset: c.Commit.Offset})
		}
	}
	for name, commits := range byGroup {
		m.metrics.commits(active[name], len(commits), 0)
		if err := m.router.CopyCommitted(ctx, name, commits, active[name]); err != nil && m.ctx.Err() == nil && m.groupWarnings.Allow() {
			m.opts.Logger.Warn("the offsets of a transaction are in the topic, but not in the registry", "group", fmt.Sprintf("%.256s", name), "error", err)
		}
	}
}

// withPending completes the records of an accepted commit. In a transaction they become pending
// offsets. A client's plain commit overtakes those, but a copy from the registry says nothing newer.
func (c *topicCommit) withPending(t *shard, records []offsets.Record) ([]offsets.Record, error) {
	if v := c.req.Transaction; v != nil {
		return records, t.pending.Hold(records, *v)
	}
	if !t.pending.Has(c.req.Group) || c.req.Caller == api.CallerMigration {
		return records, nil
	}
	for i, p := range c.table.Partitions {
		if c.codes[i] == offsets.CodeNone && (!p.Expects || c.req.Caller == api.CallerTool) {
			records = t.pending.Overtake(records, offsets.Key{Group: c.req.Group, Topic: p.Topic, Partition: p.Partition})
		}
	}
	return records, nil
}

// markUnstable sets the error of the unstable partitions in a sorted list of all offsets, and adds
// those that have no offset yet.
func markUnstable(list []api.OffsetFetch, unstable []offsets.Key, topics api.TopicSet) []api.OffsetFetch {
	if len(unstable) == 0 {
		return list
	}
	order := func(a, b api.OffsetFetch) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}
	committed := len(list)
	for _, k := range unstable {
		topic, _ := topics.Get(k.Topic)
		f := api.OffsetFetch{Topic: k.Topic, TopicID: topic.ID, Partition: k.Partition, Offset: offsets.None, Epoch: -1, Err: kerr.UnstableOffsetCommit}
		if i, found := slices.BinarySearchFunc(list[:committed], f, order); found {
			list[i].Err = f.Err
		} else {
			list = append(list, f)
		}
	}
	slices.SortFunc(list, order)
	return list
}
