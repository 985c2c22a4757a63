package keys

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// In a log that is shorter than it was, new records reuse the offsets of the lost ones. Once the log has
// grown past a group's offset, nothing else shows that the group skips them. So the daemon marks the groups
// that have read beyond the log's end, and only a decision about the offset clears the mark.
//
// A log that replaces a missing one reuses no offset, so it needs marks only for share groups, whose start
// offsets may be lost with it. Up to release 0.9 such a log began at 0, and all of its groups were marked.

// LostLog is the value of a mark.
type LostLog struct {
	Version int32  `json:"version"`
	TopicID string `json:"topic_id"`
	// Offset is the group's largest offset at the time, or 0 if that is unknown. An operator needs it
	// if the disk returns after the group has committed another.
	Offset int64 `json:"offset,string,omitempty"`
	// End is where the log ended when the loss was found, and so where the group must go on. Releases
	// before 0.8 advise the log's start instead, which skips nothing either.
	End  int64  `json:"end,string,omitempty"`
	Time string `json:"timestamp"`
}

// ParseLostLog parses a mark. An unreadable one counts as that of a log which is lost as a whole.
func ParseLostLog(kv registry.KV) (rec LostLog, err error) {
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
		if !counts(k, topics) {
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

func counts(k Key[LostLog], topics *Topics) bool {
	_, hasLog := topics.Logs[k.Partition.Topic][k.Partition.Number]
	return hasLog && k.Record.IsOf(topics.ID(k.Partition.Topic))
}

// IsOf reports whether the mark is of the topic with that id, and not of a former one.
func (l LostLog) IsOf(topicID string) bool { return l.TopicID == "" || l.TopicID == topicID }

// ShorterLogs returns the ends of those of LostPartitions whose logs have kept some records, or nil.
func (g *Group) ShorterLogs(topics *Topics) (ends map[string]map[int32]int64) {
	for _, k := range g.LostLogs {
		if p := k.Partition; counts(k, topics) && k.Record.End > 0 {
			if ends == nil {
				ends = map[string]map[int32]int64{}
			}
			if ends[p.Topic] == nil {
				ends[p.Topic] = map[int32]int64{}
			}
			ends[p.Topic][p.Number] = k.Record.End
		}
	}
	return ends
}

// LostLogsText describes the results of LostPartitions and ShorterLogs.
func LostLogsText(lost map[string][]int32, ends map[string]map[int32]int64) string {
	var missing, shorter, clauses []string
	for _, topic := range slices.Sorted(maps.Keys(lost)) {
		for _, number := range lost[topic] {
			if name, end := safetext.Partition(topic, number), ends[topic][number]; end > 0 {
				shorter = append(shorter, fmt.Sprintf("%s from offset %d", name, end))
			} else {
				missing = append(missing, name)
			}
		}
	}
	if len(missing) > 0 {
		clauses = append(clauses, "the log of "+safetext.List(missing, 5)+" was lost")
	}
	if len(shorter) > 0 {
		clauses = append(clauses, "the records of "+safetext.List(shorter, 5)+" were lost")
	}
	return strings.Join(clauses, ", ") + ", and the group's offset has not been reset since"
}

// ResetFlag returns the flag of muster offsets reset that moves a group to the End of a mark.
func ResetFlag(end int64) string {
	if end == 0 {
		return "--to-earliest"
	}
	return fmt.Sprint("--to-offset ", end)
}

// ClearLostLogs deletes a group's marks of the chosen partitions. It writes nothing if there are none.
func ClearLostLogs(ctx context.Context, st registry.Store, root registry.Root, group string, chosen func(registry.Partition) bool) error {
	marks, err := readLostLogs(ctx, st, root, group)
	if err != nil {
		return err
	}
	return DeleteLostLogs(ctx, st, marks, chosen)
}

// ClearLostLogsAt is ClearLostLogs for the partitions in which the group goes on at the given offset, if it skips nothing there.
func ClearLostLogsAt(ctx context.Context, st registry.Store, root registry.Root, group string, offsets map[registry.Partition]int64) error {
	marks, err := readLostLogs(ctx, st, root, group)
	if err != nil {
		return err
	}
	marks = slices.DeleteFunc(marks, func(k Key[LostLog]) bool { return offsets[k.Partition] > k.Record.End })
	return DeleteLostLogs(ctx, st, marks, func(p registry.Partition) bool { _, moved := offsets[p]; return moved })
}

func readLostLogs(ctx context.Context, st registry.Store, root registry.Root, group string) ([]Key[LostLog], error) {
	kvs, _, err := registry.List(ctx, st, root.Group(group).LostLogs(), 0)
	if err != nil {
		return nil, fmt.Errorf("look for marks of lost logs: %w", err)
	}
	return Parse(root, group, kvs).LostLogs, nil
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
