package groups

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// parsePartition reads TOPIC, TOPIC:NUMBER as messages spell it, or TOPIC/NUMBER and TOPIC/HOME-NUMBER as tables and keys do.
func parsePartition(text string) (topic string, number *int32, err error) {
	topic, rest, given := strings.Cut(strings.Replace(text, ":", "/", 1), "/")
	if err := registry.ValidateTopicName(topic); err != nil {
		return "", nil, err
	}
	if !given {
		return topic, nil, nil
	}
	if i := strings.IndexByte(rest, '-'); i > 0 {
		rest = rest[i+1:]
	}
	n, err := strconv.ParseInt(rest, 10, 32)
	if err != nil || n < 0 {
		return "", nil, fmt.Errorf("%q: want TOPIC or TOPIC:NUMBER", text)
	}
	p := int32(n)
	return topic, &p, nil
}

func historyCommand() *cli.Command {
	return &cli.Command{
		Name: "history", Usage: "print who owned what when, and why it moved, oldest first", ArgsUsage: "NAME",
		Flags: connect.Flags(
			&cli.StringFlag{Name: "partition", Usage: "print only the entries about this `TOPIC[:NUMBER]`"},
			&cli.IntFlag{Name: "limit", Usage: "print only this many of the newest entries"},
			&cli.StringFlag{Name: "since", Usage: "print only later entries: a duration before now such as 10m, or a time such as 2026-11-30T15:04:05Z"},
		),
		Action: groupHistory,
	}
}

func groupHistory(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	f, err := historyFilter(c)
	if err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		list, bad, err := groups.History(ctx, cl.Store, cl.Root, name, f)
		if err != nil {
			return err
		}
		cl.Warn(bad)
		if list, err = withMoves(ctx, cl, name, list, f); err != nil {
			return err
		}
		if len(list) == 0 && !output.WantsData(c) && !c.IsSet("partition") && !c.IsSet("since") {
			output.Notice(c, "none yet: no member of group %s has claimed a partition", name)
		}
		return output.Show(c, list, func(w io.Writer) {
			output.Row(w, "TIME", "REVISION", "MEMBER", "ACTION", "PARTITIONS", "REASON")
			for _, e := range list {
				at := "-"
				if e.Time != nil {
					at = e.Time.Format(output.ShortTime)
				}
				if e.Moved != nil {
					printTarget(w, at, e)
					continue
				}
				reason := output.Or(e.Reason, "-")
				if e.Share {
					reason += fmt.Sprintf(" (share group, epoch %d, %s)", *e.Generation, safetext.Count(int(*e.Members), "member"))
				} else if e.Action == groups.ActionRebalanced {
					reason += fmt.Sprintf(" (generation %d, %s)", *e.Generation, safetext.Count(int(*e.Members), "member"))
				}
				output.Row(w, at, e.Revision, output.Cell(e.Member), e.Action, partitionsText(e.Partitions, inCell), reason)
			}
		})
	})
}

// withMoves adds the group's changes of sides in a cut-over, which concern all its partitions.
func withMoves(ctx context.Context, cl *connect.Client, name string, list []groups.Entry, f groups.HistoryFilter) ([]groups.Entry, error) {
	moves, err := cutover.ReadHandovers(ctx, cl.Store, cl.Root, name)
	for _, h := range moves {
		if !h.Time.IsZero() && !h.Time.Before(f.Since) {
			at, _ := slices.BinarySearchFunc(list, h.Revision+1, func(e groups.Entry, revision int64) int { return cmp.Compare(e.Revision, revision) })
			list = slices.Insert(list, at, groups.Entry{Revision: h.Revision, Time: &h.Time, Action: "moved", Partitions: []groups.PartitionName{}, Reason: new(h.Summary())})
		}
	}
	return list[max(len(list)-cmp.Or(f.Limit, len(list)), 0):], err
}

func historyFilter(c *cli.Command) (f groups.HistoryFilter, err error) {
	f.Limit = c.Int("limit")
	if f.Limit < 0 || c.IsSet("limit") && f.Limit == 0 {
		return f, cmdline.WrongUse("--limit %d: want 1 or more", f.Limit)
	}
	if c.IsSet("partition") {
		if f.Topic, f.Partition, err = parsePartition(c.String("partition")); err != nil {
			return f, cmdline.WrongUse("--partition: %w", err)
		}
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
