package offsets

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/transfer"
)

func offsetsDeleteCommand() *cli.Command {
	return &cli.Command{
		Name: "delete", Usage: "delete the offsets of a stopped group, or of topics that a running group no longer reads", ArgsUsage: "GROUP",
		Flags: connect.Flags(cmdline.TopicFlag(), cmdline.PartitionFlag(), storeFlag("both"), cmdline.ForceReadersFlag()),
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
	_, err = cmdline.PartitionNames(c) // a mistake needs no connection
	return d, err
}

func deleteOffsets(ctx context.Context, c *cli.Command, s connect.Stores, d transfer.Deletion) (err error) {
	if d.Only, err = selections(ctx, c, s.Client, d.Group); err != nil {
		return err
	}
	share, err := s.Client.FindShare(ctx, c, d.Group)
	if err != nil {
		return err
	}
	if share != "" {
		return deleteShareOffsets(ctx, c, s, d)
	}
	out, err := s.Delete(ctx, d)
	if err != nil {
		if out != nil && len(out.Lines) > 0 { // the registry has failed after Kafka
			var report connect.DeletionReport
			report.Add(d.Group, false, out.InKafka)
			err = errors.Join(err, s.Client.ShowDeletion(ctx, c, out, report))
		}
		return err
	}
	var unmatched error
	if len(out.Unmatched) > 0 {
		unmatched = fmt.Errorf("--topic %s selects no offset of group %s", safetext.List(out.Unmatched, 5), safetext.Name(out.Group))
	}
	s.Client.AwaitCopies(ctx, c, d.Group)
	topic := "the topic"
	if s.Client.InKafka(ctx) {
		topic = "Kafka"
	}
	var texts []string
	if out.Registry != nil {
		texts = append(texts, fmt.Sprintf("deleted %s of group %s from the registry", safetext.Count(*out.Registry, "offset"), safetext.Name(out.Group)))
	}
	if out.InTopic != nil {
		texts = append(texts, fmt.Sprintf("deleted %s of group %s from %s", safetext.Count(*out.InTopic, "offset"), safetext.Name(out.Group), topic))
	}
	if out.Migration {
		texts = append(texts, "deleted the migration record of group "+safetext.Name(out.Group))
	}
	var report connect.DeletionReport
	report.Add(d.Group, out.InTopic != nil && *out.InTopic > 0, out.InKafka, texts...)
	return errors.Join(unmatched, s.Client.ShowDeletion(ctx, c, out, report))
}
