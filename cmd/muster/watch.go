package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/safetext"
)

func watchCommand() *cli.Command {
	return &cli.Command{
		Name: "watch", Usage: "print each change in the registry as one line, until interrupted", ArgsUsage: "[PATH]",
		Flags: clientFlags(
			&cli.StringFlag{Name: "group", Usage: "only events of this group"},
			&cli.StringFlag{Name: "topic", Usage: "only events of this topic"},
			&cli.BoolFlag{Name: "offsets", Usage: "also show committed offsets, which is the default if PATH names them"},
			&cli.BoolFlag{Name: "all", Usage: "also show committed offsets, counts, keys below /zookeeper, and the partition states of created or deleted topics"},
			&cli.IntFlag{Name: "count", Usage: "end after that many lines"},
		),
		Action: untilStopped(watchEvents),
	}
}

// told is a line of registry watch in JSON.
type told struct {
	Time string `json:"time"`
	inspect.Line
}

func watchEvents(c *cli.Context) error {
	at, err := path(c)
	if err != nil {
		return err
	}
	if err := checkOutput(c); err != nil {
		return err
	}
	if c.Int("count") < 0 {
		return wrongUse("--count %d: want 1 or more", c.Int("count"))
	}
	if at == "/" {
		at = ""
	}
	return withClient(c, func(ctx context.Context, cl *client) error {
		f := inspect.Follower{Store: cl.store, Root: cl.root, Path: at, Started: func(revision int64) {
			fmt.Fprintf(c.App.ErrWriter, "watching from revision %d on\n", revision)
		}}
		offsets := c.Bool("offsets") || strings.Contains(at+"/", "/offsets/")
		left := c.Int("count")
		var failed error
		err := f.Follow(ctx, func(when time.Time, l inspect.Line) bool {
			l.Detail = l.Detail && !strings.HasPrefix(at+"/", "/zookeeper/")
			if !wanted(c, offsets, l) {
				return true
			}
			failed = printLine(c, when, l)
			if failed != nil {
				return false
			}
			left--
			return left != 0
		})
		if failed != nil {
			return failed
		}
		return err
	})
}

// wanted applies the filters. What is about the watch itself passes them all.
func wanted(c *cli.Context, offsets bool, l inspect.Line) bool {
	is := func(flag string, v *string) bool { return !c.IsSet(flag) || v != nil && *v == c.String(flag) }
	switch {
	case l.Path == "":
		return true
	case l.Detail && !c.Bool("all") && !(l.Kind == inspect.KindCommitted && offsets):
		return false
	}
	return is("group", l.Group) && is("topic", l.Topic)
}

func printLine(c *cli.Context, when time.Time, l inspect.Line) error {
	if wantsData(c) {
		return printData(c, told{when.Format("2006-01-02T15:04:05.000Z07:00"), l}, true)
	}
	_, err := fmt.Fprintf(c.App.Writer, "%s rev=%d %s\n", when.Format("15:04:05.000"), l.Revision, safetext.Escape(l.Text))
	return err
}
