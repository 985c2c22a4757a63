package registry

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/foreign"
)

func registryDeleteCommand() *cli.Command {
	return &cli.Command{
		Name: "delete", Usage: "delete a node of ZooKeeper clients and all below it, also when etcd is full", ArgsUsage: "PATH",
		Description: "Refuses Muster's own keys, and at the root / those of other programs. Keeps the nodes of live sessions.\n" +
			"Without --execute, the command only counts the nodes.",
		Flags:  connect.Flags(&cli.BoolFlag{Name: "execute", Usage: "delete the nodes; this cannot be undone"}),
		Action: registryDelete,
	}
}

// deletedNodes is the result of registry delete.
type deletedNodes struct {
	Path     string `json:"path"`
	Nodes    int    `json:"nodes"`
	Deleted  int    `json:"deleted"`
	Executed bool   `json:"executed"`
}

func registryDelete(ctx context.Context, c *cli.Command) error {
	if c.Args().Len() != 1 {
		return cmdline.WrongUse("want one argument, a path")
	}
	at, err := path(c)
	if err != nil {
		return err
	}
	return connect.WithLimit(ctx, c, connect.LongLimit, func(ctx context.Context, cl *connect.Client) error {
		nodes, err := keys.ListForeign(ctx, cl.Store, cl.Root, cl.Root.Key(at))
		switch {
		case errors.Is(err, keys.ErrOwnKeys):
			return fmt.Errorf("delete %s: %w: use muster groups delete, muster offsets delete or muster topics delete", at, err)
		case err != nil:
			return err
		case len(nodes) == 0:
			return noKey(at)
		}
		other, err := foreign.FindAt(ctx, cl.Store, cl.Root, cl.Root.Key(at))
		if err != nil {
			return err
		}
		if other != "" {
			return fmt.Errorf("delete %s: the key %s belongs to another program, because no ZooKeeper client has created it: "+
				"name a path without such keys, or use etcdctl", safetext.Name(at), safetext.Name(other))
		}
		result := deletedNodes{Path: at, Nodes: len(nodes), Executed: c.Bool("execute")}
		if result.Executed {
			if result.Deleted, err = keys.DeleteForeign(ctx, cl.Store, nodes); err != nil {
				return fmt.Errorf("delete %s, after %s: %w; run the command again", at, safetext.Count(result.Deleted, "node"), err)
			}
		}
		if err := output.Show(c, result, result.print); err != nil || !result.Executed || result.Deleted == result.Nodes {
			return err
		}
		return fmt.Errorf("kept %s, held by a live session or changed meanwhile: stop the client, and run the command again", safetext.Count(result.Nodes-result.Deleted, "node"))
	})
}

func (d deletedNodes) print(w io.Writer) {
	if d.Executed {
		output.Say(w, "deleted %s at and below %s; if etcd is full, run: muster registry compact", safetext.Count(d.Deleted, "node"), safetext.Name(d.Path))
		return
	}
	output.Say(w, "%s at and below %s; nothing was changed: --execute deletes them", safetext.Count(d.Nodes, "node"), safetext.Name(d.Path))
}
