// Package catalog is a daemon's copy of the brokers and topics in the registry. It is
// a state machine without I/O.
package catalog

import (
	"fmt"
	"maps"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/registry"
)

// Catalog holds the brokers and topics of the registry. It is updated by events, so the
// cost of a change does not depend on the size of the cluster. It is not safe for
// concurrent use.
type Catalog struct {
	root      registry.Root
	brokers   map[int32]liveBroker
	topics    map[string]*topicEntry
	deletions map[string]uuid.UUID // deletion markers, with the topic id that they name or uuid.Nil
	closed    map[int32]ClosedLogs // by broker
	// kafka selects the topics of Kafka that the daemon serves. It is nil without --kafka.
	kafka func(topic string) bool
}

type liveBroker struct {
	api.Broker
	lease   registry.LeaseID
	created int64
}

// topicEntry holds the keys of one topic.
type topicEntry struct {
	// record is the last one that could be parsed. An unreadable record does not count as a
	// deletion.
	record     *registry.TopicRecord
	created    int64 // its create-revision
	unreadable bool
	missingID  bool // the stored record has no id; record.TopicID is the last one known
	states     map[int32]State
	config     map[string]string
}

// Prefixes returns the parts of the registry whose events a Catalog needs.
func Prefixes(root registry.Root) []string {
	return []string{root.Brokers(), root.Topics(), root.TopicConfigs(), root.DeletedTopics(), closedLogsPrefix(root)}
}

// New returns an empty catalog.
func New(root registry.Root) *Catalog {
	return &Catalog{root: root, brokers: map[int32]liveBroker{}, topics: map[string]*topicEntry{}, deletions: map[string]uuid.UUID{},
		closed: map[int32]ClosedLogs{}}
}

// ServeKafka makes the catalog show the mirrored topics that serves selects, and hide all topics with
// a log but the offsets topic. Call it before Apply.
func (c *Catalog) ServeKafka(serves func(topic string) bool) { c.kafka = serves }

// Change describes the effect of some events.
type Change struct {
	Brokers   bool            // the live brokers changed
	Topics    map[string]bool // topics whose record, state or settings changed
	Deletions map[string]bool // topics whose deletion marker changed
	Errors    []error         // records that could not be parsed
	// deleted has the ids of all markers in the events, even of those removed again.
	deleted map[uuid.UUID]bool
	// Dropped has the ids of the topics that were gone from Kafka, and whose records are now deleted
	// or replaced.
	Dropped map[string]uuid.UUID
}

// Apply updates the catalog with events, and returns what they changed.
func (c *Catalog) Apply(events []registry.Event) Change {
	ch := Change{Topics: map[string]bool{}, Deletions: map[string]bool{}, deleted: map[uuid.UUID]bool{}, Dropped: map[string]uuid.UUID{}}
	for i := range events {
		if err := c.applyEvent(&events[i], &ch); err != nil {
			ch.Errors = append(ch.Errors, err)
		}
	}
	return ch
}

func (c *Catalog) applyEvent(e *registry.Event, ch *Change) error {
	if strings.HasPrefix(e.Key, closedLogsPrefix(c.root)) {
		return c.applyClosedLogs(e, ch)
	}
	at := c.root.Locate(e.Key)
	if at.Problem != nil {
		if e.Deleted {
			return nil
		}
		return at.Problem
	}
	switch at.Kind {
	case registry.KindBroker:
		return c.applyBroker(at.Broker, e, ch)
	case registry.KindTopic:
		return c.applyRecord(at.Topic, e, ch)
	case registry.KindState:
		return c.applyState(at.Topic, at.Partition.Number, e, ch)
	case registry.KindTopicConfig:
		return c.applyConfig(at.Topic, e, ch)
	case registry.KindDeletion:
		return c.applyDeletion(at.Topic, e, ch)
	}
	return nil
}

func (c *Catalog) applyBroker(id int32, e *registry.Event, ch *Change) error {
	ch.Brokers = true
	if e.Deleted {
		delete(c.brokers, id)
		return nil
	}
	_, rec, err := c.root.ParseBroker(e.KV)
	if err != nil {
		return err
	}
	c.brokers[id] = liveBroker{Broker: api.Broker{ID: id, Host: rec.Host, Port: rec.Port, Listeners: rec.Listeners}, lease: e.Lease, created: e.CreateRevision}
	return nil
}

// entry marks a topic as changed and returns its entry, creating it if needed.
func (c *Catalog) entry(name string, ch *Change) *topicEntry {
	ch.Topics[name] = true
	t := c.topics[name]
	if t == nil {
		t = &topicEntry{states: map[int32]State{}}
		c.topics[name] = t
	}
	return t
}

func (c *Catalog) dropIfEmpty(name string) {
	if t := c.topics[name]; t.record == nil && !t.unreadable && len(t.states) == 0 && t.config == nil {
		delete(c.topics, name)
	}
}

func (c *Catalog) applyRecord(name string, e *registry.Event, ch *Change) error {
	t := c.entry(name, ch)
	defer c.dropIfEmpty(name)
	if t.record != nil && t.record.Gone != "" && (e.Deleted || e.CreateRevision != t.created) {
		ch.Dropped[name] = t.record.ID()
	}
	if e.Deleted {
		maps.DeleteFunc(t.states, func(_ int32, s State) bool { return s.Value == nil })
		*t = topicEntry{states: t.states, config: t.config}
		return nil
	}
	_, rec, _, err := c.root.ParseTopic(e.KV)
	t.unreadable = err != nil
	if err != nil {
		return err
	}
	t.missingID = rec.TopicID == ""
	if t.missingID && t.record != nil && t.created == e.CreateRevision {
		// Kafka 0.8.2's tools drop the id when they rewrite a record.
		rec.TopicID = t.record.TopicID
	}
	t.record, t.created = &rec, e.CreateRevision
	if rec.TopicID != "" && rec.ID() == uuid.Nil {
		return fmt.Errorf("topic record %s: %w: topic_id %q is not a UUID", e.Key, registry.ErrRecord, rec.TopicID)
	}
	return nil
}

func (c *Catalog) applyState(name string, n int32, e *registry.Event, ch *Change) error {
	t := c.entry(name, ch)
	defer c.dropIfEmpty(name)
	last, known := t.states[n]
	switch {
	case e.Deleted && last.InEtcd() && t.record != nil:
		// The initial state would begin an empty log. The next leader writes the key again.
		last.Leader, last.ISR, last.Value, last.Revision = -1, []int32{}, nil, 0
		t.states[n] = last
		return nil
	case e.Deleted:
		delete(t.states, n)
		return nil
	}
	_, _, state, _, err := c.root.ParsePartitionState(e.KV)
	if err == nil && last.InEtcd() && last.created == e.CreateRevision && !state.InEtcd() && !state.MovedToDisk {
		err = fmt.Errorf("state %s: %w: the partition is in etcd, and the field store is gone", e.Key, registry.ErrRecord)
	}
	if err == nil {
		t.states[n] = State{state, n, e.Value, e.ModRevision, e.CreateRevision}
	} else if known { // keep the last valid state
		last.Revision = e.ModRevision
		t.states[n] = last
	}
	return err
}

func (c *Catalog) applyConfig(name string, e *registry.Event, ch *Change) error {
	t := c.entry(name, ch)
	defer c.dropIfEmpty(name)
	if e.Deleted {
		t.config = nil
		return nil
	}
	rec, err := registry.ParseTopicConfig(e.KV)
	if err != nil {
		return err
	}
	t.config = rec.Config
	return nil
}

func (c *Catalog) applyDeletion(name string, e *registry.Event, ch *Change) error {
	_, rec, err := c.root.ParseDeletion(e.KV)
	if name == "" {
		return err
	}
	ch.Deletions[name] = true
	if e.Deleted {
		delete(c.deletions, name)
		return nil
	}
	c.deletions[name] = uuid.Nil
	if id, errID := uuid.Parse(rec.TopicID); err == nil && errID == nil {
		c.deletions[name], ch.deleted[id] = id, true
	}
	return err
}
