package conformance

import (
	"encoding/json"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"
)

// A podKind is a client that an application deploys one pod at a time.
type podKind struct {
	name    string
	stopped int // the exit status after SIGTERM
	start   func(h *handover, address, name string) *process
}

func javaPods(assignor string) podKind {
	return podKind{"java-" + assignor, javaStopped, func(h *handover, address, name string) *process {
		return h.startJava("4.4.0", address, name, assignor)
	}}
}

var kcatPods = podKind{"kcat", 0, func(h *handover, address, name string) *process {
	need(h.t, "kcat")
	return h.start(name, nil, nil, "kcat", "-b", address, "-G", handoverGroup, "-m", "60", "-q", "-u", "-E", "-f", `read %p %o %s\n`, "-X", "client.id="+name,
		"-X", "heartbeat.interval.ms=500", "-X", "auto.offset.reset=earliest", "-X", "reconnect.backoff.max.ms=1000", mainTopic)
}}

// A podSet is an application of two pods whose address changes by ordinary deploys.
type podSet struct {
	*handover
	kind podKind
	pods []*process
}

type heldGroup struct {
	InKafka struct {
		Holder  *int
		Clients []struct {
			ClientID string `json:"client_id"`
		}
	} `json:"in_kafka"`
}

func (r *podSet) describe() (g heldGroup) {
	r.t.Helper()
	if err := json.Unmarshal(r.tool("groups", "describe", handoverGroup, "-o", "json"), &g); err != nil {
		r.t.Fatalf("groups describe: %v", err)
	}
	return g
}

func (r *podSet) startPod(address string) *process {
	r.turns++
	return r.kind.start(r.handover, address, fmt.Sprint(r.kind.name, "-", r.turns))
}

// startWaiting starts a pod on the side that does not have the group, and waits until Muster names it.
func (r *podSet) startWaiting(address string) *process {
	r.t.Helper()
	p := r.startPod(address)
	if address == r.behind.direct {
		r.awaitMention(&turn{members: []*process{p}}, "groups", "describe", handoverGroup)
	} else {
		r.awaitMention(&turn{members: []*process{p}}, "brokers", "clients", "-o", "json")
	}
	return p
}

// stopPod stops a pod in order, and returns when it has ended.
func (r *podSet) stopPod(p *process) time.Time {
	r.t.Helper()
	if r.kind.name == kcatPods.name { // it commits a record that arrives with the signal, but does not print it
		r.producing.Lock()
		defer r.producing.Unlock()
		r.awaitEnds()
	}
	p.signal(syscall.SIGTERM)
	p.exits(r.kind.stopped, patience)
	return time.Now()
}

// awaitEnds waits until the pods have printed the last record of each partition.
func (r *podSet) awaitEnds() {
	r.t.Helper()
	for p, end := range r.behind.ends(mainTopic) {
		until(r.t, patience, "the pods have read all records", func() bool { return slices.Contains(r.reads(r.pods...)[p], end-1) })
	}
}

// deploy replaces the pods one by one. meanwhile runs while a pod of each side is up.
func (r *podSet) deploy(address string, meanwhile func()) {
	r.t.Helper()
	old, next := r.pods, &turn{members: []*process{r.startWaiting(address)}}
	r.goOn("a new pod waits", 100, old...)
	stopped := r.stopPod(old[0])
	r.goOn("one old pod reads all", 0, old[1])
	r.logPause("within one side", stopped, old[0], old[1])
	meanwhile()
	next.members = append(next.members, r.startWaiting(address))
	r.goOn("both new pods wait", 100, old[1])
	r.requireSilence(next)
	stopped = r.stopPod(old[1])
	r.pods = next.members
	r.goOn("the new pods have the group", 0, r.pods...)
	r.logPause("between the sides", stopped, old[1], r.pods...)
	r.requireExact(old)
}

// logPause logs how long a partition went unread when a pod stopped. Only Java's records have times.
func (r *podSet) logPause(where string, stopped time.Time, from *process, to ...*process) {
	r.t.Helper()
	times := map[int][]int{}
	for _, p := range append([]*process{from}, to...) {
		for words := range wholeLines(p.printed()) {
			if words[0] == "read" && len(words) == 5 {
				partition := numberOrMinusOne(words[1])
				times[partition] = append(times[partition], numberOrMinusOne(words[4]))
			}
		}
	}
	var longest time.Duration
	for _, list := range times {
		slices.Sort(list)
		for i := 1; i < len(list); i++ {
			if list[i] >= int(stopped.Add(-time.Second).UnixMicro()) {
				longest = max(longest, time.Duration(list[i]-list[i-1])*time.Microsecond)
			}
		}
	}
	if longest > 0 {
		r.t.Logf("%s, %s: a partition went unread for %v", r.kind.name, where, longest.Round(time.Millisecond))
	}
}

// requireExact requires that stopped pods have read each record once, from where the last ones stopped.
func (r *podSet) requireExact(pods []*process) {
	r.t.Helper()
	reads := r.reads(pods...)
	for p := range handoverPartitions {
		slices.Sort(reads[p])
		for _, offset := range reads[p] {
			if offset != r.next[p] {
				r.t.Fatalf("%s and %s have read offset %d of partition %d where %d is due", pods[0].Name, pods[1].Name, offset, p, r.next[p])
			}
			r.next[p]++
		}
	}
}

// killHolder kills the daemon that holds the group, and starts it again when another has taken over.
func (r *podSet) killHolder() {
	r.t.Helper()
	holder := *r.describe().InKafka.Holder
	killed := r.daemons.nodes[holder-1]
	killed.daemon.Kill()
	r.goOn("the holder is killed", 0, r.pods[1])
	r.awaitCommit()
	if g := r.describe(); g.InKafka.Holder == nil || *g.InKafka.Holder == holder || len(g.InKafka.Clients) != 1 {
		r.t.Fatalf("after daemon %d was killed, describe says %+v", holder, g.InKafka)
	}
	r.daemons.restart(killed)
}

// crashWaitingPod leaves Kafka with a rebalance that waits for a dead client. Commits must not wait with it.
func (r *podSet) crashWaitingPod() {
	r.t.Helper()
	crashing, leaving := r.startWaiting(r.behind.direct), r.startWaiting(r.behind.direct)
	r.awaitState("Stable")
	crashing.Kill()
	r.stopPod(leaving)
	r.goOn("the holder has joined the rebalance", 200, r.pods[1])
	r.awaitCommit()
	if state := r.stateInKafka(); state != "PreparingRebalance" {
		r.t.Fatalf("the group has committed only in the state %s", state)
	}
	r.awaitState("Stable")
	r.requireSilence(&turn{members: []*process{crashing, leaving}})
}

// visitWithNewerProtocol makes Kafka convert the group, and convert it back with any member as its leader.
func (r *podSet) visitWithNewerProtocol() {
	r.t.Helper()
	waiting := &turn{}
	awaitClients := func(more int) { // one pod waits already
		until(r.t, javaPatience, "all clients wait", func() bool {
			time.Sleep(200 * time.Millisecond)
			return len(r.describe().InKafka.Clients) == 1+more
		})
	}
	for range 6 { // so that Kafka seldom picks the holder
		waiting.members = append(waiting.members, r.startPod(r.behind.direct))
	}
	awaitClients(6)
	r.awaitState("Stable")
	visitor := &podSet{handover: r.handover, kind: javaPods("server-uniform")}
	p := visitor.startPod(r.behind.direct)
	awaitClients(7)
	r.awaitCommit()
	visitor.stopPod(p)
	r.awaitState("Stable")
	awaitClients(6)
	r.awaitCommit()
	r.requireSilence(waiting)
	for _, p := range waiting.members {
		r.awaitState("Stable")
		r.stopPod(p)
	}
}

func (r *podSet) stateInKafka() string {
	described, _ := r.behind.admin.DescribeGroups(r.t.Context(), handoverGroup) // an error gives no state
	return described[handoverGroup].State
}

func (r *podSet) awaitState(state string) {
	r.t.Helper()
	until(r.t, javaPatience, "the group in Kafka is "+state, func() bool {
		time.Sleep(200 * time.Millisecond)
		return r.stateInKafka() == state
	})
}

// awaitCommit waits until Kafka has a commit of records that are not written yet.
func (r *podSet) awaitCommit() {
	r.t.Helper()
	ends := r.behind.ends(mainTopic)
	until(r.t, javaPatience, "the group commits to Kafka", func() bool {
		time.Sleep(200 * time.Millisecond)
		return r.behind.committed(handoverGroup, mainTopic)[0] > ends[0]
	})
}

// thereAndBack starts two pods at Muster, rolls them to Kafka once for each event and back, and stops them.
func (r *podSet) thereAndBack(events ...func()) {
	r.t.Helper()
	r.pods = []*process{r.startPod(r.kafka), r.startPod(r.kafka)}
	r.goOn(r.kind.name+" reads through Muster", 0, r.pods...)
	for _, event := range events {
		r.deploy(r.behind.direct, event)
		r.deploy(r.kafka, func() {})
	}
	r.stopPod(r.pods[0])
	r.goOn("one pod reads all", 0, r.pods[1])
	r.stopPod(r.pods[1])
	r.requireExact(r.pods)
	r.t.Logf("%s has read each record once, up to %v", r.kind.name, r.next)
}

// Classic clients move from Muster to Kafka and back by rolling deploys, without a command. No record
// is lost or read twice, also if the holder's daemon or a pod that waits is killed.
func TestHandoverByRollsOfEagerClients(t *testing.T) {
	soakOnly(t, "runs Kafka and starts a dozen JVMs")
	r := &podSet{handover: startHandover(t), kind: javaPods("range")}
	r.thereAndBack(r.crashWaitingPod, r.killHolder)
}

func TestHandoverByRollsOfCooperativeClients(t *testing.T) {
	soakOnly(t, "runs Kafka and starts six JVMs")
	r := &podSet{handover: startHandover(t), kind: javaPods("cooperative-sticky")}
	r.thereAndBack(r.killHolder)
}

func TestHandoverByRollsOfKcat(t *testing.T) {
	soakOnly(t, "runs Kafka")
	r := &podSet{handover: startHandover(t), kind: kcatPods}
	r.thereAndBack(r.visitWithNewerProtocol, r.killHolder)
}

// Kafka 2.8 does not tell a daemon that takes over that it is the leader.
func TestHandoverByRollsInKafka28(t *testing.T) {
	soakOnly(t, "runs another Kafka with its ZooKeeper")
	r := &podSet{handover: startHandoverAt(startKafka2(newSandbox(t), "2.8.2")), kind: javaPods("roundrobin")}
	r.thereAndBack(r.killHolder)
}
