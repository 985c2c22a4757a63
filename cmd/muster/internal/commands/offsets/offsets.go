// Package offsets implements muster offsets.
package offsets

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/offsets/transfer"
)

// Command returns muster offsets.
func Command() *cli.Command {
	cmd := &cli.Command{
		Name:  "offsets",
		Usage: "show, move and change the offsets of groups, in the registry and in __consumer_offsets",
		Commands: []*cli.Command{
			{Name: "show", Usage: "show a group's offsets in both stores side by side", ArgsUsage: "GROUP", Flags: connect.TableFlags(storeFlag("both")), Action: showOffsets},
			{Name: "lag", Usage: "show how far a group is behind, by store", ArgsUsage: "GROUP", Flags: connect.TableFlags(storeFlag("both")), Action: showLag},
			offsetsResetCommand(),
			offsetsUndoCommand(),
			offsetsExportCommand(),
			offsetsImportCommand(),
			offsetsDeleteCommand(),
		},
	}
	for _, sub := range cmd.Commands {
		sub.Action = interruptible(sub.Action)
	}
	cmd.Commands = append(cmd.Commands, offsetsMigrateCommand(), offsetsReleaseCommand()) // which say more themselves
	return cmd
}

// interruptible says of a command that a signal has ended that nothing is broken by that.
func interruptible(action cli.ActionFunc) cli.ActionFunc {
	return func(ctx context.Context, c *cli.Command) error {
		err := action(ctx, c)
		if err == nil || ctx.Err() == nil {
			return err
		}
		text := "interrupted; the finished changes remain, and the command can be run again"
		if c.IsSet("shift-by") {
			text = "interrupted; the finished changes remain: run it again with --topic for only the other partitions"
			if c.IsSet("match") {
				text = "interrupted; the finished changes remain: run it again for only the other groups and partitions"
			}
		}
		return fmt.Errorf("%s (%w)", text, err)
	}
}

func storeFlag(def string) cli.Flag {
	return &cli.StringFlag{Name: "store", Value: def, Usage: "registry, topic or both"}
}

// which reads --store; without one it is nothing.
func which(c *cli.Command) (transfer.Which, error) {
	text := c.String("store")
	if text == "" {
		return transfer.Which{}, nil
	}
	w, err := transfer.ParseWhich(text)
	if err != nil {
		return w, cmdline.WrongUse("--store: %w", err)
	}
	return w, nil
}

// footnotes keeps sentences out of a table, whose cells cannot contain spaces.
type footnotes []string

// mark returns the cell that refers to note.
func (f *footnotes) mark(note *string) string {
	if note == nil {
		return "-"
	}
	if !slices.Contains(*f, *note) {
		*f = append(*f, *note)
	}
	return fmt.Sprintf("[%d]", slices.Index(*f, *note)+1)
}

func (f *footnotes) print(w io.Writer) {
	for i, note := range *f {
		output.Say(w, "[%d] %s", i+1, note)
	}
}

// selections returns what --topic means in a group.
func selections(ctx context.Context, c *cli.Command, cl *connect.Client, group string) (list []transfer.Selection, _ error) {
	names, err := cmdline.PartitionNames(c)
	if err != nil {
		return nil, err
	}
	chosen, err := cl.ResolveForWrite(ctx, c, group, names)
	for _, p := range chosen {
		list = append(list, transfer.Selection(p))
	}
	return list, err
}

// someGroups is cmdline.SomeGroups, but refuses a verb among the groups.
func someGroups(c *cli.Command) ([]string, error) {
	for _, word := range []string{"status", "advance", "rollback"} { // "migrate billing rollback" must not migrate
		if c.Name == "migrate" && c.NArg() > 1 && slices.Contains(c.Args().Slice(), word) {
			return nil, cmdline.WrongUse("%s must come before the groups; see: %s --help", word, cmdline.FullName(c))
		}
	}
	return cmdline.SomeGroups(c)
}
