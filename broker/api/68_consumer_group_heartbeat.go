package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/wire"
)

// ConsumerGroupHeartbeat (key 68): the membership request of KIP-848. There are no such
// groups, so the error is always GROUP_ID_NOT_FOUND, as in Kafka for a classic group.
//
// ApiVersions omits the key. Clients that can choose therefore use the classic protocol,
// and those with group.protocol=consumer fail at once.
//
// Versions:
//
//	0    subscription by names
//	1    subscription by a regular expression
const consumerGroupHeartbeatMax = 1

const onlyClassicGroups = "this broker has only classic groups: set group.protocol=classic"

func registerConsumerGroupHeartbeat(srv *wire.Server) {
	srv.Register(int16(kmsg.ConsumerGroupHeartbeat), 0, consumerGroupHeartbeatMax, consumerGroupHeartbeat)
	srv.Unlist(int16(kmsg.ConsumerGroupHeartbeat))
}

func consumerGroupHeartbeat(context.Context, *wire.Request) wire.Answer {
	resp := kmsg.NewPtrConsumerGroupHeartbeatResponse()
	resp.ErrorCode, resp.ErrorMessage = kerr.GroupIDNotFound.Code, new(onlyClassicGroups)
	return wire.Ready(resp)
}
