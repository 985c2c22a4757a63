// Package groups implements muster groups.
package groups

import (
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
)

// Command returns muster groups.
func Command() *cli.Command {
	return &cli.Command{
		Name:  "groups",
		Usage: "show who owns which partition of a group and why; pause, drain and delete groups",
		Commands: []*cli.Command{
			listCommand(),
			{Name: "describe", Usage: "show a group's members, and its partitions with owner, offset and lag, wherever it runs", ArgsUsage: "NAME…",
				Flags: connect.TableFlags(cmdline.TopicFlag(), cmdline.PartitionFlag()), Action: describeGroups},
			verifyCommand(),
			planCommand(),
			historyCommand(),
			watchCommand(),
			ownerCommand(),
			pauseCommand(),
			resumeCommand(),
			drainCommand(),
			{Name: "delete", Usage: "delete groups that have no members, with their offsets", ArgsUsage: "NAME…", Flags: connect.Flags(), Action: deleteGroups},
		},
	}
}
