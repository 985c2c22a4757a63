package groups

import (
	"context"
	"io"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/watch"
)

func historyCommand() *cli.Command {
	return &cli.Command{
		Name: "history", Usage: "print who owned what when, and why it moved, oldest first; without a name, what has changed in the cluster", ArgsUsage: "[NAME]",
		Flags: connect.Flags(
			cmdline.TopicFlag(), cmdline.PartitionFlag(),
			&cli.IntFlag{Name: "limit", Usage: "print only this many of the newest entries"},
			&cli.StringFlag{Name: "since", Usage: "print only later entries: a duration before now such as 10m, or a time such as 2026-11-30T15:04:05Z"},
		),
		Action: showHistory,
	}
}

func showHistory(ctx context.Context, c *cli.Command) error {
	f, err := historyFilter(c)
	if err != nil {
		return err
	}
	names, err := cmdline.PartitionNames(c)
	if err != nil {
		return err
	}
	if !c.Args().Present() {
		return connect.WithLimit(ctx, c, listLimit, func(ctx context.Context, cl *connect.Client) error { return showClusterHistory(ctx, c, cl, f, names) })
	}
	group, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		return showGroupHistory(ctx, c, cl, group, f, names)
	})
}

func showGroupHistory(ctx context.Context, c *cli.Command, cl *connect.Client, group string, f groups.HistoryFilter, names []cmdline.PartitionName) error {
	list, bad, err := groups.History(ctx, cl.Store, cl.Root, group, groups.HistoryFilter{})
	if err != nil {
		return err
	}
	cl.Warn(bad)
	if len(list) == 0 && !output.WantsData(c) {
		output.Notice(c, "none yet: no member of group %s has claimed a partition", group)
	}
	known := cl.TopicsOf(ctx, group, nil)
	for _, e := range list {
		for _, p := range e.Partitions {
			known.AddFormer(p.Topic, p.Partition, p.Broker)
		}
	}
	chosen, err := known.Select(names)
	if err != nil {
		return err
	}
	if f.Only = cmdline.ByTopic(chosen); f.Only != nil || f.Limit > 0 || !f.Since.IsZero() {
		if list, _, err = groups.History(ctx, cl.Store, cl.Root, group, f); err != nil {
			return err
		}
	}
	return output.Show(c, list, func(w io.Writer) {
		output.Row(w, "TIME", "REVISION", "MEMBER", "ACTION", "PARTITIONS", "REASON")
		for _, e := range list {
			for _, line := range e.Lines() {
				output.Row(w, timeCell(e), e.Revision, output.Cell(line.Member), line.Action, line.Partitions, line.Reason)
			}
		}
	})
}

func showClusterHistory(ctx context.Context, c *cli.Command, cl *connect.Client, f groups.HistoryFilter, names []cmdline.PartitionName) error {
	known := cl.Topics(ctx)
	chosen, err := cmdline.ResolveAll(names, known)
	if err != nil {
		return err
	}
	f.Only = cmdline.ByTopic(chosen)
	list, bad, err := groups.ClusterHistory(ctx, cl.Store, cl.Root, f, func() []groups.Report {
		if observed := watch.Ask(ctx, cl.Store, cl.Root, "").Status; observed != nil {
			return observed.Troubles
		}
		return nil
	})
	if err != nil {
		return err
	}
	cl.WarnOfGaps(c, bad)
	for _, p := range chosen {
		// The history may have a topic that no longer exists.
		named := func(ch groups.Event) bool {
			return slices.ContainsFunc(ch.Partitions, func(n groups.PartitionName) bool { return p.Has(n.Topic, n.Partition) })
		}
		if err := known.Check(p); err != nil && !slices.ContainsFunc(list, named) {
			return err
		}
	}
	return output.Show(c, list, func(w io.Writer) {
		output.Row(w, "TIME", "REVISION", "GROUP", "MEMBER", "ACTION", "PARTITIONS", "REASON")
		for _, ch := range list {
			at, group := timeCell(ch.Entry), output.Cell(output.Or(ch.Group, "-"))
			for _, line := range ch.Lines() {
				output.Row(w, at, ch.Revision, group, output.Cell(line.Member), line.Action, line.Partitions, line.Reason)
			}
		}
	})
}

// timeCell marks a time that is only a bound.
func timeCell(e groups.Entry) string {
	switch {
	case e.Time != nil && e.AtLatest:
		return "<" + e.Time.Format(output.ShortTime)
	case e.Time != nil:
		return e.Time.Format(output.ShortTime)
	case e.After != nil:
		return ">" + e.After.Format(output.ShortTime)
	}
	return "unknown"
}

func historyFilter(c *cli.Command) (f groups.HistoryFilter, err error) {
	f.Limit = c.Int("limit")
	if f.Limit < 0 || c.IsSet("limit") && f.Limit == 0 {
		return f, cmdline.WrongUse("--limit %d: want 1 or more", f.Limit)
	}
	if text := c.String("since"); text != "" {
		var how string
		if f.Since, how, err = cmdline.ParseTime(text, time.Now()); err != nil {
			return f, cmdline.WrongUse("--since %w", err)
		}
		if _, isAge := cmdline.ParseAge(text); !isAge && how != cmdline.InItsZone { // The other forms can be misread.
			output.Notice(c, "--since %s is %s (%s)", text, f.Since.UTC().Format(time.RFC3339), how)
		}
	}
	return f, nil
}
