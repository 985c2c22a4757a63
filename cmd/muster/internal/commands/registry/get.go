package registry

import (
	"context"
	"fmt"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/terminal"
	"github.com/muster-io/muster/internal/base/safetext"
)

func registryGet(ctx context.Context, c *cli.Command) error {
	if c.Args().Len() != 1 {
		return cmdline.WrongUse("want one argument, a path")
	}
	at, err := path(c)
	if err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		kv, children, err := cl.Tree().Get(ctx, at)
		if err != nil {
			return fmt.Errorf("get %s: %w", at, err)
		}
		if kv == nil && len(children) > 0 {
			return fmt.Errorf("no key %s: it has no value, only children: %s", at, safetext.List(children, shownChildren))
		}
		if kv == nil {
			return noKey(at)
		}
		n := newNode(cl, *kv)
		if output.WantsData(c) || terminal.Is(c.Writer) {
			return output.Show(c, n, func(w io.Writer) { output.Say(w, "%s", n.text()) })
		}
		_, err = fmt.Fprintln(c.Writer, n.text())
		return err
	})
}
