package consumer

import (
	"maps"
	"sync"

	"github.com/google/uuid"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// topicRecords keeps the parsed records of the topics, which are too large to parse for each partition.
type topicRecords struct {
	mu     sync.Mutex
	byName map[string]*topicRecord
}

// A topicRecord is a topic's key with its parsed value. The value is zero if the key is missing or unreadable.
type topicRecord struct {
	kv registry.KV
	registry.TopicRecord
}

// topic returns a topic's record in the newest view.
func (d *driver) topic(name string) *topicRecord {
	kv, _ := d.view.Load().Get(membership.ViewTopics, d.c.cfg.Root.Topic(name))
	d.topics.mu.Lock()
	defer d.topics.mu.Unlock()
	t := d.topics.byName[name]
	if t == nil || t.kv.ModRevision != kv.ModRevision {
		t = &topicRecord{kv: kv}
		if _, rec, ok, _ := d.c.cfg.Root.ParseTopic(kv); ok { // the membership reports an unreadable record
			t.TopicRecord = rec
		}
		d.topics.byName[name] = t
	}
	return t
}

// keep forgets all topics but those of the group.
func (t *topicRecords) keep(incarnations map[string]int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.byName, func(name string, rec *topicRecord) bool { return incarnations[name] != rec.kv.CreateRevision })
}

func (o *delivery) topicID() uuid.UUID { return o.d.topic(o.Partition.Topic).ID() }
