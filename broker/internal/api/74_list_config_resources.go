package api

import (
	"context"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// ListConfigResources (key 74): what there is that has settings: topics, brokers, their loggers, and the
// groups that set something themselves.
//
// Versions:
//
//	0    subscriptions of client metrics, of which there are none
//	1    resources of some types, or of all
const (
	listConfigResourcesMax   = 1
	listConfigResourcesTypes = 1
)

func (h *handlers) registerListConfigResources(srv *wire.Server) {
	srv.Register(int16(kmsg.ListConfigResources), 0, listConfigResourcesMax, h.listConfigResources)
}

func (h *handlers) listConfigResources(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ListConfigResourcesRequest)
	if err := h.rightsOf(r).need(access.DescribeConfigs, access.Cluster()); err != nil {
		return wire.Ready(&kmsg.ListConfigResourcesResponse{ErrorCode: h.code(err)})
	}
	resp := kmsg.NewPtrListConfigResourcesResponse()
	if req.Version < listConfigResourcesTypes {
		return wire.Ready(resp)
	}
	wanted := func(kind kmsg.ConfigResourceType) bool {
		return len(req.ResourceTypes) == 0 || slices.Contains(req.ResourceTypes, int8(kind))
	}
	for _, t := range req.ResourceTypes {
		if !slices.Contains(resourceTypes, kmsg.ConfigResourceType(t)) {
			resp.ErrorCode = kerr.UnsupportedVersion.Code
			return wire.Ready(resp)
		}
	}
	snap := h.cluster.Snapshot()
	add := func(kind kmsg.ConfigResourceType, name string) {
		resp.ConfigResources = append(resp.ConfigResources, kmsg.ListConfigResourcesResponseConfigResource{Name: name, Type: int8(kind)})
	}
	if wanted(kmsg.ConfigResourceTypeTopic) {
		for t := range snap.Topics.All() {
			add(kmsg.ConfigResourceTypeTopic, t.Name)
		}
	}
	for _, kind := range []kmsg.ConfigResourceType{kmsg.ConfigResourceTypeBroker, kmsg.ConfigResourceTypeBrokerLogger} {
		if wanted(kind) {
			for _, b := range snap.Brokers {
				add(kind, strconv.Itoa(int(b.ID)))
			}
		}
	}
	if wanted(kmsg.ConfigResourceTypeGroupConfig) {
		for _, name := range h.opts.Admin.ConfiguredGroups() {
			add(kmsg.ConfigResourceTypeGroupConfig, name)
		}
	}
	return wire.Ready(resp)
}

// resourceTypes are those that Kafka knows.
var resourceTypes = []kmsg.ConfigResourceType{kmsg.ConfigResourceTypeTopic, kmsg.ConfigResourceTypeBroker,
	kmsg.ConfigResourceTypeBrokerLogger, kmsg.ConfigResourceTypeClientMetrics, kmsg.ConfigResourceTypeGroupConfig}
