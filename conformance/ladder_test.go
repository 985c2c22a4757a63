package conformance

import (
	"fmt"
	"slices"
	"sync"
	"testing"
)

// rung is the kinds of a group's three members.
type rung [3]ladderKind

func allOf(k ladderKind) rung { return rung{k, k, k} }

// ladderRound starts a group on the rung old, takes it over the rungs up to phase topic, and over
// the rungs down back to where it began.
type ladderRound struct {
	name       string
	site       ladderSite
	old        rung
	up, down   []rung
	startFirst bool          // a new member joins before the one that it replaces leaves
	brief      bool          // on the way back, the last member leaves without a successor
	whileMixed func(*ladder) // runs after the first replacement
}

var (
	eagerRung       = allOf(javaEager)
	cooperativeRung = allOf(javaCooperative)
	newestRung      = rung{java848, rdkafka848, franz848}
	viaEager        = []rung{eagerRung, newestRung}
	viaCooperative  = []rung{cooperativeRung, newestRung}

	shortLadderRound = ladderRound{old: allOf(oldHasty), brief: true, up: []rung{{javaEager, franz848, rdkafka848}}}

	// The order keeps the costly rounds apart.
	ladderRounds = []ladderRound{
		{name: "kills-three-front", site: ladderSite{three: true, kafka: true}, old: allOf(oldZooKeeper), up: viaEager, whileMixed: killEachKind},
		{name: "static", old: allOf(oldZooKeeper), up: []rung{{javaLongStatic, javaEager, javaStatic}, newestRung}, whileMixed: restartStatic},
		{name: "storage-kafka", old: allOf(oldKafka), up: viaEager, down: []rung{cooperativeRung}},
		{name: "all-kinds", old: rung{oldDual, oldZooKeeper, oldWhitelist}, up: viaEager, whileMixed: hostAllKinds},
		{name: "kills-three", site: ladderSite{three: true}, old: allOf(oldDual), up: viaCooperative, whileMixed: killEachKind},
		{name: "kills", old: allOf(oldZooKeeper), up: viaCooperative, whileMixed: killEachKind},
		{name: "front", site: ladderSite{kafka: true}, old: allOf(oldKafka), up: viaCooperative, startFirst: true},
		{name: "muster", old: rung{musterOwn, oldZooKeeper, musterOwn}, up: viaCooperative, down: []rung{eagerRung}},
		{name: "whitelist-three", site: ladderSite{three: true}, old: allOf(oldWhitelist), up: []rung{newestRung}, down: []rung{cooperativeRung}, startFirst: true},
		{name: "storage-zookeeper", old: allOf(oldZooKeeper), up: viaEager, down: []rung{eagerRung}},
	}
)

// Three old consumers are replaced one by one with Kafka clients, and back.
func TestLadder(t *testing.T) {
	t.Parallel()
	shortLadderRound.climb(startLadder(t, must(t, musterBinary), ladderSite{}))
}

// The same with every kind of member and cluster, and with kills.
func TestLadderRounds(t *testing.T) {
	soakOnly(t, "starts over a hundred JVMs")
	binary, session := plainBinary(newSandbox(t)), fmt.Sprint(2*mortalSession.Milliseconds())
	// The rounds mostly wait, so more of them run at once than -parallel would allow.
	slots := make(chan struct{}, 3)
	var rounds sync.WaitGroup
	for _, r := range ladderRounds {
		slots <- struct{}{}
		rounds.Go(func() {
			defer func() { <-slots }()
			t.Run(r.name, func(t *testing.T) {
				r.climb(startLadder(t, binary, r.site, "--group-consumer-session-timeout-ms", session, "--group-consumer-min-session-timeout-ms", session))
			})
		})
	}
	rounds.Wait()
}

func (r ladderRound) climb(l *ladder) {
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

func kindsOf(rungs []rung) (kinds []ladderKind) {
	for _, r := range rungs {
		kinds = append(kinds, r[:]...)
	}
	return kinds
}

func (r ladderRound) replaceOldest(l *ladder, k ladderKind) {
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
func killEachKind(l *ladder) {
	var victims []*groupMember
	for _, k := range []ladderKind{l.kinds[l.live()[0]], musterOwn, l.kinds[l.live()[2]], java848} {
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
func restartStatic(l *ladder) {
	m := l.live()[2]
	l.keepsOwners(m.name+" restarts", func() {
		l.leave(m)
		l.joinAs(javaStatic, m.name)
	})
}

// hostAllKinds has members of all other kinds join at once, and Kafka's tool describe the group.
func hostAllKinds(l *ladder) {
	guests := []*groupMember{l.admit(oldKafka)}
	for _, k := range []ladderKind{musterOwn, javaCooperative, javaStatic, java848, rdkafka848, franz848} {
		guests = append(guests, l.join(k))
	}
	l.awaitShares("all kinds join")
	lag, members := []string{"--describe --group " + scriptGroup}, []string{"--describe --members --group " + scriptGroup}
	for p := range ladderPartitions {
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
