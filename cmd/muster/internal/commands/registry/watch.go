package registry

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/browse"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/inspect/doctor"
)

func watchCommand() *cli.Command {
	return &cli.Command{
		Name: "watch", Usage: "print each change in the registry as one line, until interrupted", ArgsUsage: "[PATH]",
		Flags: connect.Flags(
			&cli.StringFlag{Name: "group", Usage: "only events of this group"},
			&cli.StringFlag{Name: "topic", Usage: "only events of this topic"},
			&cli.BoolFlag{Name: "offsets", Usage: "also show committed offsets, which is the default if PATH names them"},
			&cli.BoolFlag{Name: "all", Usage: "also show committed offsets, counts, keys below /zookeeper, and the partition states of created or deleted topics"},
			&cli.IntFlag{Name: "count", Usage: "exit after this many lines"},
		),
		Action: cmdline.UntilStopped(watchEvents),
	}
}

func watchEvents(ctx context.Context, c *cli.Command) error {
	at, err := path(c)
	if err != nil {
		return err
	}
	offsets := c.Bool("offsets") || strings.Contains(at+"/", "/offsets/")
	return connect.PrintChanges(ctx, c, func(ctx context.Context, cl *connect.Client, started func(int64), emit connect.LineFunc) error {
		limited, cancel := context.WithTimeout(ctx, connect.CallLimit)
		defer cancel()
		scope, err := cl.Tree().ScopeOf(limited, at)
		if err != nil {
			return fmt.Errorf("read the registry: %w", err)
		}
		f := doctor.Follower{Store: cl.Store, Root: cl.Root, Path: scope.Path, Started: started}
		return f.Follow(ctx, func(when time.Time, l doctor.Line) bool {
			l.Detail = l.Detail && !strings.HasPrefix(scope.Path+"/", "/zookeeper/") && !strings.Contains(scope.Path+"/", "/epochs/")
			return !wanted(c, scope, offsets, l) || emit(when, l)
		})
	})
}

// wanted applies the filters. What is about the watch itself passes them all.
func wanted(c *cli.Command, scope browse.Scope, offsets bool, l doctor.Line) bool {
	is := func(flag string, v *string) bool { return !c.IsSet(flag) || v != nil && *v == c.String(flag) }
	switch {
	case l.Path == "":
		return true
	case l.Detail && !c.Bool("all") && !(l.Kind == doctor.KindCommitted && offsets):
		return false
	}
	return scope.Includes(l.Path) && is("group", l.Group) && is("topic", l.Topic)
}
