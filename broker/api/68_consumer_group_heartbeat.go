package api

import (
	"context"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/wire"
)

// ConsumerGroupHeartbeat (key 68): the membership request of KIP-848. There are no such
// groups. A join gets UNSUPPORTED_VERSION, as from a Kafka that has the protocol disabled.
// Other heartbeats, and joins to a classic group with members, get GROUP_ID_NOT_FOUND.
//
// ApiVersions omits the key, except for librdkafka. Clients that can choose therefore use
// the classic protocol, and those with group.protocol=consumer fail at once.
//
// Versions:
//
//	0    subscription by names
//	1    subscription by a regular expression
const consumerGroupHeartbeatMax = 1

const onlyClassicGroups = "this broker has only classic groups: set group.protocol=classic"

func (h *handlers) registerConsumerGroupHeartbeat(srv *wire.Server) {
	srv.Register(int16(kmsg.ConsumerGroupHeartbeat), 0, consumerGroupHeartbeatMax, h.consumerGroupHeartbeat)
	srv.Unlist(int16(kmsg.ConsumerGroupHeartbeat))
}

func (h *handlers) consumerGroupHeartbeat(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ConsumerGroupHeartbeatRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrConsumerGroupHeartbeatResponse()
		resp.ErrorCode, resp.ErrorMessage = kerr.GroupIDNotFound.Code, new(onlyClassicGroups)
		if req.MemberEpoch == 0 {
			if list, _ := h.describer().DescribeGroups(ctx, []string{req.Group}, true); len(list[0].Members) == 0 {
				resp.ErrorCode = kerr.UnsupportedVersion.Code
			}
		}
		return resp, nil
	}
}

// isLibrdkafka recognizes librdkafka and its bindings. They use KIP-848 only when told to, and
// then retry in silence forever if ApiVersions lacks its heartbeat.
func isLibrdkafka(req *kmsg.ApiVersionsRequest) bool {
	return strings.HasPrefix(req.ClientSoftwareName, "confluent-kafka") ||
		strings.Contains(req.ClientSoftwareName, "rdkafka") || strings.Contains(req.ClientSoftwareVersion, "rdkafka")
}
