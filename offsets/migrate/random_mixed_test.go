package migrate_test

import (
	"context"
	"errors"
	"testing"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// ofClient is how many partitions the Kafka client keeps while the group is mixed.
const ofClient = 2

var errOutsider = errors.New("only members may commit")

// mixedWorld is a world with a Kafka client "new", a ZooKeeper member "old", and a coordinator
// that changes the group's keys some time after they come or go.
type mixedWorld struct {
	*world
	client bool // "new" is a member
	steady bool // it has been one since the command began
}

// newMixedWorld returns a group that began with a Kafka client, and has no migration record.
func newMixedWorld(t *testing.T, seed uint64) (*mixedWorld, *migrate.Migrator) {
	w := &mixedWorld{world: newWorld(t, seed), client: true}
	w.mixed, w.loose = w, true
	w.claim()
	for n := range int32(owned) {
		w.setTopic(group, n, 50)
		w.ack(n, 50)
	}
	m := w.migrator()
	m.Topic = w
	m.Pause = func(context.Context) error { return w.around(w.coordinate) }
	return w, m
}

func (w *mixedWorld) has(key string) bool { return w.get(key) != nil }

func (w *mixedWorld) remove(keys ...string) {
	for _, key := range keys {
		w.txn(registry.Txn{Then: []registry.Op{registry.Delete(key)}})
	}
}

func (w *mixedWorld) claim() {
	w.put(w.paths.Protocol(), registry.ProtocolRecord{Version: 1, Type: registry.ProtocolClassic})
}

func (w *mixedWorld) register(id string, standIn *registry.StandIn) {
	w.put(w.paths.ID(id), registry.ConsumerRecord{Version: 1, Subscription: map[string]int32{"orders": 1}, Pattern: registry.PatternStatic, StandIn: standIn})
}

func (w *mixedWorld) mix() {
	w.putText(w.paths.Mixed(), `{"version":1}`)
	w.register("static:i", &registry.StandIn{Protocol: "consumer", Member: "new", Instance: "i"})
	for n := range int32(ofClient) {
		w.putText(w.paths.Owner(w.partition(n)), "static:i-0")
	}
}

func (w *mixedWorld) finishCommits() {
	for len(w.half) > 0 {
		w.finishHalf()
	}
}

// settle runs the coordinator's Settle, undisturbed.
func (w *mixedWorld) settle() {
	quiet, crash, before := w.quiet, w.crash, w.record()
	w.quiet, w.crash = true, 0
	defer func() { w.quiet, w.crash = quiet, crash }()
	m := migrate.Migrator{Store: w.st, Topic: w.world}
	if err := m.Settle(w.t.Context(), group); err != nil || before.phase == registry.StorageDual && w.record() != before {
		w.fail("Settle leads from %v to %v: %v", before, w.record(), err)
	}
	w.cached = w.record()
}

// coordinate makes the group's keys follow its members.
func (w *mixedWorld) coordinate() {
	w.finishCommits()
	switch p := w.paths; {
	case w.has(p.Mixed()) && !(w.client && w.has(p.ID("old"))):
		w.note("the group is no longer mixed")
		w.remove(p.Mixed(), p.ID("static:i"))
		if w.client {
			w.claim()
		}
	case w.has(p.Protocol()) && !w.client:
		w.note("the protocol key goes")
		w.settle()
		w.remove(p.Protocol(), p.Joining("old"))
	case w.has(p.Joining("old")):
		w.note("old is admitted")
		w.mix()
		w.remove(p.Protocol(), p.Joining("old"))
		w.register("old", nil)
		w.cached = w.record()
	}
}

func (w *mixedWorld) toggleOld() {
	w.finishCommits()
	switch p := w.paths; {
	case w.has(p.ID("old")):
		w.remove(p.ID("old"))
	case !w.has(p.Protocol()):
		w.register("old", nil)
	case w.record().phase == registry.StorageDual:
		w.putText(p.Joining("old"), "")
	}
}

func (w *mixedWorld) toggleClient() {
	w.finishCommits()
	switch p := w.paths; {
	case w.client:
		w.client, w.steady = false, false
		w.remove(p.ID("static:i"))
	case w.has(p.Protocol()):
		w.client = true
	case !w.has(p.ID("old")) && !w.has(p.Mixed()):
		w.client = true
		w.claim()
		w.settle()
	case w.record().phase == registry.StorageDual:
		w.client, w.cached = true, w.record()
		w.mix()
	}
}

func (w *mixedWorld) act() {
	n := w.rng.Int32N(owned)
	switch dice := w.rng.IntN(100); {
	case dice < 3:
		w.toggleOld()
	case dice < 4:
		w.toggleClient()
	case dice < 8:
		w.coordinate()
	case w.half[n] != nil:
		w.finishOf(n)
	case dice < 18 && w.steady && n < ofClient:
		w.acked[n] = w.acked[n]/2 + 1 // a rewind
		w.commitByDaemon(n, w.acked[n], w.cached, false)
	case dice < 25 && w.client:
		w.commitByDaemon(n, w.acked[n]+9, w.cached, false)
	case dice < 35 && w.has(w.paths.ID("old")):
		w.commitByDaemon(n, w.acked[n]+9, w.record(), true)
	}
	w.check()
}

// check requires that no member is stranded, and that a new owner would start at the last commit.
func (w *mixedWorld) check() {
	now := w.record()
	if now.revision == 0 {
		now.phase = registry.StorageTopic
	}
	both := w.has(w.paths.Mixed()) || w.has(w.paths.Joining("old"))
	if both && now.phase != registry.StorageDual || w.client && now.phase == registry.StorageRegistry {
		w.fail("a member is stranded in phase %s", now.phase)
	}
	for n := range int32(owned) {
		if got := w.read(now.phase, n); got != w.acked[n] && w.half[n] == nil {
			w.fail("orders-%d: a new owner reads %d in phase %s, the last commit was %d", n, got, now.phase, w.acked[n])
		}
	}
}

// DescribeClassic implements migrate.Describer.
func (w *mixedWorld) DescribeClassic(context.Context, ...string) map[string]groupapi.Classic {
	if !w.client {
		return nil
	}
	return map[string]groupapi.Classic{group: {Consumer: true, Members: []groupapi.ClassicMember{{ID: "new"}}}}
}

// Commit implements migrate.Topic.
func (w *mixedWorld) Commit(ctx context.Context, g string, writes []migrate.Write) ([]error, error) {
	if w.client && w.has(w.paths.Protocol()) {
		return nil, errOutsider
	}
	return w.world.Commit(ctx, g, writes)
}

// Commands run in any order and are killed at any call, while members of both kinds come and go,
// and the Kafka client rewinds.
func TestRandomRunsWithKafkaClients(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		w, m := newMixedWorld(t, seed)
		w.crash = 0.01
		for range 24 {
			c := []migrate.Command{migrate.Migrate, migrate.Advance, migrate.Rollback}[w.rng.IntN(3)]
			w.steady = w.client
			w.dryRun(m, c)
			r, err := m.Run(t.Context(), group, c, migrate.Options{})
			w.note("tool: %s: %v", c, err)
			if !errors.Is(err, errCrash) && !errors.Is(err, migrate.ErrRefused) && !errors.Is(err, errOutsider) && (err != nil || !r.Done) {
				w.fail("%s: %+v, %v", c, r, err)
			}
		}
	})
}
