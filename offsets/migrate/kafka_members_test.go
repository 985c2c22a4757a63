package migrate_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// leads runs a command, first as a dry run. Both must end in the phase, with the refusal if one is given.
func (w *mixedWorld) leads(m *migrate.Migrator, c migrate.Command, force migrate.Force, phase, refusal string) {
	w.t.Helper()
	for _, dry := range []bool{true, false} {
		r, err := m.Run(w.t.Context(), group, c, migrate.Options{DryRun: dry, Force: force})
		if r.Phase != phase || (err == nil) != (refusal == "") || !strings.Contains(fmt.Sprint(err), refusal) {
			w.t.Fatalf("%s, dry run %v: phase %s, %v; want %s, %q", c, dry, r.Phase, err, phase, refusal)
		}
	}
}

func TestStepsStrandNoMember(t *testing.T) {
	w, m := newMixedWorld(t, 0)
	w.quiet = true
	all := migrate.Force{migrate.ByProtocol: true}
	for _, name := range migrate.Forceable() {
		all[name] = true
	}
	w.setRegistry(0, 90)
	w.leads(m, migrate.Rollback, nil, "dual", "")
	if w.inRegistry(0) != 50 || w.inRegistry(1) != 50 {
		t.Errorf("the keys hold %d and %d, want the topic's 50", w.inRegistry(0), w.inRegistry(1))
	}
	for _, admit := range []func(){w.toggleOld, w.coordinate} {
		admit()
		before := w.st.Revision()
		w.leads(m, migrate.Advance, all, "dual", ": old; replace or stop them, then run muster offsets migrate advance g")
		w.leads(m, migrate.Rollback, all, "dual", "Kafka clients: new;")
		w.leads(m, migrate.Migrate, nil, "dual", "")
		if _, err := m.Copy(t.Context(), group, "other", migrate.Options{Force: all}); !errors.Is(err, migrate.ErrRefused) || w.st.Revision() != before {
			t.Errorf("copy: %v; the registry went from revision %d to %d", err, before, w.st.Revision())
		}
	}
	s, err := m.Status(t.Context(), group)
	if err != nil || s.OldMembers != 1 || s.KafkaMembers != 1 || s.Members[1].ID != "new" || s.Members[1].Kind != "consumer" || s.Next[0].Ready || s.Next[1].Ready {
		t.Errorf("status %+v, %v", s, err)
	}

	// These steps come before the coordinator has noticed that the member is gone.
	w.toggleOld()
	w.leads(m, migrate.Advance, nil, "topic", "")
	w.leads(m, migrate.Rollback, nil, "dual", "")
	w.toggleClient()
	w.leads(m, migrate.Rollback, nil, "registry", "")
}

// A take copies no offsets once the migration has begun.
func TestGroupInZooKeeperDoesNotMigrate(t *testing.T) {
	w := newWorld(t, 0)
	w.quiet = true
	w.setRegistry(0, 90)
	paths := cutover.In(w.root)
	w.putText(paths.Source(1), "{}")
	if _, err := w.migrator().Run(t.Context(), group, migrate.Migrate, migrate.Options{}); !strings.Contains(fmt.Sprint(err), "muster cutover take g") {
		t.Fatalf("migrate: %v, want a refusal", err)
	}
	w.put(paths.Record(group), cutover.Record{Version: 1, State: cutover.Here})
	if _, err := w.migrator().Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil {
		t.Fatalf("migrate after the take: %v", err)
	}
}

// afterFetch calls a function after each read of the topic.
type afterFetch struct {
	*mixedWorld
	call func()
}

func (a afterFetch) Fetch(ctx context.Context, g string) (map[registry.TopicPartition]migrate.Value, error) {
	defer a.call()
	return a.mixedWorld.Fetch(ctx, g)
}

// The coordinator writes the mixed key before the stand-ins.
func TestGroupBecomesMixedAtTheLastMoment(t *testing.T) {
	w, m := newMixedWorld(t, 0)
	w.quiet, w.client = true, false
	w.remove(w.paths.Protocol())
	w.register("old", nil)
	w.put(w.paths.Migration(), registry.MigrationRecord{Version: 1, Phase: "dual", To: "topic"})
	m.Topic, m.Pause = afterFetch{w, func() { w.putText(w.paths.Mixed(), "{}") }}, func(context.Context) error { return nil }
	if _, err := m.Run(t.Context(), group, migrate.Advance, migrate.Options{}); !errors.Is(err, migrate.ErrRefused) {
		t.Errorf("advance: %v, want a refusal", err)
	}
}

func TestKeysCountUntilTheCoordinatorHasSettled(t *testing.T) {
	for phase, c := range map[string]migrate.Command{"topic": migrate.Rollback, "dual": migrate.Advance} {
		w, m := newMixedWorld(t, 0)
		w.quiet = true
		w.remove(w.paths.Protocol())
		if phase == "dual" {
			w.put(w.paths.Migration(), registry.MigrationRecord{Version: 1, Phase: phase, To: "topic"})
		}
		w.setRegistry(0, 90)
		w.ack(0, 90)
		w.claim()
		w.leads(m, c, nil, phase, "has not copied the registry's offsets of orders:0")
		if _, err := m.Run(t.Context(), group, c, migrate.Options{DryRun: true, Force: migrate.Force{migrate.ByBehind: true}}); err != nil {
			t.Errorf("forced %s: %v", c, err)
		}
		w.settle()
		if _, err := m.Run(t.Context(), group, c, migrate.Options{}); err != nil {
			t.Errorf("%s: %v", c, err)
		}
	}
}
