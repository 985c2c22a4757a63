package conformance

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	hurried             = 2 // the round in which the group does not pause in phase dual
	migrationPartitions = 12
	idlePartitions      = 2   // of the topic into which nothing is written any more
	migrationRate       = 300 // records a second
	// commandLimit is how long a migrate command may take, beside all that is done to it.
	commandLimit = 3 * patience
	// requestLimit is how long a command waits for one answer of the coordinator.
	requestLimit = 10 * time.Second
	// migrationLease is long: whoever is killed is seen to die, and nobody else may lose its place.
	migrationLease = 30 * time.Second
)

// A group of six consumers, three of muster consume and three on the library, goes from
// the registry to the topic and back under load, five times by muster offsets migrate,
// one of them killed and started again in each step, in some the command too; once more
// while the daemon is killed in each step, and the command run again; and once as Kafka
// 0.8.2 documents it, by restarts with other settings. No record is lost, and none is delivered twice that
// was committed. The short run goes there and back once, with four consumers.
func TestMigration(t *testing.T) {
	parallelUnlessSoak(t)
	m := newMigration(t, slices.Repeat([]kind{commandConsumer, libraryConsumer}, shortOrFull(2, 3)), migrationLease, "")
	m.thereAndBack()
	if soaking() {
		m.documented()
	}
	m.moved()
}

// The same with three more that know nothing of the topic, and commit to the registry
// as consumers of the ZooKeeper era did.
func TestMigrationOfLegacyConsumers(t *testing.T) {
	soakOnly(t, "migrates nine consumers six times")
	parallelUnlessSoak(t)
	m := newMigration(t, []kind{commandConsumer, libraryConsumer, legacyConsumer, commandConsumer, libraryConsumer, legacyConsumer,
		commandConsumer, libraryConsumer, legacyConsumer}, migrationLease, "")
	m.thereAndBack()
	m.moved()
}

// A group goes there and back while __consumer_offsets is in etcd. Its coordinator is killed in
// each step, and the next one must refuse the tokens of a member that was killed before.
func TestMigrationInEtcd(t *testing.T) {
	soakOnly(t, besideTheGate)
	parallelUnlessSoak(t)
	need(t, "etcdctl")
	c := newThree(newSandbox(t), "--offsets-topic-num-partitions", "3")
	c.startAll()
	c.coordinatorID(t, scriptGroup) // creates the topic
	c.awaitStore("etcd")
	m := newMigrationOn(c.cluster, []kind{commandConsumer, libraryConsumer}, migrationLease, "")
	for _, st := range steps {
		var had map[place]held
		until(t, patience, "a member that has delivered is killed", func() bool {
			before := slices.Clone(m.slots)
			m.listen()
			all := []map[place]held{m.delivered(before[0]), m.delivered(before[1])}
			id := m.kill()
			had = all[slices.IndexFunc(before, func(a *actor) bool { return a.id == id })]
			m.settled()
			return len(had) > 0
		})
		victim := c.nodes[c.coordinatorID(t, scriptGroup)-1]
		p, _ := m.under(st, true)
		victim.daemon.Kill()
		m.refusesLateCommits(slices.DeleteFunc(slices.Clone(c.nodes), func(n *cluster) bool { return n == victim }), had)
		c.restart(victim)
		m.tell("%s -> %s: daemon %d is killed, and the command ends with %d%s", m.phase, st.phase, victim.id, m.ended(p), m.again(st))
		m.settled()
		m.obeyed(st)
		m.agree(st.phase)
		m.phase = st.phase
	}
	m.awaitRedelivery()
	m.moved()
}

// migration is a group that is moved.
type migration struct {
	*script
	reader *process // tells what the topic holds
	slots  []*actor // those that live, in the order of their ids
	killed map[string]int64
	legacy map[string]bool
	phase  string
	done   map[string]int // what was done how often
}

func newMigration(t *testing.T, kinds []kind, lease time.Duration, storage string) *migration {
	t.Helper()
	need(t, "etcdctl")
	c := newCluster(newSandbox(t))
	c.startDaemon(offsetsPartitionsFlag())
	return newMigrationOn(c, kinds, lease, storage)
}

// newMigrationOn is newMigration for daemons that run already.
func newMigrationOn(c *cluster, kinds []kind, lease time.Duration, storage string) *migration {
	t := c.t
	t.Helper()
	seed := cmp.Or(*seedFlag, 1)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("to play it again: %sgo test -v -run '^%s$' -seed %d", shortOrFull("", "SOAK=1 "), t.Name(), seed)
		}
	})
	s := newScriptOn(c, cast{name: "migration", kinds: kinds}, seed)
	s.lease, s.rate, s.lists, s.storage = lease, shortOrFull(migrationRate/3, migrationRate), []string{"range"}, storage
	m := &migration{script: s, killed: map[string]int64{}, legacy: map[string]bool{}, phase: cmp.Or(storage, "registry"), done: map[string]int{}}
	m.reader = m.start("commits", nil, nil, m.bin, "commits", "-brokers", m.kafka, "-group", scriptGroup)
	m.createTopic(mainTopic, migrationPartitions)
	m.createTopic(extraTopic, idlePartitions)
	m.producers[1].stop()
	m.r.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
	m.slots = make([]*actor, len(kinds))
	for i := range kinds {
		m.join(i)
	}
	m.settled()
	m.tell("%v are at work", kinds)
	return m
}

// join starts a consumer in a place, under an id of its own.
func (m *migration) join(slot int) {
	m.t.Helper()
	k := m.kinds[slot]
	id := fmt.Sprintf("%c%d-%s", 'a'+slot, len(m.members), k)
	m.slots[slot] = m.newActor(k, id, "range", 1)
	m.members = append(m.members, m.slots[slot])
	m.legacy[id] = k == legacyConsumer
}

// kill kills one by chance and starts it again.
func (m *migration) kill() string {
	m.t.Helper()
	slot := m.r.IntN(len(m.slots))
	a := m.slots[slot]
	m.killed[a.id] = m.reader.size()
	a.signal(syscall.SIGKILL)
	<-a.Done
	a.gone = true
	m.join(slot)
	m.done["kills"]++
	return a.id
}

// replace ends one in order, and starts it again as settings are by now.
func (m *migration) replace(slot int) {
	m.t.Helper()
	a := m.slots[slot]
	m.registered(a) // a program that has hardly begun just ends
	a.gone = true
	a.stopInOrder()
	m.join(slot)
}

// settled waits until all have their shares, and everything acknowledged is consumed.
func (m *migration) settled() {
	m.t.Helper()
	var ids []string
	for _, a := range m.slots {
		if !a.Running() {
			m.t.Fatalf("%s has ended: %s", a.id, a.State())
		}
		ids = append(ids, a.id)
	}
	why := ""
	defer func() {
		if m.t.Failed() && why != "" {
			m.t.Log(why)
		}
	}()
	m.history.until(patience, "all have their shares", func(tr tree) bool {
		why = standing(tr, ids, m.topics)
		return why == ""
	})
	m.consumedAll()
}

// step is a change of phase: the command, and where it leads.
type step struct {
	command []string
	phase   string
	back    bool
}

// steps go there and back.
var steps = []step{
	{[]string{"migrate"}, "dual", false}, {[]string{"migrate", "advance"}, "topic", false},
	{[]string{"migrate", "rollback"}, "dual", true}, {[]string{"migrate", "rollback"}, "registry", true},
}

func (m *migration) thereAndBack() {
	m.t.Helper()
	consumerRounds, daemonRounds := shortOrFull(1, 5), shortOrFull(0, 1) // by what is killed
	for round := range consumerRounds + daemonRounds {
		for _, st := range steps {
			began := time.Now()
			how := ""
			if round < consumerRounds {
				how = m.whileOneIsKilled(st, round%2 == 1, round == 0 || m.r.IntN(2) == 0)
			} else {
				how = m.whileTheDaemonIsKilled(st)
			}
			if round != hurried || st.phase != "dual" { // else the next command has to wait for all
				m.settled()
				m.obeyed(st)
				m.agree(st.phase)
			}
			m.tell("round %d: %s -> %s, %s; %v in all", round+1, m.phase, st.phase, how, since(began))
			m.phase = st.phase
		}
	}
	if n := m.done["kills"]; n != consumerRounds*len(steps) {
		m.t.Errorf("%d consumers were killed", n)
	}
	m.awaitRedelivery()
}

// awaitRedelivery kills members until one has left records uncommitted, which finish requires.
// A few kills can all come right after a commit.
func (m *migration) awaitRedelivery() {
	m.t.Helper()
	until(m.t, commandLimit, "a kill causes a record to be delivered again", func() bool {
		if m.redelivered() {
			return true
		}
		m.kill()
		m.settled()
		return false
	})
}

// redelivered reports whether two owners have delivered the same record.
func (m *migration) redelivered() bool {
	m.listen()
	for _, spans := range m.seen.spans {
		var next int64
		for _, token := range slices.Sorted(maps.Keys(spans)) {
			if spans[token].from < next {
				return true
			}
			next = spans[token].next
		}
	}
	return false
}

// migrate starts the command of a step.
func (m *migration) migrate(st step) *process {
	m.t.Helper()
	argv := append([]string{m.muster, "offsets"}, st.command...)
	return m.start("migrate", nil, nil, append(argv, "--timeout", commandLimit.String(), "--etcd-endpoints", m.etcd, scriptGroup)...)
}

// whileOneIsKilled kills one of the group, and if cut the command with it, which is then
// run again. If declared, that is once the phase is, and unless it is cut the command stands
// until all have their shares again.
func (m *migration) whileOneIsKilled(st step, cut, declared bool) string {
	m.t.Helper()
	p, when := m.under(st, declared)
	if declared && !cut {
		// What it has not carried yet, consumers must not miss.
		syscall.Kill(p.Pid(), syscall.SIGSTOP) // it may have ended
		when += ", at which it stands"
	}
	how := fmt.Sprintf("%s is killed %s", m.kill(), when)
	if declared && !cut {
		began := time.Now()
		m.settled()
		syscall.Kill(p.Pid(), syscall.SIGCONT)
		if time.Since(began) > requestLimit-time.Second {
			// What it had asked the coordinator when it was stopped has failed by now.
			if m.ended(p) != 0 {
				return how + ", for so long that it gives up" + m.again(st)
			}
		}
	}
	if cut {
		p.Kill()
		return how + ", and the command with it" + m.again(st)
	}
	p.exits(0, commandLimit+patience)
	return how
}

// under starts the command of a step, and returns when that is under way: once the phase
// is declared, when stores and consumers are not yet as it says, or else after a while.
func (m *migration) under(st step, declared bool) (p *process, when string) {
	m.t.Helper()
	pause := time.Duration(m.r.IntN(400)) * time.Millisecond
	before := m.history.snapshot()[groupBase+"/migration"].ModRevision
	p = m.migrate(st)
	if declared {
		m.history.until(patience, "the phase is declared", func(tr tree) bool { return tr[groupBase+"/migration"].ModRevision != before })
		return p, "once the phase is declared"
	}
	time.Sleep(pause)
	return p, fmt.Sprintf("after %v", pause)
}

// again runs the command of a step that was cut off. One that goes back has done its
// part when it has declared the phase: another would go one phase further back.
func (m *migration) again(st step) string {
	m.t.Helper()
	if m.status().Phase == st.phase && (st.back || st.phase == "topic") {
		return ""
	}
	m.migrate(st).exits(0, commandLimit+patience)
	return ", which is run again"
}

// whileTheDaemonIsKilled kills the daemon under the command, and runs that again.
func (m *migration) whileTheDaemonIsKilled(st step) string {
	m.t.Helper()
	p, when := m.under(st, st.phase == "dual" || m.r.IntN(2) == 0)
	if p.Running() {
		m.done["daemon killed during "+st.phase]++
	}
	m.daemon.signal(syscall.SIGKILL)
	<-m.daemon.Done
	m.startDaemon()
	return fmt.Sprintf("the daemon is killed %s, and the command ends with %d", when, m.ended(p)) + m.again(st)
}

// ended waits for the end of a command, and returns its status.
func (m *migration) ended(p *process) int {
	m.t.Helper()
	select {
	case <-p.Done:
	case <-time.After(commandLimit + patience):
		m.t.Fatalf("%v does not end", p.Cmd.Args[1:])
	}
	return p.Cmd.ProcessState.ExitCode()
}

// migrationStatus is what the test reads of migrate status.
type migrationStatus struct {
	Phase   string
	Members []struct {
		ID      string
		Storage *string
		Follows *bool
		Obeys   *bool
		Problem *string
	}
	Partitions []struct {
		Topic     string
		Partition int
		Problem   *string
	}
}

func (m *migration) status() (s migrationStatus) {
	m.t.Helper()
	if err := json.Unmarshal(m.tool("offsets", "migrate", "status", scriptGroup, "-o", "json"), &s); err != nil {
		m.t.Fatalf("migrate status: %v", err)
	}
	return s
}

// obeyed waits until status says that the group has come to where a step leads, with all
// that are in it.
func (m *migration) obeyed(st step) {
	m.t.Helper()
	var s migrationStatus
	defer func() {
		if m.t.Failed() {
			text, _ := json.Marshal(s)
			m.t.Logf("migrate status: %s", text)
		}
	}()
	until(m.t, patience, "all obey, and every offset can be read", func() bool {
		s = m.status()
		if s.Phase != st.phase || len(s.Members) != len(m.slots) {
			return false
		}
		for i, member := range s.Members {
			silent := m.kinds[i] == legacyConsumer
			if member.ID != m.slots[i].id || member.Problem != nil || (member.Obeys == nil) != silent || !silent && !*member.Obeys {
				return false
			}
		}
		for _, p := range s.Partitions {
			if p.Problem != nil { // such as a coordinator that took too long to answer
				return false
			}
		}
		return true
	})
}

// both are the offsets that the stores hold, -1 for none.
type both struct{ registry, topic int64 }

func (m *migration) show() map[place]both {
	m.t.Helper()
	var s struct {
		Partitions []struct {
			Topic     string
			Partition int
			Registry  *int64 `json:"in_registry"`
			InTopic   *int64 `json:"in_topic"`
		}
	}
	if err := json.Unmarshal(m.tool("offsets", "show", scriptGroup, "-o", "json"), &s); err != nil {
		m.t.Fatalf("offsets show: %v", err)
	}
	value := func(n *int64) int64 {
		if n == nil {
			return -1
		}
		return *n
	}
	all := map[place]both{}
	for _, p := range s.Partitions {
		all[place{p.Topic, p.Partition}] = both{value(p.Registry), value(p.InTopic)}
	}
	return all
}

// agree waits until each store in which the group keeps its offsets has, of every
// partition, what either had when it was asked first.
func (m *migration) agree(phase string) {
	m.t.Helper()
	first := m.show()
	if len(first) != migrationPartitions+idlePartitions {
		m.t.Fatalf("offsets show tells of %d partitions: %v", len(first), first)
	}
	now := first
	behind := func() (list []string) {
		for where, f := range first {
			n := now[where]
			most := max(f.registry, f.topic, 0)
			if phase != "topic" && n.registry < most || phase != "registry" && n.topic < most {
				list = append(list, fmt.Sprintf("%v: %+v, and before %+v", where, n, f))
			}
		}
		return list
	}
	defer func() {
		if m.t.Failed() {
			m.t.Logf("the stores, in phase %s: %v", phase, behind())
		}
	}()
	until(m.t, patience, "the stores agree", func() bool {
		now = m.show()
		return len(behind()) == 0
	})
}

// documented moves the group by restarting one after the other with other settings, and
// back, one killed at each stage.
func (m *migration) documented() {
	m.t.Helper()
	for _, m.storage = range []string{"dual", "topic", "dual", "registry"} {
		began := time.Now()
		former := slices.Clone(m.slots)
		order := m.r.Perm(len(m.slots))
		at := m.r.IntN(len(order))
		how := ""
		for n, slot := range order {
			if n == at {
				how = m.kill()
			}
			if m.slots[slot] == former[slot] { // else it has the new settings
				m.replace(slot)
			}
		}
		m.settled()
		m.told()
		m.agree(m.storage)
		m.tell("by settings: to %s; %s is killed; %v in all", m.storage, how, since(began))
	}
}

// told waits until status says that all keep their offsets where their settings say.
func (m *migration) told() {
	m.t.Helper()
	var s migrationStatus
	until(m.t, patience, "status tells of the settings", func() bool {
		s = m.status()
		for i, member := range s.Members {
			if member.ID != m.slots[i].id || member.Storage == nil || *member.Storage != m.storage || *member.Follows {
				return false
			}
		}
		return len(s.Members) == len(m.slots)
	})
}

// moved is finish of a group that was in the topic.
func (m *migration) moved() {
	m.t.Helper()
	if len(m.finish()) == 0 {
		m.t.Error("no commit in the topic")
	}
}

// finish ends all in order, and judges. It returns what the topic has.
func (m *migration) finish() (log []inTopic) {
	m.t.Helper()
	m.producers[0].stop()
	m.settled()
	want := m.acknowledged()
	until(m.t, patience, "everything acknowledged is committed", func() bool {
		stores := m.show()
		for r := range want {
			if b := stores[place{r.topic, r.partition}]; m.phase != "topic" && b.registry <= r.offset || m.phase != "registry" && b.topic <= r.offset {
				return false
			}
		}
		return true
	})
	for _, a := range m.slots {
		a.signal(syscall.SIGTERM)
	}
	for _, a := range m.slots {
		a.exits(0, patience)
		a.gone = true
	}
	m.caughtUp(m.history)
	m.listen()
	m.doctor()
	log = m.topicLog()
	m.reader.stopInOrder()
	chart, err := readChart(m.history.all())
	if err != nil {
		m.t.Fatalf("the history of the registry: %v", err)
	}
	v := chart.verdict(m.seen.spans, log, m.killed, m.legacy)
	if !slices.Contains(slices.Collect(maps.Values(m.legacy)), true) {
		v.wrong = append(v.wrong, chart.backwards(log)...)
	}
	for _, text := range v.wrong {
		m.t.Error(text)
	}
	if v.repeated == 0 || m.t.Failed() {
		m.t.Errorf("%d records were delivered again, %d of them committed before; %d were lost", v.repeated, v.beyond, v.lost)
	}
	m.history.p.Kill()
	if m.daemon != nil { // three daemons have no single one
		m.terminate()
	}
	m.tell("%d records acknowledged, all delivered; %d delivered again, all of them uncommitted by one that lost its place; %v; %d commits in the topic",
		len(want), v.repeated, m.done, len(log))
	return log
}

// topicLog waits until the reader of the topic has told what the topic holds, which does
// not change any more.
func (m *migration) topicLog() (log []inTopic) {
	m.t.Helper()
	final := m.show()
	until(m.t, patience, "the reader has come to the end of the topic", func() bool {
		var err error
		if log, err = readCommits(m.reader.stdout); err != nil {
			m.t.Fatalf("%v; %s", err, tail(m.reader.stderr))
		}
		last := map[place]int64{}
		for _, t := range log {
			last[t.place] = t.offset
		}
		for where, b := range final {
			if b.topic >= 0 && last[where] != b.topic {
				return false
			}
		}
		return true
	})
	if text, err := os.ReadFile(m.reader.stderr); err != nil || strings.Contains(string(text), "level=ERROR") {
		m.t.Errorf("the reader of the topic: %v %s", err, text)
	}
	return log
}
