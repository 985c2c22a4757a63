package topics

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

// topicConfig reads --config.
func topicConfig(c *cli.Context, topic string) (map[string]string, error) {
	config := map[string]string{}
	for _, setting := range c.StringSlice("config") {
		k, v, ok := strings.Cut(setting, "=")
		if !ok || k == "" {
			return nil, cmdline.WrongUse("--config %q: want NAME=VALUE", setting)
		}
		config[k] = v
	}
	if err := registry.ValidateTopicConfig(config); err != nil {
		return config, checkUnlessKafka(c, topic, cmdline.WrongUse("--config: %w", err))
	}
	return config, nil
}

// unhonoured says which settings are only stored.
func unhonoured(cl *connect.Client, config map[string]string) {
	for _, name := range registry.UnhonouredConfig(config) {
		cl.Log.Warn("setting is stored, but no daemon honours it yet", "setting", name)
	}
}

type alteredTopic struct {
	Topic      string            `json:"topic"`
	Partitions int               `json:"partitions"`
	Added      int               `json:"added"`
	Config     map[string]string `json:"config"`
}

func alterTopic(c *cli.Context) error {
	name, err := cmdline.OneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	set, err := topicConfig(c, name)
	if err != nil {
		return err
	}
	remove := c.StringSlice("delete-config")
	for _, k := range remove {
		if _, both := set[k]; both {
			return cmdline.WrongUse("--config and --delete-config both name %s", k)
		}
	}
	total := c.Int("partitions")
	switch {
	case c.IsSet("partitions") && (total < 1 || total > registry.MaxPartitions):
		return cmdline.WrongUse("--partitions %d: want 1 to %d", total, registry.MaxPartitions)
	case !c.IsSet("partitions") && len(set)+len(remove) == 0:
		return cmdline.WrongUse("nothing to alter: give --partitions, --config or --delete-config")
	}
	return connect.WithTool(c, func(ctx context.Context, cl *connect.Client) error {
		before, err := topicadmin.Read(ctx, cl, name)
		if err != nil {
			return err
		}
		out := alteredTopic{Topic: name, Partitions: len(before.Partitions), Config: before.Config}
		if before.Kafka {
			if err := alterKafkaTopic(c, cl, &out, total, set, remove); err != nil {
				return err
			}
			return output.Show(c, out, func(w io.Writer) { printAltered(w, out, set, remove) })
		}
		if total > 0 {
			if err := addPartitions(ctx, c, cl, &out, int32(total)); err != nil {
				return err
			}
		}
		if len(set)+len(remove) > 0 {
			if out.Config, err = registry.AlterTopicConfig(ctx, cl.Store, cl.Root, name, set, remove); err != nil {
				if out.Added > 0 {
					return fmt.Errorf("added %s; %w", safetext.Count(out.Added, "partition"), err)
				}
				return err
			}
			unhonoured(cl, set)
		}
		if _, named := set[registry.SettingStore]; name == private.OffsetsTopic && (named || slices.Contains(remove, registry.SettingStore)) {
			defer output.Notice(c, "%s", nextMove(before, out.Config[registry.SettingStore]))
		}
		return output.Show(c, out, func(w io.Writer) { printAltered(w, out, set, remove) })
	})
}

// nextMove says what the daemons do after the offsets topic got that store setting.
func nextMove(d *topicadmin.Description, store string) string {
	left := d.InEtcd()
	store = strings.TrimSpace(store)
	switch store {
	case "":
		return fmt.Sprintf("partitions stay where they are: %d in etcd, %d on disk", left, len(d.Partitions)-left)
	case registry.StoreEtcd:
		left = len(d.Partitions) - left
	}
	if left == 0 {
		return "no partition has to move"
	}
	return fmt.Sprintf("the daemons now move %s to %s, one at a time; follow that with: muster topics describe %s", safetext.Count(left, "partition"), store, d.Topic)
}

func addPartitions(ctx context.Context, c *cli.Context, cl *connect.Client, out *alteredTopic, total int32) error {
	brokers, bad, err := registry.LiveBrokers(ctx, cl.Store, cl.Root)
	if err != nil {
		return err
	}
	cl.Warn(bad)
	rec, err := registry.AddPartitions(ctx, cl.Store, cl.Root, out.Topic, total, slices.Collect(maps.Keys(brokers)))
	if errors.Is(err, registry.ErrNoBroker) {
		return fmt.Errorf("%w: start this cluster's daemons", err)
	}
	if err != nil {
		return err
	}
	if out.Topic == private.OffsetsTopic {
		output.Notice(c, "groups stay in the first %d partitions; the new ones stay empty", rec.GroupPartitions())
	}
	out.Added = len(rec.Partitions) - out.Partitions
	out.Partitions = len(rec.Partitions)
	return nil
}

func printAltered(w io.Writer, out alteredTopic, set map[string]string, remove []string) {
	if out.Added > 0 {
		fmt.Fprintf(w, "topic %s now has %s, %d more than before\n", out.Topic, safetext.Count(out.Partitions, "partition"), out.Added)
	}
	for _, k := range slices.Sorted(maps.Keys(set)) {
		fmt.Fprintf(w, "set %s=%s\n", k, set[k])
	}
	for _, k := range remove {
		fmt.Fprintf(w, "removed %s\n", k)
	}
}

type DeletedTopic struct {
	Topic       string `json:"topic"`
	TopicID     string `json:"topic_id"`
	Partitions  int    `json:"partitions"`
	Groups      int    `json:"groups"`
	Owners      int64  `json:"owners"`
	Offsets     int64  `json:"offsets"`
	OffsetsKept bool   `json:"offsets_kept"`
	Resumed     bool   `json:"resumed"` // the deletion had been begun before
	// Kafka reports that Kafka has deleted the topic. The daemon does not count groups, owners and offsets.
	Kafka bool `json:"kafka,omitempty"`
}

// deletionLimit bounds the deletion of one topic: it visits every group.
const deletionLimit = 2 * time.Minute

func deleteTopics(c *cli.Context) error {
	names := c.Args().Slice()
	if len(names) == 0 {
		return cmdline.WrongUse("want the names of topics; see: %s --help", c.Command.HelpName)
	}
	if err := output.Check(c); err != nil {
		return err
	}
	return connect.WithClient(c, func(ctx context.Context, cl *connect.Client) error {
		list := []DeletedTopic{}
		var failed error
		for _, name := range names {
			d, err := deleteTopic(ctx, c, cl, name)
			if err != nil {
				// What was deleted before is told all the same.
				failed = err
				break
			}
			list = append(list, d)
		}
		err := output.Show(c, list, func(w io.Writer) {
			for _, d := range list {
				printDeleted(w, d)
			}
		})
		return errors.Join(failed, err)
	})
}

func deleteTopic(ctx context.Context, c *cli.Context, cl *connect.Client, name string) (DeletedTopic, error) {
	ctx, cancel := context.WithTimeout(ctx, deletionLimit)
	defer cancel()
	d, err := registry.DeleteTopic(ctx, cl.Store, cl.Root, name, registry.DeleteOptions{KeepOffsets: c.Bool("keep-offsets")})
	if errors.Is(err, registry.ErrInKafka) {
		return deleteKafkaTopic(ctx, c, cl, name)
	}
	if errors.Is(err, registry.ErrNoTopic) {
		return DeletedTopic{}, fmt.Errorf("no topic %s: list the topics with: muster topics list", name)
	}
	return DeletedTopic{Topic: d.Topic, TopicID: d.TopicID, Partitions: d.Partitions, Groups: d.Groups, Owners: d.Owners,
		Offsets: d.Offsets, OffsetsKept: d.OffsetsKept, Resumed: d.Resumed}, err
}

func printDeleted(w io.Writer, d DeletedTopic) {
	if d.Kafka {
		fmt.Fprintf(w, "deleted topic %s in Kafka: %s, with their owners and offsets\n", d.Topic, safetext.Count(d.Partitions, "partition"))
		return
	}
	what := "deleted topic"
	if d.Resumed {
		what = "finished the deletion of topic"
	}
	offsets := safetext.Count(d.Offsets, "offset")
	if d.OffsetsKept {
		offsets = "no offsets (they are kept)"
	}
	fmt.Fprintf(w, "%s %s: %s, and in %s %s and %s\n", what, d.Topic, safetext.Count(d.Partitions, "partition"), safetext.Count(d.Groups, "group"), safetext.Count(d.Owners, "owner"), offsets)
}
