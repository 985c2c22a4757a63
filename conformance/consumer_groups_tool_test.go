package conformance

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// consumerGroupsRuns are arguments of kafka-consumer-groups, and patterns of what it prints.
// The groups classic and registry have a member each, and that of left is gone.
var consumerGroupsRuns = [][]string{
	{"--list --state stable --type classic", `^classic +Classic +Stable`, `^registry +Classic +Stable`},
	{"--describe --all-groups", `^classic +orders +0 +3 +3 +0 +kgo-\S+ +/127.0.0.1 +kgo`,
		`^registry +orders +0 +3 +3 +0 +\S+ +/\S+ +registry`, `^left +orders +0 +3 +3 +0 +- `},
	{"--describe --all-groups --members --verbose", `^classic +kgo-.* orders:0,1 `, `^registry .* orders:0,1 `},
	{"--describe --all-groups --state", `^classic .* cooperative-sticky +Stable +1`, `^registry .* range +Stable +1`, `^left .* Empty +0`},
	{"--reset-offsets --all-groups --topic orders:0 --to-offset 1 --execute",
		`group 'classic' is inactive, but the current state is Stable`, `group 'registry' is inactive, but the current state is Stable`, `^left +orders +0 +1`},
	{"--delete-offsets --group classic --topic orders:0", `actively subscribed`},
	{"--delete-offsets --group registry --topic orders:0", `actively subscribed`},
	{"--describe --all-groups", `^classic +orders +0 +3 `, `^registry +orders +0 +3 `, `^left +orders +0 +1 +3 +2 `},
	{"--delete-offsets --group left --topic orders:0", `^orders +0 +Successful`},
	{"--delete --all-groups", `'classic' .*GroupNotEmpty`, `'registry' .*GroupNotEmpty`, `deleted successfully: 'left'`},
	{"--list", `\A((classic|registry)\n){2}\z`},
}

// Kafka's tool lists, describes, resets and deletes groups of both kinds.
func TestKafkaConsumerGroupsTool(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	b := newSandbox(t)
	kafka, c := newPeer(b, "kafka-4.4"), newCluster(b)
	c.startDaemon("--offsets-topic-num-partitions", "1", "--group-initial-rebalance-delay-ms", "0")
	c.tool("topics", "create", "orders", "--partitions", "2")
	c.startConsumer("registry", "registry", "orders", "--from-beginning", "--set", "zookeeper.session.timeout.ms=60000", "--set", "auto.commit.interval.ms=100")
	var members []*kgo.Client
	for _, group := range []string{"classic", "left"} {
		k, err := kgo.NewClient(kgo.SeedBrokers(c.kafka), kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"),
			kgo.DefaultProduceTopic("orders"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			t.Fatal(err)
		}
		defer k.Close()
		members = append(members, k)
	}
	if err := members[0].ProduceSync(t.Context(), &kgo.Record{}, &kgo.Record{}, &kgo.Record{}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for _, k := range members {
		for read := 0; read < 3 && ctx.Err() == nil; {
			read += k.PollFetches(ctx).NumRecords()
		}
		if err := k.CommitUncommittedOffsets(ctx); err != nil {
			t.Fatal(err)
		}
	}
	members[1].LeaveGroup()
	until(t, patience, "the registry's member commits all records", func() bool {
		got, err := kadm.NewClient(members[0]).FetchOffsets(t.Context(), "registry")
		return err == nil && got["orders"][0].At == 3
	})

	kafka.checkGroupsTool(c, consumerGroupsRuns)
}

// Kafka's tools describe a consumer group that has members of both protocols, reset it once it
// is empty, and decode its records.
func TestKafkaToolsOnConsumerGroup(t *testing.T) {
	t.Parallel()
	c, g := withHolds.start(t, 2, "cooperative-sticky")
	kafka := newPeer(c.sandbox, "kafka-4.4")
	g.addAs(clientNamed("franz-go"), "old")
	g.settle("a classic member joins")
	g.template.topic = "^eve"
	g.addAs(franzConsumer, "new")
	until(t, patience, "both members have a partition", func() bool {
		members := g.awaitStable("the other joins").Members
		return len(members[0].Assignment) > 0 && len(members[1].Assignment) > 0
	})
	epoch := fmt.Sprint(g.settle("the other joins"))
	kafka.checkGroupsTool(c, [][]string{
		{"--list --state stable --type consumer", `^stock +Consumer +Stable`},
		{"--list --type classic", `\AGROUP +TYPE\s*\z`},
		{"--describe --group stock", `^stock +events +[01] +\d+ +\d+ +-?\d+ +\S+ +/127.0.0.1 +old`, `^stock +events +[01] .* new`},
		{"--describe --group stock --members --verbose",
			`^stock .* old +1 +` + epoch + ` +events:[01] +` + epoch + ` +events:[01] +false`, `^stock .* new +1 +` + epoch + ` +events:[01] +` + epoch + ` +events:[01] +true`},
		{"--describe --group stock --state --verbose", `^stock .* uniform +Stable +` + epoch + ` +` + epoch + ` +2`},
		{"--reset-offsets --group stock --topic events --to-offset 1 --execute", `current state is Stable`},
		{"--delete-offsets --group stock --topic events:0", `actively subscribed`},
		{"--delete --group stock", `GroupNotEmpty`},
	})
	for _, m := range g.live() { // the classic member first, or the group would become a classic one
		g.leave(m)
	}
	kafka.checkGroupsTool(c, [][]string{
		{"--list --state --type", `^stock +Consumer +Empty`},
		{"--reset-offsets --group stock --topic events:0 --to-offset 1 --execute", `^stock +events +0 +1`},
		{"--describe --group stock", `^stock +events +0 +1 `},
		{"--delete --group stock", `successful`},
		{"--list", `\A\s*\z`},
	})

	c.terminate()
	dump := c.dumpOffsetsLog()
	for line := range strings.Lines(dump) {
		if strings.HasPrefix(line, "|") && !strings.Contains(line, `key: {"type":"`) || strings.Contains(line, "rror") || strings.Contains(line, "isvalid: false") {
			t.Errorf("kafka-dump-log: %s", line)
		}
	}
	for _, record := range []string{
		`"type":"3".*"epoch":` + epoch + `\}`, // without a hash of the topics
		`"type":"5".*"clientId":"old".*"subscribedTopicNames":\["events"\].*"sessionTimeoutMs":290000,"supportedProtocols":\[\{"name":"cooperative-sticky"`,
		`"type":"5".*"clientId":"new".*"subscribedTopicRegex":".*eve.*"serverAssignor":"uniform"`,
		`"type":"6".*"assignmentEpoch":` + epoch + `\b`,
		`"type":"7".*"topicPartitions":\[\{"topicId":"[\w-]{22}","partitions":\[[01]\]`,
		`"type":"8".*"memberEpoch":` + epoch + `,.*"assignedPartitions":\[\{"topicId":"[\w-]{22}","partitions":\[[01]\],"assignmentEpochs":\[\d+\]`,
		`"type":"16".*"topics":\["events"\]`,
		`"type":"1".*"commitTimestamp":\d+,"topicId":"[\w-]{22}"`,
		`"type":"3".*payload: <DELETE>`,
	} {
		if len(lacks(dump, record)) > 0 {
			t.Errorf("kafka-dump-log prints no %s", record)
		}
	}
}

// checkGroupsTool runs kafka-consumer-groups with the first word of each run as its arguments,
// and looks for the others in its output.
func (p *peer) checkGroupsTool(c *cluster, runs [][]string) {
	p.t.Helper()
	var lines [][]string
	for _, run := range runs {
		lines = append(lines, strings.Fields("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand --timeout 60000 --bootstrap-server "+c.kafka+" "+run[0]))
	}
	for i, out := range p.tools(lines...) {
		for _, wrong := range lacks(out, runs[i][1:]...) {
			p.t.Errorf("%s: %s", runs[i][0], wrong)
		}
	}
}
