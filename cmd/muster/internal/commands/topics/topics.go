// Package topics implements muster topics.
package topics

import (
	"context"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/registry"
)

// Command returns muster topics.
func Command() *cli.Command {
	return &cli.Command{
		Name:  "topics",
		Usage: "create, show, change and delete topics",
		Commands: []*cli.Command{
			{
				Name: "create", Usage: "create a topic on the running daemons", ArgsUsage: "NAME",
				Flags: connect.Flags(
					&cli.IntFlag{Name: "partitions", Value: 1, Usage: "number of partitions"},
					&cli.IntFlag{Name: "replication-factor", Value: 1, DefaultText: "1, or Kafka's default", Usage: "replicas of each partition; above 1 only if the daemons have --kafka"},
					&cli.StringSliceFlag{Name: "config", Config: cmdline.Trimmed(), Usage: "`NAME=VALUE`, a setting of the topic; may be repeated"},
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
					&cli.StringSliceFlag{Name: "config", Config: cmdline.Trimmed(), Usage: "`NAME=VALUE`, a setting of the topic; may be repeated"},
					&cli.StringSliceFlag{Name: "delete-config", Config: cmdline.Trimmed(), Usage: "`NAME` of a setting to remove; may be repeated"},
				),
				Action: alterTopic,
			},
			{
				Name: "delete", Usage: "delete topics with their records, owners and offsets", ArgsUsage: "NAME...",
				Flags:  connect.Flags(&cli.BoolFlag{Name: "keep-offsets", Usage: "keep the offsets for a later topic of that name; refused if a group has some in __consumer_offsets"}),
				Action: deleteTopics,
			},
		},
	}
}

// without says what a topic lacks.
func without(noLog bool) string {
	if noLog {
		return ", no log"
	}
	return ""
}

// topicConfig reads --config.
func topicConfig(ctx context.Context, c *cli.Command, topic string) (map[string]string, error) {
	config := map[string]string{}
	for _, setting := range c.StringSlice("config") {
		k, v, ok := strings.Cut(setting, "=")
		if !ok || k == "" {
			return nil, cmdline.WrongUse("--config %q: want NAME=VALUE", setting)
		}
		if earlier, seen := config[k]; seen && earlier != v {
			return nil, cmdline.WrongUse("%w", cmdline.Contradiction("--config "+k+"="+earlier, "--config "+setting))
		}
		config[k] = v
	}
	if err := registry.ValidateTopicConfig(config); err != nil {
		return config, checkUnlessKafka(ctx, c, topic, cmdline.WrongUse("--config: %w", err))
	}
	return config, nil
}

// checkUnlessKafka returns invalid, an error about a flag, unless the topic belongs in Kafka.
// Kafka has replicas and settings that the daemons lack, and checks them itself.
func checkUnlessKafka(ctx context.Context, c *cli.Command, topic string, invalid error) error {
	if invalid == nil || registry.InternalTopic(topic) || c.Bool("no-log") {
		return invalid
	}
	var id string
	err := connect.WithStore(ctx, c, func(ctx context.Context, cl *connect.Client) (err error) {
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

// unhonoured says which settings are only stored.
func unhonoured(cl *connect.Client, config map[string]string) {
	for _, name := range registry.UnhonouredConfig(config) {
		cl.Log.Warn("setting is stored, but no daemon honours it yet", "setting", name)
	}
}
