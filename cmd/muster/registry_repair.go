package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/registry"
)

func registryRepairCommand() *cli.Command {
	return &cli.Command{
		Name: "repair", Usage: "correct or delete a key that the doctor reports and cannot repair safely", ArgsUsage: "KEY",
		Description: "Takes only the key of a finding unreadable-record, unreadable-name or stand-ins-without-coordinator.\n" +
			"For the last, --delete removes all proxy members of the group. The change cannot be undone.",
		Flags: append([]cli.Flag{
			&cli.StringFlag{Name: "value", Usage: "replace an unreadable value with `TEXT`"},
			&cli.BoolFlag{Name: "delete", Usage: "delete the key; that of a topic takes the topic away"},
			findFlag(doctorCommand(), "settle"),
		}, registryFlags(defaultEndpoint)...),
		Action: registryRepair,
	}
}

func registryRepair(c *cli.Context) error {
	at, err := oneArgument(c, "a key as muster registry doctor shows it")
	if err != nil {
		return err
	}
	if c.IsSet("value") == c.Bool("delete") {
		return wrongUse("want one of --value and --delete")
	}
	return withClient(c, func(ctx context.Context, cl *client) error {
		ctx, cancel := context.WithTimeout(ctx, doctorLimit)
		defer cancel()
		kv, _, err := registry.GetKey(ctx, cl.store, cl.root.Key(at))
		if err != nil {
			return err
		}
		if kv == nil {
			return noKey(at)
		}
		report, _, err := cl.examine(ctx, c, nil, nil, func(n int, wait time.Duration) { noticeSecondLook(c, n, wait) })
		if err != nil {
			return err
		}
		has := func(code inspect.Code) bool {
			return slices.ContainsFunc(report.Findings, func(f inspect.Finding) bool { return f.Code == code && f.Key == at })
		}
		switch {
		case c.IsSet("value") && has(inspect.CodeUnreadableRecord):
			err = cl.changeKey(ctx, *kv, registry.Put(kv.Key, []byte(c.String("value")), kv.Lease))
		case c.Bool("delete") && (has(inspect.CodeUnreadableRecord) || has(inspect.CodeUnreadableName)):
			err = cl.changeKey(ctx, *kv, registry.Delete(kv.Key))
		case c.Bool("delete") && has(inspect.CodeStandInsUnattended):
			err = cl.store.Revoke(ctx, kv.Lease)
		default:
			return fmt.Errorf("the doctor has no finding about %q that calls for this repair; see: muster registry doctor", at)
		}
		if err != nil {
			return fmt.Errorf("repair %q: %w", at, err)
		}
		say(c.App.Writer, "repaired %q, whose value was %.2000q", at, kv.Value)
		return nil
	})
}

func (cl *client) changeKey(ctx context.Context, seen registry.KV, op registry.Op) error {
	res, err := cl.store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(seen.Key, seen.ModRevision)}, Then: []registry.Op{op}})
	if err == nil && !res.Succeeded {
		return fmt.Errorf("it has changed since revision %d", seen.ModRevision)
	}
	return err
}
