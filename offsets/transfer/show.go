package transfer

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Comparison is a group's offsets in both stores. Nil is none or unknown.
type Comparison struct {
	Group    string  `json:"group"`
	Revision int64   `json:"revision"` // of the registry, at which its part stood
	Members  int     `json:"members"`
	Phase    *string `json:"phase"` // of the migration; nil if there was none
	To       *string `json:"to"`    // where the migration goes; nil if it does not
	Rows     []Row   `json:"partitions"`
	// Differ is how many partitions both stores have with unlike offsets, or only one has.
	Differ int `json:"differ"`
	// How many partitions each store has an offset of.
	InRegistry int `json:"in_registry"`
	InTopic    int `json:"in_topic"`
	// TopicError, if set, says why all that concerns the topic is unknown.
	TopicError string `json:"topic_error,omitempty"`
	// GroupBase64 holds Group if that is not UTF-8, which JSON requires.
	GroupBase64 string `json:"group_base64,omitempty"`
	// Classic is set while the group has members of Kafka's group protocol. The topic counts then.
	Classic bool `json:"classic,omitempty"`
	// Consumer is set beside Classic if they form a consumer group (KIP-848).
	Consumer bool `json:"consumer,omitempty"`
	// Notes describe readers that never register, and their positions.
	Notes []string `json:"notes,omitempty"`
}

// Row is one partition.
type Row struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Broker    *int32 `json:"broker"`      // home; nil if the topic is gone and the registry has no offset
	Registry  *int64 `json:"in_registry"` // offset
	InTopic   *int64 `json:"in_topic"`    // offset
	// Difference is the offset in the topic less that in the registry.
	Difference *int64     `json:"difference"`
	Committed  *time.Time `json:"committed"` // to the topic
	Metadata   *string    `json:"metadata"`  // in the topic
	Owner      *string    `json:"owner"`
	// MetadataBase64 holds Metadata if that is not UTF-8.
	MetadataBase64 string `json:"metadata_base64,omitempty"`
	// Position is what ZooKeeper clients get in place of the group's offset, if it differs.
	Position *int64 `json:"position,omitempty"`
}

// Show compares both stores of a group. Records that cannot be read are left out and
// returned. A group without anything is ErrNotFound.
// If the topic cannot be read, the rest is returned with ErrIncomplete.
func (s Stores) Show(ctx context.Context, group string) (*Comparison, []error, error) {
	g, err := s.loadRegistry(ctx, group)
	if err != nil {
		return nil, nil, err
	}
	if err := g.tryTopic(ctx, s); err != nil {
		return nil, g.bad, err
	}
	c := &Comparison{Group: group, Revision: g.revision, Members: len(g.members), Rows: []Row{}, InRegistry: len(g.registry), InTopic: len(g.topic)}
	if m := g.migration; m != nil {
		c.Phase = &m.Phase
		if m.To != "" {
			c.To = &m.To
		}
	}
	for _, p := range g.partitions() {
		r := g.row(p)
		inOneStore := (r.Registry != nil) != (r.InTopic != nil)
		unequal := r.Difference != nil && *r.Difference != 0
		differs := inOneStore || unequal
		if differs && !g.hasCheckpoints(p.Topic) {
			c.Differ++
		}
		c.Rows = append(c.Rows, r)
	}
	c.Notes = g.unregisteredNotes()
	c.GroupBase64, c.Classic, c.Consumer = exactBytes(group), g.classic, g.consumer
	if g.topicErr != nil {
		c.TopicError, c.Differ = g.topicErr.Error(), 0
	}
	return c, g.bad, incomplete(g.topicErr)
}

// tryTopic reads the offsets in the topic, and fails only if the group is known to have nothing.
func (g *groupOffsets) tryTopic(ctx context.Context, s Stores) (err error) {
	if g.side, err = cutover.ReadGroup(ctx, s.Registry, s.Root, g.group); err != nil {
		return err
	}
	g.topicErr = g.readTopic(ctx, s)
	if g.topicErr == nil && g.empty() {
		return fmt.Errorf("group %s: %w%s", g.group, ErrNotFound, g.side.Absence())
	}
	if g.topicErr == nil {
		return g.readClassicMembers(ctx, s)
	}
	return nil
}

// incomplete wraps a cause, if there is one, in ErrIncomplete.
func incomplete(cause error) error {
	if cause == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrIncomplete, cause)
}

func (g *groupOffsets) row(p registry.Partition) Row {
	r := Row{Topic: p.Topic, Partition: p.Number, Registry: g.before(p).registry, InTopic: g.before(p).topic}
	r.Position = g.ownPosition(p)
	if p.Home != noHome {
		r.Broker = &p.Home
	}
	if o, ok := g.topic[p]; ok {
		r.Committed = o.At
		if o.Metadata != "" {
			r.Metadata, r.MetadataBase64 = &o.Metadata, exactBytes(o.Metadata)
		}
	}
	if r.Registry != nil && r.InTopic != nil {
		d := *r.InTopic - *r.Registry
		r.Difference = &d
	}
	if o, ok := g.owners[p]; ok {
		r.Owner = &o.Thread
	}
	return r
}

// pair is what the stores have of one partition.
type pair struct{ registry, topic *int64 }

func (g *groupOffsets) before(p registry.Partition) (b pair) {
	if pos, ok := g.registry[p]; ok {
		b.registry = &pos.Offset
	}
	if o, ok := g.topic[p]; ok {
		b.topic = &o.Offset
	}
	return b
}

// Lag is how far a group is behind, by store. Nothing is merged: during a migration
// both positions exist, and differ.
type Lag struct {
	Group    string   `json:"group"`
	Members  int      `json:"members"`
	Rows     []LagRow `json:"partitions"`
	Registry Total    `json:"in_registry"`
	InTopic  Total    `json:"in_topic"`
	Phase    string   `json:"phase,omitempty"` // of the migration, if there was one
	// TopicError, if set, says why all that concerns the topic is unknown.
	TopicError string `json:"topic_error,omitempty"`
	// GroupBase64 holds Group if that is not UTF-8, which JSON requires.
	GroupBase64 string `json:"group_base64,omitempty"`
	// Classic, Consumer and Notes are as in Comparison.
	Classic  bool     `json:"classic,omitempty"`
	Consumer bool     `json:"consumer,omitempty"`
	Notes    []string `json:"notes,omitempty"`
}

// LagRow is one partition.
type LagRow struct {
	Row
	LogStart    *int64 `json:"log_start"`
	LogEnd      *int64 `json:"log_end"`
	RegistryLag *int64 `json:"in_registry_lag"` // below 0: past the end
	TopicLag    *int64 `json:"in_topic_lag"`
}

// Total is the lag in one store over all partitions.
type Total struct {
	Committed int   `json:"committed"` // partitions with an offset; 0 is that the store has nothing of the group
	Lag       int64 `json:"lag"`       // of those whose lag is known and not below 0
	Unknown   int   `json:"unknown"`   // partitions without an offset, or whose log nobody tells of
	PastEnd   int   `json:"past_end"`  // partitions with an offset beyond the end of the log
}

func (t *Total) add(offset, lag *int64) {
	if offset != nil {
		t.Committed++
	}
	switch {
	case lag == nil:
		t.Unknown++
	case *lag < 0:
		t.PastEnd++
	default:
		t.Lag += *lag
	}
}

// Asker tells of logs; *groupapi.Client is one.
type Asker interface {
	Logs(ctx context.Context, partitions []registry.TopicPartition, time int64) map[registry.TopicPartition]int64
	TimedStarts(ctx context.Context, partitions []registry.TopicPartition, at time.Time) (map[registry.TopicPartition]groupapi.TimedStart, error)
	StableEnds(ctx context.Context, partitions []registry.TopicPartition) (map[registry.TopicPartition]int64, error)
	Ends(ctx context.Context, partitions []registry.TopicPartition, readers func(registry.TopicPartition) []int64, probes *groupapi.Probes) (groupapi.Ends, error)
}

// Lag compares both stores of a group with the logs. Records that cannot be read are
// left out and returned. logs may be nil. A group without anything is ErrNotFound.
// If the topic cannot be read, the rest is returned with ErrIncomplete.
func (s Stores) Lag(ctx context.Context, group string, logs Asker) (*Lag, []error, error) {
	g, err := s.loadRegistry(ctx, group)
	if err != nil {
		return nil, nil, err
	}
	if err := g.tryTopic(ctx, s); err != nil {
		return nil, g.bad, err
	}
	partitions := g.partitions()
	known := askLogs(ctx, logs, g.withLogs(partitions))
	ends := g.askEnds(ctx, logs, known)
	l := &Lag{Group: group, Members: len(g.members), Rows: []LagRow{}}
	for _, p := range partitions {
		r := LagRow{Row: g.row(p)}
		if start, ok := known.starts[onTopic(p)]; ok {
			r.LogStart = &start
		}
		if end, ok := ends.Offsets[onTopic(p)]; ok {
			r.LogEnd = &end
			r.RegistryLag, r.TopicLag = behind(ends, p, r.Registry), behind(ends, p, r.InTopic)
		}
		l.Registry.add(r.Registry, r.RegistryLag)
		l.InTopic.add(r.InTopic, r.TopicLag)
		l.Rows = append(l.Rows, r)
	}
	if g.migration != nil {
		l.Phase = g.migration.Phase
	}
	l.Notes = g.unregisteredNotes()
	l.GroupBase64, l.Classic, l.Consumer = exactBytes(group), g.classic, g.consumer
	if g.topicErr != nil {
		l.TopicError = g.topicErr.Error()
	}
	return l, g.bad, incomplete(g.topicErr)
}

func behind(ends groupapi.Ends, p registry.Partition, offset *int64) *int64 {
	if offset == nil {
		return nil
	}
	return new(ends.Lag(onTopic(p), *offset))
}

// withLogs are those of partitions whose topic is there and has a log.
func (g *groupOffsets) withLogs(partitions []registry.Partition) []registry.TopicPartition {
	var list []registry.TopicPartition
	for _, p := range partitions {
		if rec, ok := g.topics[p.Topic]; ok && !rec.NoLog {
			list = append(list, onTopic(p))
		}
	}
	return list
}

// extents are where logs start and end, as far as anybody tells.
type extents struct {
	starts, ends map[registry.TopicPartition]int64
}

// askLimit bounds each question about logs. It is longer than a groupapi.Client waits for a
// silent broker, so that the second question does not wait for it again.
const askLimit = 6 * time.Second

func askLogs(ctx context.Context, logs Asker, partitions []registry.TopicPartition) extents {
	if logs == nil || len(partitions) == 0 {
		return extents{}
	}
	ask := func(time int64) map[registry.TopicPartition]int64 {
		ctx, cancel := context.WithTimeout(ctx, askLimit)
		defer cancel()
		return logs.Logs(ctx, partitions, time)
	}
	return extents{ask(groupapi.Earliest), ask(groupapi.Latest)}
}
