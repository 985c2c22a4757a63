package conformance

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// kafka4Walk follows docs/migrate.md with a producer and two groups of Kafka 0.8.2.2.
type kafka4Walk struct {
	guideShell
	behind *upgradedKafka
	v082   *peer

	producer *process
	input    *os.File // of the producer
	sent     int

	billing, audit *walkGroup
}

// walkGroup is a group with one consumer, except while that is replaced.
type walkGroup struct {
	*batches
	name     string
	settings []string
	consumer *process
}

func newKafka4Walk(t *testing.T, commands guideCommands) *kafka4Walk {
	t.Helper()
	c := newCluster(newSandbox(t)).withZooKeeper()
	k, v082 := startKafka39(c.sandbox, guideRetention(t)), newKafka082(c.sandbox)
	k.createTopic("orders", movePartitions)
	return &kafka4Walk{behind: k, v082: v082,
		billing: &walkGroup{batches: &batches{sandbox: c.sandbox}, name: "billing"},
		audit:   &walkGroup{batches: &batches{sandbox: c.sandbox}, name: "audit", settings: []string{"offsets.storage=kafka", "dual.commit.enabled=false"}},
		guideShell: guideShell{cluster: c, commands: commands,
			hosts: strings.NewReplacer("zk1:2181", k.zookeeper, "kafka1:9092", k.direct, "node1:2181", c.zookeeper, "node1:9092", c.kafka, "10.0.0.0/8", "127.0.0.0/8"),
			scripts: map[string][]string{
				"kafka-consumer-offset-checker.sh": v082.java("kafka.tools.ConsumerOffsetChecker"),
				"kafka-run-class.sh":               v082.runClass(),
				"zkCli.sh":                         k.v39.java("org.apache.zookeeper.ZooKeeperMain"),
				"kafka-features.sh":                k.v44.java("org.apache.kafka.tools.FeatureCommand"),
				"kafka-console-consumer.sh":        k.v44.java("org.apache.kafka.tools.consumer.ConsoleConsumer"),
				"kafka-consumer-groups.sh":         k.v44.java("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"),
			}}}
}

// restartProducer starts the console producer of 0.8.2.2 with a list of brokers. It ends at the first record that fails.
func (w *kafka4Walk) restartProducer(brokers string) {
	w.t.Helper()
	if w.producer != nil {
		w.input.Close()
		w.producer.exits(0, javaPatience)
	}
	in, out, err := os.Pipe()
	if err != nil {
		w.t.Fatal(err)
	}
	defer in.Close()
	w.t.Cleanup(func() { out.Close() })
	w.input = out
	w.producer = w.start("producer", in, nil, w.v082.java("kafka.tools.ConsoleProducer", "--broker-list", brokers, "--topic", "orders", "--sync",
		"--request-required-acks", "-1", "--request-timeout-ms", fmt.Sprint(javaPatience.Milliseconds()), "--property", "parse.key=true",
		"--metadata-expiry-ms", "1000")...) // so that it asks for leaders while Kafka has none
}

// send gives the producer a batch for each partition. Keys of one digit hash to different partitions.
func (w *kafka4Walk) send() {
	w.t.Helper()
	for range movePartitions * moveBatch {
		if _, err := fmt.Fprintf(w.input, "%d\t%d\n", w.sent%movePartitions, w.sent); err != nil {
			w.t.Fatalf("the producer is %s: %v", w.producer.State(), err)
		}
		w.sent++
	}
	w.billing.produced, w.audit.produced = w.sent, w.sent
}

// produce sends a batch, and waits until Kafka's logs have as many records as were sent.
func (w *kafka4Walk) produce() {
	w.t.Helper()
	w.send()
	until(w.t, javaPatience, "Kafka has all records", func() bool {
		stored := 0
		for _, end := range w.behind.ends("orders") {
			stored += int(end)
		}
		if stored > w.sent || !w.producer.Running() {
			w.t.Fatalf("Kafka has %d of %d records, and the producer is %s", stored, w.sent, w.producer.State())
		}
		return stored == w.sent
	})
}

// flows requires that both groups read one more batch, and have read each record once.
func (w *kafka4Walk) flows(event string) {
	w.t.Helper()
	w.t.Log(event)
	w.produce()
	w.billing.awaitPrinted(event + ": billing")
	w.audit.awaitPrinted(event + ": audit")
}

// startOld starts the group's old consumer. As by default, it skips to the log end where it has no offset.
func (w *kafka4Walk) startOld(g *walkGroup, zookeeper string, settings ...string) {
	w.t.Helper()
	g.consumer = g.read(w.v082.startOldConsumer(oldConsumer{zookeeper: zookeeper, group: g.name, name: g.name, topics: []string{"orders"},
		settings: slices.Concat([]string{"auto.offset.reset=largest"}, g.settings, settings)}))
}

// stopOld stops both old consumers, and leaves records that the next consumers must not skip.
func (w *kafka4Walk) stopOld() {
	w.t.Helper()
	w.billing.consumer.stopInOrder()
	w.audit.consumer.stopInOrder()
	w.produce()
}

func (w *kafka4Walk) startBothOld(event, zookeeper string, settings ...string) {
	w.t.Helper()
	w.startOld(w.billing, zookeeper, settings...)
	w.startOld(w.audit, zookeeper, settings...)
	w.flows(event)
}

// awaitNoLag waits until Muster shows all of billing's records as committed.
func (w *kafka4Walk) awaitNoLag() {
	w.t.Helper()
	row := fmt.Sprintf(`^orders +%%d .* %[1]d +%[1]d +0 .*billing_billing-0`, w.sent/movePartitions)
	until(w.t, patience, "groups describe shows no lag", func() bool {
		return lacks(w.do("muster groups describe billing"), fmt.Sprintf(row, 0), fmt.Sprintf(row, 1), fmt.Sprintf(row, 2)) == nil
	})
}

const guideServer = "muster server --kafka kafka1:9092 --listen node1:9092 --listen-allow 10.0.0.0/8 --zookeeper-listen node1:2181 --zookeeper-allow 10.0.0.0/8"

const guideInit = "muster cluster init --name prod --dir prod --kafka kafka1:9092 --zookeeper-from zk1:2181 --zookeeper-listen 2181 --zookeeper-allow 10.0.0.0/8 node1 node2 node3"

// createClusterDirectory checks that the guide's cluster has the settings of its single daemon, with which the walk goes on.
func (w *kafka4Walk) createClusterDirectory() {
	w.words(guideInit) // its addresses are those of other hosts, so the command runs as it is printed
	w.start("init", nil, nil, append([]string{w.muster}, strings.Fields(guideInit)[1:]...)...).exits(0, patience)
	settings := readText(w.t, filepath.Join(w.dir, "prod/node2/muster.conf"))
	for _, problem := range lacks(settings, `^kafka=kafka1:9092$`, `^zookeeper-from=zk1:2181$`, `^zookeeper-listen=.*:2181$`,
		`^zookeeper-allow=10\.0\.0\.0/8$`, `^listen-allow=10\.0\.0\.0/8$`) {
		w.t.Errorf("the settings of node2: %s", problem)
	}
}

// Step 1.
func (w *kafka4Walk) moveProducer() {
	w.restartProducer(w.behind.direct)
	w.startBothOld("before Muster", w.behind.zookeeper, "auto.offset.reset=smallest")

	out := w.doWithStatus(1, "muster cutover status --zookeeper zk1:2181 --kafka kafka1:9092", `^billing +zookeeper `, `^audit +zookeeper `)
	if strings.Contains(out, "retention") {
		w.t.Errorf("the status warns of the guide's retention:\n%s", out)
	}
	w.createClusterDirectory()
	w.startServer(guideServer + " --zookeeper-from zk1:2181")
	until(w.t, patience, "Muster lists the topic", func() bool { return lacks(w.do("muster topics list"), `^orders .*\bkafka\b`) == nil })

	for _, brokers := range []string{w.kafka, w.behind.direct, w.kafka} {
		w.restartProducer(brokers)
		w.flows("the producer writes to " + brokers)
	}
	w.do("muster brokers clients --old", `Produce_0`)
}

func (w *kafka4Walk) startServer(command string) {
	w.t.Helper()
	w.daemon = w.start("daemon", nil, nil, w.words(command)...)
	w.ready(w.daemon)
}

// rollBoth starts a second consumer of each group, and then stops the first.
func (w *kafka4Walk) rollBoth(event, zookeeper string) {
	w.t.Helper()
	for _, g := range []*walkGroup{w.billing, w.audit} {
		former := g.consumer
		w.startOld(g, zookeeper, "consumer.id="+strings.ReplaceAll(event, " ", "-"))
		until(w.t, javaPatience, "the new consumer has started", func() bool { return g.consumer.timesLogged("selected partitions") > 0 })
		former.stopInOrder()
	}
	w.flows(event)
}

// Step 2, and its ways back. The groups end at ZooKeeper, and the daemon without the flag.
func (w *kafka4Walk) rollConsumers() {
	w.rollBoth("rolled to Muster", w.zookeeper)
	w.do("muster cutover take --all-idle")
	w.do("muster cutover status", `^billing +muster `, `^audit +muster `)
	w.rollBoth("rolled back", w.behind.zookeeper)
	w.stopOld()
	w.checkOffsets()
	for _, command := range []string{"take", "return", "take"} {
		w.do("muster cutover " + command + " billing")
	}
	w.restartProducer(w.behind.direct)
	w.terminate()
	w.do("zkCli.sh -server zk1:2181 deleteall /consumers/billing/owners")
	w.do("zkCli.sh -server zk1:2181 deleteall /consumers/billing/ids")
	w.startBothOld("the blocker is removed", w.behind.zookeeper)
	w.startServer(guideServer + " --zookeeper-from none")
	w.restartProducer(w.kafka)
}

// checkOffsets follows stopOld.
func (w *kafka4Walk) checkOffsets() {
	w.t.Helper()
	row := fmt.Sprintf(`^billing +orders +%%d +%d +%d +%d +none`, w.sent/movePartitions-moveBatch, w.sent/movePartitions, moveBatch)
	w.do("kafka-consumer-offset-checker.sh --zookeeper zk1:2181 --group billing", fmt.Sprintf(row, 0), fmt.Sprintf(row, 1), fmt.Sprintf(row, 2))
}

// The way by hand. The checker shows the copies in Kafka until they are deleted, which the guide of
// 0b359920 does not do.
func (w *kafka4Walk) moveConsumers(deleteCopies bool) {
	w.stopOld()
	w.do("kafka-consumer-offset-checker.sh --zookeeper zk1:2181 --group billing", `^billing +orders +0 .* none`)
	if deleteCopies {
		w.do("muster offsets delete billing --store registry")
		w.checkOffsets()
	}
	w.do("muster offsets import --zookeeper zk1:2181 --group billing", `^3 offsets written`)
	w.startBothOld("the consumers are at Muster", w.zookeeper)
	w.do("muster groups verify billing --wait 1m")
	w.awaitNoLag()
}

func (w *kafka4Walk) moveConsumersBack() {
	w.stopOld()
	w.do("muster offsets export billing --format kafka-0.8.2 --file billing.offsets")
	w.do("kafka-run-class.sh kafka.tools.ImportZkOffsets --zkconnect zk1:2181 --input-file billing.offsets")
	w.do("muster offsets release audit")
	w.startBothOld("the consumers are back at ZooKeeper", w.behind.zookeeper)
}

// Step 3. The producer also writes while the only broker is down.
func (w *kafka4Walk) upgradeKafka() {
	w.behind.whileDown = w.send
	for _, stage := range []struct {
		name string
		take func()
	}{
		{"the controller has the metadata", w.behind.copyMetadata},
		{"the broker is on KRaft", w.behind.moveBrokerToKRaft},
		{"the migration is finalized", w.behind.finalize},
		{"Kafka is 4.4", func() { w.behind.install(w.behind.v44) }},
		{"Kafka is back at 3.9", func() { w.behind.install(w.behind.v39) }},
		{"Kafka is 4.4 again", func() { w.behind.install(w.behind.v44) }},
		{"the features are upgraded", func() { w.do("kafka-features.sh --bootstrap-server kafka1:9092 upgrade --release-version 4.4") }},
	} {
		// After a long outage the daemon makes audit start again from its last commit.
		until(w.t, patience, "audit has committed", func() bool { return maps.Equal(w.behind.committed("audit", "orders"), w.behind.ends("orders")) })
		stage.take()
		w.flows(stage.name)
		w.do("muster topics describe orders", `^0 `, `^1 `, `^2 `)
		w.awaitNoLag()
	}
}

// startNew starts Kafka's console consumer for the group, at kafka1 or node1.
func (w *kafka4Walk) startNew(g *walkGroup, host string, options ...string) {
	w.t.Helper()
	command := "kafka-console-consumer.sh --bootstrap-server " + host + ":9092 --topic orders --group billing"
	if host == "kafka1" {
		command = strings.Replace(command, "--group", "--from-beginning --group", 1)
	}
	argv := w.words(command)
	argv[len(argv)-1] = g.name
	g.consumer = g.read(w.start("new-"+g.name, nil, nil, append(argv, options...)...))
}

func stopConsoleConsumer(p *process) {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	p.exits(128+int(syscall.SIGTERM), javaPatience)
}

// Step 4. billing gets a consumer of the classic protocol beside its old one. audit stops, and gets one of KIP-848.
func (w *kafka4Walk) replaceConsumers() {
	w.do("muster offsets migrate billing", `phase registry -> dual`)
	w.do("muster offsets migrate status billing", `^orders +0 .* equal`, `^orders +1 .* equal`, `^orders +2 .* equal`)
	w.flows("phase dual")
	old := w.billing.consumer
	w.startNew(w.billing, "node1")
	w.awaitMembers(1, 1)
	w.flows("the trial")
	w.do("muster groups describe billing", `^orders .*billing_billing-0`, `^orders .*console-consumer`)
	old.stopInOrder()
	w.do("muster offsets migrate advance billing", `phase dual -> topic`)
	w.flows("phase topic")

	stopConsoleConsumer(w.billing.consumer)
	w.audit.consumer.stopInOrder()
	w.produce()
	w.do("muster offsets release billing")
	w.do("muster offsets release audit")
	w.startNew(w.billing, "kafka1")
	w.startNew(w.audit, "kafka1", "--command-property", "group.protocol=consumer")
	w.flows("the new consumers are at Kafka")
	row := `^billing +orders +%d .* console-consumer`
	w.do("kafka-consumer-groups.sh --bootstrap-server kafka1:9092 --describe --group billing", fmt.Sprintf(row, 0), fmt.Sprintf(row, 1), fmt.Sprintf(row, 2))
}

func (w *kafka4Walk) restoreOldConsumers() {
	stopConsoleConsumer(w.billing.consumer)
	stopConsoleConsumer(w.audit.consumer)
	w.produce()
	w.startNew(w.billing, "node1")
	w.startOld(w.audit, w.zookeeper)
	w.flows("the groups are back at Muster")
	w.do("muster offsets migrate rollback billing", `phase topic -> dual`)
	replaced := w.billing.consumer
	w.startOld(w.billing, w.zookeeper)
	w.awaitMembers(1, 1)
	w.flows("the old consumer is back")
	stopConsoleConsumer(replaced)
	w.do("muster offsets migrate rollback billing", `phase dual -> registry`)
	w.flows("phase registry")
	w.awaitNoLag()
}

// startDefaultConsumers adds a partition while both groups are idle, and then starts consumers at Kafka that set nothing.
// These start at the end of each log in which their group has no offset.
func (w *kafka4Walk) startDefaultConsumers() {
	w.stopOld()
	w.do("muster offsets migrate billing", `phase registry -> topic`)
	w.do("muster offsets release audit")
	must(w.t, func() (kadm.CreatePartitionsResponses, error) {
		added, err := w.behind.admin.CreatePartitions(w.t.Context(), 1, "orders")
		return added, cmp.Or(err, added.Error())
	})
	w.behind.awaitInSync("orders")
	producer := w.behind.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for range moveBatch {
		record := &kgo.Record{Topic: "orders", Partition: movePartitions, Value: fmt.Append(nil, w.sent)}
		until(w.t, patience, "the added partition takes a record", func() bool { return producer.ProduceSync(w.t.Context(), record).FirstErr() == nil })
		w.sent++
	}
	for _, g := range []*walkGroup{w.billing, w.audit} {
		until(w.t, patience, g.name+" has an offset in the added partition", func() bool { return len(w.behind.committed(g.name, "orders")) > movePartitions })
		argv := slices.Concat(w.scripts["kafka-console-consumer.sh"], []string{"--bootstrap-server", w.behind.direct, "--topic", "orders", "--group", g.name})
		g.consumer = g.read(w.start("default-"+g.name, nil, nil, argv...))
		g.produced = w.sent
		g.awaitPrinted("a consumer that sets nothing: " + g.name)
	}
	w.do("muster cutover verify")
}

// Kafka goes from 3.9 on ZooKeeper to 4.4 under one running daemon. Through all steps of the
// guide and its ways back, Kafka stores each record once, and each group reads it once.
func TestFromZooKeeperToKafka4(t *testing.T) {
	soakOnly(t, "migrates Kafka 3.9 to KRaft, and upgrades it to 4.4")
	t.Parallel()
	commands := readGuide(t, false)
	w := newKafka4Walk(t, commands)
	w.moveProducer()
	w.rollConsumers()
	for range 2 {
		w.moveConsumers(false)
		w.moveConsumersBack()
	}
	w.moveConsumers(true)
	w.upgradeKafka()
	w.replaceConsumers()
	w.restoreOldConsumers()
	w.do("muster cutover ignore 'console-consumer-*'")
	w.do("muster cutover verify", `^billing .* zookeeper +muster +intact`)
	w.doWithStatus(1, "muster cutover finish --exceptions", `billing has consumers at Muster`, `^producer console-producer@`)
	w.doWithStatus(1, acceptRetention) // Kafka 4.4 tells the daemon that its retention is long
	w.startDefaultConsumers()
	commands.wantAllRun(t)
}
