package connect

import (
	"context"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/group/cutover"
)

// AwaitCopies follows a change of some groups' offsets, and warns if their copies in Kafka do not follow.
func (cl *Client) AwaitCopies(ctx context.Context, c *cli.Command, groups ...string) {
	if err := cutover.AwaitCopies(ctx, cl.Store, cl.Root, groups...); err != nil && ctx.Err() == nil {
		output.Notice(c, "warning: %v", err)
	}
}

// ExplainCopies precedes an output in which a group's copies in Kafka appear as no offsets.
func (cl *Client) ExplainCopies(ctx context.Context, c *cli.Command, group string) {
	if !output.WantsData(c) && cutover.HasHiddenCopies(ctx, cl.Store, cl.Root, group) {
		output.Notice(c, "note: Kafka's tools already show offsets of this group, but those are Muster's copies and no commits, so they count as none here")
	}
}
