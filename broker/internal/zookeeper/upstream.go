package zookeeper

import (
	"maps"
	"slices"

	"github.com/muster-io/muster/registry"
)

// A topic in Kafka has no replicas in its record and no state keys, because every daemon serves
// all its partitions. The tools of 0.8 need both, so the tree names its own daemon as the only
// replica and the leader, as that daemon's answer to Metadata does.

// applyKafkaTopic takes a new or changed record of a topic in Kafka.
func (t *tree) applyKafkaTopic(path string, e registry.Event, record registry.TopicRecord, nowMs int64) {
	n := t.nodes[path]
	n.kv, n.lastSeenMs = e.KV, nowMs
	if n.gone {
		t.removeDerivedStates(path, e.ModRevision, nowMs)
		t.unlink(path, n, e.ModRevision, nowMs)
		return
	}
	replicas := []int32{t.self}
	for number := range record.Partitions {
		record.Partitions[number] = replicas
	}
	n.kv.Value, _ = registry.Encode(record) // cannot fail
	if n.linked {
		t.events = append(t.events, event{kind: dataChanged, path: path})
	}
	// A topic that was gone returns with its old key. A client that reconnects must still learn
	// that the list of topics has changed.
	t.link(path, n, e.ModRevision, nowMs)
	n.czxid = e.CreateRevision

	state, _ := registry.Encode(registry.InitialState(replicas)) // cannot fail
	topic := t.root.Locate(path).Topic
	for _, number := range slices.Sorted(maps.Keys(record.Partitions)) {
		key := t.root.PartitionState(topic, number)
		if s := t.node(key); !s.stored() {
			s.kv = registry.KV{Key: key, Value: state, CreateRevision: e.ModRevision, ModRevision: e.ModRevision, Version: 1}
			s.derived = true
			t.link(key, s, e.ModRevision, nowMs)
		}
	}
}

// removeDerivedStates removes the states that applyKafkaTopic has added below a topic.
func (t *tree) removeDerivedStates(path string, revision, nowMs int64) {
	partitions := t.nodes[path+"/partitions"]
	if partitions == nil {
		return
	}
	for _, partition := range partitions.children {
		if s := partition.children["state"]; s != nil && s.derived {
			key := s.kv.Key
			s.kv, s.derived = registry.KV{}, false
			t.prune(key, s, revision, nowMs)
		}
	}
}
