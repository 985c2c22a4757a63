package migrate_test

import (
	"errors"
	"testing"

	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// datedTopic dates the commit of partition 0 after the migration record, and the others before.
type datedTopic struct{ *world }

func (datedTopic) CommittedAt(p registry.TopicPartition) int64 { return 1001 - int64(p.Number) }

func TestSettleResumesAfterACrash(t *testing.T) {
	for name, c := range map[string]struct {
		phase     string
		automatic bool
		want      [7]int64
	}{
		"no record":   {want: [...]int64{5, 5, 8, 8, 8, 1, 5}},
		"dual":        {phase: "dual", want: [...]int64{5, 5, 8, 8, 8, 1, 5}},
		"rolled back": {phase: "registry", want: [...]int64{5, 3, 8, 8, 8, 1, 5}},
		"migrated":    {phase: "topic", want: [...]int64{5, 5, 5, 5, -1, 1, 5}},
		"switched":    {phase: "topic", automatic: true, want: [...]int64{5, 3, 8, 5, 8, 1, 5}},
	} {
		for seed := range uint64(40) {
			w := newWorld(t, seed)
			w.quiet, w.loose, w.crash = true, true, 0.05
			for _, n := range []int32{0, 1, 2, 3, 5, 6} {
				w.setTopic(group, n, 5)
			}
			w.setRegistry(3, 8) // older than the record
			if c.phase != "" {
				w.put(w.paths.Migration(), registry.MigrationRecord{Version: 1, Phase: c.phase, Time: "1000", Automatic: c.automatic})
			}
			for n, offset := range map[int32]int64{0: 3, 1: 3, 2: 8, 4: 8, 5: 8} {
				w.setRegistry(n, offset)
			}
			w.put(w.paths.Reset(w.partition(5)), registry.ResetRecord{Version: 1, Offset: 1})
			w.put(w.paths.Protocol(), registry.ProtocolRecord{Version: 1, Type: registry.ProtocolClassic})
			w.setRegistry(6, 8) // by a consumer that ignores the key
			m := w.migrator()
			m.Topic = datedTopic{w}
			err := errCrash
			for errors.Is(err, errCrash) {
				err = m.Settle(t.Context(), group)
			}
			phase := "topic"
			if c.phase == "dual" {
				phase = "dual"
			}
			if err != nil || w.record().phase != phase || w.get(w.paths.Reset(w.partition(5))) != nil {
				t.Fatalf("%s, seed %d: unfinished in phase %s: %v", name, seed, w.record().phase, err)
			}
			for n, want := range c.want {
				if topic, key := w.inTopic(group, int32(n)), w.inRegistry(int32(n)); topic != want || want >= 0 && key != want {
					t.Fatalf("%s, seed %d: partition %d has %d in the topic and %d in the registry, want %d", name, seed, n, topic, key, want)
				}
			}
		}
	}
}

func TestKafkaGroupWithoutRecordIsInPhaseTopic(t *testing.T) {
	w := newWorld(t, 0)
	w.quiet, w.loose = true, true
	w.setTopic(group, 0, 5)
	w.put(w.paths.Protocol(), registry.ProtocolRecord{Version: 1, Type: registry.ProtocolClassic})
	r, err := w.migrator().Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if err != nil || len(r.Declared) > 0 || r.Phase != registry.StorageTopic {
		t.Errorf("result %+v, error %v; want it to stay in phase topic", r, err)
	}
}
