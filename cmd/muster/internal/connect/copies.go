package connect

import (
	"context"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/cutover"
)

// AwaitCopies follows a change of some groups' offsets, and warns if their copies in Kafka do not follow.
func (cl *Client) AwaitCopies(ctx context.Context, c *cli.Context, groups ...string) {
	if err := cutover.AwaitCopies(ctx, cl.Store, cl.Root, groups...); err != nil && ctx.Err() == nil {
		output.Notice(c, "warning: %v", err)
	}
}
