package keys

import "github.com/muster-io/muster/registry"

// Topics is the topic records, parsed once for all groups. It is immutable. The zero value
// has no topics.
type Topics struct {
	// Exists has the topics that have a record, even an unreadable one, and are not gone from Kafka.
	Exists map[string]bool
	// Logs has the home broker of each partition that has a log, by topic and number.
	Logs map[string]map[int32]int32
	// AnyInKafka reports that some topic is in Kafka.
	AnyInKafka bool
	// Mirrored has the revision that created the record of each topic in Kafka.
	Mirrored map[string]int64

	records []registry.KV // in byte order
	byName  map[string]indexedTopic
}

type indexedTopic struct {
	kv    registry.KV
	id    string
	homes map[int32]int32 // nil if the record cannot be read
	noLog bool
	kafka bool
	gone  bool
}

// IndexTopics indexes the topic records among kvs. It reuses those that old has, which may be nil.
func IndexTopics(root registry.Root, kvs []registry.KV, old *Topics) *Topics {
	x := &Topics{byName: map[string]indexedTopic{}, Exists: map[string]bool{}, Logs: map[string]map[int32]int32{},
		Mirrored: map[string]int64{}}
	for _, kv := range kvs {
		at := root.Locate(kv.Key)
		if at.Kind != registry.KindTopic || at.Problem != nil {
			continue
		}
		t := indexedTopic{kv: kv}
		if old != nil && old.byName[at.Topic].kv.ModRevision == kv.ModRevision {
			t = old.byName[at.Topic]
		} else if _, rec, ok, err := root.ParseTopic(kv); ok && err == nil {
			t.homes, t.noLog, t.kafka, t.gone = map[int32]int32{}, rec.NoLog, rec.Kafka, rec.Gone != ""
			t.id = rec.TopicID
			for _, p := range rec.List(at.Topic) {
				t.homes[p.Number] = p.Home
			}
		}
		x.records, x.byName[at.Topic] = append(x.records, kv), t
		x.AnyInKafka = x.AnyInKafka || t.kafka
		if t.gone {
			continue
		}
		x.Exists[at.Topic] = true
		if t.kafka {
			x.Mirrored[at.Topic] = kv.CreateRevision
		}
		if t.homes != nil && !t.noLog {
			x.Logs[at.Topic] = t.homes
		}
	}
	return x
}

// Home returns the home broker of a partition, with or without a log.
func (x *Topics) Home(topic string, number int32) (broker int32, exists bool) {
	broker, exists = x.byName[topic].homes[number]
	return broker, exists
}

// ID returns the id of a topic, or "" if it has none or does not exist.
func (x *Topics) ID(topic string) string { return x.byName[topic].id }

// NoLog reports whether the topic exists and has no log.
func (x *Topics) NoLog(topic string) bool { return x.byName[topic].noLog }

// InKafka reports whether the topic's records are in Kafka, or were until it was gone.
func (x *Topics) InKafka(topic string) bool { return x.byName[topic].kafka }

// Gone reports whether the topic has a record, but Kafka no longer has the topic.
func (x *Topics) Gone(topic string) bool { return x.byName[topic].gone }

// Differences returns the topics that only one of x and y has, or that have changed.
func (x *Topics) Differences(y *Topics) map[string]bool {
	changed := map[string]bool{}
	for name := range x.byName {
		changed[name] = true
	}
	for name, t := range y.byName {
		if x.byName[name].kv.ModRevision == t.kv.ModRevision {
			delete(changed, name)
		} else {
			changed[name] = true
		}
	}
	return changed
}

// DeletedIn returns the topics of x that y lacks, or has as a new topic of the same name.
func (x *Topics) DeletedIn(y *Topics) map[string]bool {
	deleted := map[string]bool{}
	for name, t := range x.byName {
		if y.byName[name].kv.CreateRevision != t.kv.CreateRevision {
			deleted[name] = true
		}
	}
	return deleted
}

// UsedBy returns the records of the topics that g subscribes to or owns, in byte order. It
// returns all records if a member has a filter.
func (x *Topics) UsedBy(g *Group) []registry.KV {
	names, filtered := g.namedTopics()
	if filtered {
		return x.records
	}
	return lookUp(names, func(name string) (registry.KV, bool) {
		t, ok := x.byName[name]
		return t.kv, ok
	})
}
