package cutover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/zkport"
)

func moveTimeoutFlag() cli.Flag {
	return &cli.DurationFlag{Name: "timeout", Value: 2 * time.Minute, Usage: "give up when no group has moved for this long"}
}

func cutoverTakeCommand() *cli.Command {
	return &cli.Command{
		Name: "take", ArgsUsage: "[GROUP…]", Usage: "move groups from ZooKeeper to Muster now, with their offsets",
		Description: `A group moves by itself when its last consumer has left ZooKeeper and one runs at Muster. This command is for
idle groups, and for a group that stays split: its consumers in ZooKeeper then commit and get no more partitions.
For a group that Muster has, it copies the larger offsets that were committed to ZooKeeper since, and names the others.`,
		Flags: connect.Flags(append([]cli.Flag{
			&cli.BoolFlag{Name: "all-idle", Usage: "move all groups in ZooKeeper that muster cutover status counts as idle"},
			idleAfterFlag(),
			&cli.BoolFlag{Name: "dry-run", Usage: "only name the groups"},
			moveTimeoutFlag(),
		}, settings.ZooKeeperLoginFlags()...)...),
		Action: takeGroups,
	}
}

func cutoverReturnCommand() *cli.Command {
	return &cli.Command{
		Name: "return", ArgsUsage: "GROUP", Usage: "move a group from Muster back to ZooKeeper, with its offsets",
		Description: "A group returns by itself when a consumer runs in ZooKeeper, none runs at Muster, and none has run at Kafka for 5 minutes. This command does not wait for a consumer in ZooKeeper.",
		Flags:       connect.Flags(moveTimeoutFlag(), cmdline.ForceReadersFlag()),
		Action:      returnGroup,
	}
}

func takeGroups(ctx context.Context, c *cli.Command) error {
	o, err := surveyOptions(c)
	if err != nil {
		return err
	}
	if c.Bool("all-idle") == (len(o.Groups) > 0) {
		return cmdline.WrongUse("want either the groups' names or --all-idle; see: muster cutover status")
	}
	return withCutover(ctx, c, func(ctx context.Context, cl *connect.Client, estate cutover.Estate) error {
		unknown := func(name string) bool { return estate.Records[name].Version == 0 && !estate.Group(name).Reported() }
		if len(o.Groups) > 0 && !slices.ContainsFunc(o.Groups, unknown) { // this host need not reach ZooKeeper
			return moveGroups(ctx, c, cl, cutover.ActionTake, o.Groups)
		}
		// The survey also refuses a misspelled name, for which the daemons would write to ZooKeeper.
		r, err := surveyCluster(ctx, c, cl, o)
		if err != nil {
			return err
		}
		var names, left []string
		var need zkport.Need
		for _, g := range r.Groups {
			if len(o.Groups) > 0 || g.Idle && g.At == survey.AtZooKeeper {
				names = append(names, g.Name)
				need.Groups += g.Room.Groups
				need.Other += g.Room.Other
				if g.ZooKeeper.Unregistered {
					output.Notice(c, "group %s has lately had a reader in ZooKeeper that nothing can make wait: stop it before a consumer starts at Muster", safetext.Name(g.Name))
				}
			} else if g.Has(survey.ForeignBlocker, survey.Unreadable) {
				left = append(left, g.Name)
			}
		}
		if len(left) > 0 {
			output.Notice(c, "leaving out %s with an obstacle: %s; see: muster cutover status", safetext.Count(len(left), "group"), safetext.List(left, 10))
		}
		if err := zkport.CheckRoom(ctx, cl.Store, cl.Root, need); err != nil && len(o.Groups) != 1 { // one group would also move by itself
			return fmt.Errorf("take %s: %w; or leave dead groups behind with muster cutover ignore PATTERN", safetext.Count(len(names), "group"), err)
		}
		if len(names) == 0 && !output.WantsData(c) {
			output.Notice(c, "no group in ZooKeeper is idle")
		}
		return moveGroups(ctx, c, cl, cutover.ActionTake, names)
	})
}

func returnGroup(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	return withCutover(ctx, c, func(ctx context.Context, cl *connect.Client, estate cutover.Estate) error {
		if _, known := estate.Records[name]; !known { // the name may be misspelled
			return fmt.Errorf("group %s is not at Muster, so there is nothing to return; see: muster cutover status", safetext.Name(name))
		}
		return moveGroups(ctx, c, cl, cutover.ActionReturn, []string{name})
	})
}

// withCutover is connect.WithClient for a command that needs a daemon with --zookeeper-from.
func withCutover(ctx context.Context, c *cli.Command, f func(context.Context, *connect.Client, cutover.Estate) error) error {
	if err := output.Check(c); err != nil {
		return err
	}
	if c.Duration("timeout") <= 0 {
		return cmdline.WrongUse("--timeout %s: want more than 0", c.Duration("timeout"))
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		limited, cancel := context.WithTimeout(ctx, connect.CallLimit)
		defer cancel()
		estate, err := cutover.Read(limited, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		if !estate.Active() {
			return errors.New("no daemon has --zookeeper-from, so none moves groups; restart the daemons with it")
		}
		return f(ctx, cl, estate)
	})
}

func moveGroups(ctx context.Context, c *cli.Command, cl *connect.Client, action string, names []string) error {
	moves := make([]cutover.Move, len(names))
	var done atomic.Int64
	for i, name := range names {
		moves[i].Group = name
	}
	var err error
	if !c.Bool("dry-run") {
		stop := output.ShowProgress(ctx, c, func() string {
			return fmt.Sprintf("waiting for the daemons: %d of %s done", done.Load(), safetext.Count(len(names), "group"))
		})
		err = cutover.Request{Action: action, IgnoreReaders: c.IsSet("force")}.Send(ctx, cl.Store, cl.Root, moves, c.Duration("timeout"), &done)
		stop()
	}
	if action == cutover.ActionTake && !c.Bool("dry-run") && err == nil {
		cl.AwaitCopies(ctx, c, names...)
	}
	var refusals []error
	for _, r := range moves {
		if r.Error != nil {
			refusals = append(refusals, fmt.Errorf("group %s has not moved: %s", safetext.Name(r.Group), *r.Error))
		}
	}
	printErr := output.Show(c, moves, func(w io.Writer) {
		for _, r := range moves {
			switch name := safetext.Name(r.Group); {
			case c.Bool("dry-run"):
				output.Say(w, "group %s would move to Muster (dry run, nothing was changed)", name)
			case r.Moved && *r.State == cutover.Here:
				output.Say(w, "group %s is at Muster", name)
				if r.Kept != "" {
					output.Say(w, "group %s keeps its own offsets: %s; to change them, use muster offsets reset", name, r.Kept)
				}
			case r.Moved && *r.State == cutover.There:
				output.Say(w, "group %s is in ZooKeeper", name)
			case r.Moved:
				output.Say(w, "group %s has moved, and its consumers are moving it back", name)
			}
		}
		isHere := func(m cutover.Move) bool { return m.Moved && *m.State == cutover.Here }
		if action == cutover.ActionTake && slices.ContainsFunc(moves, isHere) {
			output.Say(w, "a take moves only offsets: give each application Muster's address before its next run")
		}
	})
	return errors.Join(append(refusals, err, printErr)...)
}
