package cutover

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/registry"
)

// The daemons see only commits, and a first commit does not show where its consumer began. So Muster's consumer
// tells when it reads a partition without an offset from the start of the log.

// startReach is how far apart a move and a Start may be to count as one start, if nothing else connects them.
// It leaves room for the copier's interval, and for clocks that differ.
const startReach = 5 * time.Minute

// A Start says that a consumer found no offset in a partition, and began at the start of the log.
type Start struct {
	Topic     string
	Partition int32
	Time      time.Time // by the consumer's clock
	Revision  int64
}

// Starts returns the prefix of the keys that store a group's Starts.
func (p Paths) Starts(group string) string { return p.ofGroup(DirStarts, group) + "/" }

// ReadRecord returns the read of the group's record, without which NoteStarts writes nothing.
func ReadRecord(root registry.Root, group string) registry.Op {
	return registry.Get(In(root).Record(group))
}

// NoteStarts stores a Start for each of the partitions. It writes nothing for a group that is in no cut-over.
func NoteStarts(ctx context.Context, st registry.Store, root registry.Root, group string, partitions []registry.Partition, now time.Time) error {
	p := In(root)
	record, _, err := registry.GetKey(ctx, st, p.Record(group))
	if err != nil {
		return fmt.Errorf("read the cut-over record: %w", err)
	}
	if record == nil {
		return nil
	}
	for part := range slices.Chunk(partitions, registry.MaxNested) {
		var puts []registry.Op
		for _, started := range part {
			key := fmt.Sprintf("%s%s/%d", p.Starts(group), started.Topic, started.Number)
			puts = append(puts, registry.Put(key, strconv.AppendInt(nil, now.UnixMilli(), 10), 0))
		}
		if _, err := st.Txn(ctx, registry.Txn{Then: puts}); err != nil {
			return fmt.Errorf("write below %s: %w", p.Starts(group), err)
		}
	}
	return nil
}

// parseStart decodes a key below DirStarts. ok is false if it is unreadable, so that the move stays in doubt.
func (p Paths) parseStart(kv registry.KV) (group string, s Start, ok bool) {
	elements := strings.Split(strings.TrimPrefix(kv.Key, p.Dir(DirStarts)), "/")
	if len(elements) != 3 {
		return "", s, false
	}
	group, errGroup := registry.UnescapeName(elements[0])
	number, errNumber := strconv.ParseInt(elements[2], 10, 32)
	ms, errTime := strconv.ParseInt(string(kv.Value), 10, 64)
	s = Start{Topic: elements[1], Partition: int32(number), Time: time.UnixMilli(ms), Revision: kv.ModRevision}
	return group, s, errGroup == nil && errNumber == nil && errTime == nil
}

// explains reports whether s is the start about which the move h has the doubt r, or one in another partition of r's topic.
func (s Start) explains(h Handover, r Range) bool {
	// The group is known to have had no offset at this revision, so an earlier Start tells nothing.
	lackedOffset := r.Warning
	if h.From == ZooKeeper {
		lackedOffset = h.Revision
	}
	if s.Topic != r.Topic || s.Revision <= lackedOffset {
		return false
	}
	betweenChecks := r.Warning != 0 && s.Revision <= h.Revision
	// The first start after a take without consumers has a move of its own, if it may have skipped records.
	return h.Idle || betweenChecks || s.Time.Sub(h.Time).Abs() <= startReach
}

// withoutStarts returns the findings of h, except for the partitions that were read from the start of the log.
func (h Handover) withoutStarts(starts []Start) Findings {
	if h.To != Muster || len(starts) == 0 {
		return h.Findings
	}
	return h.Without(func(r Range) bool {
		if r.Cause != NoOffset && r.Cause != Unseen {
			return false
		}
		var started bool
		unlisted := 0 // r.More only counts its partitions, so the Starts can only be counted too
		for _, s := range starts {
			isListed := func(other Range) bool { return other.Topic == s.Topic && other.Partition == s.Partition }
			switch {
			case !s.explains(h, r):
			case s.Partition == r.Partition:
				started = true
			case r.More > 0 && !slices.ContainsFunc(h.Ranges, isListed):
				unlisted++
			}
		}
		return started && unlisted >= r.More
	})
}
