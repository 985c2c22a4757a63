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
				if _, waits := slices.BinarySearch(a.Waiting, m.ID); waits { // Waiting has the order of Members
					obeyed := *m.Storage
					obeyed.Offsets, obeyed.Revision = f.Phase(), f.RecordAt
					f.Members[i].Storage = &obeyed
				}
			}
		case Carry:
			f.applyWrites(a.Writes)
		}
	}
}

// applyWrites makes the facts show the writes as done.
func (f *Facts) applyWrites(writes []Write) {
	byPartition := make(map[registry.Partition]Write, len(writes))
	for _, w := range writes {
		byPartition[w.Partition] = w
	}
	for i := range f.Rows {
		w, written := byPartition[f.Rows[i].Partition]
		if !written {
			continue
		}
		v := &f.Rows[i].InRegistry
		if w.Store == registry.StorageTopic {
			v = &f.Rows[i].InTopic
		}
		*v = Value{Offset: w.Offset, Epoch: w.Epoch, Revision: v.Revision}
	}
}
