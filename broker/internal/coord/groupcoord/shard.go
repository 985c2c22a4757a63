package groupcoord

import (
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// shard is the state of one partition of __consumer_offsets: the offsets, the groups and the
// transactions. The table sees the records of groups too, because expiry depends on them. The groups
// see theirs only during a load; afterwards they have made each change before writing it.
type shard struct {
	*offsets.Table
	groups       *group.Machine
	transactions *txn.Machine
	pending      *txn.Offsets
	memory       *offsetMemory
	partition    int32
	lead         *registry.Cond  // holds while no other daemon has taken over; nil on disk
	ctx          context.Context // ends when the shard is out of use
	// taken is that of the host.Term, or zero if the partition had no offsets then.
	taken time.Time
	// uncopied has the committed offsets of transactions that the registry may lack, by producer id.
	uncopied map[int64][]txnrecord.Pending
}

// Load replays a record of the log.
func (t *shard) Load(offset int64, key, value []byte) error {
	t.Committed(offset + 1) // a load reads only committed records, so the table need keep no undo
	switch txnrecord.KeyType(key) {
	case txnrecord.KeyTransaction:
		return t.transactions.Load(key, value)
	case txnrecord.KeyPending:
		return t.pending.Apply(offset, key, value)
	}
	if err := t.Table.Load(offset, key, value); err != nil || !group.IsKey(key) {
		return err
	}
	return t.groups.Load(key, value)
}

// Apply implements coordinator.Machine.
func (t *shard) Apply(offset int64, key, value []byte) {
	switch txnrecord.KeyType(key) {
	case txnrecord.KeyTransaction:
		t.transactions.Apply(offset, key, value)
	case txnrecord.KeyPending:
		_ = t.pending.Apply(offset, key, value) // it has just encoded the record
	default:
		t.Table.Apply(offset, key, value)
	}
}

// Committed implements coordinator.Machine.
func (t *shard) Committed(offset int64) {
	t.Table.Committed(offset)
	t.pending.Committed(offset)
	t.transactions.Committed(offset)
	t.chargeOffsets()
}

// Revert implements coordinator.Machine.
func (t *shard) Revert(offset int64) {
	t.Table.Revert(offset)
	t.pending.Revert(offset)
	t.transactions.Revert(offset)
}

// Has reports whether a group has offsets, committed or pending.
func (t *shard) Has(name string) bool { return t.Table.Has(name) || t.pending.Has(name) }

// records converts the table's records for the runtime. The groups decide about group records.
func (t *shard) records(list []offsets.Record) []coordinator.Record {
	all := make([]coordinator.Record, 0, len(list))
	for _, r := range list {
		keep := true
		if group.IsKey(r.Key) {
			r.Value, keep = t.groups.Adopt(r.Key, r.Value)
		}
		if keep {
			all = append(all, coordinator.Record(r))
		}
	}
	return all
}

// exists reports whether a group has offsets or records of its own.
func (t *shard) exists(name string) bool {
	_, exists := t.groups.Summary(name)
	return exists || t.Has(name)
}

// active reports whether a group is in any state but Empty.
func (t *shard) active(name string) bool {
	g, _ := t.groups.Summary(name)
	return g.State != group.Empty
}

// formed reports whether members have formed a generation of a Kafka group.
func (t *shard) formed(name string) bool {
	g, _ := t.groups.Summary(name)
	return g.Generation > 0
}

// subscribed returns a function that reports whether a member may be reading a topic.
// foreign is true if the members are not consumers.
func (t *shard) subscribed(name string) (mayRead func(topic string) bool, foreign bool) {
	g, _ := t.groups.Summary(name)
	active, topics := g.State != group.Empty, t.groups.Subscriptions(name)
	return func(topic string) bool { return active && (topics == nil || topics[topic]) }, active && g.ProtocolType != group.ConsumerType
}

// members returns the members that decide about the expiry of a group's offsets, given those
// in the registry. Nothing expires during a transaction or a classic rebalance, or in a consumer-protocol group that had
// members after oldest. The table knows that time only of classic groups.
func (t *shard) members(name string, registered offsets.Members, oldest time.Time) offsets.Members {
	switch g, _ := t.groups.Summary(name); {
	case t.pending.Has(name):
		return offsets.Members{}
	case g.State == group.Stable || g.Kind == groupkind.Consumer && g.State != group.Empty:
		mayRead, _ := t.subscribed(name)
		return offsets.Members{Known: true, Some: true, Subscribed: mayRead}
	case g.State != group.Empty || g.Joining || g.Kind == groupkind.Consumer && g.Since.After(oldest):
		return offsets.Members{}
	}
	return registered
}

// predecessor is what the manager keeps of a partition's latest shard.
type predecessor struct {
	floors offsets.Legacy
	groups *group.Machine
	memory *offsetMemory

	freeTransactions func()
}

// backgroundFrom keeps small groups from waiting a heartbeat longer for their target.
const backgroundFrom = 50

// newShard returns an empty shard for a partition whose previous shard is out of use.
func (m *Manager) newShard(p int32) *shard {
	m.closeGroups(p)
	m.latestMu.Lock()
	defer m.latestMu.Unlock()
	term, topics := m.host.Term(p), clusterTopics{m.opts.Cluster}
	t := &shard{Table: offsets.NewTable(m.opts.MetadataMaxBytes), memory: m.newOffsetMemory(), partition: p, taken: term.Taken}
	env := group.Env{NewID: uuid.NewString, HasOffsets: t.Has, Memory: m.opts.GroupMemory,
		Settings: m.opts.GroupSettings, Topic: topics.byName, TopicName: topics.nameOf, TopicsVersion: topics.TopicsVersion, BackgroundFrom: backgroundFrom,
		MayMix: m.router.InDual, ShareSettings: m.opts.ShareSettings, Leaders: topics.leaders, DisconnectGrace: m.opts.DisconnectGrace}
	if term.Log != nil {
		env.MaxRecordBytes = term.Log.MaxBatchBytes
	}
	if term.InEtcd {
		env.Grace, t.memory.perOffset, t.lead = etcdlog.Freshness, keyBytes, &term.Holds
	}
	t.groups = group.New(m.opts.Groups, env)
	// Late commits can arrive on connections that outlive a table.
	t.Inherit(m.latest[p].floors)
	m.latest[p] = predecessor{t.Legacy(), t.groups, t.memory, m.openTransactions(t)}
	return t
}

// closeGroups frees the groups and offsets of a partition whose shard is out of use.
func (m *Manager) closeGroups(p int32) {
	m.latestMu.Lock()
	defer m.latestMu.Unlock()
	if old := m.latest[p]; old.groups != nil {
		old.groups.Close()
		old.memory.free()
		old.freeTransactions()
		m.backend.abandon(p)
		m.latest[p] = predecessor{floors: old.floors}
	}
}
