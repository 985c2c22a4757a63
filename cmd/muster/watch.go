package main

import (
	"cmp"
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
			&cli.IntFlag{Name: "count", Usage: "exit after this many lines"},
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
	if at == "/" {
		at = ""
	}
	offsets := c.Bool("offsets") || strings.Contains(at+"/", "/offsets/")
	return printChanges(c, func(ctx context.Context, cl *client, started func(int64), emit lineFunc) error {
		f := inspect.Follower{Store: cl.store, Root: cl.root, Path: at, Started: started}
		return f.Follow(ctx, func(when time.Time, l inspect.Line) bool {
			l.Detail = l.Detail && !strings.HasPrefix(at+"/", "/zookeeper/")
			return !wanted(c, offsets, l) || emit(when, l)
		})
	})
}

func groupsWatchCommand() *cli.Command {
	return &cli.Command{
		Name: "watch", Usage: "print a group's state and each change of it, until interrupted", ArgsUsage: "NAME",
		Flags: clientFlags(
			&cli.BoolFlag{Name: "offsets", Usage: "also print committed offsets"},
			&cli.IntFlag{Name: "count", Usage: "exit after this many lines"},
		),
		Action: untilStopped(watchGroup),
	}
}

func watchGroup(c *cli.Context) error {
	name, err := groupArgument(c)
	if err != nil {
		return err
	}
	return printChanges(c, func(ctx context.Context, cl *client, started func(int64), emit lineFunc) error {
		f := inspect.GroupFollower{Store: cl.store, Root: cl.root, Group: name, Offsets: c.Bool("offsets"), Started: started}
		return f.Follow(ctx, emit)
	})
}

// A lineFunc takes a line of a watch, and reports whether the watch continues.
type lineFunc = func(time.Time, inspect.Line) bool

// printChanges prints the lines that follow emits, up to --count.
func printChanges(c *cli.Context, follow func(ctx context.Context, cl *client, started func(int64), emit lineFunc) error) error {
	if err := checkOutput(c); err != nil {
		return err
	}
	left := c.Int("count")
	if left < 0 {
		return wrongUse("--count %d: want 1 or more", left)
	}
	started := func(revision int64) { fmt.Fprintf(c.App.ErrWriter, "watching from revision %d on\n", revision) }
	return withClient(c, func(ctx context.Context, cl *client) error {
		var failed error
		err := follow(ctx, cl, started, func(when time.Time, l inspect.Line) bool {
			failed = printLine(c, when, l)
			left--
			return failed == nil && left != 0
		})
		return cmp.Or(failed, err)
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
