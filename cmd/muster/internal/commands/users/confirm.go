package users

import (
	"context"
	"fmt"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

func confirmCommand() *cli.Command {
	return &cli.Command{
		Name: "confirm", Usage: "confirm that the users, profiles and ACLs are right after a restore",
		Description: "A restore or recovery may undo the latest revocations, so muster status fails until you have reviewed the users\n" +
			"and ACLs, and have run this command.",
		Flags: connect.Flags(), Action: confirmUsers,
	}
}

// confirmedUsers is the result of users confirm.
type confirmedUsers struct {
	Confirmed bool `json:"confirmed"` // false if no restore has waited for it
	Users     int  `json:"users"`
	ACLs      int  `json:"acls"`
}

func confirmUsers(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(ctx context.Context, cl *accessclient.Client) error {
		key := access.UnconfirmedPath(cl.Root)
		res, err := cl.Client.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(key), registry.Delete(key)}})
		if err != nil {
			return fmt.Errorf("delete %s: %w", key, err)
		}
		r := confirmedUsers{Confirmed: len(res.Items[0].KVs) > 0}
		r.Users, r.ACLs = cl.Table.Len()
		return output.Show(c, r, func(w io.Writer) {
			if r.Confirmed {
				output.Say(w, "confirmed %s and %s", safetext.Count(r.Users, "user"), safetext.Count(r.ACLs, "ACL"))
			} else {
				output.Say(w, "no restore waits for a confirmation")
			}
		})
	})
}
