package conformance

import (
	"context"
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

	var lines [][]string
	for _, run := range consumerGroupsRuns {
		lines = append(lines, strings.Fields("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand --timeout 60000 --bootstrap-server "+c.kafka+" "+run[0]))
	}
	for i, out := range kafka.tools(lines...) {
		for _, wrong := range lacks(out, consumerGroupsRuns[i][1:]...) {
			t.Errorf("%s: %s", consumerGroupsRuns[i][0], wrong)
		}
	}
}
