package keys

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// New records reuse the offsets of a lost log. Once the new log has grown past a group's offset,
// nothing else shows that the group skips them. So the daemon marks the group before it begins the
// new log, and only a decision about the offset clears the mark.

// LostLog is the value of a mark.
type LostLog struct {
	Version int32  `json:"version"`
	TopicID string `json:"topic_id"`
	// Offset is the group's largest offset at the time, or 0 if that is unknown. An operator needs it
	// if the disk returns after the group has committed another.
	Offset int64  `json:"offset,string,omitempty"`
	Time   string `json:"timestamp"`
}

func parseLostLog(kv registry.KV) (rec LostLog, err error) {
	if err := json.Unmarshal(kv.Value, &rec); err != nil {
		return LostLog{}, fmt.Errorf("key %s: %w: %w", kv.Key, registry.ErrRecord, err)
	}
	return rec, nil
}

// LostPartitions returns the sorted numbers of the marked partitions by topic, or nil. A mark counts even
// if it is unreadable. It does not if its topic is gone, because older releases leave it behind.
func (g *Group) LostPartitions(topics *Topics) (lost map[string][]int32) {
	for _, k := range g.LostLogs {
		p := k.Partition
		_, hasLog := topics.Logs[p.Topic][p.Number]
		ofFormerTopic := k.Record.TopicID != "" && k.Record.TopicID != topics.ID(p.Topic)
		if !hasLog || ofFormerTopic {
			continue
		}
		if lost == nil {
			lost = map[string][]int32{}
		}
		if i, found := slices.BinarySearch(lost[p.Topic], p.Number); !found {
			lost[p.Topic] = slices.Insert(lost[p.Topic], i, p.Number)
		}
	}
	return lost
}

// LostLogsText describes a result of LostPartitions.
func LostLogsText(lost map[string][]int32) string {
	var names []string
	for _, topic := range slices.Sorted(maps.Keys(lost)) {
		for _, number := range lost[topic] {
			names = append(names, safetext.Partition(topic, number))
		}
	}
	return "the log of " + safetext.List(names, 5) + " was lost, and the group's offset has not been reset since"
}

// ClearLostLogs deletes a group's marks of the chosen partitions. It writes nothing if there are none.
func ClearLostLogs(ctx context.Context, st registry.Store, root registry.Root, group string, chosen func(registry.Partition) bool) error {
	kvs, _, err := registry.List(ctx, st, root.Group(group).LostLogs(), 0)
	if err != nil {
		return fmt.Errorf("look for marks of lost logs: %w", err)
	}
	return DeleteLostLogs(ctx, st, Parse(root, group, kvs).LostLogs, chosen)
}

// DeleteLostLogs is like ClearLostLogs for marks that have been read. It spares those that a later
// loss has written again.
func DeleteLostLogs(ctx context.Context, st registry.Store, marks []Key[LostLog], chosen func(registry.Partition) bool) error {
	var ops []registry.Op
	for _, k := range marks {
		if chosen(k.Partition) {
			ops = append(ops, registry.Nested(registry.Txn{If: []registry.Cond{registry.ModifiedAt(k.Key, k.ModRevision)}, Then: []registry.Op{registry.Delete(k.Key)}}))
		}
	}
	for part := range slices.Chunk(ops, registry.MaxNested) {
		if _, err := st.Txn(ctx, registry.Txn{Then: part}); err != nil {
			return fmt.Errorf("clear the marks of lost logs: %w", err)
		}
	}
	return nil
}
