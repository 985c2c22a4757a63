package migrate

import (
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

// foresee simulates a step on the facts, assuming that every member follows and nobody
// commits.
func foresee(f Facts, step Step, force Force, now time.Time) []Action {
	f.Members, f.Rows = slices.Clone(f.Members), slices.Clone(f.Rows)
	var list []Action
	for {
		a := Decide(f, step, force, now)
		list = append(list, a)
		switch a.Kind {
		case Refuse, Done:
			return list
		case Declare:
			f.Record, f.RecordErr = &a.Record, nil
			f.RecordAt = max(f.RecordAt, f.Revision) + 1
		case Wait:
			if f.awaitsCoordinator(step) {
				f.classicAt, f.mixedAt = 0, 0
			}
			for i, m := range f.Members {
				if slices.Contains(a.Waiting, m.ID) {
					obeyed := *m.Storage
					obeyed.Offsets, obeyed.Revision = f.Phase(), f.RecordAt
					f.Members[i].Storage = &obeyed
				}
			}
		case Carry:
			for _, w := range a.Writes {
				f.take(w)
			}
		}
	}
}

// take applies a write to the facts.
func (f *Facts) take(w Write) {
	for i := range f.Rows {
		if f.Rows[i].Partition != w.Partition {
			continue
		}
		v := &f.Rows[i].InRegistry
		if w.Store == registry.StorageTopic {
			v = &f.Rows[i].InTopic
		}
		*v = Value{Offset: w.Offset, Epoch: w.Epoch, Revision: v.Revision}
	}
}
