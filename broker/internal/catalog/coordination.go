package catalog

import (
	"cmp"
	"net"
	"slices"
	"strconv"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// State is the state of a partition, as the registry has it.
type State struct {
	registry.PartitionState
	Partition int32
	Value     []byte // encoded; nil if the key is missing
	Revision  int64  // of the key's last change; 0 if it is missing
	created   int64
}

// Daemon is a live broker that supports partitions in etcd.
type Daemon struct {
	ID      int32
	Address string
	Lease   registry.LeaseID
	Created int64 // revision of its registration
}

// Coordination is what a daemon must know to lead and move the partitions of a coordinator's
// topic. It is not changed once it has been returned.
type Coordination struct {
	TopicID uuid.UUID // zero if there is no such topic, or it has no id
	Created int64     // revision of the topic's record
	Store   string    // registry.SettingStore, or "" if it is not set
	States  []State   // sorted by partition
	Daemons []Daemon  // sorted by id
}

// Coordination returns the present state of a coordinator's topic.
func (c *Catalog) Coordination(name string) (v Coordination) {
	for id, b := range c.brokers {
		v.Daemons = append(v.Daemons, Daemon{id, net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))), b.lease, b.created})
	}
	slices.SortFunc(v.Daemons, func(a, b Daemon) int { return cmp.Compare(a.ID, b.ID) })
	t := c.topics[name]
	if t == nil || t.record == nil || t.record.NoLog {
		return v
	}
	v.TopicID, v.Created = t.record.ID(), t.created
	if store, source := (registry.TopicConfigs{Topic: name, Own: t.config}).Value(registry.SettingStore); source == registry.SourceTopic {
		v.Store = store
	}
	for n := range t.record.Partitions {
		v.States = append(v.States, t.state(n))
	}
	slices.SortFunc(v.States, func(a, b State) int { return cmp.Compare(a.Partition, b.Partition) })
	return v
}

// State returns the state of a partition.
func (v *Coordination) State(partition int32) (State, bool) {
	i, ok := slices.BinarySearchFunc(v.States, partition, func(s State, p int32) int { return cmp.Compare(s.Partition, p) })
	if !ok {
		return State{}, false
	}
	return v.States[i], true
}

// Daemon returns a live daemon.
func (v *Coordination) Daemon(id int32) (Daemon, bool) {
	i, ok := slices.BinarySearchFunc(v.Daemons, id, func(d Daemon, id int32) int { return cmp.Compare(d.ID, id) })
	if !ok {
		return Daemon{}, false
	}
	return v.Daemons[i], true
}

// AnyInEtcd reports whether some partition is stored in etcd.
func (v *Coordination) AnyInEtcd() bool { return slices.ContainsFunc(v.States, State.InEtcd) }

// state returns the state of a partition in the topic's record, or else its initial state.
func (t *topicEntry) state(n int32) State {
	if t.record.Kafka {
		return State{PartitionState: registry.PartitionState{Leader: -1, LeaderEpoch: -1}, Partition: n}
	}
	if s, ok := t.states[n]; ok {
		return s
	}
	return State{PartitionState: registry.InitialState(t.record.Partitions[n]), Partition: n}
}
