package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// ConsumerGroupHeartbeat (key 68): the only membership request of a consumer-protocol group.
// It joins, renews the session, reports what the member owns, or leaves. The response has the
// member's epoch, its next interval, and its assignment if that is news.
//
// The coordinator may hold a heartbeat that has no news. The next request on the connection
// ends the hold, because its response cannot overtake this one.
//
// Versions:
//
//	0    subscription by names; the coordinator may choose the member id
//	1    subscription by a regular expression; the client chooses the member id
const consumerGroupHeartbeatMax = 1

func (h *handlers) registerConsumerGroupHeartbeat(srv *wire.Server) {
	srv.Register(int16(kmsg.ConsumerGroupHeartbeat), 0, consumerGroupHeartbeatMax, h.consumerGroupHeartbeat)
}

func (h *handlers) consumerGroupHeartbeat(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ConsumerGroupHeartbeatRequest)
	if err := h.rightsOf(r).needSubscription(req.Group, req.SubscribedTopicNames); err != nil {
		return wire.Ready(&kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: h.code(err), ErrorMessage: detail(err)})
	}
	release := r.Followed()
	if r.Borrows() { // a hold must not keep memory that all connections share
		now := make(chan struct{})
		close(now)
		release = now
	}
	wait := h.membersFor(r).ConsumerGroupHeartbeat(req, r.ClientID, clientHost(r.Remote), r.Software, release)
	return parked(r.Draining, wait, func(err error) kmsg.Response {
		return &kmsg.ConsumerGroupHeartbeatResponse{ErrorCode: h.codeFor(kmsg.ConsumerGroupHeartbeat, req.Version, err, "request", "consumer_group_heartbeat", "group", req.Group)}
	})
}

// needSubscription is need for a heartbeat that names topics.
func (may rights) needSubscription(group string, topics []string) error {
	err := may.need(access.Read, access.Group(group))
	for i := 0; err == nil && i < len(topics); i++ {
		err = may.need(access.Describe, access.Topic(topics[i]))
	}
	return err
}
