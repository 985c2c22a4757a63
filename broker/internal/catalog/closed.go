package catalog

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// A daemon that cannot open a log tells the others, so that all of them show the partition without a leader.
// The partition's state cannot say that, because a daemon of any release drops a log that it no longer leads.

func closedLogsPrefix(root registry.Root) string { return root.Key("/cluster/closed_logs/") }

// ClosedLogsKey returns the key of a daemon's ClosedLogs. It has the lease of the daemon's session.
func ClosedLogsKey(root registry.Root, broker int32) string {
	return closedLogsPrefix(root) + strconv.Itoa(int(broker))
}

// ClosedLogs lists the partitions that a daemon leads, but whose logs it cannot open.
type ClosedLogs struct {
	Version int32 `json:"version"`
	// Partitions has their sorted numbers, by topic id.
	Partitions map[uuid.UUID][]int32 `json:"partitions"`
}

func (l ClosedLogs) has(topic uuid.UUID, number int32) bool {
	_, found := slices.BinarySearch(l.Partitions[topic], number)
	return found
}

// applyClosedLogs takes an unreadable record for an empty one, and so one without a lease, which nobody would remove.
func (c *Catalog) applyClosedLogs(e *registry.Event, ch *Change) (err error) {
	id, _ := strconv.ParseInt(e.Key[len(closedLogsPrefix(c.root)):], 10, 32)
	broker := int32(id)
	if e.Key != ClosedLogsKey(c.root, broker) {
		return nil
	}
	before := c.closed[broker]
	delete(c.closed, broker)
	if !e.Deleted && e.Lease != 0 {
		var now ClosedLogs
		if err = json.Unmarshal(e.Value, &now); err == nil {
			c.closed[broker] = now
		} else {
			err = fmt.Errorf("key %s: %w: %w", e.Key, registry.ErrRecord, err)
		}
	}
	for name, t := range c.topics {
		if t.record == nil {
			continue
		}
		if id := t.record.ID(); !slices.Equal(before.Partitions[id], c.closed[broker].Partitions[id]) {
			ch.Topics[name] = true
		}
	}
	return err
}
