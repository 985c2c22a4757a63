package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A topic gets a new id when it is created anew. But it also does, with its old log, after a tool from
// before Kafka 2.8 has dropped the id from its node in ZooKeeper (KAFKA-14190).

// evidence is what tells these cases apart.
type evidence struct {
	starts, ends map[registry.TopicPartition]int64
	// dated has the first record with a timestamp, and recent the first from after the old id was last seen.
	// Either is -1 for none. recent is nil if that time is unknown.
	dated, recent map[registry.TopicPartition]int64
	// inKafka has the offsets that Kafka has kept from Muster. It deletes them with a topic.
	inKafka []map[registry.TopicPartition]int64
}

// fits reports whether the log reaches all offsets.
func (e evidence) fits(offsets map[registry.TopicPartition]int64) bool {
	for p, offset := range offsets {
		if end, exists := e.ends[p]; !exists || offset > end {
			return false
		}
	}
	return true
}

// A fate is what becomes of a group's offsets. The text ends a sentence about them.
type fate string

const (
	kept    fate = "stay"
	deleted fate = "were deleted, because the log seems to be new"
	rewound fate = "were set to the log's start, because the log may be old or new"
)

func (e evidence) fateOf(offsets map[registry.TopicPartition]int64) fate {
	older, allNewer := false, e.recent != nil
	for p, end := range e.ends {
		recent, known := e.recent[p]
		dated, hasDate := e.dated[p]
		if e.starts[p] < end {
			predates := known && hasDate && dated >= 0 && dated != recent
			older = older || predates
			allNewer = allNewer && known && recent == e.starts[p]
		} else if end > 0 { // retention has emptied it
			allNewer = false
		}
	}
	switch {
	case !e.fits(offsets):
		return deleted
	case older || slices.ContainsFunc(e.inKafka, e.fits):
		return kept
	case allNewer:
		return deleted
	}
	return rewound
}

// settleOffsets decides about the offsets of a topic that has a successor, while its old record still hides it.
func (m *Mirror) settleOffsets(ctx context.Context, c change) error {
	root := m.opts.Root
	kvs, _, err := registry.List(ctx, m.opts.Store, root.Groups(), 0)
	if err != nil {
		return fmt.Errorf("list the offsets of topic %s: %w", c.name, err)
	}
	byGroup := map[string]map[registry.TopicPartition]int64{}
	for _, kv := range kvs {
		if at := root.Locate(kv.Key); at.Kind == registry.KindOffset && at.Topic == c.name {
			if byGroup[at.Group] == nil {
				byGroup[at.Group] = map[registry.TopicPartition]int64{}
			}
			if offset, err := registry.ParseOffset(kv); err == nil {
				byGroup[at.Group][registry.TopicPartition{Topic: c.name, Number: at.Partition.Number}] = offset
			}
		}
	}
	if len(byGroup) == 0 {
		return nil
	}
	e, err := m.gatherEvidence(ctx, c, slices.Collect(maps.Keys(byGroup)))
	if err != nil {
		return err
	}
	counts := map[fate]int{}
	for group, offsets := range byGroup {
		f := e.fateOf(offsets)
		counts[f]++
		for part := range slices.Chunk(m.planAside(c, group, offsets, f, e.starts), registry.MaxNested) {
			stillOld := []registry.Cond{registry.ModifiedAt(root.Topic(c.name), c.before.revision)}
			if _, err := m.opts.Store.Txn(ctx, registry.Txn{If: stillOld, Then: part}); err != nil {
				return fmt.Errorf("set the offsets of topic %s aside: %w", c.name, err)
			}
		}
	}
	m.opts.Logger.Warn("topic has a new id in Kafka; muster status names the groups whose offsets were set aside", "topic", c.name,
		"kept", counts[kept], "rewound", counts[rewound], "deleted", counts[deleted])
	return nil
}

// planAside saves a group's offsets before it changes them. A repeated attempt does not save its own changes.
func (m *Mirror) planAside(c change, group string, offsets map[registry.TopicPartition]int64, f fate, starts map[registry.TopicPartition]int64) (ops []registry.Op) {
	if f == kept {
		return nil
	}
	paths := m.opts.Root.Group(group)
	var lines []string
	for p, offset := range offsets {
		lines = append(lines, fmt.Sprintf("%s%d:%d\n", registry.Root("").Group(group).TopicOffsets(p.Topic), p.Number, offset))
		ops = append(ops, registry.Put(paths.Offset(registry.Partition{Topic: p.Topic, Number: p.Number}), registry.FormatOffset(starts[p]), 0))
	}
	if f == deleted {
		ops = []registry.Op{{Kind: registry.OpDelete, Key: paths.TopicOffsets(c.name), Prefix: true}}
	}
	ops = append(ops, registry.Op{Kind: registry.OpDelete, Key: paths.TopicEpochs(c.name), Prefix: true})
	slices.Sort(lines)
	value := fmt.Sprintf("# topic %s has a new id, and the offsets of group %s %s\n%s", c.name, safetext.Name(group), f, strings.Join(lines, ""))
	key := cutover.In(m.opts.Root).Aside(c.name, group)
	older := registry.Cond{Key: key, Field: registry.FieldModRevision, Relation: registry.Less, Number: c.before.revision}
	// Without its owner, no late commit can bring an offset back.
	return append([]registry.Op{{Kind: registry.OpDelete, Key: paths.TopicOwners(c.name), Prefix: true},
		registry.Nested(registry.Txn{If: []registry.Cond{older}, Then: []registry.Op{registry.Put(key, []byte(value), 0)}})}, ops...)
}

func (m *Mirror) gatherEvidence(ctx context.Context, c change, groups []string) (e evidence, _ error) {
	ask := func(timestamp int64) map[registry.TopicPartition]int64 {
		return m.brokers.ListOffsets(ctx, []string{c.name}, timestamp)
	}
	e.starts, e.ends, e.dated = ask(groupapi.Earliest), ask(groupapi.Latest), ask(0)
	if k := m.opts.Kafka.Routes().Topics[c.name]; k == nil || min(len(e.starts), len(e.ends)) < len(k.Partitions) {
		return e, errUndecided
	}
	if seen := m.lastListed(c.name); !seen.IsZero() {
		e.recent = ask(seen.UnixMilli())
	}
	for _, u := range m.opts.Inspect(ctx, groups[:min(len(groups), maxNames)]) {
		lasting := map[registry.TopicPartition]int64{}
		for _, o := range u.Offsets {
			if o.Topic == c.name && o.Lasting && o.Offset > 0 {
				lasting[o.TopicPartition] = o.Offset
			}
		}
		if len(lasting) > 0 {
			e.inKafka = append(e.inKafka, lasting)
		}
	}
	return e, nil
}

// errUndecided means that the successor's leaders do not answer yet.
var errUndecided = errors.New("the bounds of the logs are unknown")

// noteListed remembers when Kafka last had each topic under the id of its record. The caller holds m.mu.
func (m *Mirror) noteListed(routes *upstream.Routes) {
	maps.DeleteFunc(m.listed, func(name string, _ time.Time) bool { return m.records[name].revision == 0 })
	at := time.Now().Add(-listAge)
	for name, k := range routes.Topics {
		if k.Err == nil && m.records[name].id == k.ID {
			m.listed[name] = at
		}
	}
}

// listAge allows for the age of Kafka's list, and for the clocks of producers.
const listAge = 2 * passInterval

func (m *Mirror) lastListed(name string) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.listed[name]
}
