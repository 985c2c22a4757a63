package conformance

import (
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// oddGroup needs escaping in keys. The old consumer refuses such a name, but the tools take it.
const oddGroup = "50%+off"

// oldTools is a daemon with a registry root, for the tools of ZooKeeper's time. Topic orders has
// three partitions with 3, 4 and 5 records. muster consume has read them in two groups:
// it still runs in "live", and has left oddGroup.
type oldTools struct {
	*cluster
	jars    *peer
	history *history
	address string // with the chroot
}

func newOldTools(t *testing.T) *oldTools {
	t.Helper()
	need(t, "etcdctl")
	b := newSandbox(t)
	b.root = "/old/kafka"
	c := newCluster(b).withZooKeeper()
	c.id = 7
	o := &oldTools{cluster: c, jars: newKafka082(b), address: c.zookeeper + b.root}
	c.startDaemon(groupFlags...)
	o.history = c.watch()
	c.tool("topics", "create", "orders", "--partitions", "3", "--config", "retention.ms=86400000")
	c.tool("topics", "create", "shards", "--no-log")
	o.produce(0, 0, 0, 1, 1, 1, 1, 2, 2, 2, 2, 2)
	o.consume("live")
	leaving := o.consume(oddGroup)
	o.awaitOffsets("live", 3, 4, 5)
	o.awaitOffsets(oddGroup, 3, 4, 5)
	leaving.stopInOrder()
	return o
}

// produce writes one record for each argument.
func (o *oldTools) produce(partitions ...int32) {
	o.t.Helper()
	client := (&outside{o.sandbox, o.kafka}).connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	var records []*kgo.Record
	for _, p := range partitions {
		records = append(records, &kgo.Record{Topic: "orders", Partition: p, Value: []byte("v")})
	}
	if err := client.ProduceSync(o.t.Context(), records...).FirstErr(); err != nil {
		o.t.Fatal(err)
	}
}

func (o *oldTools) consume(group string) *process {
	o.t.Helper()
	return o.startConsumer("consumer", group, "orders", "--id", "m", "--from-beginning",
		"--set", "auto.commit.interval.ms=100", "--set", "zookeeper.session.timeout.ms=60000")
}

// awaitOffsets waits until the group has exactly these offset keys for orders.
func (o *oldTools) awaitOffsets(group string, offsets ...int) {
	o.t.Helper()
	want := map[string]string{}
	for p, offset := range offsets {
		want[fmt.Sprintf("orders/%d-%d", o.id, p)] = fmt.Sprint(offset)
	}
	o.history.until(patience, fmt.Sprintf("%s has the offsets %v", group, want), func(tr tree) bool {
		return maps.Equal(tr.under("/consumers/"+group+"/offsets/"), want)
	})
}

// expect compares a tool's output with lines, ignoring the width of columns.
func (o *oldTools) expect(out string, want ...string) {
	o.t.Helper()
	var got []string
	for line := range strings.Lines(out) {
		got = append(got, strings.Join(strings.Fields(line), " "))
	}
	if !slices.Equal(got, want) {
		o.t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// The steps share a daemon, and each starts from the offsets that the previous one left.
func TestOldTools(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	o := newOldTools(t)
	o.topicCommand()
	o.importAndExport()
	o.offsetChecker()
	o.updateOffsets()
	o.consoleConsumer()
	o.readLikeBurrow()
	o.zkCli()
	o.tool("registry", "doctor")
}

func (o *oldTools) topicCommand() {
	const class = "kafka.admin.TopicCommand"
	listed := o.jars.tool(class, "--zookeeper", o.address, "--list")
	o.expect(strings.TrimPrefix(listed, consumerOffsets+"\n"), "orders", "shards")
	o.expect(o.jars.tool(class, "--zookeeper", o.address, "--describe", "--topic", "orders,shards"),
		"Topic:orders PartitionCount:3 ReplicationFactor:1 Configs:retention.ms=86400000",
		"Topic: orders Partition: 0 Leader: 7 Replicas: 7 Isr: 7",
		"Topic: orders Partition: 1 Leader: 7 Replicas: 7 Isr: 7",
		"Topic: orders Partition: 2 Leader: 7 Replicas: 7 Isr: 7",
		"Topic:shards PartitionCount:1 ReplicationFactor:0 Configs:",
		"Topic: shards Partition: 0 Leader: none Replicas: Isr:")
	o.jars.tool(class, "--zookeeper", o.address, "--create", "--topic", "state", "--partitions", "1", "--replication-factor", "1", "--config", "cleanup.policy=compact")
	o.expect(o.jars.tool(class, "--zookeeper", o.address, "--describe", "--topic", "state"),
		"Topic:state PartitionCount:1 ReplicationFactor:1 Configs:cleanup.policy=compact",
		"Topic: state Partition: 0 Leader: 7 Replicas: 7 Isr: 7")
	o.tool("topics", "delete", "state")
}

func (o *oldTools) importAndExport() {
	lines := func(group string, offsets ...int) (list []string) {
		for p, offset := range offsets {
			list = append(list, fmt.Sprintf("/consumers/%s/offsets/orders/%d:%d", group, p, offset))
		}
		return list
	}
	imported := slices.Concat(lines(oddGroup, 1, 0, 5), lines("imported", 2, 3))
	o.jars.tool("kafka.tools.ImportZkOffsets", "--zkconnect", o.address, "--input-file", o.jars.file("import.txt", imported...))
	o.awaitOffsets(oddGroup, 1, 0, 5)
	o.awaitOffsets("imported", 2, 3)

	// A group without offsets must not end the export.
	idle := o.start("idle", nil, nil, o.muster, "run", "--etcd-endpoints", o.etcd, "--group", "idle", "--topic", "orders", "--", "sleep", "3600")
	o.history.until(patience, "the idle group has owners", func(tr tree) bool { return len(tr.owners("idle", "orders")) == 3 })
	file := o.path("export.txt")
	o.jars.tool("kafka.tools.ExportZkOffsets", "--zkconnect", o.address, "--output-file", file)
	o.expect(strings.Join(sortedLines([]byte(tail(file))), "\n"), append(imported, lines("live", 3, 4, 5)...)...)
	idle.stopInOrder()
}

func (o *oldTools) offsetChecker() {
	const header = "Group Topic Pid Offset logSize Lag Owner"
	check := func(args ...string) string {
		return o.jars.tool("kafka.tools.ConsumerOffsetChecker", append(args, "--zookeeper", o.address,
			"--retry.backoff.ms", "100", "--socket.timeout.ms", "60000")...)
	}
	o.expect(check("--group", "live", "--broker-info"), header,
		"live orders 0 3 3 0 m-0", "live orders 1 4 4 0 m-0", "live orders 2 5 5 0 m-0", "BROKER INFO", "7 -> "+o.kafka)
	o.expect(check("--group", oddGroup), header,
		oddGroup+" orders 0 1 3 2 none", oddGroup+" orders 1 0 4 4 none", oddGroup+" orders 2 5 5 0 none")
	o.expect(check("--group", "imported", "--topic", "orders"), header,
		"imported orders 0 2 3 1 none", "imported orders 1 3 4 1 none", "imported orders 2 -1 5 unknown none")
}

func (o *oldTools) updateOffsets() {
	config := o.jars.file("update.properties", "zookeeper.connect="+o.address, "group.id=imported", "zookeeper.session.timeout.ms=40000")
	update := func(to string, offsets ...int) {
		var want []string
		for p, offset := range offsets {
			want = append(want, fmt.Sprintf("updating partition %d with new offset: %d", p, offset))
		}
		o.expect(o.jars.tool("kafka.tools.UpdateOffsetsInZK", to, config, "orders"), append(want, "updated the offset for 3 partitions")...)
		o.awaitOffsets("imported", offsets...)
	}
	update("latest", 3, 4, 5)
	update("earliest", 0, 0, 0)
}

// Without a group id, ConsoleConsumer makes one up and deletes that group when it exits.
func (o *oldTools) consoleConsumer() {
	config := o.jars.file("console.properties", "zookeeper.session.timeout.ms=40000")
	out := o.jars.tool("kafka.tools.ConsoleConsumer", "--zookeeper", o.address, "--consumer.config", config,
		"--topic", "orders", "--from-beginning", "--max-messages", "12")
	o.expect(out, slices.Repeat([]string{"v"}, 12)...)
	if listed := string(o.tool("groups", "list")); strings.Contains(listed, "console-consumer") {
		o.t.Errorf("ConsoleConsumer left its group behind:\n%s", listed)
	}
}

func (o *oldTools) zkCli() {
	run := must(o.t, func() (string, error) { return filepath.Abs("peers/zookeeper-3.8/run") })
	if out, err := exec.Command(run, "check").CombinedOutput(); err != nil {
		missing(o.t, string(out))
	}
	var commands, want []string
	for _, step := range [][2]string{
		{"ls /brokers/ids", `^\[7\]$`},
		{"get /brokers/ids/7", `"host":"127.0.0.1"`},
		{"ls /consumers/live/owners/orders", `^\[0, 1, 2\]$`},
		{"get /consumers/live/owners/orders/1", `^m-0$`},
		{"stat /consumers/live/ids/m", fmt.Sprintf(`^ephemeralOwner = %#x$`, o.history.snapshot()["/consumers/live/ids/m"].Lease)},
		{"ls -R /consumers/" + oddGroup, `^/consumers/50%\+off/offsets/orders/2$`},
		{"create /notes draft", `^Created /notes$`},
		{"create -s /notes/n-", `^Created /notes/n-0000000000$`},
		{"set /notes final"},
		{"get /notes", `^final$`},
		{"getAcl /notes", `^'world,'anyone\n: cdrwa$`},
		{"delete /notes", `^Node not empty: /notes$`},
		{"deleteall /notes"},
		{"get /notes", `Node does not exist: /notes$`},
		{"delete /brokers/ids/7", `^Insufficient permission : /brokers/ids/7$`},
		{"deleteall /consumers/imported"},    // with directories that a client created
		{"deleteall /consumers/" + oddGroup}, // with implied directories and a history
		{"ls /consumers", `^\[(idle, )?late, live\]$`},
		{"quit"},
	} {
		commands, want = append(commands, step[0]), append(want, step[1])
	}
	p := o.start("zkCli", strings.NewReader(strings.Join(commands, "\n")+"\n"), nil, run, "cli", "-server", o.address)
	p.exits(0, javaPatience)
	out := tail(p.stdout) + tail(p.stderr)
	for _, problem := range lacks(out, want...) {
		o.t.Error(problem)
	}
	if strings.Contains(out, "Failed to delete") {
		o.t.Errorf("deleteall failed: %s", out)
	}
	if listed := string(o.tool("groups", "list")); strings.Contains(listed, "imported") || strings.Contains(listed, oddGroup) {
		o.t.Errorf("groups list after deleteall:\n%s", listed)
	}
}
