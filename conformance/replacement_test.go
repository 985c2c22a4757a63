package conformance

import (
	"fmt"
	"slices"
	"sync"
	"testing"
)

// fleet is the kinds of a group's three members.
type fleet [3]replacementKind

func allOf(k replacementKind) fleet { return fleet{k, k, k} }

// replacementRound starts a group on the fleet old, takes it over the fleets up to phase topic, and over
// the fleets down back to where it began.
type replacementRound struct {
	name       string
	site       replacementSite
	old        fleet
	up, down   []fleet
	startFirst bool               // a new member joins before the one that it replaces leaves
	brief      bool               // on the way back, the last member leaves without a successor
	whileMixed func(*replacement) // runs after the first replacement
}

var (
	eagerFleet       = allOf(javaEager)
	cooperativeFleet = allOf(javaCooperative)
	newestFleet      = fleet{java848, rdkafka848, franz848}
	viaEager         = []fleet{eagerFleet, newestFleet}
	viaCooperative   = []fleet{cooperativeFleet, newestFleet}

	shortReplacementRound = replacementRound{old: allOf(oldHasty), brief: true, up: []fleet{{javaEager, franz848, rdkafka848}}}

	// The order keeps the costly rounds apart.
	replacementRounds = []replacementRound{
		{name: "kills-three-front", site: replacementSite{three: true, kafka: true}, old: allOf(oldZooKeeper), up: viaEager, whileMixed: killEachKind},
		{name: "static", old: allOf(oldZooKeeper), up: []fleet{{javaLongStatic, javaEager, javaStatic}, newestFleet}, whileMixed: restartStatic},
		{name: "storage-kafka", old: allOf(oldKafka), up: viaEager, down: []fleet{cooperativeFleet}},
		{name: "all-kinds", old: fleet{oldDual, oldZooKeeper, oldWhitelist}, up: viaEager, whileMixed: hostAllKinds},
		{name: "kills-three", site: replacementSite{three: true}, old: allOf(oldDual), up: viaCooperative, whileMixed: killEachKind},
		{name: "kills", old: allOf(oldZooKeeper), up: viaCooperative, whileMixed: killEachKind},
		{name: "front", site: replacementSite{kafka: true}, old: allOf(oldKafka), up: viaCooperative, startFirst: true},
		{name: "muster", old: fleet{musterOwn, oldZooKeeper, musterOwn}, up: viaCooperative, down: []fleet{eagerFleet}},
		{name: "whitelist-three", site: replacementSite{three: true}, old: allOf(oldWhitelist), up: []fleet{newestFleet}, down: []fleet{cooperativeFleet}, startFirst: true},
		{name: "storage-zookeeper", old: allOf(oldZooKeeper), up: viaEager, down: []fleet{eagerFleet}},
	}
)

// Three old consumers are replaced one by one with Kafka clients, and back.
func TestReplacement(t *testing.T) {
	t.Parallel()
	shortReplacementRound.climb(startReplacement(t, must(t, musterBinary), replacementSite{}))
}

// The same with every kind of member and cluster, and with kills.
func TestReplacementRounds(t *testing.T) {
	soakOnly(t, "starts over a hundred JVMs")
	binary, session := plainBinary(newSandbox(t)), fmt.Sprint(2*mortalSession.Milliseconds())
	// The rounds mostly wait, so more of them run at once than -parallel would allow.
	slots := make(chan struct{}, 3)
	var rounds sync.WaitGroup
	for _, r := range replacementRounds {
		slots <- struct{}{}
		rounds.Go(func() {
			defer func() { <-slots }()
			t.Run(r.name, func(t *testing.T) {
				r.climb(startReplacement(t, binary, r.site, "--group-consumer-session-timeout-ms", session, "--group-consumer-min-session-timeout-ms", session))
			})
		})
	}
	rounds.Wait()
}

func (r replacementRound) climb(l *replacement) {
	for _, k := range r.old {
		l.admit(k)
	}
	l.migrate("dual")
	for i, k := range kindsOf(r.up) {
		r.replaceOldest(l, k)
		if i == 0 && r.whileMixed != nil {
			r.whileMixed(l)
		}
		if i == 1 {
			l.refusesStep("advance", l.live()[0])
		}
	}
	l.migrate("topic", "advance")
	l.migrate("dual", "rollback")
	for _, k := range kindsOf(r.down) {
		r.replaceOldest(l, k)
	}
	for i, k := range r.old {
		if r.brief && i == len(r.old)-1 {
			l.dismiss(l.live()[0])
			break
		}
		r.replaceOldest(l, k)
		if i == 1 {
			l.refusesStep("rollback", l.live()[0])
		}
	}
	l.migrate("registry", "rollback")
	l.conclude()
}

func kindsOf(fleets []fleet) (kinds []replacementKind) {
	for _, r := range fleets {
		kinds = append(kinds, r[:]...)
	}
	return kinds
}

func (r replacementRound) replaceOldest(l *replacement, k replacementKind) {
	l.t.Helper()
	if oldest := l.live()[0]; r.startFirst {
		l.admit(k)
		l.dismiss(oldest)
	} else {
		l.leave(oldest)
		l.admit(k)
	}
}

// killEachKind adds and kills a member of each kind. It kills the coordinator while the group is
// at rest, and while partitions move.
func killEachKind(l *replacement) {
	var victims []*groupMember
	for _, k := range []replacementKind{l.kinds[l.live()[0]], musterOwn, l.kinds[l.live()[2]], java848} {
		k.mortal = true
		victims = append(victims, l.admit(k))
	}
	for pair := range slices.Chunk(victims, 2) {
		for _, m := range pair {
			l.killed[m] = true
			m.kill()
		}
		l.awaitShares(pair[0].name + " and " + pair[1].name + " are killed")
	}
	var guest *groupMember
	l.stages[len(l.stages)-1].daemonKilled = true
	l.crashCoordinator(func() {
		guest = l.join(franz848)
		l.history.until(patience, guest.name+" has a stand-in", func(tr tree) bool { return len(tr.members(scriptGroup)) == len(l.live()) })
	})
	l.awaitShares("the coordinator is killed during a join")
	l.keepsOwners("the coordinator is killed at rest", func() { l.crashCoordinator(func() {}) })
	// With offsets.storage=kafka, an old consumer sends its next commit on the dead connection, and does not retry.
	l.awaitCommits()
	l.dismiss(guest)
}

// restartStatic restarts the newest member within its session.
func restartStatic(l *replacement) {
	m := l.live()[2]
	l.keepsOwners(m.name+" restarts", func() {
		l.leave(m)
		l.joinAs(javaStatic, m.name)
	})
}

// hostAllKinds has members of all other kinds join at once, and Kafka's tool describe the group.
func hostAllKinds(l *replacement) {
	guests := []*groupMember{l.admit(oldKafka)}
	for _, k := range []replacementKind{musterOwn, javaCooperative, javaStatic, java848, rdkafka848, franz848} {
		guests = append(guests, l.join(k))
	}
	l.awaitShares("all kinds join")
	lag, members := []string{"--describe --group " + scriptGroup}, []string{"--describe --members --group " + scriptGroup}
	for p := range replacementPartitions {
		lag = append(lag, fmt.Sprintf(`^%s +%s +%d +\d+ +\d+ +-?\d+ +\S{2,} +/\S+`, scriptGroup, classicTopic, p))
	}
	for _, m := range l.live() {
		lag, members = append(lag, m.name), append(members, m.name+`.* [12] *$`)
	}
	members = append(members, fmt.Sprintf(`\A\s*GROUP.*\n(%s .*\n){%d}\s*\z`, scriptGroup, len(l.live())))
	newPeer(l.sandbox, "kafka-4.4").checkGroupsTool(l.site.cluster, [][]string{lag, members})
	l.site.tool("groups", "verify", scriptGroup)
	for _, m := range guests {
		l.leave(m)
	}
	l.awaitShares("they leave")
}
