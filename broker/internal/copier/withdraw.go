package copier

import (
	"cmp"
	"context"
	"slices"

	"github.com/muster-io/muster/broker/internal/upstream/holds"
	"github.com/muster-io/muster/internal/cutover"
)

// withdraw removes the copies of those groups that have returned to the old ZooKeeper. Nothing renews
// them there, and the old offset checker would prefer them to ZooKeeper's offsets.
func (t *term) withdraw(ctx context.Context, names []string) (failure error) {
	s := t.view.Snapshot()
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		record, _ := s.Get(viewCutover, t.paths.Record(name))
		if rec, _ := cutover.ParseRecord(record); record.ModRevision == 0 || rec.State != cutover.There {
			continue
		}
		copies, _ := s.Get(viewCutover, t.paths.Copies(name))
		if c := cutover.ParseCopies(copies); c.Inspected && !c.Withdrawn {
			failure = cmp.Or(failure, t.withdrawOf(ctx, &facts{name: name, takenAt: record.ModRevision, before: c}))
		}
	}
	return failure
}

// withdrawOf commits "no offset", which needs no right to delete.
func (t *term) withdrawOf(ctx context.Context, f *facts) error {
	u := t.opts.Holds.Inspect(ctx, []string{f.name})[0]
	if u.Err != nil || u.Held {
		return u.Err
	}
	var list []holds.Offset
	for _, o := range u.Offsets {
		if o.Copy && !u.Taken && !f.before.AtKafka { // Kafka's clients need those of quiet partitions
			list = append(list, holds.Offset{Partition: o.Partition, Offset: none, Epoch: -1})
		}
	}
	delete(t.sightings, f.name)
	c := f.before
	c.Revision = 0 // first, so that the next take copies all offsets even after a crash
	if err := t.save(ctx, f, c, nil); err != nil {
		return err
	}
	if err := t.opts.Holds.Recreate(ctx, f.name, list, false); err != nil {
		return err
	}
	c.Withdrawn = true
	return t.save(ctx, f, c, nil)
}
