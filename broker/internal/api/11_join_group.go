package api

import (
	"context"
	"net"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// JoinGroup (key 11): adds a member to a group, or renews it for the next generation. The
// response waits for the end of the join phase. Only the leader gets the list of members.
//
// Versions:
//
//	0    the session timeout is also the rebalance timeout
//	1    rebalance timeout
//	2-3  throttling
//	4    a new member first gets its id, with MEMBER_ID_REQUIRED
//	5    instance id of a static member
//	6    flexible
//	7    protocol type in the response
//	8    the client's reason
//	9    a restarted static leader is told to skip the assignment
const joinGroupMax = 9

func (h *handlers) registerJoinGroup(srv *wire.Server) {
	srv.Register(int16(kmsg.JoinGroup), 0, joinGroupMax, h.joinGroup)
}

func (h *handlers) joinGroup(ctx context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.JoinGroupRequest)
	version, group, member := req.Version, req.Group, req.MemberID
	refuse := func(err error) kmsg.Response {
		return &kmsg.JoinGroupResponse{ErrorCode: h.codeFor(kmsg.JoinGroup, version, err, "request", "join_group", "group", group), Generation: -1, MemberID: member}
	}
	if err := h.rightsOf(r).need(access.Read, access.Group(group)); err != nil {
		return wire.Ready(refuse(err))
	}
	if group == "" {
		return wire.Ready(refuse(kerr.InvalidGroupID))
	}
	wait := h.membersFor(r).JoinGroup(req, r.ClientID, clientHost(r.Remote))
	h.release(ctx, r, group, member)
	return parked(r.Draining, wait, refuse)
}

// clientHost formats a client's address as Kafka does: "/127.0.0.1".
func clientHost(remote string) string { return "/" + withoutPort(remote) }

func withoutPort(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return address
}
