package conformance

import (
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// TestKafkaWithTooFewReplicasForOffsets has a running group whose coordinator in Kafka can no longer write.
func TestKafkaWithTooFewReplicasForOffsets(t *testing.T) {
	soakOnly(t, "runs three brokers of Kafka 4.4")
	t.Parallel()
	k := startKafka(newSandbox(t), kafkaSetup{brokers: 3})
	must(t, func() (kadm.CreateTopicResponse, error) { return k.admin.CreateTopic(t.Context(), 3, 3, nil, "r") })
	k.awaitInSync("r")
	c := k.startOneInFront()
	k.write("r", 10, kgo.Record{Value: []byte("before")})
	p := c.startConsumer("consumer", "g", "r", "--set", "offsets.storage=kafka", "--set", "auto.offset.reset=smallest")
	until(t, javaPatience, "the group reads", func() bool { return strings.Count(p.printed(), "\n") == 10 })
	k.awaitInSync(consumerOffsets)
	must(t, func() (kadm.AlterConfigsResponses, error) {
		return k.admin.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "min.insync.replicas", Value: new("3")}}, consumerOffsets)
	})
	k.brokers[2].terminate()
	k.write("r", 10, kgo.Record{Value: []byte("after")})
	var report string
	defer func() { t.Log(report) }()
	awaitCause := func(command string, codes ...string) {
		until(t, 3*javaPatience, command+" names the missing broker", func() bool {
			argv := slices.Concat([]string{c.muster}, strings.Fields(command), []string{"--etcd-endpoints", c.etcd})
			tool := c.start("tool", nil, nil, argv...)
			until(t, javaPatience, command+" ends", func() bool { return !tool.Running() })
			report = tool.printed()
			for _, wrong := range []string{"grant", "Kafka refuses the daemons a", "does not serve", "broker 1 of Kafka", "broker 2 of Kafka", "does not answer the daemon"} {
				if strings.Contains(report, wrong) {
					t.Fatalf("%s says %q", command, wrong)
				}
			}
			wanted := append(codes, "Kafka's broker 3 is down", "of __consumer_offsets has 2 of 3 replicas in sync")
			return !slices.ContainsFunc(wanted, func(text string) bool { return !strings.Contains(report, text) })
		})
	}
	// Once the group has the problem, status leaves out the finding that says the same.
	awaitCause("status", "code: work-failing", "code: kafka-conflict\n")
	awaitCause("registry doctor -o json", `"kafka-failing"`)
}
