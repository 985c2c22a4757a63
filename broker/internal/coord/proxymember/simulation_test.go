package proxymember_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// So many runs are all but certain to reach each change of state, and each rarer situation.
const fewSeeds, manySeeds = 5, 120

// TestSimulation replaces the members of a group, kind by kind and back, under random faults. A
// seed fixes the random numbers, but not the order in which goroutines draw them. SEEDS sets the
// number of runs, and LOG=1 shows what happens.
func TestSimulation(t *testing.T) {
	count := soak.Rounds(1, 4*manySeeds)
	if race.Enabled {
		count /= fewSeeds
	}
	reached := map[string]int{}
	seeds := soak.Seeds(t, count, 10391752935498, 19323236455904)
	for _, seed := range seeds {
		passed := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, seed, func(w *world) {
				newSchedule(w).play()
				defer w.ledger.lock()()
				for situation, n := range w.ledger.reached {
					reached[situation] += n
				}
			})
		})
		if !passed {
			return
		}
	}
	for _, situation := range slices.Sorted(maps.Keys(reached)) {
		t.Logf("%6d %s", reached[situation], situation)
	}
	for _, situation := range expected(len(seeds)) {
		if reached[situation] == 0 {
			t.Errorf("%d runs never reach this: %s", len(seeds), situation)
		}
	}
}

// expected returns the situations that so many runs must reach.
func expected(runs int) (list []string) {
	if runs >= fewSeeds {
		for _, state := range []string{registryOnly, kafkaOnly} {
			list = append(list, state+" group becomes mixed", "mixed group becomes "+state)
		}
	}
	if runs >= manySeeds {
		list = append(list, "hand-over at the log start", "phase registry", "phase topic")
		for _, k := range slices.Concat(registryKinds, kafkaKinds) {
			list = append(list, "hand-over from "+string(k), "hand-over to "+string(k))
		}
		for _, fault := range daemonFaults {
			list = append(list, "mixed group's coordinator "+fault)
		}
	}
	return list
}

// A schedule is one random run. Each leaves some things out, so that they do not hide the others.
type schedule struct {
	*world
	inRegistry, inKafka []kind
	faultRate           int32
	silentOneIn         int
	migrating           bool
}

func newSchedule(w *world) *schedule {
	s := &schedule{world: w, inRegistry: registryKinds[:2], inKafka: kafkaKinds, migrating: w.seed%3 == 0,
		faultRate: []int32{0, 5, 10, 20, 30}[w.seed%5], silentOneIn: []int{1, 2, 2, 8, 8, 8, 8}[w.seed%7]}
	if w.seed%3 == 1 { // these kinds see each other's commits only in phase dual
		s.inRegistry = registryKinds
	}
	if w.seed%4 == 0 { // the group is classic whenever it is not mixed
		s.inKafka = kafkaKinds[:2]
	}
	return s
}

func (s *schedule) play() {
	toKafka := s.oneIn(2)
	for range 3 {
		s.faults.Store(s.faultRate)
		ctx, cancel := context.WithCancel(s.ctx)
		if s.migrating {
			s.work.Go(func() { s.operate(ctx) })
		}
		for range 25 {
			switch {
			case s.oneIn(3):
				s.disturb()
			case s.replace(toKafka):
				toKafka = !toKafka
			}
			s.pause()
		}
		cancel()
		s.settle()
	}
	for len(s.members) > 0 {
		s.remove(s.members[0])
	}
	s.settle()
}

// pause often ends at a step of the coordinator, so that the next event meets a half-done change.
func (s *schedule) pause() {
	if s.oneIn(2) {
		time.Sleep(s.while())
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, 2*time.Second)
	defer cancel()
	steps := s.etcd.Watch(ctx, paths.Mixed(), s.etcd.Revision()+1)
	for n := 1 + s.intN(4); n > 0 && ctx.Err() == nil; {
		n -= len((<-steps).Events)
	}
	time.Sleep(s.upTo(5 * latency))
}

// replace takes a step towards a group of one kind, and reports whether it has arrived.
func (s *schedule) replace(toKafka bool) bool {
	others := slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return m.isKafka() == toKafka })
	switch wanted := len(s.members) - len(others); {
	case wanted == 0 && !s.oneIn(8) || wanted < 3 && s.oneIn(3):
		p := profile{kind: pick(s.world, s.inRegistry...), silent: s.oneIn(s.silentOneIn), slow: s.oneIn(4), regex: s.oneIn(4)}
		if toKafka {
			p.kind = pick(s.world, s.inKafka...)
		}
		if p.isKafka() && s.oneIn(4) {
			p.instance = new(fmt.Sprint("instance", s.intN(1e6)))
		}
		s.join(p, s.someTopics()...)
	case len(others) > 0:
		s.remove(pick(s.world, others...))
	default:
		// Mostly the next kind comes just when the last one has gone.
		for i := pick(s.world, 0, 10, 10); i > 0; i-- {
			if state, _ := s.ledger.now(); state == mixed {
				s.pause()
			}
		}
		return true
	}
	return false
}

func (s *schedule) someTopics() []string {
	return pick(s.world, topicNames[:1], topicNames[:1], topicNames[:2], topicNames[1:], topicNames)
}

func (s *schedule) remove(m *member) {
	if s.oneIn(4) {
		s.killMember(m)
	} else {
		s.leave(m)
	}
}

func (s *schedule) disturb() {
	switch n := s.intN(10); {
	case n < 1:
		s.growTopic(pick(s.world, topicNames...))
	case n < 5 && len(s.members) > 0:
		s.disturbMember(pick(s.world, s.members...))
	default:
		s.disturbDaemon(pick(s.world, s.coordinator(), s.coordinator(), s.intN(daemons)))
	}
}

func (s *schedule) disturbMember(m *member) {
	switch {
	case m.instance != nil && s.oneIn(2):
		s.killMember(m)
		s.join(m.profile, m.topics()...)
	case m.isKafka() && s.oneIn(2):
		m.subscribe(s.someTopics()...)
	default:
		m.stalled.begin(s.upTo(kafkaSession * 3 / 2))
		m.log.Info("stalls", "for", m.stalled.left())
	}
}

var daemonFaults = []string{"dies", "stops", "stalls", "is cut off", "is deaf", "is deposed"}

func (s *schedule) disturbDaemon(id int) {
	s.startDaemons()
	n, length := s.nodes[id], s.upTo(2*sessionTimeout)
	fault := pick(s.world, daemonFaults...)
	n.log.Info("fault: "+fault, "for", length)
	if state, _ := s.ledger.now(); state == mixed && id == s.coordinator() {
		s.ledger.note("mixed group's coordinator " + fault)
	}
	switch fault {
	case "dies":
		s.killDaemon(id)
	case "stops":
		s.stopDaemon(id)
	case "stalls":
		n.stalled.begin(length)
	case "is cut off":
		n.cut.begin(length)
	case "is deaf":
		n.deaf.begin(length / 2)
	case "is deposed": // and is slow to hear of it
		n.deaf.begin(length / 2)
		s.slander(id)
	}
	if s.oneIn(2) {
		s.startDaemons()
	}
}

func (w *world) startDaemons() {
	for id, n := range w.nodes {
		if n == nil {
			w.startDaemon(id)
		}
	}
}

// operate keeps trying to take the group out of phase dual, and brings it back.
func (w *world) operate(ctx context.Context) {
	for pause.Sleep(ctx, w.while()) {
		if !w.returnToDual(ctx) {
			w.command(ctx, pick(w, migrate.Advance, migrate.Rollback))
		}
	}
}

// returnToDual reports whether a command was needed.
func (w *world) returnToDual(ctx context.Context) bool {
	switch state, phase := w.ledger.now(); {
	case phase == registry.StorageDual:
		return false
	case phase == registry.StorageTopic || state == kafkaOnly: // which may have no record
		w.command(ctx, migrate.Rollback)
	default:
		w.command(ctx, migrate.Migrate)
	}
	return true
}

func (w *world) command(ctx context.Context, c migrate.Command) {
	p := w.newProcess("operator")
	defer p.kill()
	topic, err := migrate.NewCoordinatorWith(client.Dialer{Dial: p.dial}, address(w.intN(daemons), kafkaPort))
	if err == nil {
		defer topic.Close()
		_, err = (&migrate.Migrator{Store: p.store(), Topic: topic}).Run(ctx, groupName, c, migrate.Options{Timeout: 5 * time.Second})
	}
	p.log.Info(string(c), "error", err)
}

// settleLimit outlasts the longest fault, a rebalance that waits for a dead member, and a session.
const settleLimit = 90 * time.Second

// settle ends the faults, and requires that the group comes to rest and stays so for some seconds.
func (w *world) settle() {
	w.log.Info("quiet begins")
	w.faults.Store(0)
	w.startDaemons()
	for began, calm := time.Now(), 0; calm < 3 && !w.t.Failed(); calm++ {
		time.Sleep(time.Second)
		if problem := w.ledger.unsettled(w.members); problem != "" {
			if time.Since(began) > settleLimit {
				w.violated("after quiet, %s", problem)
			}
			w.returnToDual(w.ctx)
			calm = -1
		}
	}
	if w.t.Failed() {
		w.t.FailNow()
	}
}
