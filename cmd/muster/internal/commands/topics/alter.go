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

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/admin"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/pausedrain"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

type alteredTopic struct {
	Topic      string            `json:"topic"`
	Partitions int               `json:"partitions"`
	Added      int               `json:"added"`
	Config     map[string]string `json:"config"`
}

func alterTopic(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.OneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	set, err := topicConfig(ctx, c, name)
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
	limit := connect.CallLimit
	if total > 0 {
		limit += 2 * releaseWait // workers may have to release the topic, and many groups to be read
	}
	return connect.WithLimit(ctx, c, limit, func(ctx context.Context, cl *connect.Client) error {
		before, err := topicadmin.Read(ctx, cl, name)
		if err != nil {
			return err
		}
		out := alteredTopic{Topic: name, Partitions: len(before.Partitions), Config: before.Config}
		if before.Kafka || cl.IsWorker(ctx) {
			if err := alterThroughDaemon(c, cl, &out, onlyIf(before.Kafka, " in Kafka"), total, set, remove); err != nil {
				return err
			}
			return output.Show(c, out, func(w io.Writer) { printAltered(w, out, set, remove) })
		}
		switch {
		case total > 0 && before.NoLog:
			err = addPartitionsInPause(ctx, c, cl, &out, int32(total))
		case total > 0:
			err = addPartitions(ctx, c, cl, &out, int32(total))
		}
		if err != nil {
			return err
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
		if _, named := set[registry.SettingStore]; name == registry.OffsetsTopic && (named || slices.Contains(remove, registry.SettingStore)) {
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

func addPartitions(ctx context.Context, c *cli.Command, cl *connect.Client, out *alteredTopic, total int32) error {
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
	if out.Topic == registry.OffsetsTopic {
		output.Notice(c, "groups stay in the first %d partitions; the new ones stay empty", rec.GroupPartitions())
	}
	out.Added = len(rec.Partitions) - out.Partitions
	out.Partitions = len(rec.Partitions)
	return nil
}

// releaseWait is how long the workers may take to release a topic that is about to grow.
const releaseWait = time.Minute

// addPartitionsInPause is addPartitions for a topic without a log.
func addPartitionsInPause(ctx context.Context, c *cli.Command, cl *connect.Client, out *alteredTopic, total int32) error {
	if err := cl.RequireAdministrator(ctx); err != nil {
		return err
	}
	order := placement.Order{By: connect.Operator(), Time: time.Now().UnixMilli()}
	growth, err := pausedrain.Operator{Store: cl.Store, Root: cl.Root, Order: order, Wait: releaseWait}.Grow(ctx, out.Topic, total)
	if n := len(growth.Resumed); n > 0 {
		output.Notice(c, "paused and resumed topic %s in %s: %s", out.Topic, safetext.Count(n, "group"), safetext.List(growth.Resumed, 5))
	}
	if err != nil && growth.Partitions > out.Partitions {
		return fmt.Errorf("added %s; %w", safetext.Count(growth.Partitions-out.Partitions, "partition"), err)
	}
	out.Partitions, out.Added = growth.Partitions, growth.Partitions-out.Partitions
	return err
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

// alterThroughDaemon notes in out what it has done. A total of 0 adds no partitions.
func alterThroughDaemon(c *cli.Command, cl *connect.Client, out *alteredTopic, where string, total int, set map[string]string, remove []string) error {
	err := topicadmin.WithKafka(cl, func(ctx context.Context, kafka admin.Client) error {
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
		return fmt.Errorf("added %s; alter topic %s%s: %w", safetext.Count(out.Added, "partition"), out.Topic, where, err)
	}
	return fmt.Errorf("alter topic %s%s: %w", out.Topic, where, err)
}
