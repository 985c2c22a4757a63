package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/offsets"
)

// resetGuard is optionally implemented by Groups.
type resetGuard interface {
	// RefuseReset sets Err for the commits that would change the offsets of a group behind
	// the back of its members in the registry. It rarely waits, and only for seconds.
	RefuseReset(ctx context.Context, group, clientID string, commits []OffsetCommit)
}

// guardReset checks a commit that names neither a member nor a generation, as the resets of
// Kafka's tools do. It runs on the connection's reader, so that commits keep their order.
func (h *handlers) guardReset(ctx context.Context, req *kmsg.OffsetCommitRequest, clientID string, c *commitList) {
	bare := req.Version >= offsetCommitGeneration && req.Generation < 0 && req.MemberID == ""
	if g, ok := h.opts.Groups.(resetGuard); ok && bare && !c.fenced && !marked(&req.UnknownTags, offsets.TagEcho) {
		g.RefuseReset(ctx, req.Group, clientID, c.list)
	}
}
