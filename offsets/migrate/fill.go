package migrate

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// A client at Kafka starts at the end of a log in which its group has no offset. So an idle group does not
// move toward Kafka with such a partition. The daemons fill the partitions that the group cannot have read; see package copier.

// Logs tells the start and the end of partitions; *groupapi.Client is one.
type Logs interface {
	ListOffsets(ctx context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error)
}

// isIdle reports whether the group has no consumer at Muster, and no member at Kafka.
func (f Facts) isIdle() bool {
	return len(f.Members) == 0 && !f.coordinated() && f.users().Reader == "" && len(f.hold.Others) == 0
}

// withoutOffsets returns the rows that have no offset in either store, in the topics that the group still reads and has offsets in.
func (f Facts) withoutOffsets(e cutover.Estate) (list []Row) {
	hasOffsets := map[string]bool{}
	for _, r := range f.Rows {
		// In any other topic, Kafka's offsets may be those of another application with the same name.
		known, tracked := e.Copies[f.Group].Topics[r.Topic]
		hasOffsets[r.Topic] = hasOffsets[r.Topic] || r.InRegistry.present() || (tracked && !known.NoOffsets && r.InTopic.present())
	}
	for _, r := range f.Rows {
		lacksOffset := !r.Gone && !r.InRegistry.present() && !r.InTopic.present()
		if lacksOffset && r.mirrored && hasOffsets[r.Topic] && !e.IsFormer(f.Group, r.Topic) {
			list = append(list, r)
		}
	}
	return list
}

// fill has the partitions without an offset filled before an idle group moves toward Kafka. It returns the
// new facts, and the partitions with records that still have no offset, unless an operator has accepted that.
func (m *Migrator) fill(ctx context.Context, f Facts, o Options) (_ Facts, inDoubt []cutover.Range, _ error) {
	e, err := cutover.ReadDetails(ctx, m.Store, m.Root, f.Group)
	if err != nil || len(f.withoutOffsets(e)) == 0 {
		return f, nil, err
	}
	byDaemons := e.GetsCopies(f.Group)
	if byDaemons && !o.DryRun {
		if _, err := cutover.Recopy(ctx, m.Store, m.Root, f.Group); err != nil {
			return f, nil, err
		}
		if f, err = m.read(ctx, f.Group, registry.StorageTopic, false); err != nil || f.TopicErr != nil || !f.isIdle() {
			return f, nil, err
		}
	}
	rows := f.withoutOffsets(e)
	partitions := make([]registry.TopicPartition, len(rows))
	for i, r := range rows {
		partitions[i] = r.TopicPartition()
	}
	starts, errStarts := m.Logs.ListOffsets(ctx, partitions, groupapi.Earliest)
	ends, errEnds := m.Logs.ListOffsets(ctx, partitions, groupapi.Latest)
	if err := cmp.Or(errStarts, errEnds); err != nil {
		if o.Force[ByNoOffset] {
			err = nil
		}
		return f, nil, err
	}
	var writes []Write
	for _, r := range rows {
		span, start := cutover.Range{Topic: r.Topic, Partition: r.Number}, starts[r.TopicPartition()]
		isAccepted := func(doubt cutover.Range) bool {
			return doubt.Names(span) && e.Accepted[f.Group].Cover(ByNoOffset, doubt.Item())
		}
		switch {
		case start == ends[r.TopicPartition()]:
			w := r.write(registry.StorageRegistry)
			w.Offset = start
			writes = append(writes, w)
		case !o.Force[ByNoOffset] && !slices.ContainsFunc(e.Copies[f.Group].Doubts.Ranges, isAccepted):
			inDoubt = append(inDoubt, span)
		}
	}
	if byDaemons || o.DryRun || len(writes) == 0 {
		return f, inDoubt, nil
	}
	// The daemons do not watch this group, so only an empty partition is known to be unread. A write fails only if the key has got an offset.
	if _, err := m.carryToRegistry(ctx, f, writes); err != nil {
		return f, nil, err
	}
	f, err = m.read(ctx, f.Group, registry.StorageTopic, false)
	return f, inDoubt, err
}

func noOffsetRefusal(group string, inDoubt []cutover.Range) Refusal {
	names := make([]string, len(inDoubt))
	for i, r := range inDoubt {
		names[i] = safetext.Partition(r.Topic, r.Partition)
	}
	return Refusal{ByNoOffset, fmt.Sprintf("the group has no offset for the records in %s, so a client at Kafka would start as its auto.offset.reset says, by default at the end: "+
		"to read them, run muster %s %s; if the group does not need them, add --force %s", some(names), cutover.ResetToEarliest(inDoubt), safetext.ShellWord(group), ByNoOffset)}
}
