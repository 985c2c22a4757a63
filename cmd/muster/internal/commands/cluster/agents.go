package cluster

import (
	"context"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/agent"
)

func listAgents(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		list, gaps, err := agent.List(ctx, cl.Store, cl.Root, cl.Dialer)
		if err != nil {
			return err
		}
		for _, gap := range gaps {
			defer output.Notice(c, "%v", gap)
		}
		return output.Show(c, list, func(w io.Writer) {
			output.Row(w, "HOST", "VERSION", "MEMBERS", "STATE", "DAEMON", "ADDRESS")
			for _, a := range list {
				output.Row(w, output.Cell(a.Host), output.Cell(a.Version), output.Or(a.Members, "-"), a.State, output.Or(a.Daemon, "-"), output.Or(a.Address, "-"))
			}
		})
	})
}
