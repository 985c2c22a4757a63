package copier

import (
	"cmp"
	"context"
	"slices"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
)

// withdraw removes the copies in Kafka of the groups that have returned to the old ZooKeeper. Nothing keeps
// these copies up to date, and Kafka's old offset checker would show them instead of the offsets in ZooKeeper.
func (t *term) withdraw(ctx context.Context, names []string) (failure error) {
	s := t.view.Snapshot()
	e := t.paths.EstateIn(s, viewCutover, names...)
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		record, _ := s.Get(viewCutover, t.paths.Record(name))
		if rec, _ := cutover.ParseRecord(record); rec.State != cutover.There || e.GetsCopies(name) {
			continue
		}
		if c := e.Copies[name]; c.Inspected && !c.Withdrawn {
			err := t.withdrawOf(ctx, &facts{name: name, takenAt: record.ModRevision, before: c})
			t.noteAttempt(ctx, retrylog.Group("withdrawing the copied offsets of", name), err)
			failure = cmp.Or(failure, err)
		}
	}
	return failure
}

func (t *term) withdrawOf(ctx context.Context, f *facts) error {
	f.Upstream = t.opts.Holds.Inspect(ctx, []string{f.name})[0]
	if f.Err != nil || f.Held {
		return f.Err
	}
	delete(t.sightings, f.name)
	c := f.before
	c.Revision = 0 // stored before the copies are removed, so that all offsets are copied after the next take, even if the daemon crashes here
	if err := t.save(ctx, f, c, nil); err != nil {
		return err
	}
	if err := t.opts.Holds.CommitDirectly(ctx, f.name, f.withdrawals()); err != nil {
		if ctx.Err() == nil && t.warnings.Allow() {
			t.opts.Logger.Warn("cannot withdraw the copies of a group that has returned; lag monitors may show them", "group", f.name, "error", err)
		}
		return err
	}
	c.Withdrawn = true
	return t.save(ctx, f, c, nil)
}
