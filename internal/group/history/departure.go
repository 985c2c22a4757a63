package history

import (
	"strconv"
	"time"

	"github.com/muster-io/muster/registry"
)

// Departure returns the write of the history entry which says that a member's session is
// over. how is Left, or one of the ways to die.
func Departure(group registry.GroupPaths, member, how string, at time.Time) registry.Op {
	// Older readers know no other action, and skip an entry without partitions.
	value, _ := registry.Encode(registry.HistoryRecord{Version: 1, Time: strconv.FormatInt(at.UnixMilli(), 10), Member: member,
		Action: registry.ActionReleased, Reason: Short(member) + " " + how, Departure: how}) // cannot fail
	return registry.Put(group.HistoryEntry(at.UnixMilli(), member, 0), value, 0) // members count from 1
}
