package migrate_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

var (
	seedFlag = flag.Uint64("seed", 0, "run one seed of the random tests")
	runsFlag = flag.Uint64("runs", soak.Rounds[uint64](20, 300), "seeds of the random tests")
)

// Groups are moved there and back under commits, by members that come, go and obey when
// they please, by daemons that know the record late, and by a tool that is killed at any
// call and run again: nothing that was acknowledged is lost for any reader, and nothing
// is moved back.
func TestRandomRuns(t *testing.T) { eachSeed(t, randomRun) }

func eachSeed(t *testing.T, run func(*testing.T, uint64)) {
	from, to := uint64(1), *runsFlag
	if testing.Short() {
		to = min(to, 100)
	}
	if *seedFlag != 0 {
		from, to = *seedFlag, *seedFlag
	}
	for seed := from; seed <= to; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { run(t, seed) })
	}
}

func randomRun(t *testing.T, seed uint64) {
	w := newWorld(t, seed)
	for n := range int32(partitions) {
		if w.rng.IntN(4) > 0 && (n < ofV0 || n >= ofV2) {
			w.setRegistry(n, w.rng.Int64N(100)+1)
			w.ack(n, w.inRegistry(n))
		}
	}
	for range 3 {
		w.act()
	}
	m := w.migrator()
	journeys := map[migrate.Command]string{migrate.Advance: registry.StorageTopic, migrate.Rollback: registry.StorageRegistry}
	for _, c := range []migrate.Command{migrate.Advance, migrate.Rollback, migrate.Advance} {
		w.crash = 0.03
		for tries := 0; w.record().phase != journeys[c]; tries++ {
			if tries > 60 {
				w.crash = 0
			}
			if tries > 80 {
				w.fail("%s comes to no end", c)
			}
			now := c
			switch w.rng.IntN(8) {
			case 0:
				now = migrate.Migrate
			case 1:
				if c == migrate.Rollback {
					now = migrate.Advance
				} else {
					now = migrate.Rollback
				}
			case 2:
				w.dryRun(m, now)
			}
			w.note("tool: %s", now)
			r, err := m.Run(t.Context(), group, now, migrate.Options{})
			if err != nil && !errors.Is(err, errCrash) && !errors.Is(err, migrate.ErrRefused) {
				w.fail("%s: %v", now, err)
			}
			if err == nil && !r.Done {
				w.fail("%s is neither done nor an error: %+v", now, r)
			}
		}
	}
}

// dryRun checks that it changes nothing.
func (w *world) dryRun(m *migrate.Migrator, c migrate.Command) {
	w.quiet = true
	defer func() { w.quiet = false }()
	m = new(*m)
	m.Pause = func(context.Context) error { return nil } // members would commit meanwhile
	revision, topic := w.st.Revision(), maps.Clone(w.topic[group])
	if _, err := m.Run(context.Background(), group, c, migrate.Options{DryRun: true}); err != nil && !errors.Is(err, errCrash) && !errors.Is(err, migrate.ErrRefused) {
		w.fail("dry run of %s: %v", c, err)
	}
	if w.st.Revision() != revision || !maps.Equal(topic, w.topic[group]) {
		w.fail("a dry run of %s has changed something", c)
	}
}
