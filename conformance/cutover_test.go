package conformance

import (
	"strconv"
	"testing"
)

// A rollout deploys several groups in step, one pod at a time.
type rollout struct {
	*estate
	daemons *three
	groups  []*deployment
}

const podsPerGroup = 2

func (r *rollout) each(f func(*deployment)) {
	r.t.Helper()
	for _, d := range r.groups {
		f(d)
	}
}

// roll starts a new pod and stops an old one, until all are replaced. It calls stopLast in place of
// the stop of the last old pods, which it gets as an argument.
func (r *rollout) roll(event string, start, awaitStarted func(*deployment), stopLast func(stop func())) {
	r.t.Helper()
	r.t.Log(event)
	stop := func() {
		r.each((*deployment).signalOldest)
		r.each((*deployment).awaitOldestGone)
	}
	r.each((*deployment).nextGeneration)
	for pod := range podsPerGroup {
		r.each(start)
		r.each(awaitStarted)
		r.each(func(d *deployment) { d.awaitAllRead(event); d.wantIdle(event) })
		if pod < podsPerGroup-1 {
			stop()
		}
	}
	stopLast(stop)
}

func (r *rollout) rollOld(event, zookeeper string, stopLast func(stop func())) {
	r.t.Helper()
	r.roll(event, func(d *deployment) { d.startOld(zookeeper) }, (*deployment).awaitStarted, stopLast)
}

func plainly(stop func()) { stop() }

func (r *rollout) wantAllExact(event string) {
	r.t.Helper()
	r.each(func(d *deployment) { d.wantExact(event) })
}

func (r *rollout) coordinator() *cluster {
	r.t.Helper()
	const key = "/cluster/cutover/coordinator"
	id := 0
	until(r.t, patience, "a daemon coordinates the cut-over", func() bool {
		id, _ = strconv.Atoi(string(r.readPrefix(key)[key].Value))
		return id > 0
	})
	return r.daemons.nodes[id-1]
}

// Groups of real consumers roll from ZooKeeper to three daemons, back, there again, and on to Java 4.4
// at Kafka, under load and with one command.
func TestCutoverByRolls(t *testing.T) {
	soakOnly(t, "rolls six groups of JVM consumers six times")
	t.Parallel()
	r := newRollout(t)
	e := r.estate
	const roundrobin, inKafka, alone = "partition.assignment.strategy=roundrobin", "offsets.storage=kafka", "dual.commit.enabled=false"
	r.groups = []*deployment{
		e.newDeployment("range-08", "0.8.2.2", ""),
		e.newDeployment("roundrobin-dual-08", "0.8.2.2", "", roundrobin, inKafka),
		e.newDeployment("whitelist-kafka-08", "0.8.2.2", "ord.*", inKafka, alone),
		e.newDeployment("range-kafka-11", "1.1.1", "", inKafka, alone),
		e.newDeployment("roundrobin-whitelist-11", "1.1.1", "ord.*", roundrobin),
		e.newDeployment("range-dual-11", "1.1.1", "", inKafka),
	}
	old := e.behind.zookeeper
	for range podsPerGroup {
		r.each(func(d *deployment) { d.startOld(old) })
		r.each((*deployment).awaitStarted)
	}
	r.wantAllExact("before Muster")
	r.daemons.startAll()

	r.rollOld("to Muster", e.zookeeper, plainly)
	r.wantAllExact("at Muster")
	r.rollOld("back to ZooKeeper", old, plainly)
	r.wantAllExact("at ZooKeeper")

	r.rollOld("to Muster, while ZooKeeper is cut off", e.zookeeper, func(stop func()) {
		heal := e.cutZooKeeper()
		stop()
		e.awaitOutput("status", `the old ZooKeeper is out of reach`)
		r.each(func(d *deployment) { d.wantIdle("ZooKeeper is cut off") })
		heal()
	})
	r.wantAllExact("at Muster, after the cut")

	for _, way := range []struct{ event, zookeeper string }{{"back to ZooKeeper", old}, {"to Muster", e.zookeeper}} {
		var killed *cluster
		r.rollOld(way.event+", while the coordinator is killed", way.zookeeper, func(stop func()) {
			killed = r.coordinator()
			r.each((*deployment).signalOldest)
			r.groups[0].awaitOldestGone()
			killed.daemon.Kill()
			for _, d := range r.groups[1:] {
				d.awaitOldestGone()
			}
		})
		r.each(func(d *deployment) {
			d.awaitAllRead(way.event + ", after the kill")
			t.Logf("%s has read %d records again", d.name, d.repeats())
		})
		r.daemons.launch(killed)
		e.ready(killed.daemon)
	}

	// An old consumer does not repeat its last commit if its coordinator has just moved.
	until(t, javaPatience, "the restarted daemon has its share of the groups", func() bool {
		leads := map[int]int{}
		for _, s := range r.daemons.offsetsStates() {
			leads[s.Leader]++
		}
		return leads[-1] == 0 && max(leads[1], leads[2], leads[3])-min(leads[1], leads[2], leads[3]) < 2
	})
	migrate := []string{"offsets", "migrate"}
	r.each(func(d *deployment) { migrate = append(migrate, d.name) })
	e.tool(migrate...)
	r.roll("on to Kafka", func(d *deployment) { d.startJava(e.behind.direct) }, func(d *deployment) {
		until(t, javaPatience, d.name+": the new pods have joined at Kafka", func() bool {
			described, _ := e.behind.admin.DescribeGroups(t.Context(), d.name)
			g := described[d.name]
			return g.State == "Stable" && len(g.Members) == 1+len(d.generations[len(d.generations)-1]) // and the holder
		})
	}, plainly)
	r.wantAllExact("at Kafka")
}
