package api

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// Heartbeat (key 12): renews a member's session, and tells it of a rebalance.
//
// The coordinator may hold a heartbeat that has no news, until the connection's next request.
//
// While the group's partition loads, the response waits for up to heartbeatLoadWait before
// it says COORDINATOR_LOAD_IN_PROGRESS, because some clients give up their partitions on
// that error.
//
// Versions:
//
//	0    group, generation and member
//	1-2  throttling
//	3    instance id of a static member
//	4    flexible
const heartbeatMax = 4

// heartbeatLoadWait is half of the shortest session that Kafka allows by default.
const heartbeatLoadWait = 3 * time.Second

func (h *handlers) registerHeartbeat(srv *wire.Server) {
	srv.Register(int16(kmsg.Heartbeat), 0, heartbeatMax, h.heartbeat)
}

func (h *handlers) heartbeat(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.HeartbeatRequest)
	if err := h.rightsOf(r).need(access.Read, access.Group(req.Group)); err != nil {
		return wire.Ready(&kmsg.HeartbeatResponse{ErrorCode: h.code(err)})
	}
	if req.Group == "" {
		return wire.Ready(&kmsg.HeartbeatResponse{ErrorCode: kerr.InvalidGroupID.Code})
	}
	wait := h.submitHeartbeat(r, req)
	if wait == nil {
		return r.Respond(&kmsg.HeartbeatResponse{})
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		err := wait(ctx)
		limit := time.Since(r.Received) + heartbeatLoadWait // a hold does not count
		for errors.Is(err, kerr.CoordinatorLoadInProgress) && backOff(ctx, r, limit) {
			err = h.opts.Members.Heartbeat(req)(ctx)
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return &kmsg.HeartbeatResponse{ErrorCode: h.codeFor(kmsg.Heartbeat, req.Version, err, "request", "heartbeat", "group", req.Group)}, nil
	}
}

// submitHeartbeat returns a function that waits for the result, or nil if the heartbeat was accepted at once.
func (h *handlers) submitHeartbeat(r *wire.Request, req *kmsg.HeartbeatRequest) func(context.Context) error {
	if wait, handled := h.opts.Members.HoldHeartbeat(r); handled {
		return wait
	}
	if h.opts.Members.TryHeartbeat(req) {
		return nil
	}
	return h.opts.Members.Heartbeat(req)
}
