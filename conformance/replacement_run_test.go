package conformance

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// replacementPartitions sort differently as numbers and as text.
const replacementPartitions = 12

// replacementSite says what a replacement runs on.
type replacementSite struct {
	three bool // daemons, not one
	kafka bool // the daemons are in front of Kafka 4.4
}

// replacement is a group of registry members and Kafka clients under a steady producer.
type replacement struct {
	*groupRun
	site    *three // it may have a single node
	jars    *peer
	history *history
	kinds   map[*groupMember]replacementKind
	killed  map[*groupMember]bool
	stages  []replacementStage
}

// startReplacement starts the daemons and the producer.
func startReplacement(t *testing.T, binary string, s replacementSite, flags ...string) *replacement {
	t.Helper()
	need(t, "etcdctl")
	b := newSandbox(t)
	l := &replacement{jars: newTimedKafka082(b), kinds: map[*groupMember]replacementKind{}, killed: map[*groupMember]bool{}, stages: []replacementStage{{}}}
	flags = slices.Concat(groupFlags, flags)
	if s.kafka {
		k := startKafka(b, kafkaSetup{})
		flags = append(flags, "--kafka", k.front)
		l.groupRun = newGroupRun(&outside{b, k.direct}, replacementPartitions, "", 0)
	}
	if s.three {
		l.site = newThree(b, flags...)
	} else {
		c := newCluster(b)
		l.site = &three{cluster: c, nodes: []*cluster{c}, flags: flags}
	}
	l.site.withZooKeeper().use(binary)
	l.site.startAll()
	if !s.kafka {
		l.groupRun = newGroupRun(&outside{b, l.site.kafka}, replacementPartitions, "", 0)
	}
	l.slower.Store(int64(200 * time.Millisecond)) // Kafka members commit after each write, and several replacements run at once
	l.template.address, l.template.group, l.history = l.site.kafka, scriptGroup, l.site.watch()
	return l
}

// awaitShares waits until the registry fits the live members, and each of them has its share of
// the partitions, and has read from each a record that was produced after that.
func (l *replacement) awaitShares(event string) {
	l.t.Helper()
	var tokens map[place]int64
	var ends map[int32]int64
	for began := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		l.collect()
		tr := l.history.snapshot()
		if now := tr.fencingTokens(); ends == nil || !maps.Equal(now, tokens) {
			l.producing.Lock()
			tokens, ends, l.due = now, maps.Clone(l.ends), maps.Clone(l.produced)
			l.producing.Unlock()
		}
		why := l.wrongKeys(tr)
		if why == "" {
			why = l.wrongShares(ends)
		}
		if why == "" {
			l.t.Logf("%s %s: settled after %v", time.Now().Format("15:04:05.000"), event, since(began))
			l.stages = append(l.stages, replacementStage{began: time.Now().UnixMicro(), committed: tr.offsets(scriptGroup, classicTopic)})
			return
		}
		if time.Since(began) > javaPatience {
			l.t.Fatalf("%s: after %v %s; the owners are %v", event, javaPatience, why, tr.owners(scriptGroup, classicTopic))
		}
	}
}

// wrongKeys says how the group's keys differ from what the live members need, or returns "".
// Only a mixed group has stand-ins.
func (l *replacement) wrongKeys(tr tree) string {
	type keys struct {
		registrations, standIns, owners, joining int
		mixed, protocol                          bool
	}
	kafkaMembers := len(slices.DeleteFunc(l.live(), registersItself))
	want := keys{protocol: kafkaMembers > 0}
	if all := len(l.live()); all > kafkaMembers {
		want = keys{registrations: all, standIns: kafkaMembers, owners: replacementPartitions, mixed: kafkaMembers > 0}
	}
	ids := tr.members(scriptGroup)
	got := keys{registrations: len(ids), owners: len(tr.fencingTokens()), joining: len(tr.under(groupBase + "/joining/")),
		mixed: tr[groupBase+"/mixed"].Key != nil, protocol: tr[groupBase+"/protocol"].Key != nil}
	for _, record := range tr.under(groupBase + "/ids/") {
		got.standIns += strings.Count(record, `"stand_in"`)
	}
	switch {
	case got != want:
		return fmt.Sprintf("the registry has %+v, want %+v", got, want)
	case len(ids) == 0:
		return ""
	}
	return standing(tr, ids, map[string]int{classicTopic: replacementPartitions})
}

// wrongShares says why the newest reads beyond ends are not spread evenly, or returns "".
func (l *replacement) wrongShares(ends map[int32]int64) string {
	live, newest, readers := l.live(), maps.Clone(ends), map[int32]string{}
	for _, m := range live {
		for _, r := range m.reads {
			if r.offset >= newest[r.partition] {
				newest[r.partition], readers[r.partition] = r.offset, m.name
			}
		}
	}
	shares := map[string]int{}
	for _, name := range readers {
		shares[name]++
	}
	for _, m := range live {
		if len(readers) < replacementPartitions || shares[m.name] < replacementPartitions/len(live) {
			return fmt.Sprint("new records were read by ", readers)
		}
	}
	return ""
}

// awaitCommits waits until the registry has a commit of a new record in each partition.
func (l *replacement) awaitCommits() {
	l.t.Helper()
	l.producing.Lock()
	ends := maps.Clone(l.ends)
	l.producing.Unlock()
	for p, end := range ends {
		l.history.until(patience, fmt.Sprint("a commit to partition ", p), func(tr tree) bool { return tr.offsets(scriptGroup, classicTopic)[int(p)] > end })
	}
}

// admit starts a member and waits until it has its share.
func (l *replacement) admit(k replacementKind) *groupMember {
	l.t.Helper()
	m := l.join(k)
	l.awaitShares(m.name + " joins")
	return m
}

// dismiss stops a member in order and waits until the others have its share.
func (l *replacement) dismiss(m *groupMember) {
	l.t.Helper()
	l.leave(m)
	l.awaitShares(m.name + " leaves")
}

// keepsOwners requires that an event changes no owner key.
func (l *replacement) keepsOwners(event string, cause func()) {
	l.t.Helper()
	before := l.history.snapshot().fencingTokens()
	cause()
	l.site.caughtUp(l.history)
	l.awaitShares(event)
	if after := l.history.snapshot().fencingTokens(); !maps.Equal(before, after) {
		l.t.Errorf("%s: the fencing tokens went from %v to %v", event, before, after)
	}
}

// migrate runs muster offsets migrate, which must lead to the phase.
func (l *replacement) migrate(phase string, command ...string) {
	l.t.Helper()
	out := l.site.tool(slices.Concat([]string{"offsets", "migrate"}, command, []string{scriptGroup})...)
	if !strings.Contains(string(out), " -> "+phase) {
		l.t.Fatalf("migrate %v does not lead to phase %s:\n%s", command, phase, out)
	}
	l.awaitShares("phase " + phase)
}

// refusesStep requires that a step of the migration is refused with the id of a member.
func (l *replacement) refusesStep(command string, stranded *groupMember) {
	l.t.Helper()
	p := l.start("refused", nil, nil, l.site.muster, "offsets", "migrate", command, scriptGroup, "--etcd-endpoints", l.site.etcd)
	p.exits(1, patience)
	for id, record := range l.history.snapshot().under(groupBase + "/ids/") {
		var r struct {
			StandIn struct{ Member string } `json:"stand_in"`
		}
		if err := json.Unmarshal([]byte(record), &r); err != nil {
			l.t.Fatal(err)
		}
		if strings.Contains(id+record, stranded.name) && p.timesLogged(cmp.Or(r.StandIn.Member, id)) > 0 {
			return
		}
	}
	l.t.Errorf("migrate %s does not name %s: %s", command, stranded.name, tail(p.stderr))
}

// crashCoordinator kills the group's coordinator after a last event. The daemon starts again
// once another has taken over, if there is one.
func (l *replacement) crashCoordinator(last func()) {
	l.t.Helper()
	id := l.site.coordinatorID(l.t, scriptGroup)
	victim, other := l.site.nodes[id-1], l.site.nodes[id%len(l.site.nodes)]
	last()
	victim.daemon.Kill()
	until(l.t, patience, "another daemon coordinates", func() bool { return other == victim || other.coordinatorID(l.t, scriptGroup) != id })
	l.site.restart(victim)
}

// conclude judges a group that has just settled.
func (l *replacement) conclude() {
	l.t.Helper()
	l.collect()
	e := replacementEvidence{produced: l.due, stages: l.stages}
	for _, m := range l.members {
		e.readers = append(e.readers, &replacementReader{&m.memberOutput, registersItself(m), l.kinds[m].storesInKafka(), l.killed[m]})
		if m.losses > 0 {
			l.t.Errorf("%s was fenced", m.name)
		}
	}
	wrong, repeats := e.violations()
	l.t.Logf("%d records, %d members; repeats: %v", len(e.produced), len(e.readers), repeats)
	if len(wrong) > 0 {
		l.t.Errorf("%d violations, among them:\n%s", len(wrong), strings.Join(wrong[:min(len(wrong), 20)], "\n"))
	}
}
