package offsets

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/transfer"
)

// waitFlags are those of a command that may ask owners.
func waitFlags() []cli.Flag {
	return append(rangeFlags(),
		&cli.BoolFlag{Name: "execute", Usage: "make the change; without this flag it is only shown"},
		&cli.BoolFlag{Name: "dry-run", Usage: "only show the change, which is the default", Action: func(_ context.Context, c *cli.Command, dry bool) error {
			if dry && c.Bool("execute") {
				return cmdline.WrongUse("want one of --dry-run and --execute")
			}
			return nil
		}},
		&cli.DurationFlag{Name: "wait", Value: 30 * time.Second, Usage: "how long to wait for the partitions' owners to apply the change"},
		cmdline.ForceReadersFlag(),
	)
}

func offsetsResetCommand() *cli.Command {
	flags := []cli.Flag{
		&cli.BoolFlag{Name: "to-earliest", Usage: "to the start of each log"},
		&cli.BoolFlag{Name: "to-latest", Usage: "to the end of each log"},
		&cli.StringFlag{Name: "to-offset", Usage: "to offset `N`"},
		&cli.StringFlag{Name: "to-time", Aliases: []string{"to-datetime", "by-duration"},
			Usage: "to the first record from `TIME` on: a date (2026-12-01T03:00, UTC unless it has a zone), an age (90m, 2d) or a Unix time"},
		&cli.StringFlag{Name: "shift-by", Usage: "forward by `N` records, or back if N is negative"},
		&cli.StringFlag{Name: "from-file", Usage: "to the offsets in the export `FILE`"},
		&cli.BoolFlag{Name: "to-position", Usage: "to the positions that a ZooKeeper client has kept beside the group's offsets"},
		cmdline.TopicFlag(), cmdline.PartitionFlag(),
		&cli.StringFlag{Name: "store", Usage: "registry, topic or both; by default, where the group keeps its offsets"},
		&cli.BoolFlag{Name: "share", Usage: "create the group as a share group if it does not exist"},
		eachgroup.MatchFlag(),
	}
	return &cli.Command{
		Name: "reset", Usage: "move a group to other offsets; without --execute, only show the change", ArgsUsage: "[GROUP]",
		Flags: connect.Flags(append(flags, waitFlags()...)...), Action: resetOffsets,
	}
}

func offsetsUndoCommand() *cli.Command {
	return &cli.Command{
		Name: "undo", Usage: "undo a group's last reset, or its last undo; without --execute, only show the change", ArgsUsage: "GROUP",
		Flags: connect.Flags(waitFlags()...), Action: undoReset,
	}
}

func resetOffsets(ctx context.Context, c *cli.Command) error {
	choice, err := eachgroup.Choose(c, func(c *cli.Command) ([]string, error) {
		group, err := cmdline.GroupArgument(c)
		return []string{group}, err
	})
	if err != nil {
		return err
	}
	if choice.ByPattern() {
		return resetMatching(ctx, c, choice)
	}
	r, err := resetOf(ctx, c, choice.Names[0])
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, resetLimit(c), func(ctx context.Context, cl *connect.Client) error {
		return choice.WithGroups(ctx, c, cl, func([]string) error {
			return openResetStores(ctx, c, cl, r, func(s connect.Stores) error {
				plan, err := prepareReset(ctx, c, s, r)
				if err != nil {
					return err
				}
				return carryOut(ctx, c, s, plan)
			})
		})
	})
}

// resetLimit bounds the reset of one group.
func resetLimit(c *cli.Command) time.Duration { return max(0, c.Duration("wait")) + connect.LongLimit }

func openResetStores(ctx context.Context, c *cli.Command, cl *connect.Client, r transfer.Reset, f func(connect.Stores) error) error {
	want := r.Store
	if want == (transfer.Which{}) {
		want = transfer.Which{Registry: true, Topic: true}
	}
	return cl.OpenStores(ctx, want, r.Store.Topic && c.Bool("execute"), f)
}

// prepareReset plans a reset, and prints its warnings.
func prepareReset(ctx context.Context, c *cli.Command, s connect.Stores, r transfer.Reset) (*transfer.Plan, error) {
	if only, err := selections(ctx, c, s.Client, r.Group); err != nil {
		return nil, err
	} else if len(only) > 0 {
		r.Only = only
	}
	plan, bad, err := planReset(ctx, c, s, r)
	s.Client.Warn(bad)
	if err != nil {
		return nil, err
	}
	onlyRegistry := r.Store == transfer.Which{Registry: true}
	if plan.NewGroup && onlyRegistry {
		output.Notice(c, "no such group yet in the registry: %s; this reset creates it", safetext.Name(r.Group))
	} else if plan.NewGroup {
		output.Notice(c, "no such group yet: %s; this reset creates it", safetext.Name(r.Group))
	}
	return plan, nil
}

// resetMatching resets each group that --match chooses, as if it had been named alone.
func resetMatching(ctx context.Context, c *cli.Command, choice eachgroup.Choice) error {
	if c.Bool("share") {
		return cmdline.WrongUse("--share creates one group, so it does not go with --match")
	}
	if c.IsSet("from-file") {
		return cmdline.WrongUse("--from-file goes with one group; muster offsets import reads a file of several")
	}
	r, err := resetOf(ctx, c, "")
	if err != nil {
		return err
	}
	if err := output.Check(c); err != nil {
		return err
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		return cl.ExplainKafka(c, choice.WithGroups(ctx, c, cl, func(names []string) error {
			return openResetStores(ctx, c, cl, r, func(s connect.Stores) error { return resetEach(ctx, c, s, r, names) })
		}))
	})
}

// resetEach applies r to each of the groups, and shows the plans.
func resetEach(ctx context.Context, c *cli.Command, s connect.Stores, r transfer.Reset, names []string) error {
	var mu sync.Mutex
	var changed []string
	reset := func(ctx context.Context, group string) (*transfer.Plan, error) {
		ctx, cancel := context.WithTimeout(ctx, resetLimit(c))
		defer cancel()
		own := r
		own.Group = group
		plan, err := prepareReset(ctx, c, s, own)
		if err != nil {
			return nil, err
		}
		err = executePlan(ctx, c, s, plan, func(int) {}) // the progress counts groups instead
		if plan.Executed {
			s.Client.RecordGroup(ctx, c, group, err)
			mu.Lock()
			defer mu.Unlock()
			changed = append(changed, group)
		}
		return plan, err
	}
	show := func(w io.Writer, plan *transfer.Plan) { printReset(w, plan, c.Bool("execute")) }
	err := eachgroup.Work[transfer.Plan]{Do: reset, Print: show}.Run(ctx, c, names)
	s.Client.AwaitCopies(ctx, c, changed...) // once, because each call makes the daemons copy
	return rangeHint(err)
}

func undoReset(ctx context.Context, c *cli.Command) error {
	group, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	choice, err := outOfRange(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, resetLimit(c), func(ctx context.Context, cl *connect.Client) error {
		if err := cl.RefuseShare(ctx, c, connect.ShareNoUndo, group); err != nil {
			return err
		}
		return cl.OpenStores(ctx, transfer.Which{Registry: true, Topic: true}, false, func(s connect.Stores) error {
			plan, last, err := s.PlanUndo(ctx, group, s.Logs(c), choice)
			if err != nil {
				return err
			}
			if !output.WantsData(c) {
				output.Say(c.Writer, "last reset: %s by %s", timeText(last.Time), last.By)
			}
			return carryOut(ctx, c, s, plan)
		})
	})
}

func timeText(ms string) string {
	n, err := strconv.ParseInt(ms, 10, 64)
	if err != nil {
		return ms
	}
	return time.UnixMilli(n).UTC().Format(time.RFC3339)
}

// carryOut shows a plan, and if that is wanted does it first.
func carryOut(ctx context.Context, c *cli.Command, s connect.Stores, plan *transfer.Plan) error {
	s.Client.ExplainCopies(ctx, c, plan.Group)
	failed := executePlan(ctx, c, s, plan, output.EverySecond(c, "partitions that wait for their owners: %d"))
	if plan.Executed {
		s.Client.AwaitCopies(ctx, c, plan.Group)
	}
	err := output.Show(c, plan, func(w io.Writer) { printReset(w, plan, c.Bool("execute")) })
	return errors.Join(rangeHint(failed), err)
}

// executePlan does a plan if --execute is given. Otherwise it only returns why the plan would be refused.
func executePlan(ctx context.Context, c *cli.Command, s connect.Stores, plan *transfer.Plan, progress func(waiting int)) error {
	if c.IsSet("force") {
		plan.IgnoreReaders()
	}
	if !c.Bool("execute") {
		return plan.Err()
	}
	return s.Execute(ctx, plan, transfer.Execution{By: connect.Operator(), Now: time.Now(), Wait: c.Duration("wait"), Progress: progress})
}

func printReset(w io.Writer, plan *transfer.Plan, execute bool) {
	where, heads := "store "+plan.Store, []any{"IN-REGISTRY", "TO", "IN-TOPIC", "TO"}
	if plan.Share {
		where, heads = "share group", []any{"START", "TO"}
	}
	output.Say(w, "group %s, %s, %s", safetext.Name(plan.Group), safetext.Count(plan.Members, "member"), where)
	fmt.Fprintln(w)
	output.Row(w, slices.Concat([]any{"TOPIC", "PARTITION", "BROKER", "LOG-START", "LOG-END"}, heads, []any{"HOW", "NOTE"})...)
	var notes footnotes
	for _, r := range plan.Rows {
		how := string(r.How)
		if r.Outcome != nil {
			how = string(*r.Outcome)
		}
		if r.Owner != nil && r.How == transfer.HowAsk {
			how += ":" + *r.Owner
		}
		cells := []any{r.Topic, r.Partition, output.Or(r.Broker, "-"), output.Or(r.LogStart, "-"), output.Or(r.LogEnd, "-")}
		if !plan.Share {
			cells = append(cells, output.Or(r.Registry.Before, "none"), becomes(r.Registry))
		}
		output.Row(w, append(cells, output.Or(r.InTopic.Before, "none"), becomes(r.InTopic), output.Cell(how), notes.mark(r.Note))...)
	}
	fmt.Fprintln(w)
	notes.print(w)
	if plan.Share && !plan.NewGroup {
		output.Say(w, "a reset forgets which records were acknowledged or dead-lettered, and cannot be undone")
	}
	switch {
	case plan.Executed && plan.Share:
	case plan.Executed:
		output.Say(w, "to restore the previous offsets: muster offsets undo %s", safetext.ShellWord(plan.Group))
	case execute || plan.Err() != nil || len(plan.Todo()) == 0:
		fmt.Fprintln(w, "nothing was changed")
	default:
		fmt.Fprintln(w, "nothing was changed; --execute does it")
	}
}

func becomes(ch transfer.Change) string {
	if !ch.Write {
		return "-"
	}
	return output.Or(ch.After, "none")
}

// resetOf reads what a reset is to do.
func resetOf(ctx context.Context, c *cli.Command, group string) (r transfer.Reset, err error) {
	r.Group = group
	if r.Store, err = which(c); err != nil {
		return r, err
	}
	if _, err = cmdline.PartitionNames(c); err != nil { // prepareReset resolves them for each group
		return r, err
	}
	if r.OutOfRange, err = outOfRange(c); err != nil {
		return r, err
	}
	n := 0
	for _, name := range []string{"to-earliest", "to-latest", "to-offset", "to-time", "shift-by", "from-file", "to-position"} {
		if !c.IsSet(name) {
			continue
		}
		n++
		if err := aimAt(ctx, c, name, &r); err != nil {
			return r, err
		}
	}
	if n != 1 {
		return r, cmdline.WrongUse("want one of --to-earliest, --to-latest, --to-offset, --to-time, --shift-by, --from-file and --to-position")
	}
	return r, nil
}

func aimAt(ctx context.Context, c *cli.Command, name string, r *transfer.Reset) error {
	value := c.String(name)
	switch name {
	case "to-earliest":
		r.Aim = transfer.ToEarliest
	case "to-latest":
		r.Aim = transfer.ToLatest
	case "to-position":
		r.ToPosition = true
	case "to-offset", "shift-by":
		n, err := strconv.ParseInt(value, 10, 64)
		if err != nil || name == "to-offset" && n < 0 {
			return cmdline.WrongUse("--%s %q: want a whole number of records; --to-time takes times", name, value)
		}
		r.Aim = transfer.ShiftBy(n)
		if name == "to-offset" {
			r.Aim = transfer.ToOffset(n)
		}
	case "to-time":
		at, err := output.ReadTime(c, "--to-time", value, time.Now())
		if err != nil {
			return err
		}
		r.Aim, r.Time = transfer.ToTime, &at
	case "from-file":
		lines, err := readFile(ctx, c, value, r.Group)
		if err != nil {
			return err
		}
		if lines, err = onlyGroups(c, "--from-file "+value, lines, []string{r.Group}); err != nil {
			return err
		}
		r.Aim, r.Only = transfer.FromLines(r.Group, lines)
	}
	return nil
}
