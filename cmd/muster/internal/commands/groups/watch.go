package groups

import (
	"context"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/inspect/doctor"
)

func watchCommand() *cli.Command {
	return &cli.Command{
		Name: "watch", Usage: "print a group's state and each change of it, until interrupted", ArgsUsage: "NAME",
		Flags: connect.Flags(
			&cli.BoolFlag{Name: "offsets", Usage: "also print committed offsets"},
			&cli.IntFlag{Name: "count", Usage: "exit after this many lines"},
		),
		Action: cmdline.UntilStopped(watchGroup),
	}
}

func watchGroup(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.GroupArgument(c)
	if err != nil {
		return err
	}
	return connect.PrintChanges(ctx, c, func(ctx context.Context, cl *connect.Client, started func(int64), emit connect.LineFunc) error {
		f := doctor.GroupFollower{Store: cl.Store, Root: cl.Root, Group: name, Offsets: c.Bool("offsets"), Started: started}
		return f.Follow(ctx, emit)
	})
}
