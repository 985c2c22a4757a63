package history

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/registry"
)

// Kept is how many entries a group's history keeps.
const Kept = 1000

// Encode returns the value of an entry. It sets the version and the time, in milliseconds
// since 1970, and bounds the names in the causes.
func Encode(rec registry.HistoryRecord, ms int64) []byte {
	rec.Version, rec.Time = 1, strconv.FormatInt(ms, 10)
	rec.Causes = rename(slices.Clone(rec.Causes), stored)
	value, _ := registry.Encode(rec) // it has only strings and integers
	return value
}

// Put returns the write of the entry with that number among those of a member's session.
// Claims and releases count from 1.
func Put(group registry.GroupPaths, rec registry.HistoryRecord, ms int64, number uint64) registry.Op {
	return registry.Put(group.HistoryEntry(ms, rec.Member, number), Encode(rec, ms), 0)
}

// Departure returns the write of the entry which says that a member's session is over. how
// is one of the events that end a session or a registration.
func Departure(group registry.GroupPaths, member, how string, at time.Time) registry.Op {
	// Older readers know no other action, and skip an entry without partitions.
	return Put(group, registry.HistoryRecord{Member: member, Action: registry.ActionReleased,
		Reason: Reason("", Of(member, how)), Departure: how}, at.UnixMilli(), 0)
}

// Prune deletes a group's oldest entries, so that it has room for that many new ones.
func Prune(ctx context.Context, st registry.Store, group registry.GroupPaths, room int) error {
	return registry.PruneHistory(ctx, st, group, Kept-room)
}
