package conformance

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	movePartitions = 3
	moveBatch      = 5 // records for each partition
)

// batches writes records with unique values, and requires that the readers print each once.
// A reader prints "topic partition offset value".
type batches struct {
	*sandbox
	topic    string
	produced int
	readers  []*process

	// rebalances is set if old consumers rebalance while they read. They do not wait for their
	// streams, so the next owner may repeat one record, but never two in a row.
	rebalances bool
}

// produce writes a batch to each partition. The values in a partition are movePartitions apart.
func (b *batches) produce(client *kgo.Client) {
	b.t.Helper()
	var records []*kgo.Record
	for range movePartitions * moveBatch {
		records = append(records, &kgo.Record{Topic: b.topic, Partition: int32(b.produced % movePartitions), Value: fmt.Append(nil, b.produced)})
		b.produced++
	}
	if err := client.ProduceSync(b.t.Context(), records...).FirstErr(); err != nil {
		b.t.Fatal(err)
	}
}

func (b *batches) read(p *process) *process {
	b.readers = append(b.readers, p)
	return p
}

// readWithKcat starts a member of Kafka's group protocol. Without an offset it would repeat everything.
func (b *batches) readWithKcat(argv ...string) *process {
	b.t.Helper()
	options := []string{"-m", "60", "-X", "auto.offset.reset=earliest", "-f", `%t %p %o %s\n`}
	return b.read(b.start("kcat", nil, nil, slices.Concat(argv[:1], options, argv[1:])...))
}

func (b *batches) awaitPrinted(event string) {
	b.t.Helper()
	until(b.t, patience, event+": all records are printed", func() bool {
		times := map[string]int{}
		for _, p := range b.readers {
			for line := range strings.Lines(string(must(b.t, func() ([]byte, error) { return os.ReadFile(p.stdout) }))) {
				if words := strings.Fields(line); strings.HasSuffix(line, "\n") {
					times[words[len(words)-1]]++
				}
			}
		}
		for n := range b.produced {
			if times[fmt.Sprint(n)] > 1 && (!b.rebalances || times[fmt.Sprint(n+movePartitions)] > 1) {
				b.t.Fatalf("%s: record %d was printed again", event, n)
			}
		}
		return len(times) == b.produced
	})
}

// oldMove is a group whose offsets migrate. Members come and go only while all is committed.
type oldMove struct {
	*cluster
	batches *batches
	jars    *peer
	client  *kgo.Client
	history *history
	members map[string]*process // of the registry, by id
}

func newOldMove(c *cluster) *oldMove {
	c.t.Helper()
	need(c.t, "kcat", "etcdctl")
	c.tool("topics", "create", mainTopic, "--partitions", fmt.Sprint(movePartitions))
	return &oldMove{cluster: c, batches: &batches{sandbox: c.sandbox, topic: mainTopic}, jars: newKafka082(c.sandbox), history: c.watch(),
		client: (&outside{c.sandbox, c.kafka}).connect(kgo.RecordPartitioner(kgo.ManualPartitioner())), members: map[string]*process{}}
}

func startOldMove(t *testing.T) *oldMove {
	t.Helper()
	c := newCluster(newSandbox(t)).withZooKeeper()
	c.startDaemon(groupFlags...)
	return newOldMove(c)
}

// join starts an old consumer, and returns its id.
func (m *oldMove) join(o oldConsumer) string {
	m.t.Helper()
	o.zookeeper, o.group = cmp.Or(o.zookeeper, m.zookeeper), scriptGroup
	// A consumer that is stopped during a rebalance uses up its retries before it ends.
	o.topics, o.settings = []string{mainTopic}, append(o.settings, "rebalance.backoff.ms=200", "rebalance.max.retries=100")
	m.members[o.id()] = m.batches.read(m.jars.startOldConsumer(o))
	return o.id()
}

func (m *oldMove) stop(id string) {
	m.t.Helper()
	m.members[id].stopInOrder()
	delete(m.members, id)
}

func (m *oldMove) awaitShares(event string) {
	m.t.Helper()
	m.caughtUp(m.history)
	m.history.until(javaPatience, event+": all members have their shares", func(tr tree) bool {
		return standing(tr, slices.Sorted(maps.Keys(m.members)), map[string]int{mainTopic: movePartitions}) == ""
	})
}

func (m *oldMove) end() int64 { return int64(m.batches.produced / movePartitions) }

// awaitRest waits until all records are printed, and groups describe shows them as committed.
func (m *oldMove) awaitRest(event string) {
	m.t.Helper()
	m.batches.awaitPrinted(event)
	until(m.t, patience, event+": groups describe shows no lag", func() bool {
		done := 0
		for _, p := range m.describe(scriptGroup).Partitions {
			if p.Offset != nil && *p.Offset == m.end() && p.Lag != nil && *p.Lag == 0 {
				done++
			}
		}
		return done == movePartitions
	})
}

// step has the members read one more batch after an event.
func (m *oldMove) step(event string) {
	m.t.Helper()
	m.awaitShares(event)
	m.batches.produce(m.client)
	m.awaitRest(event)
}

// oldStep is a command of muster offsets migrate, and the phase that it leads to.
type oldStep struct{ command, phase string }

var (
	stepsToTopic    = []oldStep{{"advance", "dual"}, {"advance", "topic"}}
	stepsToRegistry = []oldStep{{"rollback", "dual"}, {"rollback", "registry"}}
)

// migrate takes a step while the members read.
func (m *oldMove) migrate(s oldStep) {
	m.t.Helper()
	m.batches.produce(m.client)
	m.tool("offsets", "migrate", s.command, scriptGroup)
	m.step("phase " + s.phase)
	if got := m.status(); got.Phase != s.phase {
		m.t.Fatalf("%s: the phase is %s, want %s", s.command, got.Phase, s.phase)
	}
	m.awaitStores(s.phase)
}

type oldStatus struct {
	Phase   string
	Members []struct{ Storage string }
	Notes   []string
}

func (m *oldMove) status() (s oldStatus) {
	m.t.Helper()
	if err := json.Unmarshal(m.tool("offsets", "migrate", "status", scriptGroup, "-o", "json"), &s); err != nil {
		m.t.Fatalf("migrate status: %v", err)
	}
	return s
}

// awaitStores waits until offsets lag shows no lag in the stores of a phase.
func (m *oldMove) awaitStores(phase string) {
	m.t.Helper()
	until(m.t, patience, "the stores of phase "+phase+" have no lag", func() bool {
		out := string(m.tool("offsets", "lag", scriptGroup))
		return (phase == "topic" || strings.Contains(out, "in the registry: lag 0\n")) &&
			(phase == "registry" || strings.Contains(out, "in the topic: lag 0\n"))
	})
}

// visitWithKcat replaces the members by kcat, which reads what was produced meanwhile and leaves.
func (m *oldMove) visitWithKcat() {
	m.t.Helper()
	for id := range m.members {
		m.stop(id)
	}
	m.batches.produce(m.client)
	kcat := m.batches.readWithKcat("kcat", "-b", m.kafka, "-u", "-G", scriptGroup, mainTopic)
	m.batches.awaitPrinted("kcat takes over")
	kcat.stopInOrder()
	m.awaitRest("kcat leaves")
	m.caughtUp(m.history)
	m.history.until(patience, "the classic group is empty", func(tr tree) bool { return tr[groupBase+"/protocol"].Key == nil })
	m.batches.produce(m.client)
}

// checkedOffsets returns the columns Offset and Lag of ConsumerOffsetChecker's output.
func checkedOffsets(out string) (rows []string) {
	for _, line := range strings.Split(strings.TrimSpace(out), "\n")[1:] {
		if words := strings.Fields(line); len(words) == 7 {
			line = words[3] + " " + words[5]
		}
		rows = append(rows, line)
	}
	return rows
}

// offsetChecker requires that ConsumerOffsetChecker shows an offset for all partitions.
func (m *oldMove) offsetChecker(event string, offset int64) {
	m.t.Helper()
	out := m.jars.tool("kafka.tools.ConsumerOffsetChecker", "--group", scriptGroup, "--zookeeper", m.zookeeper,
		"--retry.backoff.ms", "100", "--socket.timeout.ms", "60000")
	if !slices.Equal(checkedOffsets(out), slices.Repeat([]string{fmt.Sprint(offset, m.end()-offset)}, movePartitions)) {
		m.t.Errorf("%s: ConsumerOffsetChecker does not show offset %d:\n%s", event, offset, out)
	}
}

// An old application migrates while it runs, gives way to kcat, returns and rolls back. Every
// record arrives exactly once.
func TestOldConsumerMigrates(t *testing.T) {
	t.Parallel()
	m := startOldMove(t)
	m.join(oldConsumer{name: "a"})
	m.step("the old application starts")
	for _, s := range stepsToTopic {
		m.migrate(s)
	}
	m.visitWithKcat()
	m.join(oldConsumer{name: "a"})
	m.step("the old application returns")
	for _, s := range stepsToRegistry {
		m.migrate(s)
	}
	m.visitWithKcat() // without a migration
}

// In each phase a member joins and is killed, and a daemon is killed. The group includes
// muster consume, and one old consumer knows only a daemon that is not the first coordinator.
func TestOldGroupMigrates(t *testing.T) {
	soakOnly(t, "waits for the end of several sessions")
	t.Parallel()
	c := newThree(newSandbox(t), groupFlags...).withZooKeeper()
	c.startAll()
	m := newOldMove(c.cluster)
	m.batches.rebalances = true
	m.members["m"] = m.batches.read(c.startConsumer("m", scriptGroup, mainTopic, "--id", "m", "--from-beginning", "--format", `%t %p %o %s\n`,
		"--set", "auto.commit.interval.ms=200", "--set", fmt.Sprint("zookeeper.session.timeout.ms=", longestZooKeeperSession.Milliseconds())))
	m.step("muster consume starts")
	m.offsetChecker("phase registry", m.end()) // which creates the offsets topic
	c.awaitStore("etcd")
	other := c.nodes[c.coordinatorID(t, scriptGroup)%3]
	old := m.join(oldConsumer{name: "a", zookeeper: other.zookeeper})
	m.step("an old consumer joins")

	for i, s := range slices.Concat(stepsToTopic, stepsToRegistry) {
		m.migrate(s)
		victim := m.join(oldConsumer{name: fmt.Sprint("b", i), session: shortSession})
		m.step("a member joins in phase " + s.phase)
		m.members[victim].Kill()
		delete(m.members, victim)
		m.step("a member is killed in phase " + s.phase)

		n := other
		if i < 2 {
			n = c.nodes[c.coordinatorID(t, scriptGroup)-1]
		}
		m.batches.produce(m.client)
		n.daemon.Kill()
		m.history.until(patience, "its registration expires", func(tr tree) bool { return tr[n.brokerKey()].Lease == 0 })
		c.launch(n)
		c.ready(n.daemon)
		m.step("a daemon is killed in phase " + s.phase)
		m.awaitStores(s.phase)
		for _, member := range m.status().Members {
			if member.Storage != s.phase {
				t.Errorf("phase %s: status shows a member in %q", s.phase, member.Storage)
			}
		}
		c.tool("registry", "doctor")
		if s.phase != "registry" {
			m.offsetChecker("phase "+s.phase, m.end())
		}
	}
	m.stop(old)
	m.stop("m")
	c.tool("offsets", "delete", scriptGroup, "--store", "topic") // or the checker would show where the topic stopped
	m.offsetChecker("after the rollback", m.end())
	m.visitWithKcat()
}

// Two old consumers move to the topic and back by their settings, as Kafka 0.8.2 documents it.
func TestOldConsumersRollBySettings(t *testing.T) {
	soakOnly(t, "starts a dozen JVMs")
	t.Parallel()
	m := startOldMove(t)
	m.batches.rebalances = true
	roll := func(storage string, dual bool) {
		t.Helper()
		for _, name := range []string{"a", "b"} {
			if id := scriptGroup + "_" + name; m.members[id] != nil {
				m.stop(id)
			}
			m.join(oldConsumer{name: name, settings: []string{"offsets.storage=" + storage, fmt.Sprint("dual.commit.enabled=", dual)}})
			m.awaitShares(fmt.Sprint(name, " restarts with ", storage, ", dual ", dual))
		}
	}
	step := func(event, stores string) {
		t.Helper()
		m.step(event)
		m.awaitStores(stores)
		m.tool("registry", "doctor")
	}
	warnsOfRegistry := func(event string, want bool) {
		t.Helper()
		if notes := strings.Join(m.status().Notes, "\n"); strings.Contains(notes, "the registry is behind") != want {
			t.Errorf("%s: status notes %q", event, notes)
		}
	}
	roll("zookeeper", false)
	step("at first", "registry")
	roll("kafka", true)
	step("the first bounce", "dual")
	roll("kafka", false)
	step("the second bounce", "topic")
	m.offsetChecker("the second bounce", m.end())

	roll("kafka", true)
	warnsOfRegistry("idle partitions", true) // the consumer writes only changed offsets to ZooKeeper
	step("the first bounce back", "dual")
	warnsOfRegistry("after new records", false)
	roll("zookeeper", false)
	step("the second bounce back", "registry")

	// In phase dual any setting is safe, so one bounce each way is enough, even with idle partitions.
	m.migrate(stepsToTopic[0])
	roll("kafka", false)
	step("kafka alone in phase dual", "dual")
	m.migrate(stepsToTopic[1])
	m.migrate(stepsToRegistry[0])
	roll("zookeeper", false)
	m.migrate(stepsToRegistry[1])
}
