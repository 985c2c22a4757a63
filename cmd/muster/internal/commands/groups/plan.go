package groups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/rebalance"
)

func planCommand() *cli.Command {
	return &cli.Command{
		Name: "plan", Usage: "print which partitions would move if members joined, left or changed their strategy; nothing is changed", ArgsUsage: "NAME",
		Flags: connect.Flags(
			&cli.StringSliceFlag{Name: "without", Config: cmdline.Trimmed(), Usage: "a `MEMBER` that leaves: its id, or a unique prefix of it; may be repeated"},
			&cli.IntFlag{Name: "add", Usage: "number of members that join; they subscribe like the member with the lowest id"},
			&cli.StringFlag{Name: "strategy", Aliases: []string{"assignor"}, Usage: "strategy that all members change to; in a consumer-protocol group, uniform or range"},
		),
		Action: planGroup,
	}
}

// maxAdded bounds what a plan supposes.
const maxAdded = 10_000

func planGroup(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	change := groups.Change{Without: c.StringSlice("without"), Add: c.Int("add"), Strategy: c.String("strategy")}
	if change.Add < 0 || change.Add > maxAdded {
		return cmdline.WrongUse("--add %d: want 0 to %d", change.Add, maxAdded)
	}
	if change.Strategy != "" && !rebalance.Known(change.Strategy) && !assignor.Known(change.Strategy) {
		return cmdline.WrongUse("--strategy %q is not known", change.Strategy)
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		if err := cl.RefuseShare(ctx, c, connect.ShareNoPlan, name); err != nil {
			return err
		}
		p, bad, err := groups.MakePlan(ctx, cl.Store, cl.Root, name, change)
		cl.Warn(bad)
		if errors.Is(err, groups.ErrNoSuchMember) || errors.Is(err, groups.ErrManyMembers) {
			return cmdline.WrongUse("--without: %w", err)
		}
		if errors.Is(err, groups.ErrStrategy) {
			return cmdline.WrongUse("%w", err)
		}
		if err != nil {
			return err
		}
		if change.Add > 0 {
			fmt.Fprintln(c.ErrWriter, "the order of ids decides who gets what: members with other ids than new-1 … may get other partitions")
		}
		return output.Show(c, p, func(w io.Writer) { printPlan(w, p) })
	})
}

func printPlan(w io.Writer, p *groups.Plan) {
	if p.Refusal != nil {
		output.Say(w, "group %s, strategy %s: refused, nothing would move: %s", p.Group, output.Or(p.Strategy, "none"), *p.Refusal)
	} else if p.Total == 0 && len(p.Moves) > 0 {
		output.Say(w, "group %s would have no reader: %s would have no owner", p.Group, safetext.Count(len(p.Moves), "partition"))
	} else {
		output.Say(w, "group %s, strategy %s: %d of %d partitions would move", p.Group, output.Or(p.Strategy, "none"), len(p.Moves), p.Total)
	}
	printPlacements(w, p.Placements, time.Now())
	if len(p.Moves) > 0 {
		output.Row(w, "TOPIC", "PARTITION", "BROKER", "FROM", "TO")
		for _, m := range p.Moves {
			output.Row(w, m.Topic, m.Partition, m.Broker, output.Cell(output.Or(m.From, "none")), output.Cell(output.Or(m.To, "none")))
		}
		fmt.Fprintln(w)
	}
	output.Row(w, "MEMBER", "BEFORE", "AFTER")
	for _, m := range p.Members {
		output.Row(w, output.Cell(m.ID), output.Or(m.Before, "-"), output.Or(m.After, "-"))
	}
}
