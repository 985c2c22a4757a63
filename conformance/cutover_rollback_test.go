package conformance

import (
	"slices"
	"strings"
	"testing"
)

// Daemons with --kafka go back to the newest release in the middle of a roll, and again after the whole roll. Real consumers
// keep running at ZooKeeper, at Muster and at Kafka. The release then finishes the moves that this version has prepared.
func TestUpgradeInFrontOfKafkaIsRolledBack(t *testing.T) {
	soakOnly(t, "it builds an earlier release")
	r := newRollout(t)
	old, current := releasedBinary(t, newestReleaseCommit), r.muster
	const often = "auto.commit.interval.ms=500"
	staying, inRegistry, dual := r.runAtZooKeeper("staying", often), r.runAtZooKeeper("in-registry", often), r.runAtZooKeeper("dual", often)
	idle := r.runAtZooKeeper("idle")
	idle.stopWithBacklog()
	r.daemons.use(old)
	r.daemons.startAll()
	inRegistry.restartAtMuster()
	dual.restartAtMuster()
	r.daemons.tool("offsets", "migrate", "dual")
	r.groups = []*deployment{staying, inRegistry, dual}

	roll := func(what, binary string, nodes ...*cluster) {
		t.Helper()
		for _, n := range nodes {
			n.muster = binary
			if binary == current {
				if out := r.run(slices.Concat(n.serverArgs(r.daemons.flags...), []string{"--check"})...); !strings.Contains(string(out), "while the daemon runs") {
					t.Errorf("before the %s, the check says: %s", what, out)
				}
			}
			n.terminate()
			r.daemons.restart(n)
		}
		r.wantAllExact("after the " + what)
	}
	roll("first upgrade", current, r.daemons.nodes[:2]...)
	roll("first rollback", old, r.daemons.nodes[:2]...)
	roll("second upgrade", current, r.daemons.nodes...)
	r.tool("cutover", "take", "idle")
	r.tool("offsets", "migrate", "idle", "in-registry")
	inRegistry.rollToKafka()
	roll("second rollback", old, r.daemons.nodes...)

	r.muster = old
	idle.startJava(r.behind.direct)
	dual.rollToKafka()
	staying.rollToMuster("finish the roll to Muster")
	r.groups = append(r.groups, idle)
	r.wantAllExact("after the moves on the release")
	r.awaitOutput("cutover verify", ` 0 with a gap, 0 unknown$`)
	r.awaitOutput("status", `(^|\s)healthy`)
}
