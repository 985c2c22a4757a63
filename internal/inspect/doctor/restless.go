package doctor

import (
	"context"
	"slices"
	"time"

	"github.com/muster-io/muster/registry"
)

// Confirm excuses a suspicion if its keys have changed, because the change may be about to end it.
// Changes that go on and end nothing are no excuse.
const (
	// furtherLooks must all show a problem whose keys keep changing. They take up to maxFurtherWait.
	furtherLooks   = 5
	maxFurtherWait = 25 * time.Second
	// maxReleases of one partition are more than a rebalance explains, if members and topic stay the same.
	maxReleases = 3
)

// changeIsProgress reports whether a suspicion is only that nothing moves.
func (f Finding) changeIsProgress() bool {
	return slices.Contains([]Code{CodeStoresDiffer, CodeMoveUnfinished, CodeDeletionUnfinished, CodeGroupTooCostly}, f.Code)
}

func identities(list []Finding) map[identity]bool {
	set := make(map[identity]bool, len(list))
	for _, f := range list {
		set[f.identity()] = true
	}
	return set
}

// addRestless adds the problems to a report that last although their keys keep changing. They get no
// repair, because somebody is writing those keys. wait is the time between the two looks.
func (d *Doctor) addRestless(ctx context.Context, view *registry.View, rec *recorder, first, second Look, wait time.Duration, r *Report) error {
	confirmed, again, changed := identities(r.Findings), identities(second.Findings), rec.taken().after(first.Revision)
	add := func(f Finding, how string) {
		f.What += "; " + how
		f.Repair = nil
		r.Findings = append(r.Findings, f)
		if again[f.identity()] {
			r.Unsettled = max(r.Unsettled-1, 0)
		}
	}
	var open []Finding
	for _, f := range first.Findings {
		switch {
		case !f.suspicion || f.early || f.changeIsProgress() || confirmed[f.identity()]:
		case f.Code == CodePartitionUnowned && rec.deletionsOf(f.quiet[0].key) >= maxReleases && !changed.touch(f.quiet[1:]):
			add(f, "it is claimed and released again and again")
		case again[f.identity()]:
			open = append(open, f)
		}
	}
	for n := 0; n < furtherLooks && len(open) > 0; n++ {
		if err := quietFor(ctx, view, min(wait, maxFurtherWait)/furtherLooks); err != nil {
			return err
		}
		if err := d.catchUp(ctx, view); err != nil {
			return err
		}
		_, look, _ := d.look(ctx, view)
		seen := identities(look.Findings)
		open = slices.DeleteFunc(open, func(f Finding) bool { return !seen[f.identity()] })
	}
	changed = rec.taken().after(second.Revision)
	for _, f := range open {
		if changed.touch(f.quiet) {
			add(f, "this lasts, although related keys keep changing")
		}
	}
	return nil
}
