package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// LeaveGroup (key 13): removes members from a group. The others rebalance.
//
// With a private tagged field, it releases the group in Kafka instead; see KafkaHolds.
//
// Versions:
//
//	0    one member
//	1-2  throttling
//	3    many members, by member id or instance id, each with its own error
//	4    flexible
//	5    the client's reason
const leaveGroupMax = 5

func (h *handlers) registerLeaveGroup(srv *wire.Server) {
	srv.Register(int16(kmsg.LeaveGroup), 0, leaveGroupMax, h.leaveGroup)
}

func (h *handlers) leaveGroup(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.LeaveGroupRequest)
	refuse := func(err error) kmsg.Response {
		return &kmsg.LeaveGroupResponse{ErrorCode: h.codeFor(kmsg.LeaveGroup, req.Version, err, "request", "leave_group", "group", req.Group)}
	}
	if err := h.rightsOf(r).need(access.Read, access.Group(req.Group)); err != nil {
		return wire.Ready(refuse(err))
	}
	if req.Group == "" {
		return wire.Ready(refuse(kerr.InvalidGroupID))
	}
	if h.asksHolder(&req.UnknownTags) {
		return parked(r.Draining, func(ctx context.Context) (kmsg.Response, error) {
			return h.opts.Kafka.Holds.ReleaseGroup(ctx, req.Group)
		}, refuse)
	}
	// It waits only for writes, which a stop lets finish.
	return parked(nil, h.opts.Members.LeaveGroup(req), refuse)
}
