package doctor

import (
	"errors"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// Tree is what stood in the registry at one revision.
type Tree struct {
	Root     registry.Root
	Revision int64
	Keys     []registry.KV
}

// treeOf gathers a View of root.Parts() and the ZooKeeper sessions.
func treeOf(root registry.Root, s registry.Snapshot) Tree {
	t := Tree{Root: root, Revision: s.Revision}
	for i := range len(root.Parts()) + 1 {
		t.Keys = append(t.Keys, s.Under(i)...)
	}
	return t
}

// model is a Tree read as records.
type model struct {
	root      registry.Root
	brokers   map[int32]brokerKey
	topics    map[string]*topicKeys
	groups    map[string]*keys.Group
	traces    map[string]kafkagroup.Traces // by group
	mirrored  map[string]int64             // as in keys.Topics
	deletions map[string]registry.KV
	sessions  map[registry.LeaseID]registry.KV // of ZooKeeper clients
	inKafka   bool                             // the daemons run with --kafka
	estate    cutover.Estate
	found     []Finding // what could not be read
}

type brokerKey struct {
	kv  registry.KV
	rec registry.BrokerRecord
}

type topicKeys struct {
	record *registry.KV // nil if there is none
	rec    *registry.TopicRecord
	config *registry.KV
	states map[int32]stateKey
	counts map[int32]registry.KV
	homes  map[int32]int32 // number -> home, by the record
}

type stateKey struct {
	kv  registry.KV
	rec *registry.PartitionState // nil if it cannot be read
}

func (m *model) topic(name string) *topicKeys {
	if m.topics[name] == nil {
		m.topics[name] = &topicKeys{states: map[int32]stateKey{}, counts: map[int32]registry.KV{}, homes: map[int32]int32{}}
	}
	return m.topics[name]
}

// read sorts the keys by what they are about, and notes those that nobody can read.
func (t Tree) read() *model {
	m := &model{root: t.Root, brokers: map[int32]brokerKey{}, topics: map[string]*topicKeys{},
		groups: map[string]*keys.Group{}, deletions: map[string]registry.KV{}, sessions: keys.FindZooKeeperSessions(t.Root, t.Keys),
		traces: map[string]kafkagroup.Traces{}, mirrored: map[string]int64{}}
	m.estate = cutover.In(t.Root).Parse(t.Keys)
	for i, kv := range t.Keys {
		p := t.Root.Locate(kv.Key)
		if p.Group != "" {
			traces := m.traces[p.Group]
			traces.Add(p.Kind, &t.Keys[i])
			m.traces[p.Group] = traces
		}
		switch {
		case p.Problem != nil:
			m.note(CodeUnreadableName, p, kv, p.Problem.Error())
		case p.Kind == registry.KindUnknown:
			m.note(CodeUnknownKey, p, kv, "Muster neither writes nor reads this key")
		case kv.Key == t.Root.Kafka():
			m.inKafka = true
			if _, err := registry.ParseKafka(kv); err != nil {
				m.unreadable(p, kv, err)
			}
		case kv.Key == daemons.RotationKey(t.Root):
			m.noteRotation(p, kv)
		case strings.HasPrefix(kv.Key, access.LaxerPrefix(t.Root)):
			m.noteLaxerDaemon(p, kv)
		case p.Kind == registry.KindClusterID:
			if len(kv.Value) == 0 {
				m.unreadable(p, kv, errors.New("the cluster id is empty"))
			}
		default:
			m.addKey(p, kv)
		}
		if kv.Lease != 0 && lasting(p.Kind) {
			f := m.note(CodeRecordUnderLease, p, kv, "bound to lease "+registry.LeaseText(kv.Lease))
			f.Repair = &Repair{Action: "write it again without a lease", txn: registry.Txn{
				If: []registry.Cond{unchanged(kv)}, Then: []registry.Op{registry.Put(kv.Key, kv.Value, 0)}}}
		}
	}
	return m
}

// lasting tells whether keys of the kind are to outlive whoever wrote them.
func lasting(k registry.Kind) bool {
	switch k {
	case registry.KindClusterID, registry.KindTopic, registry.KindState, registry.KindTopicConfig, registry.KindGroupConfig, registry.KindDeletion:
		return true
	}
	return k.Layout().Lifetime == registry.LifetimeLasting
}

func (m *model) addKey(p registry.Location, kv registry.KV) {
	var err error
	switch p.Kind {
	case registry.KindBroker:
		var rec registry.BrokerRecord
		if _, rec, err = m.root.ParseBroker(kv); err != nil {
			rec = registry.BrokerRecord{} // not the half that could be read
		}
		m.brokers[p.Broker] = brokerKey{kv, rec}
	case registry.KindTopic:
		var rec registry.TopicRecord
		t := m.topic(p.Topic)
		t.record = &kv
		if _, rec, _, err = m.root.ParseTopic(kv); err == nil {
			t.rec = &rec
			if rec.Kafka {
				m.mirrored[p.Topic] = kv.CreateRevision
			}
			for _, q := range rec.List(p.Topic) {
				t.homes[q.Number] = q.Home
			}
		}
	case registry.KindCount:
		if _, err = strconv.ParseUint(string(kv.Value), 10, 31); err == nil {
			m.topic(p.Topic).counts[p.Broker] = kv
		}
	case registry.KindState:
		var rec registry.PartitionState
		s := stateKey{kv: kv}
		if _, _, rec, _, err = m.root.ParsePartitionState(kv); err == nil {
			s.rec = &rec
		}
		m.topic(p.Topic).states[p.Partition.Number] = s
	case registry.KindTopicConfig:
		m.topic(p.Topic).config = &kv
		_, err = registry.ParseTopicConfig(kv)
	case registry.KindGroupConfig:
		_, err = registry.ParseGroupConfig(kv)
	case registry.KindDeletion:
		m.deletions[p.Topic] = kv
		_, _, err = m.root.ParseDeletion(kv)
	case registry.KindTarget:
		if _, err = rebalance.ReadTarget(kv); err == nil {
			err = m.addGroupKey(p, kv)
		}
	case registry.KindHistory:
		_, err = registry.ParseHistory(kv)
	case registry.KindEpoch:
		_, err = registry.ParseEpoch(kv)
	case registry.KindSince:
		_, err = registry.ParseSince(kv)
	case registry.KindForeign, registry.KindOpaque:
	default:
		err = m.addGroupKey(p, kv)
	}
	if err != nil {
		m.unreadable(p, kv, err)
	}
}

func (m *model) addGroupKey(p registry.Location, kv registry.KV) error {
	if m.groups[p.Group] == nil {
		m.groups[p.Group] = keys.Parse(m.root, p.Group, nil)
		m.groups[p.Group].Sessions = m.sessions
	}
	err := m.groups[p.Group].Add(p, kv)
	if p.Kind == registry.KindOwner && len(kv.Value) == 0 {
		return errors.New("the owner key names nobody")
	}
	if p.Kind == registry.KindOffset && keys.BelowZero(kv) != "" {
		return nil // a finding of its own
	}
	return err
}

func (m *model) note(c Code, p registry.Location, kv registry.KV, what string) *Finding {
	f := newFinding(c, p, what)
	f.lease = kv.Lease
	f.quiet = []span{{kv.Key, false}}
	m.found = append(m.found, f)
	return &m.found[len(m.found)-1]
}

func (m *model) unreadable(p registry.Location, kv registry.KV, err error) {
	m.note(CodeUnreadableRecord, p, kv, err.Error())
}

// deleted tells whether a topic has no record. One whose record cannot be read is
// there all the same, and one whose deletion is under way is not judged yet.
func (m *model) deleted(topic string) bool {
	if t := m.topics[topic]; t != nil && t.record != nil {
		return false
	}
	_, underWay := m.deletions[topic]
	return !underWay
}
