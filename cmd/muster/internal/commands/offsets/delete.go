package offsets

import (
	"context"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/transfer"
)

func offsetsDeleteCommand() *cli.Command {
	return &cli.Command{
		Name: "delete", Usage: "delete the offsets of a stopped group, or of topics that a running group no longer reads", ArgsUsage: "GROUP",
		Flags: connect.Flags(cmdline.PartitionsFlag(), storeFlag("both"), cmdline.ForceReadersFlag()),
		Action: func(ctx context.Context, c *cli.Command) error {
			d, err := deletionOf(c)
			if err != nil {
				return err
			}
			return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
				return cl.OpenStores(ctx, d.From, false, func(s connect.Stores) error { return deleteOffsets(ctx, c, s, d) })
			})
		},
	}
}

func deletionOf(c *cli.Command) (d transfer.Deletion, err error) {
	if d.Group, err = cmdline.GroupArgument(c); err != nil {
		return d, err
	}
	if d.From, err = which(c); err != nil {
		return d, err
	}
	d.IgnoreReaders = c.IsSet("force")
	d.Only, err = selections(c)
	return d, err
}

func deleteOffsets(ctx context.Context, c *cli.Command, s connect.Stores, d transfer.Deletion) error {
	share, err := s.Client.FindShare(ctx, c, d.Group)
	if err != nil {
		return err
	}
	if share != "" {
		return deleteShareOffsets(ctx, c, s, d)
	}
	out, err := s.Delete(ctx, d)
	if err != nil {
		return err
	}
	for _, topic := range out.Unmatched {
		output.Notice(c, "warning: --topic %s selects no offset of group %s", safetext.Name(topic), safetext.Name(out.Group))
	}
	s.Client.AwaitCopies(ctx, c, d.Group)
	defer output.NoticeWayBack(c, d.Group)
	topic := "the topic"
	if s.Client.InKafka(ctx) {
		topic = "Kafka"
	}
	return output.Show(c, out, func(w io.Writer) {
		if out.Registry != nil {
			output.Say(w, "deleted %s of group %s from the registry", safetext.Count(*out.Registry, "offset"), safetext.Name(out.Group))
		}
		if out.InTopic != nil {
			output.Say(w, "deleted %s of group %s from %s", safetext.Count(*out.InTopic, "offset"), safetext.Name(out.Group), topic)
		}
		if out.Migration {
			output.Say(w, "deleted the migration record of group %s", safetext.Name(out.Group))
		}
	})
}
