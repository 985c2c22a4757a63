package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
)

// ShareGroupHeartbeat (key 76): the only membership request of a share group. It joins, renews the
// session, or leaves. The response has the member's epoch, its next interval, and its assignment if
// that is news. A join waits briefly for partitions that the group has not read before.
//
// Versions:
//
//	1    the only one since Kafka 4.1
const shareGroupHeartbeatVersion = 1

func (h *handlers) shareGroupHeartbeat(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ShareGroupHeartbeatRequest)
	failed := func(err error) kmsg.Response {
		resp := &kmsg.ShareGroupHeartbeatResponse{}
		resp.ErrorCode, resp.ErrorMessage = h.shareGroupError(req, req.GroupID, err)
		return resp
	}
	if err := h.rightsOf(r).needSubscription(req.GroupID, req.SubscribedTopicNames); err != nil {
		return wire.Ready(failed(err))
	}
	if h.opts.ShareGroups == nil { // Java and franz-go pass this code to the application with its message
		return wire.Ready(failed(refuse(kerr.InvalidRequest, "%s", h.whyNoShareGroups())))
	}
	submit := h.opts.Members.Over(r, nil).ShareGroupHeartbeat
	return parked(r.Draining, submit(req, r.ClientID, clientHost(r.Remote), r.Software), failed)
}
