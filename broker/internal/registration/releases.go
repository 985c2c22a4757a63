package registration

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/mod/semver"

	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/registry"
)

// oldestNeighbour is the oldest release beside which a daemon runs. An older daemon would misread what this one
// writes. For example, it would take an offset whose mark names a topic for one that expires.
const oldestNeighbour = "0.10"

// checkReleases refuses the start beside a live daemon of an older release than oldestNeighbour. A registration
// outlives a daemon that was killed, so it counts only if its lease is renewed. Old data thus opens after a full stop.
func (r *Registration) checkReleases(ctx context.Context) error {
	suspects, err := r.listOldDaemons(ctx)
	if err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(suspects)) {
		old := suspects[id]
		r.opts.Logger.Warn("a daemon of an old release is registered; waiting to see whether it runs", "broker", id, "version", old.version)
		runs, err := r.isRenewed(ctx, old.lease)
		if err != nil {
			return fmt.Errorf("find out whether daemon %d runs: %w", id, err)
		}
		if !runs {
			continue
		}
		// A daemon enrolls only after it has registered, so the first look may have come too early.
		still, err := r.listOldDaemons(ctx)
		if err != nil {
			return err
		}
		if still[id] == old {
			return fmt.Errorf("daemon %d runs Muster %.80s, and this release runs only beside Muster %s or later: "+
				"stop all older daemons first, or upgrade them to Muster %[3]s; see docs/releases.md", id, old.version, oldestNeighbour)
		}
	}
	return nil
}

// An oldDaemon is the registration of a daemon that is older than oldestNeighbour.
type oldDaemon struct {
	version string
	lease   registry.LeaseID
}

// listOldDaemons returns the other daemons for which neither the version nor the enrollment shows oldestNeighbour.
// Either one alone could refuse a good neighbour: a packager may set any version, and an etcd role may deny the enrollments.
func (r *Registration) listOldDaemons(ctx context.Context) (map[int32]oldDaemon, error) {
	registrations, _, err := registry.List(ctx, r.opts.Store, r.opts.Root.Brokers(), 0)
	if err != nil {
		return nil, fmt.Errorf("list the other daemons: %w", err)
	}
	found := map[int32]oldDaemon{}
	for _, kv := range registrations {
		id, rec, err := r.opts.Root.ParseBroker(kv)
		isDaemon := err == nil && kv.Lease != 0 // the doctor reports the other keys
		isNew := semver.Compare(semver.MajorMinor("v"+rec.MusterVersion), "v"+oldestNeighbour) >= 0
		if !isDaemon || isNew || id == r.opts.BrokerID {
			continue
		}
		enrollment, err := daemons.ReadEnrollment(ctx, r.opts.Store, r.opts.Root, id)
		if err != nil {
			return nil, err
		}
		// A release without a version may not enroll at all, and leave the enrollment of a later one in place.
		if !enrollment.KnowsTopicMarks || rec.MusterVersion == "" {
			found[id] = oldDaemon{version: cmp.Or(rec.MusterVersion, "0.6 or earlier"), lease: kv.Lease}
		}
	}
	return found, nil
}
