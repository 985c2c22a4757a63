package history

import (
	"context"
	"hash/crc32"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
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
	return Put(group, departure(member, how), at.UnixMilli(), 0)
}

// Noticed returns the write of the entry for a death that nobody else has recorded; see registry.HistoryRecord.
func Noticed(group registry.GroupPaths, member string, at time.Time, late bool) registry.Op {
	rec := departure(member, Died)
	rec.Noticed, rec.Late = true, late
	return Put(group, rec, at.UnixMilli(), 0)
}

func departure(member, how string) registry.HistoryRecord {
	// Older readers know no other action, and skip an entry without partitions.
	return registry.HistoryRecord{Member: member, Action: registry.ActionReleased, Reason: Reason("", Of(member, how)), Departure: how}
}

// operator is the Member of an order's entry. Older readers need one, and must not take it for a
// member that they know.
const operator = "(operator)"

// maxInOrder bounds each text of an order's entry, in bytes.
const maxInOrder = 1024

// Order returns the write of the entry which says who has begun or ended a pause or a drain. event is
// Paused, Resumed, Drained, Undrained or Unreserved, and subject is a text such as "orders:7" or "host node-b".
func Order(group registry.GroupPaths, event string, subject, by, reason string, at time.Time) registry.Op {
	bound := func(text string) string { return safetext.Abridge(Valid(text), maxInOrder) }
	order := registry.HistoryOrder{Event: event, Subject: bound(subject), By: bound(by), Reason: bound(reason)}
	// Older readers know no other action, and skip an entry without partitions.
	rec := registry.HistoryRecord{Member: operator, Action: registry.ActionReleased, Reason: FormatOrder(order), Order: &order}
	// The number keeps the keys of different orders in one millisecond apart.
	return Put(group, rec, at.UnixMilli(), uint64(crc32.ChecksumIEEE([]byte(rec.Reason))))
}

// Prune deletes a group's oldest entries, so that it has room for that many new ones.
func Prune(ctx context.Context, st registry.Store, group registry.GroupPaths, room int) error {
	return registry.PruneHistory(ctx, st, group, Kept-room)
}
