// Package daemons tells which daemons a cluster should have, and what waits for one that is down.
//
// A daemon's registration ends with its session. So that it is missed, each daemon also enrolls
// in a key without a lease, which stays until an operator removes it with Forget.
package daemons

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Prefix returns the prefix of the keys in which daemons enroll.
func Prefix(root registry.Root) string { return root.Key(registry.EnrollmentsPath) }

func key(root registry.Root, id int32) string { return Prefix(root) + strconv.Itoa(int(id)) }

// An Enrollment has the address that a daemon advertised at its last start.
type Enrollment struct {
	Version int32  `json:"version"`
	Host    string `json:"host"`
	Port    int32  `json:"port"`
	// ListenerHosts are the hosts other than Host that its listeners advertise, sorted.
	ListenerHosts []string `json:"listener_hosts,omitempty"`
	// Each daemon sets these three, because Muster 0.10 takes a daemon without them for one of an earlier release.
	// No release before 0.10 sets KnowsTopicMarks.
	KnowsEpochMarks bool `json:"knows_epoch_marks,omitempty"`
	KnowsTopicMarks bool `json:"knows_topic_marks,omitempty"`
	ConfirmsAccess  bool `json:"confirms_access,omitempty"`
	// ExternalEtcd means that the daemon embeds no etcd; see registry.MayEmbedEtcd.
	ExternalEtcd bool `json:"external_etcd,omitempty"`
}

// Enroll records that the daemon belongs to the cluster.
func Enroll(ctx context.Context, st registry.Store, root registry.Root, id int32, host string, port int32, listeners *registry.Listeners, externalEtcd bool) error {
	value, err := registry.Encode(Enrollment{
		Version:         1,
		Host:            host,
		Port:            port,
		ListenerHosts:   otherHosts(listeners, host),
		KnowsEpochMarks: true,
		KnowsTopicMarks: true,
		ConfirmsAccess:  true,
		ExternalEtcd:    externalEtcd,
	})
	if err == nil {
		_, err = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(key(root, id), value, 0)}})
	}
	if err != nil {
		return fmt.Errorf("enroll broker %d: %w", id, err)
	}
	return nil
}

// ReadEnrollment returns a daemon's enrollment. It is zero if the daemon has none that this user can read.
func ReadEnrollment(ctx context.Context, st registry.Store, root registry.Root, id int32) (e Enrollment, _ error) {
	kv, _, err := registry.GetKey(ctx, st, key(root, id))
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return e, fmt.Errorf("read the enrollment of daemon %d: %w", id, err)
	}
	if kv != nil {
		_ = json.Unmarshal(kv.Value, &e) // an unreadable one tells nothing
	}
	return e, nil
}

func otherHosts(listeners *registry.Listeners, host string) (hosts []string) {
	for _, l := range listeners.All() {
		if l.Host != host {
			hosts = append(hosts, l.Host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}

// Advertises reports whether the daemon tells clients that host, at any of its listeners.
func (e Enrollment) Advertises(host string) bool {
	return SameHost(e.Host, host) || slices.ContainsFunc(e.ListenerHosts, func(h string) bool { return SameHost(h, host) })
}

// SameHost compares two names as DNS does.
func SameHost(a, b string) bool {
	return strings.EqualFold(strings.TrimSuffix(a, "."), strings.TrimSuffix(b, "."))
}

// Prefixes returns the prefixes of the keys that Parse needs.
func Prefixes(root registry.Root) []string {
	return []string{root.Brokers(), root.Topics(), Prefix(root)}
}

// Needs reports whether Parse uses a key. It uses few of those below the topics.
func Needs(root registry.Root, key string) bool {
	at := root.Locate(key)
	return at.Kind == registry.KindBroker || at.Kind == registry.KindTopic || at.Kind == registry.KindState && at.Topic == registry.OffsetsTopic ||
		strings.HasPrefix(key, Prefix(root))
}

// A Map has the daemons of a cluster and their partitions. It is immutable.
type Map struct {
	Registered map[int32]registry.BrokerRecord
	// Expected has the daemons that are registered, have enrolled, or store partitions.
	Expected map[int32]Daemon
	Topics   *keys.Topics

	coordinators []int32 // the leader of each partition of the offsets topic that has groups
}

// A Daemon is one that the cluster should have.
type Daemon struct {
	Enrollment     // zero if the address is unknown
	Partitions int // on its disk
	Down       bool

	topics map[string]bool // of those partitions
}

// Read lists the keys and parses them.
func Read(ctx context.Context, st registry.Store, root registry.Root) (*Map, error) {
	var all []registry.KV
	var revision int64
	for _, prefix := range Prefixes(root) {
		kvs, at, err := registry.List(ctx, st, prefix, revision)
		if err != nil && (prefix != Prefix(root) || !errors.Is(err, registry.ErrPermission)) { // a role may cover only /brokers/
			return nil, fmt.Errorf("list the daemons: %w", err)
		}
		all, revision = append(all, kvs...), cmp.Or(revision, at)
	}
	return Parse(root, all, nil), nil
}

// Parse returns the Map of the keys, and skips those that it cannot read. It reuses the
// topics of old, which may be nil.
func Parse(root registry.Root, kvs []registry.KV, old *keys.Topics) *Map {
	m := &Map{Registered: map[int32]registry.BrokerRecord{}, Expected: map[int32]Daemon{}, Topics: keys.IndexTopics(root, kvs, old)}
	alive, states := map[int32]bool{}, map[int32]registry.PartitionState{}
	var withGroups int32
	for _, kv := range kvs {
		switch at := root.Locate(kv.Key); {
		case at.Problem != nil:
		case at.Kind == registry.KindBroker:
			alive[at.Broker] = true
			if _, rec, err := root.ParseBroker(kv); err == nil {
				m.Registered[at.Broker] = rec
			}
		case at.Kind == registry.KindState && at.Topic == registry.OffsetsTopic:
			if _, _, state, _, err := root.ParsePartitionState(kv); err == nil {
				states[at.Partition.Number] = state
			}
		case at.Kind == registry.KindTopic && at.Topic == registry.OffsetsTopic:
			_, rec, _, _ := root.ParseTopic(kv)
			withGroups = min(rec.GroupPartitions(), int32(len(rec.Partitions)))
		default:
			m.addEnrollment(root, kv)
		}
	}
	m.addPartitions(states, withGroups)
	for id, rec := range m.Registered {
		d := m.Expected[id]
		d.Version, d.Host, d.Port = 1, rec.Host, rec.Port
		d.ListenerHosts = otherHosts(rec.Listeners, rec.Host)
		m.Expected[id] = d
	}
	for id, d := range m.Expected {
		d.Down = !alive[id]
		m.Expected[id] = d
	}
	return m
}

func (m *Map) addEnrollment(root registry.Root, kv registry.KV) {
	id, err := strconv.ParseInt(strings.TrimPrefix(kv.Key, Prefix(root)), 10, 32)
	if err != nil || kv.Key != key(root, int32(id)) {
		return
	}
	var d Daemon
	_ = json.Unmarshal(kv.Value, &d.Enrollment) // the key alone says that the daemon is expected
	m.Expected[int32(id)] = d
}

// addPartitions counts the partitions on each disk. Those of the offsets topic may have moved, or be in etcd.
func (m *Map) addPartitions(states map[int32]registry.PartitionState, withGroups int32) {
	m.coordinators = make([]int32, withGroups)
	for topic, homes := range m.Topics.Logs {
		if m.Topics.InKafka(topic) {
			continue
		}
		for number, leader := range homes {
			state, known := states[number]
			ofOffsets := topic == registry.OffsetsTopic
			if ofOffsets && known {
				leader = state.Leader
			}
			if ofOffsets && number >= 0 && number < withGroups {
				m.coordinators[number] = leader
			}
			if leader >= 0 && !(ofOffsets && state.InEtcd()) {
				m.addPartition(leader, topic)
			}
		}
	}
}

func (m *Map) addPartition(id int32, topic string) {
	d := m.Expected[id]
	if d.topics == nil {
		d.topics = map[string]bool{}
	}
	d.topics[topic] = true
	d.Partitions++
	m.Expected[id] = d
}

// Coordinator returns the daemon that leads a group's partition of the offsets topic, or -1.
func (m *Map) Coordinator(group string) int32 {
	if len(m.coordinators) == 0 {
		return -1
	}
	return m.coordinators[offsets.PartitionOf(group, int32(len(m.coordinators)))]
}

// ErrUnknown says that no daemon has the id.
var ErrUnknown = errors.New("the cluster has no such broker")

// Forget removes the enrollment of a daemon that is down and stores no partitions.
func Forget(ctx context.Context, st registry.Store, root registry.Root, id int32) error {
	m, err := Read(ctx, st, root)
	if err != nil {
		return err
	}
	running := fmt.Errorf("daemon %d is running: stop it first", id)
	switch d, known := m.Expected[id]; {
	case !known:
		return fmt.Errorf("%w: %d", ErrUnknown, id)
	case !d.Down:
		return running
	case d.Partitions > 0:
		return fmt.Errorf("daemon %d stores %s, which no other daemon has: delete their topics first (%s), or start a daemon with that id",
			id, safetext.Count(d.Partitions, "partition"), safetext.List(slices.Sorted(maps.Keys(d.topics)), 10))
	}
	res, err := st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.Absent(root.Broker(id))},
		Then: []registry.Op{registry.Delete(key(root, id)), registry.Delete(root.OpenedLogs(id)), cutover.In(root).DeleteSource(id)}})
	if err != nil {
		return fmt.Errorf("forget broker %d: %w", id, err)
	}
	if !res.Succeeded {
		return running
	}
	return nil
}

// DescribeVersions says which of the daemons runs which version, or returns "" if all tell the same.
func DescribeVersions(live map[int32]registry.BrokerRecord) string {
	ids := map[string][]int32{}
	for _, id := range slices.Sorted(maps.Keys(live)) {
		version := cmp.Or(live[id].MusterVersion, "an earlier release")
		ids[version] = append(ids[version], id)
	}
	if len(ids) < 2 {
		return ""
	}
	var parts []string
	for _, version := range slices.Sorted(maps.Keys(ids)) {
		parts = append(parts, fmt.Sprintf("%.80s on daemon %s", version, safetext.Ranges(ids[version])))
	}
	return "the daemons' versions differ: " + strings.Join(parts, "; ")
}
