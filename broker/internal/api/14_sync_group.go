package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// SyncGroup (key 14): the leader delivers the assignments, and each member gets its own.
// The response waits until the leader's assignments are on disk.
//
// While the group's partition loads, the error is REBALANCE_IN_PROGRESS: the member must
// join again, and Java's consumer fails on COORDINATOR_LOAD_IN_PROGRESS here.
//
// Versions:
//
//	0    group, generation, member and assignments
//	1-2  throttling
//	3    instance id of a static member
//	4    flexible
//	5    protocol type and name, which must be the group's
const (
	syncGroupMax      = 5
	syncGroupProtocol = 5
)

func (h *handlers) registerSyncGroup(srv *wire.Server) {
	srv.Register(int16(kmsg.SyncGroup), 0, syncGroupMax, h.syncGroup)
}

func (h *handlers) syncGroup(ctx context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.SyncGroupRequest)
	version, group := req.Version, req.Group
	refuse := func(err error) kmsg.Response {
		return &kmsg.SyncGroupResponse{ErrorCode: h.codeFor(kmsg.SyncGroup, version, err, "request", "sync_group", "group", group)}
	}
	if req.Version >= syncGroupProtocol && (req.ProtocolType == nil || req.Protocol == nil) {
		return wire.Ready(refuse(kerr.InconsistentGroupProtocol))
	}
	if err := h.rightsOf(r).need(access.Read, access.Group(group)); err != nil {
		return wire.Ready(refuse(err))
	}
	if group == "" {
		return wire.Ready(refuse(kerr.InvalidGroupID))
	}
	wait := h.opts.Members.SyncGroup(req)
	h.release(ctx, r, group, "")
	return parked(r.Draining, wait, refuse)
}
