package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// deletedGroup is the result of deleting one group.
type deletedGroup struct {
	Group string  `json:"group"`
	Keys  *int64  `json:"keys"`  // deleted; nil if the group was left as it is
	Error *string `json:"error"` // why it was not deleted
	// InTopic tells whether the topic had it.
	InTopic bool `json:"in_topic"`
	transfer.InKafka
}

func deleteGroups(ctx context.Context, c *cli.Command) error {
	if !c.Args().Present() {
		return cmdline.WrongUse("want the groups' names; see: %s --help", cmdline.FullName(c))
	}
	for _, name := range c.Args().Slice() {
		if err := registry.ValidateGroupName(name); err != nil {
			return cmdline.WrongUse("%w", err)
		}
	}
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		return cl.WithBrokers(ctx, c, func(topic groups.Topic, _ groups.Logs) error {
			return deleteEach(ctx, c, cl, topic)
		})
	})
}

func deleteEach(ctx context.Context, c *cli.Command, cl *connect.Client, topic groups.Topic) error {
	remove := groupRemover(ctx, c, cl, topic)
	var list []deletedGroup
	var failed []error
	for _, name := range c.Args().Slice() {
		d := deletedGroup{Group: name}
		side, _ := cutover.ReadGroup(ctx, cl.Store, cl.Root, name) // only for a notice; the deletion reports a failure of etcd
		gone, err := remove(name)
		d.InKafka = transfer.DoneInKafka(name, gone.Kafka)
		if err != nil {
			text := err.Error()
			d.Error = &text
			failed = append(failed, err)
		} else {
			d.Keys, d.InTopic = &gone.Keys, gone.InTopic
			if side != nil && side.Here() && !side.Record.Adopted {
				output.Notice(c, "group %s keeps its nodes and its blocker in the old ZooKeeper; to leave them behind, run muster cutover ignore %s",
					name, safetext.ShellWord(cutover.PatternOf(name)))
			}
		}
		list = append(list, d)
	}
	var report connect.DeletionReport
	inKafka := cl.InKafka(ctx)
	for _, d := range list {
		if d.Keys == nil {
			report.Add(d.Group, false, transfer.InKafka{Lines: d.Lines}) // the registry may have failed after Kafka
			continue
		}
		more := ""
		switch {
		case len(d.Lines) > 0:
			more = ", and " + safetext.Count(len(d.Lines), "offset") + " in Kafka"
		case d.InTopic && !inKafka:
			more = ", and its offsets in the topic"
		}
		report.Add(d.Group, d.InTopic, d.InKafka, fmt.Sprintf("deleted group %s, %s%s", d.Group, safetext.Count(*d.Keys, "key"), more))
	}
	err := cl.ShowDeletion(ctx, c, list, report)
	return errors.Join(err, cmdline.OneLine(failed))
}

// groupRemover returns a function that deletes one of the groups in the arguments. A
// deletion would wait long for a coordinator that is down, so a read finds those first.
func groupRemover(ctx context.Context, c *cli.Command, cl *connect.Client, topic groups.Topic) func(name string) (groups.Deleted, error) {
	var cause error
	unreachable := c.Args().Slice()
	if topic != nil {
		_, _, cause = topic.FetchPending(ctx, unreachable...)
	}
	if partial, ok := errors.AsType[*groupapi.PartialError](cause); ok {
		unreachable, cause = partial.Groups, partial.Err
	}
	return func(name string) (groups.Deleted, error) {
		ctx, cancel := cl.NewLimit(connect.CallLimit)
		defer cancel()
		if cause == nil || !slices.Contains(unreachable, name) {
			return groups.Delete(ctx, cl.Store, cl.Root, name, topic)
		}
		if errors.Is(cause, kerr.GroupAuthorizationFailed) {
			return groups.Deleted{}, fmt.Errorf("delete group %s: %w", name, cause)
		}
		// No broker can register with a full etcd, and deleting groups is a way to make room.
		if h, err := cl.Store.Health(ctx, cl.Root); err == nil && h.NoSpace {
			output.Notice(c, "any offsets of group %s in the topic remain: delete it again when its coordinator is back", name)
			return groups.Delete(ctx, cl.Store, cl.Root, name, nil)
		}
		return groups.Deleted{}, fmt.Errorf("group %s is not deleted, because its coordinator is unavailable: %w", name, cause)
	}
}
