package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

func rotateKeyCommand() *cli.Command {
	return &cli.Command{
		Name: "rotate-key", Usage: "replace the cluster key, with which Muster's own processes authenticate",
		Description: "Connections of the old key close, and Muster's processes reconnect with the new one. Whoever can still read\n" +
			"the registry can read the new key, so take away that access first.",
		Flags: connect.Flags(accessclient.WaitFlag()), Action: rotateKey,
	}
}

// rotatedKey is the result of registry rotate-key.
type rotatedKey struct {
	Revision int64 `json:"revision"`
}

func rotateKey(ctx context.Context, c *cli.Command) error {
	if err := cmp.Or(cmdline.NoArguments(c), accessclient.CheckWait(c)); err != nil {
		return err
	}
	return accessclient.With(ctx, c, func(ctx context.Context, cl *accessclient.Client) error {
		// A first key under a mistyped root must not pass for a rotation.
		old, _, err := registry.GetKey(ctx, cl.Client.Store, access.KeyPath(cl.Root))
		if err != nil {
			return fmt.Errorf("read the cluster key: %w", err)
		}
		if old == nil {
			return errors.New("there is no cluster key to replace: a daemon with --acls log, --acls enforce or --listen-allow creates it")
		}
		revision, err := cl.ReplaceKey(c)
		if err != nil {
			return err
		}
		err = output.Show(c, rotatedKey{revision}, func(w io.Writer) { output.Say(w, "replaced the cluster key at revision %d", revision) })
		return errors.Join(err, cl.AwaitDaemons(c, accessclient.Revokes))
	})
}
