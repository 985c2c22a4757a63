package conformance

import (
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

// pageWalk runs the commands of docs/migrate-other.md against Kafka 0.8.2.2 and a daemon.
type pageWalk struct {
	guideShell
	batches      *batches
	kafka082     *peer
	oldZooKeeper string
	toOld, toNew *kgo.Client
}

func newPageWalk(t *testing.T, commands guideCommands) *pageWalk {
	t.Helper()
	need(t, "kcat")
	c := newCluster(newSandbox(t)).withZooKeeper()
	w := &pageWalk{batches: &batches{sandbox: c.sandbox, topic: "orders"}}
	w.kafka082, w.oldZooKeeper = startKafka082(c.sandbox)
	w.guideShell = guideShell{cluster: c, commands: commands,
		hosts: strings.NewReplacer("zk1:2181", w.oldZooKeeper, "node1:2181", c.zookeeper, "node1:9092", c.kafka),
		scripts: map[string][]string{
			"kafka-topics.sh":                  w.kafka082.java("kafka.admin.TopicCommand"),
			"kafka-consumer-offset-checker.sh": w.kafka082.java("kafka.tools.ConsumerOffsetChecker"),
			"kafka-run-class.sh":               w.kafka082.runClass(),
		}}
	c.startDaemon(groupFlags...)
	w.kafka082.tool("kafka.admin.TopicCommand", "--zookeeper", w.oldZooKeeper, "--create", "--topic", "orders", "--partitions", "3", "--replication-factor", "1")
	producer := func(address string) *kgo.Client {
		return (&outside{c.sandbox, address}).connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxVersions(kversion.V0_8_2()),
			kgo.DisableIdempotentWrite(), kgo.ProduceRequestTimeout(patience))
	}
	w.toOld, w.toNew = producer(w.kafka082.address), producer(c.kafka)
	return w
}

// startApplication starts the old consumer. As by default, it skips to the log end where it has no offset.
func (w *pageWalk) startApplication(zookeeper string, settings ...string) *process {
	w.t.Helper()
	return w.batches.read(w.kafka082.startOldConsumer(oldConsumer{zookeeper: zookeeper, group: "billing", name: "a", topics: []string{"orders"},
		settings: append([]string{"auto.offset.reset=largest"}, settings...)}))
}

// awaitDrained waits until ConsumerOffsetChecker shows no lag at zk1 or node1.
func (w *pageWalk) awaitDrained(host string) {
	w.t.Helper()
	w.batches.awaitPrinted("the group reads from " + host)
	until(w.t, javaPatience, host+" shows no lag", func() bool {
		rows := checkedOffsets(w.do("kafka-consumer-offset-checker.sh --zookeeper " + host + ":2181 --group billing"))
		return len(rows) == movePartitions && !slices.ContainsFunc(rows, func(row string) bool { return !strings.HasSuffix(row, " 0") })
	})
}

// begin returns the application, which has read two batches of the old cluster.
func (w *pageWalk) begin() *process {
	w.t.Helper()
	w.batches.produce(w.toOld)
	w.batches.produce(w.toOld)
	application := w.startApplication(w.oldZooKeeper, "auto.offset.reset=smallest")
	w.awaitDrained("zk1")
	w.do("kafka-topics.sh --zookeeper zk1:2181 --describe --topic orders", `PartitionCount:3`)
	return application
}

func (w *pageWalk) wantOffsetsZero() {
	w.t.Helper()
	w.do("muster offsets show billing", `^orders +0 +1 +0 +none`, `^orders +1 +1 +0 +none`, `^orders +2 +1 +0 +none`)
}

func (w *pageWalk) drainAndSwitch() {
	application := w.begin()
	w.do("muster topics create orders --partitions 3")
	w.do("muster offsets reset billing --topic orders --to-earliest --execute")
	w.wantOffsetsZero()

	// The switch, its way back, and the switch again.
	for _, to := range []struct {
		producer  *kgo.Client
		zookeeper string
		host      string
	}{{w.toNew, w.zookeeper, "node1"}, {w.toOld, w.oldZooKeeper, "zk1"}, {w.toNew, w.zookeeper, "node1"}} {
		w.batches.produce(to.producer)
		application.stopInOrder()
		application = w.startApplication(to.zookeeper)
		w.awaitDrained(to.host)
	}
	w.do("muster groups verify billing --wait 1m")
	w.do("muster groups describe billing", `billing_a-0`)

	w.replaceConsumer(application)
}

// Steps 5 and 6, with their ways back.
func (w *pageWalk) replaceConsumer(application *process) {
	flows := func(event string) {
		w.batches.produce(w.toNew)
		w.batches.awaitPrinted(event)
	}
	migrate := func(command, want string) {
		w.do(command, want)
		flows(command)
	}
	share := func(event string, old, kafka int) {
		w.awaitMembers(old, kafka)
		flows(event)
	}
	w.do("muster offsets migrate billing", `phase registry -> dual`)
	w.do("muster offsets migrate status billing", `^orders +0 .* equal`, `^orders +1 .* equal`, `^orders +2 .* equal`)
	migrate("muster offsets migrate rollback billing", `phase dual -> registry`)
	migrate("muster offsets migrate billing", `phase registry -> dual`)

	argv := w.words("kcat -b node1:9092 -G billing -u orders")
	kcat := w.batches.readWithKcat(argv...)
	share("the trial", 1, 1)
	w.do("muster groups describe billing", `^orders .*billing_a-0`, `^orders .*rdkafka`)
	kcat.stopInOrder()
	share("the trial is over", 1, 0)
	kcat = w.batches.readWithKcat(argv...)
	share("the replacement", 1, 1)
	application.stopInOrder()
	share("no old consumer is left", 0, 1)
	migrate("muster offsets migrate advance billing", `phase dual -> topic`)

	migrate("muster offsets migrate rollback billing", `phase topic -> dual`)
	w.startApplication(w.zookeeper)
	share("the old consumer is back", 1, 1)
	kcat.stopInOrder()
	share("no Kafka client is left", 1, 0)
	w.awaitDrained("node1") // in phase registry the checker would show where the topic stopped
	migrate("muster offsets migrate rollback billing", `phase dual -> registry`)
	w.do("muster brokers clients --old", `^1 +billing .*Fetch_0`)
}

func (w *pageWalk) mirror() {
	application := w.begin()
	w.do("muster offsets import --zookeeper zk1:2181 --create-missing --to-earliest")
	w.wantOffsetsZero()

	application.stopInOrder()
	w.batches.produce(w.toOld)
	w.kafka082.file("old.properties", "zookeeper.connect="+w.oldZooKeeper, "group.id=billing",
		"auto.commit.interval.ms=200", "zookeeper.session.timeout.ms=40000")
	w.kafka082.file("new.properties", "metadata.broker.list="+w.kafka, "request.required.acks=-1", "request.timeout.ms=60000")
	w.start("mirror", nil, nil, w.words("kafka-run-class.sh kafka.tools.MirrorMaker --consumer.config old.properties --producer.config new.properties --whitelist orders")...)
	w.startApplication(w.zookeeper)
	w.batches.produce(w.toOld)
	w.batches.produce(w.toNew)
	w.awaitDrained("zk1")
	w.awaitDrained("node1")
}

// Both ways of the page, with each way back, deliver every record once.
func TestFromKafka08(t *testing.T) {
	soakOnly(t, "runs Kafka 0.8.2.2 and its ZooKeeper")
	t.Parallel()
	commands := readGuide(t, true)
	ways := 0
	for name, way := range map[string]func(*pageWalk){"drain": (*pageWalk).drainAndSwitch, "mirror": (*pageWalk).mirror} {
		t.Run(name, func(t *testing.T) {
			way(newPageWalk(t, commands))
			ways++
		})
	}
	if ways == 2 {
		commands.wantAllRun(t)
	}
}
