package conformance

import (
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
	var status string
	defer func() { t.Log(status) }()
	until(t, 3*javaPatience, "status names the missing broker", func() bool {
		tool := c.start("tool", nil, nil, c.muster, "status", "--etcd-endpoints", c.etcd)
		until(t, javaPatience, "status ends", func() bool { return !tool.Running() })
		status = tool.printed()
		for _, wrong := range []string{"grant", "kafka-refuses", "does not serve", "broker 1 of Kafka", "broker 2 of Kafka", "does not answer the daemon"} {
			if strings.Contains(status, wrong) {
				t.Fatalf("status says %q", wrong)
			}
		}
		return strings.Contains(status, "work_failing") && strings.Contains(status, "kafka-failing") &&
			strings.Contains(status, "Kafka's broker 3 is down") && strings.Contains(status, "of __consumer_offsets has 2 of 3 replicas in sync")
	})
}
