package groups

import (
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// topicIndex is the topic records, parsed once for all groups. It is immutable.
type topicIndex struct {
	records []registry.KV // in byte order
	byName  map[string]indexedTopic
	exists  map[string]bool
	logs    kafkagroup.Topics
}

type indexedTopic struct {
	kv    registry.KV
	homes map[int32]int32 // nil if the record cannot be read
	noLog bool
}

// indexTopics indexes the records among kvs. It reuses those that old has, which may be nil.
func indexTopics(root registry.Root, kvs []registry.KV, old *topicIndex) *topicIndex {
	x := &topicIndex{byName: map[string]indexedTopic{}, exists: map[string]bool{}, logs: kafkagroup.Topics{}}
	for _, kv := range kvs {
		at := root.Locate(kv.Key)
		if at.Kind != registry.KindTopic || at.Problem != nil {
			continue
		}
		t := indexedTopic{kv: kv}
		if old != nil && old.byName[at.Topic].kv.ModRevision == kv.ModRevision {
			t = old.byName[at.Topic]
		} else if _, rec, ok, err := root.ParseTopic(kv); ok && err == nil {
			t.homes, t.noLog = map[int32]int32{}, rec.NoLog
			for _, p := range rec.List(at.Topic) {
				t.homes[p.Number] = p.Home
			}
		}
		x.records, x.byName[at.Topic], x.exists[at.Topic] = append(x.records, kv), t, true
		if t.homes != nil && !t.noLog {
			x.logs[at.Topic] = t.homes
		}
	}
	return x
}

// differences returns the topics that only one of x and y has, or that have changed.
func (x *topicIndex) differences(y *topicIndex) map[string]bool {
	changed := maps.Clone(x.exists)
	for name, t := range y.byName {
		if changed[name] = true; x.byName[name].kv.ModRevision == t.kv.ModRevision {
			delete(changed, name)
		}
	}
	return changed
}

// deletedIn returns the topics of x that y lacks, or has as a new topic of the same name.
func (x *topicIndex) deletedIn(y *topicIndex) map[string]bool {
	deleted := map[string]bool{}
	for name, t := range x.byName {
		if y.byName[name].kv.CreateRevision != t.kv.CreateRevision {
			deleted[name] = true
		}
	}
	return deleted
}

// usedBy returns the records that a Picture of the group needs.
func (x *topicIndex) usedBy(g *keys.Group) []registry.KV {
	names := map[string]bool{}
	for _, m := range g.Members {
		if m.Record.Pattern != registry.PatternStatic {
			return x.records
		}
		for topic := range m.Record.Subscription {
			names[topic] = true
		}
	}
	for _, o := range g.Owners {
		names[o.Partition.Topic] = true
	}
	var records []registry.KV
	for name := range names {
		if t, ok := x.byName[name]; ok {
			records = append(records, t.kv)
		}
	}
	slices.SortFunc(records, func(a, b registry.KV) int { return strings.Compare(a.Key, b.Key) })
	return records
}
