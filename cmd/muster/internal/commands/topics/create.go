package topics

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/admin"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

func createTopic(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.OneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	config, err := topicConfig(ctx, c, name)
	if err != nil {
		return err
	}
	if n := c.Int("partitions"); n < 1 || n > registry.MaxPartitions {
		return cmdline.WrongUse("--partitions %d: want 1 to %d", n, registry.MaxPartitions)
	}
	if n := c.Int("replication-factor"); n != 1 {
		if err := checkUnlessKafka(ctx, c, name, cmdline.WrongUse("--replication-factor %d: %w", n, registry.ErrReplicationFactor)); err != nil {
			return err
		}
	}
	id, err := uuid.Parse(cmp.Or(c.String("topic-id"), uuid.Nil.String()))
	if err != nil {
		return cmdline.WrongUse("--topic-id: %w: want the topic_id in the daemon's log", err)
	}
	if name == registry.ShareStateTopic && id == uuid.Nil { // with an id, it restores a lost record
		output.Say(c.ErrWriter, "warning: the daemons create %s as an internal topic, and refuse share groups while an ordinary one has that name", name)
	}
	noLog := c.Bool("no-log")
	if noLog && len(config) > 0 {
		return cmdline.WrongUse("--no-log and --config: a topic without a log has no settings")
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		inKafka := cl.InKafka(ctx)
		byACL := !c.IsSet("topic-id") && cl.IsWorker(ctx)
		if !noLog && !registry.InternalTopic(name) && (inKafka || byACL) {
			return createThroughDaemon(c, cl, name, config, inKafka)
		}
		brokers, bad, err := registry.LiveBrokers(ctx, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		cl.Warn(bad)
		_, chosen := config[registry.SettingStore]
		unasked := name == registry.OffsetsTopic && !chosen && topicadmin.SuitsEtcdStore(ctx, cl, brokers)
		if unasked {
			config[registry.SettingStore] = registry.StoreEtcd
		}
		spec := registry.TopicSpec{Name: name, Partitions: int32(c.Int("partitions")), ReplicationFactor: 1, Config: config, NoLog: noLog, ID: id}
		rec, err := registry.CreateTopic(ctx, cl.Store, cl.Root, spec, slices.Collect(maps.Keys(brokers)))
		if errors.Is(err, registry.ErrNoBroker) {
			return fmt.Errorf("%w: start this cluster's daemons; or create a topic for ownership only: --no-log", err)
		}
		if err != nil {
			return err
		}
		unhonoured(cl, config)
		if unasked {
			output.Notice(c, "set %s=%s, so that groups keep working when a daemon is lost", registry.SettingStore, registry.StoreEtcd)
		}
		facts := map[string]any{"topic": name, "topic_id": rec.TopicID, "partitions": len(rec.Partitions), "no_log": noLog}
		return output.Show(c, facts, func(w io.Writer) {
			fmt.Fprintf(w, "created topic %s with %s%s\n", name, safetext.Count(len(rec.Partitions), "partition"), without(noLog))
		})
	})
}

func createThroughDaemon(c *cli.Command, cl *connect.Client, name string, config map[string]string, inKafka bool) error {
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
	err := topicadmin.WithKafka(cl, func(ctx context.Context, kafka admin.Client) (err error) {
		id, err = kafka.Create(ctx, t)
		return err
	})
	if err != nil {
		return fmt.Errorf("create topic %s%s: %w", name, onlyIf(inKafka, " in Kafka"), err)
	}
	facts := map[string]any{"topic": name, "topic_id": id.String(), "partitions": t.NumPartitions, "no_log": false, "kafka": inKafka}
	return output.Show(c, facts, func(w io.Writer) {
		fmt.Fprintf(w, "created topic %s with %s%s\n", name, safetext.Count(t.NumPartitions, "partition"), onlyIf(inKafka, ", in Kafka"))
	})
}

func onlyIf(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}
