package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
)

// IncrementalAlterConfigs (key 44): sets settings of topics and groups, puts them back to
// their defaults, and adds to those that are lists or takes from them.
//
// All changes of a resource are made or none. A setting that is not known, or that promises
// what Muster does not do, is refused by name, INVALID_CONFIG, and so is an invalid value. A
// resource or a setting that is named twice is INVALID_REQUEST. So is setting anything of a
// broker, a logger or client metrics; deleting there succeeds.
//
// Versions:
//
//	0    changes and validate only in; error and message of each resource out
//	1    flexible
const incrementalAlterConfigsMax = 1

func (h *handlers) registerIncrementalAlterConfigs(srv *wire.Server) {
	srv.Register(int16(kmsg.IncrementalAlterConfigs), 0, incrementalAlterConfigsMax, h.incrementalAlterConfigs)
}

func (h *handlers) incrementalAlterConfigs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.IncrementalAlterConfigsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		list := make([]alteration, len(req.Resources))
		for i := range req.Resources {
			in, a := &req.Resources[i], &list[i]
			a.resource = resource{in.ResourceType, in.ResourceName}
			a.ValidateOnly = req.ValidateOnly
			for _, c := range in.Configs {
				a.add(c.Name, c.Op, c.Value)
			}
			if _, again := unique(len(in.Configs), func(j int) string { return in.Configs[j].Name }); len(again) > 0 {
				a.err = refuse(kerr.InvalidRequest, "a setting is named twice")
			}
		}
		resp := kmsg.NewPtrIncrementalAlterConfigsResponse()
		for _, a := range h.alter(ctx, h.rightsOf(r), list) {
			resp.Resources = append(resp.Resources, kmsg.IncrementalAlterConfigsResponseResource{ResourceType: a.kind, ResourceName: a.name,
				ErrorCode: h.code(a.err, "request", "incremental_alter_configs", "resource", a.name), ErrorMessage: detail(a.err)})
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}
