package keys

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// A mark ends with a reset, but the old offset may return by an import or an undo, or linger in a store that
// the group does not use. So the daemon also remembers the loss for the partition. The tools in turn note
// each offset that they set beyond a log's end on purpose, because the daemon would take it for a loss.
//
// Both kinds of keys are below /cluster/, where all releases ignore what they do not know. They name a topic
// by its id, and a daemon deletes those of former topics at its start.

// A LogID names the log of a partition.
type LogID struct {
	Topic  uuid.UUID
	Number int32
}

func (l LogID) path() string { return fmt.Sprint(l.Topic, "/", l.Number) }

// ParseLogID returns the log that a key of LossesKey or KeptKey names.
func ParseLogID(key string) (_ LogID, ok bool) {
	parts := strings.Split(key, "/")
	if len(parts) < 2 {
		return LogID{}, false
	}
	topic, badTopic := uuid.Parse(parts[len(parts)-2])
	number, badNumber := strconv.ParseInt(parts[len(parts)-1], 10, 32)
	return LogID{topic, int32(number)}, badTopic == nil && badNumber == nil
}

// LossesPrefix returns what all keys of LossesKey begin with.
func LossesPrefix(root registry.Root) string { return root.Key("/cluster/losses/") }

// LossesKey returns the key of a log's Losses.
func LossesKey(root registry.Root, log LogID) string { return LossesPrefix(root) + log.path() }

// KeptPrefix returns what all keys of KeptKey begin with.
func KeptPrefix(root registry.Root) string { return root.Key("/cluster/kept/") }

// KeptKey returns the key with the offset that a tool has set for a group beyond the end of a log.
func KeptKey(root registry.Root, group string, log LogID) string {
	return KeptPrefix(root) + strings.TrimPrefix(root.Group(group).Prefix(), root.Groups()) + log.path()
}

// Losses has the latest losses of one log for which groups were marked, the oldest first.
type Losses struct {
	Version int32  `json:"version"`
	Losses  []Loss `json:"losses"`
}

// A Loss is what a daemon has found at one start.
type Loss struct {
	// End is where the log ended, and so the offset of its next record. It is 0 for a missing log that an
	// earlier release has replaced.
	End int64 `json:"end,string"`
	// Revision and Time, in milliseconds, are those of the start. Offsets from before the loss are older.
	Revision int64 `json:"revision,string"`
	Time     int64 `json:"timestamp,string"`
	// Offsets are those that groups had beyond End, in ascending order.
	Offsets []int64 `json:"offsets"`
	// Gap means that the log was missing, and that the new one has no records before End.
	Gap bool `json:"gap,omitempty"`
	// Groups has the offsets that groups had in the missing log. They go back there if that log returns.
	Groups map[string]int64 `json:"groups,omitempty"`
}

// GapLoss returns l as the loss of a missing log, in which groups had these offsets.
func (l Loss) GapLoss(offsets map[string]int64) Loss {
	l.Gap = true
	l.Groups = map[string]int64{}
	room := maxLossGroupBytes
	for _, group := range slices.Sorted(maps.Keys(offsets)) {
		if size := len(group) + len(`"":9223372036854775807,`); size <= room {
			l.Groups[group] = offsets[group]
			room -= size
		}
	}
	return l
}

// Resume returns where a group must go on whose offset exceeds the end of a log. That is the end, unless the
// offset is of a log that has stood in for this one, as while a disk was unmounted. The group then goes back to
// where it was before, or to the start if that is unknown.
func (l Losses) Resume(group string, offset, end int64) int64 {
	for _, loss := range l.Losses {
		if loss.Gap && end < loss.End && loss.End <= offset {
			return min(end, loss.Groups[group])
		}
	}
	return end
}

// The bounds of a record of Losses. The largest offsets are kept.
const maxLosses, maxLossOffsets, maxLossGroupBytes = 5, 1000, 32 << 10

// ParseLosses returns no losses for an unreadable record, which the next loss replaces.
func ParseLosses(kv registry.KV) (rec Losses) {
	if json.Unmarshal(kv.Value, &rec) != nil {
		return Losses{}
	}
	return rec
}

// ReadLosses returns the losses of all logs. Most clusters have none.
func ReadLosses(ctx context.Context, st registry.Store, root registry.Root) (map[LogID]Losses, error) {
	kvs, _, err := registry.List(ctx, st, LossesPrefix(root), 0)
	if err != nil {
		return nil, fmt.Errorf("look for lost logs: %w", err)
	}
	all := map[LogID]Losses{}
	for _, kv := range kvs {
		if log, ok := ParseLogID(kv.Key); ok {
			all[log] = ParseLosses(kv)
		}
	}
	return all, nil
}

// With returns l with another loss, or with further offsets of the latest one if that has the same time and end.
func (l Losses) With(loss Loss) Losses {
	list := slices.Clone(l.Losses)
	if n := len(list); n > 0 && list[n-1].Time == loss.Time && list[n-1].End == loss.End {
		loss.Offsets = slices.Concat(loss.Offsets, list[n-1].Offsets)
		list = list[:n-1]
	}
	offsets := slices.Compact(slices.Sorted(slices.Values(loss.Offsets)))
	loss.Offsets = offsets[max(0, len(offsets)-maxLossOffsets):]
	list = append(list, loss)
	return Losses{Version: 1, Losses: list[max(0, len(list)-maxLosses):]}
}

// Latest returns the Time of the latest loss, or 0.
func (l Losses) Latest() (millis int64) {
	for _, loss := range l.Losses {
		millis = max(millis, loss.Time)
	}
	return millis
}

// Had reports whether a group had exactly this offset at the loss.
func (l Loss) Had(offset int64) bool {
	_, found := slices.BinarySearch(l.Offsets, offset)
	return found
}

// Reached reports whether some group had read at least up to this offset at the loss.
func (l Loss) Reached(offset int64) bool {
	return len(l.Offsets) > 0 && offset <= l.Offsets[len(l.Offsets)-1]
}
