// Package topics implements muster topics.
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
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

func Command() *cli.Command {
	return &cli.Command{
		Name:  "topics",
		Usage: "create, show, change and delete topics",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create a topic on the running daemons", ArgsUsage: "NAME",
				Flags: connect.Flags(
					&cli.IntFlag{Name: "partitions", Value: 1, Usage: "number of partitions"},
					&cli.IntFlag{Name: "replication-factor", Value: 1, DefaultText: "1, or Kafka's default", Usage: "replicas of each partition; above 1 only if the daemons have --kafka"},
					&cli.StringSliceFlag{Name: "config", Usage: "`NAME=VALUE`, a setting of the topic; may be repeated"},
					&cli.BoolFlag{Name: "no-log", Usage: "create partitions for ownership only: they store no records and need no daemon"},
					&cli.StringFlag{Name: "topic-id", Usage: "`UUID` of a topic that a restore has lost; the daemons bring its logs back"},
				),
				Action: createTopic,
			},
			{Name: "list", Usage: "list topics", Flags: connect.Flags(), Action: listTopics},
			{Name: "describe", Usage: "show a topic's partitions and settings", ArgsUsage: "NAME", Flags: connect.Flags(), Action: describeTopic},
			{
				Name: "alter", Usage: "add partitions to a topic, change its settings", ArgsUsage: "NAME",
				Flags: connect.Flags(
					&cli.IntFlag{Name: "partitions", Usage: "new number of partitions; it can only grow"},
					&cli.StringSliceFlag{Name: "config", Usage: "`NAME=VALUE`, a setting of the topic; may be repeated"},
					&cli.StringSliceFlag{Name: "delete-config", Usage: "`NAME` of a setting to remove; may be repeated"},
				),
				Action: alterTopic,
			},
			{
				Name: "delete", Usage: "delete topics with their records, owners and offsets", ArgsUsage: "NAME...",
				Flags:  connect.Flags(&cli.BoolFlag{Name: "keep-offsets", Usage: "leave the offsets that groups have committed"}),
				Action: deleteTopics,
			},
		},
	}
}

func createTopic(c *cli.Context) error {
	name, err := cmdline.OneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	config, err := topicConfig(c, name)
	if err != nil {
		return err
	}
	if n := c.Int("partitions"); n < 1 || n > registry.MaxPartitions {
		return cmdline.WrongUse("--partitions %d: want 1 to %d", n, registry.MaxPartitions)
	}
	if n := c.Int("replication-factor"); n != 1 {
		if err := checkUnlessKafka(c, name, cmdline.WrongUse("--replication-factor %d: %w", n, registry.ErrReplicationFactor)); err != nil {
			return err
		}
	}
	id, err := uuid.Parse(cmp.Or(c.String("topic-id"), uuid.Nil.String()))
	if err != nil {
		return cmdline.WrongUse("--topic-id: %w: want the topic_id in the daemon's log", err)
	}
	if name == private.ShareStateTopic && id == uuid.Nil { // with an id, it restores a lost record
		output.Say(c.App.ErrWriter, "warning: the daemons create %s as an internal topic, and refuse share groups while an ordinary one has that name", name)
	}
	noLog := c.Bool("no-log")
	if noLog && len(config) > 0 {
		return cmdline.WrongUse("--no-log and --config: a topic without a log has no settings")
	}
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		if !noLog && !registry.InternalTopic(name) && cl.InKafka(ctx) {
			return createKafkaTopic(c, cl, name, config)
		}
		brokers, bad, err := registry.LiveBrokers(ctx, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		cl.Warn(bad)
		_, chosen := config[registry.SettingStore]
		unasked := name == private.OffsetsTopic && !chosen && topicadmin.SuitsEtcdStore(ctx, cl, brokers)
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

// without says what a topic lacks.
func without(noLog bool) string {
	if noLog {
		return ", no log"
	}
	return ""
}

type topicSummary struct {
	Topic      string `json:"topic"`
	Partitions int    `json:"partitions"`
	TopicID    string `json:"topic_id"`
	NoLog      bool   `json:"no_log"`
	Kafka      bool   `json:"kafka,omitempty"`
}

func listTopics(c *cli.Context) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		kvs, _, err := registry.List(ctx, cl.Store, cl.Root.Topics(), 0)
		if err != nil {
			return fmt.Errorf("list topics: %w", err)
		}
		list := []topicSummary{}
		var gone []string
		for _, kv := range kvs {
			name, rec, ok, err := cl.Root.ParseTopic(kv)
			switch {
			case err != nil:
				cl.Warn([]error{err})
			case ok && rec.Gone != "":
				gone = append(gone, name)
			case ok:
				list = append(list, topicSummary{name, len(rec.Partitions), rec.TopicID, rec.NoLog, rec.Kafka})
			}
		}
		if len(gone) > 0 && !output.WantsData(c) {
			defer output.Notice(c, "gone from Kafka: %s; see: muster doctor", safetext.List(gone, output.ShownTroubles))
		}
		if len(list) == 0 && !output.WantsData(c) {
			defer output.Notice(c, "none yet: muster topics create NAME")
		}
		return output.Show(c, list, func(w io.Writer) {
			output.Row(w, "TOPIC", "PARTITIONS", "ID", "LOG")
			for _, t := range list {
				log := "yes"
				if t.NoLog {
					log = "no"
				} else if t.Kafka {
					log = topicadmin.StoreKafka
				}
				output.Row(w, t.Topic, t.Partitions, t.TopicID, log)
			}
		})
	})
}

func describeTopic(c *cli.Context) error {
	name, err := cmdline.OneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		d, err := topicadmin.Read(ctx, cl, name)
		if err != nil {
			return err
		}
		topicadmin.AddOffsets(ctx, cl, d)
		if d.Kafka {
			if d.Gone == "" {
				topicadmin.AddKafkaState(ctx, cl, d)
			}
			return output.Show(c, d, func(w io.Writer) { printKafkaTopic(w, d) })
		}
		return output.Show(c, d, func(w io.Writer) {
			fmt.Fprintf(w, "topic %s, id %s, %s%s\n", d.Topic, d.TopicID, safetext.Count(len(d.Partitions), "partition"), without(d.NoLog))
			for _, k := range slices.Sorted(maps.Keys(d.Config)) {
				note := ""
				if slices.Contains(d.NotHonoured, k) {
					note = " (stored, not honoured yet)"
				}
				output.Say(w, "%s=%s%s", k, d.Config[k], note)
			}
			for _, id := range d.BrokersDown {
				fmt.Fprintf(w, "daemon %d is down\n", id)
			}
			printPartitions(w, d)
		})
	})
}

// printPartitions shows the store only for a topic that is in etcd, or has the setting.
func printPartitions(w io.Writer, d *topicadmin.Description) {
	header := []any{"PARTITION", "BROKER", "LEADER", "EPOCH", "REPLICAS", "ISR", "OFFLINE"}
	if n := d.InEtcd(); n > 0 || d.Config[registry.SettingStore] != "" {
		fmt.Fprintf(w, "%s in etcd, %d on disk\n", safetext.Count(n, "partition"), len(d.Partitions)-n)
		header = append(header, "STORE")
	}
	output.Row(w, append(header, "LOG-START", "LOG-END")...)
	for _, p := range d.Partitions {
		cells := []any{p.Partition, p.Broker, output.Or(p.Leader, "-"), output.Or(p.LeaderEpoch, "-"), output.Ints(p.Replicas), output.Ints(p.ISR), output.Ints(p.Offline), output.Or(p.Store, "-")}
		output.Row(w, append(cells[:len(header)], output.Or(p.LogStart, "-"), output.Or(p.LogEnd, "-"))...)
	}
}
