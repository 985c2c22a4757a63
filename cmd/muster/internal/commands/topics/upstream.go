package topics

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/kafka/admin"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

// checkUnlessKafka returns invalid, an error about a flag, unless the topic belongs in Kafka.
// Kafka has replicas and settings that the daemons lack, and checks them itself.
func checkUnlessKafka(c *cli.Context, topic string, invalid error) error {
	if invalid == nil || registry.InternalTopic(topic) || c.Bool("no-log") {
		return invalid
	}
	var id string
	err := connect.WithStore(c, func(ctx context.Context, cl *connect.Client) (err error) {
		ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
		defer cancel()
		id, err = registry.KafkaClusterID(ctx, cl.Store, cl.Root)
		return err
	})
	switch {
	case err != nil:
		return cmdline.WrongUse("%w; whether this cluster keeps its topics in Kafka is unknown: %v", invalid, err)
	case id == "":
		return invalid
	}
	return nil
}

func createKafkaTopic(c *cli.Context, cl *connect.Client, name string, config map[string]string) error {
	if c.IsSet("topic-id") {
		return cmdline.WrongUse("--topic-id: this cluster keeps its topics in Kafka, which chooses their ids")
	}
	t := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: int32(c.Int("partitions")), ReplicationFactor: -1}
	if n := c.Int("replication-factor"); c.IsSet("replication-factor") {
		t.ReplicationFactor = int16(n)
		if int(t.ReplicationFactor) != n || n < 1 && n != -1 {
			return cmdline.WrongUse("--replication-factor %d: want 1 to 32767, or -1 for Kafka's default", n)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(config)) {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: k, Value: new(config[k])})
	}
	var id uuid.UUID
	err := topicadmin.WithKafka(c, cl, func(ctx context.Context, kafka admin.Client) (err error) {
		id, err = kafka.Create(ctx, t)
		return err
	})
	if err != nil {
		return fmt.Errorf("create topic %s in Kafka: %w", name, err)
	}
	facts := map[string]any{"topic": name, "topic_id": id.String(), "partitions": t.NumPartitions, "no_log": false, "kafka": true}
	return output.Show(c, facts, func(w io.Writer) {
		fmt.Fprintf(w, "created topic %s with %s, in Kafka\n", name, safetext.Count(t.NumPartitions, "partition"))
	})
}

// alterKafkaTopic notes in out what it has done. A total of 0 adds no partitions.
func alterKafkaTopic(c *cli.Context, cl *connect.Client, out *alteredTopic, total int, set map[string]string, remove []string) error {
	err := topicadmin.WithKafka(c, cl, func(ctx context.Context, kafka admin.Client) error {
		if total > 0 {
			if err := kafka.Grow(ctx, out.Topic, int32(total)); err != nil {
				return err
			}
			out.Partitions, out.Added = total, total-out.Partitions
		}
		if len(set)+len(remove) > 0 {
			if err := kafka.AlterConfig(ctx, out.Topic, set, remove); err != nil {
				return err
			}
		}
		config, err := kafka.Config(ctx, out.Topic)
		if err != nil {
			output.Notice(c, "the other settings of topic %s are unknown: %v", out.Topic, err)
		}
		// The broker that has answered may not have the change yet.
		maps.Copy(out.Config, config)
		maps.Copy(out.Config, set)
		maps.DeleteFunc(out.Config, func(name, _ string) bool { return slices.Contains(remove, name) })
		return nil
	})
	switch {
	case err == nil:
		return nil
	case out.Added > 0:
		return fmt.Errorf("added %s; alter topic %s in Kafka: %w", safetext.Count(out.Added, "partition"), out.Topic, err)
	}
	return fmt.Errorf("alter topic %s in Kafka: %w", out.Topic, err)
}

func deleteKafkaTopic(ctx context.Context, c *cli.Context, cl *connect.Client, name string) (DeletedTopic, error) {
	if c.Bool("keep-offsets") {
		return DeletedTopic{}, fmt.Errorf("topic %s is not deleted: Kafka deletes a topic's offsets with it, so --keep-offsets cannot work; save them with: muster offsets export", name)
	}
	d, err := topicadmin.Read(ctx, cl, name)
	if err != nil {
		return DeletedTopic{}, err
	}
	err = topicadmin.WithKafka(c, cl, func(ctx context.Context, kafka admin.Client) error { return kafka.Delete(ctx, name) })
	if err != nil {
		return DeletedTopic{}, fmt.Errorf("delete topic %s in Kafka: %w", name, err)
	}
	return DeletedTopic{Topic: name, TopicID: d.TopicID, Partitions: len(d.Partitions), Kafka: true}, nil
}

// printKafkaTopic omits the home broker, which would pass for one of Kafka's.
func printKafkaTopic(w io.Writer, d *topicadmin.Description) {
	fmt.Fprintf(w, "topic %s, id %s, %s, in Kafka\n", d.Topic, d.TopicID, safetext.Count(len(d.Partitions), "partition"))
	if d.Gone != "" {
		fmt.Fprintf(w, "gone since %s: Kafka no longer has it, or --kafka-topics excludes it\n", output.When(millis.Parse(d.Gone)))
	}
	if d.KafkaError != "" {
		output.Say(w, "%s", d.KafkaError)
	}
	for _, right := range d.KafkaLacks {
		output.Say(w, "the daemons' user lacks the right %s on it", right)
	}
	for _, k := range slices.Sorted(maps.Keys(d.Config)) {
		output.Say(w, "%s=%s", k, d.Config[k])
	}
	for _, id := range d.BrokersDown {
		fmt.Fprintf(w, "Kafka's broker %d is down\n", id)
	}
	output.Row(w, "PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "OFFLINE", "LOG-START", "LOG-END")
	for _, p := range d.Partitions {
		output.Row(w, p.Partition, output.Or(p.Leader, "-"), output.Or(p.LeaderEpoch, "-"), output.Ints(p.Replicas), output.Ints(p.ISR), output.Ints(p.Offline), output.Or(p.LogStart, "-"), output.Or(p.LogEnd, "-"))
	}
}
