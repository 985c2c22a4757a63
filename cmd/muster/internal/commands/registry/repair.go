package registry

import (
	"context"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/findings"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/registry"
)

func registryRepairCommand() *cli.Command {
	return &cli.Command{
		Name: "repair", Usage: "correct or delete a key that the doctor reports and cannot repair safely", ArgsUsage: "KEY",
		Description: "Takes only the key of a problem unreadable-record, unreadable-name or stand-ins-without-coordinator.\n" +
			"For the last, --delete removes all proxy members of the group. The change cannot be undone.",
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "value", Usage: "replace an unreadable value with `TEXT`"},
			&cli.BoolFlag{Name: "delete", Usage: "delete the key; that of a topic takes the topic away"},
			cmdline.FindFlag(doctorCommand(), "settle"),
		}, profile.RegistryFlags(profile.DefaultEndpoint)...),
		Action: registryRepair,
	}
}

func registryRepair(ctx context.Context, c *cli.Command) error {
	at, err := cmdline.OneArgument(c, "a key as muster registry doctor shows it")
	if err != nil {
		return err
	}
	if c.IsSet("value") == c.Bool("delete") {
		return cmdline.WrongUse("want one of --value and --delete")
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		ctx, cancel := context.WithTimeout(ctx, findings.Limit)
		defer cancel()
		kv, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Key(at))
		if err != nil {
			return err
		}
		if kv == nil {
			return noKey(at)
		}
		report, _, err := findings.Examine(ctx, c, cl, nil, nil, func(n int, wait time.Duration) { findings.NoticeSecondLook(c, n, wait) })
		if err != nil {
			return err
		}
		var value *string
		if c.IsSet("value") {
			value = new(c.String("value"))
		}
		if err := findings.RepairKey(ctx, cl, report, *kv, value); err != nil {
			return err
		}
		output.Say(c.Writer, "repaired %q, whose value was %.2000q", at, kv.Value)
		return nil
	})
}
