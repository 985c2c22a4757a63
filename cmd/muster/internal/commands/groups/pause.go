package groups

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/pausedrain"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

func pauseCommand() *cli.Command {
	return &cli.Command{
		Name: "pause", Usage: "stop the work on a group's partitions until they are resumed; no other partition moves", ArgsUsage: "GROUP",
		Flags: connect.Flags(cmdline.TopicFlag(), cmdline.PartitionFlag(), reasonFlag(), orderWaitFlag()), Action: pauseGroup,
	}
}

func resumeCommand() *cli.Command {
	return &cli.Command{
		Name: "resume", Usage: "end a group's pauses", ArgsUsage: "GROUP",
		Flags: connect.Flags(cmdline.TopicFlag(), cmdline.PartitionFlag(), reasonFlag()), Action: resumeGroup,
	}
}

// maxReason bounds --reason, in bytes.
const maxReason = 256

func reasonFlag() cli.Flag {
	return &cli.StringFlag{Name: "reason", Usage: "`TEXT` that tells others why; describe, status and history show it"}
}

func orderWaitFlag() cli.Flag {
	return &cli.DurationFlag{Name: "wait", Value: time.Minute, Usage: "how long to wait until the members have released the partitions; the exit status is 1 if they have not, and 0 does not wait"}
}

// withOperator checks the flags that all orders share, and connects.
func withOperator(ctx context.Context, c *cli.Command, f func(context.Context, *connect.Client, pausedrain.Operator) error) error {
	reason, wait := c.String("reason"), c.Duration("wait")
	if len(reason) > maxReason || !utf8.ValidString(reason) {
		return cmdline.WrongUse("--reason has %d bytes: want up to %d bytes of UTF-8", len(reason), maxReason)
	}
	if wait < 0 {
		return cmdline.WrongUse("--wait %s: want 0 or more", wait)
	}
	// Only a drain in all groups reads and writes much.
	limit := connect.CallLimit
	if !c.Args().Present() {
		limit = connect.LongLimit
	}
	return connect.WithLimit(ctx, c, wait+limit, func(ctx context.Context, cl *connect.Client) error {
		if err := cl.RequireAdministrator(ctx); err != nil {
			return err
		}
		order := placement.Order{By: connect.Operator(), Reason: reason, Time: time.Now().UnixMilli()}
		return f(ctx, cl, pausedrain.Operator{Store: cl.Store, Root: cl.Root, Order: order, Wait: wait})
	})
}

// withScopes reads the argument and --topic, and connects.
func withScopes(ctx context.Context, c *cli.Command, f func(ctx context.Context, cl *connect.Client, s pausedrain.Operator, name string, scopes []placement.Scope) error) error {
	name, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	names, err := cmdline.PartitionNames(c)
	if err != nil {
		return err
	}
	return withOperator(ctx, c, func(ctx context.Context, cl *connect.Client, s pausedrain.Operator) error {
		chosen, err := cl.ResolveForWrite(ctx, c, name, names)
		if err != nil {
			return err
		}
		var scopes []placement.Scope
		for _, p := range chosen {
			scopes = append(scopes, placement.Scope{Topic: p.Topic, Partitions: p.Numbers})
		}
		return f(ctx, cl, s, name, scopes)
	})
}

func pauseGroup(ctx context.Context, c *cli.Command) error {
	return withScopes(ctx, c, func(ctx context.Context, _ *connect.Client, s pausedrain.Operator, name string, scopes []placement.Scope) error {
		r, err := s.Pause(ctx, name, scopes)
		return errors.Join(err, showOrder(c, r, func(w io.Writer) {
			switch {
			case len(r.Pending) > 0:
				output.Say(w, "pausing %s in group %s; %s not released yet", r.Subject, name, safetext.Count(len(r.Pending), "partition"))
			case r.Changed:
				output.Say(w, "paused %s in group %s", r.Subject, name)
			default:
				output.Say(w, "group %s had paused %s already", name, r.Subject)
			}
		}))
	})
}

func resumeGroup(ctx context.Context, c *cli.Command) error {
	return withScopes(ctx, c, func(ctx context.Context, cl *connect.Client, s pausedrain.Operator, name string, scopes []placement.Scope) error {
		noticeDropped(ctx, c, cl, name)
		r, err := s.Resume(ctx, name, scopes)
		return errors.Join(err, showOrder(c, r, func(w io.Writer) {
			switch {
			case r.Changed:
				output.Say(w, "resumed %s in group %s", r.Subject, name)
			case len(scopes) == 0:
				output.Say(w, "group %s has no pause", name)
			default:
				output.Say(w, "%s is not paused in group %s", r.Subject, name)
			}
			for _, p := range r.Record.Pauses {
				output.Say(w, "still paused: %s", p.Subject())
			}
		}))
	})
}

// droppedLimit bounds noticeDropped, which must leave time for the order itself.
const droppedLimit = connect.CallLimit / 3

// noticeDropped names the partitions without an owner whose logs start after the group's offset. It
// must look before the order ends, because the next owner replaces such an offset.
func noticeDropped(ctx context.Context, c *cli.Command, cl *connect.Client, name string) {
	ctx, cancel := context.WithTimeout(ctx, droppedLimit)
	defer cancel()
	live, _, _ := registry.LiveBrokers(ctx, cl.Store, cl.Root)
	if len(live) == 0 {
		return
	}
	committed := map[registry.Partition]int64{}
	err := cl.WithBrokers(ctx, c, func(topic groups.Topic, _ groups.Logs) error {
		d, _, err := groups.Describe(ctx, cl.Store, cl.Root, name, nil, topic, groups.Elsewhere{})
		if err != nil {
			return err
		}
		for _, r := range d.Partitions {
			if r.Owner == nil && r.Offset != nil && !r.NoLog {
				committed[registry.Partition{Topic: r.Topic, Home: r.Broker, Number: r.Partition}] = *r.Offset
			}
		}
		return nil
	})
	if err != nil {
		return // the order reports a group or an etcd that cannot be read
	}
	partitions := slices.SortedFunc(maps.Keys(committed), registry.ComparePartitions)
	starts, _ := groups.AskLogs(ctx, cl.Dialer, live, partitions)
	dropped := map[string][]string{}
	for _, p := range partitions {
		if start, known := starts[p]; known && committed[p] < start {
			dropped[p.Topic] = append(dropped[p.Topic], strconv.Itoa(int(p.Number)))
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(dropped)) {
		scope := topic + ":" + strings.Join(dropped[topic], ",")
		output.Notice(c, "the log has dropped unread records of %s, so a consumer follows its auto.offset.reset; to read the remaining records, run: muster offsets reset %s --topic %s --to-earliest --execute",
			scope, safetext.ShellWord(name), scope)
	}
}

// showOrder prints the notices and the result of an order. A refused order has no table.
func showOrder(c *cli.Command, r pausedrain.Result, table func(io.Writer)) error {
	for _, notice := range r.Notices {
		output.Notice(c, "%s", notice)
	}
	return output.Show(c, r, func(w io.Writer) {
		if r.Stored {
			table(w)
		}
	})
}
