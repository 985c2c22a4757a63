package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeCluster (key 60): the live brokers and the cluster's id.
//
// There are no controllers to be asked about, so that is refused as Kafka's brokers do.
// A broker is registered or not: none is fenced. It needs no right.
//
// Versions:
//
//	0    cluster id, controller, brokers
//	1    the kind of endpoint: brokers or controllers
//	2    fenced brokers
const (
	describeClusterMax = 2

	endpointBrokers     = 1
	endpointControllers = 2
)

func (h *handlers) registerDescribeCluster(srv *wire.Server) {
	srv.Register(int16(kmsg.DescribeCluster), 0, describeClusterMax, h.describeCluster)
}

func (h *handlers) describeCluster(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeClusterRequest)
	resp := kmsg.NewPtrDescribeClusterResponse()
	var err error
	switch req.EndpointType {
	case endpointBrokers:
	case endpointControllers:
		err = refuse(kerr.MismatchedEndpointType, "the request asks for controllers, but this is a broker")
	default:
		err = refuse(kerr.UnsupportedEndpointType, "there is no endpoint of type %d", req.EndpointType)
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage = h.code(err), detail(err)
		return wire.Ready(resp)
	}
	snap := h.cluster.Snapshot().through(r.Listener)
	resp.ClusterID, resp.ControllerID = snap.ClusterID, snap.Controller
	resp.ClusterAuthorizedOperations = h.rightsOf(r).operations(req.IncludeClusterAuthorizedOperations, access.Cluster())
	for _, b := range snap.Brokers {
		broker := kmsg.NewDescribeClusterResponseBroker()
		broker.NodeID, broker.Host, broker.Port, broker.Rack = b.ID, b.Host, b.Port, rack(b)
		resp.Brokers = append(resp.Brokers, broker)
	}
	return wire.Ready(resp)
}
