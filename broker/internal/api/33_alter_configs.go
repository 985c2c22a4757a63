package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// AlterConfigs (key 33): replaces the settings of topics and groups. What is not named goes
// back to its default, which is why Kafka has IncrementalAlterConfigs now.
//
// Errors are as there. Of a setting that is named twice the last counts.
//
// Versions:
//
//	0    settings and validate only in; error and message of each resource out
//	2    flexible
const alterConfigsMax = 2

func (h *handlers) registerAlterConfigs(srv *wire.Server) {
	srv.Register(int16(kmsg.AlterConfigs), 0, alterConfigsMax, h.alterConfigs)
}

func (h *handlers) alterConfigs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.AlterConfigsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		list := make([]alteration, len(req.Resources))
		for i := range req.Resources {
			in, a := &req.Resources[i], &list[i]
			a.resource = resource{in.ResourceType, in.ResourceName}
			a.Replace, a.ValidateOnly = true, req.ValidateOnly
			for _, c := range in.Configs {
				a.add(c.Name, kmsg.IncrementalAlterConfigOpSet, c.Value)
			}
		}
		resp := kmsg.NewPtrAlterConfigsResponse()
		for _, a := range h.alter(ctx, h.rightsOf(r), list) {
			resp.Resources = append(resp.Resources, kmsg.AlterConfigsResponseResource{ResourceType: a.kind, ResourceName: a.name,
				ErrorCode: h.code(a.err, "request", "alter_configs", "resource", a.name), ErrorMessage: detail(a.err)})
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}

// resource is what settings are of.
type resource struct {
	kind kmsg.ConfigResourceType
	name string
}

// alteration is what is to be altered of one resource, and what came of it.
type alteration struct {
	resource
	AlterTopic
	err error
}

func (a *alteration) add(name string, op kmsg.IncrementalAlterConfigOp, value *string) {
	c := SettingChange{Name: name, Op: op}
	switch {
	case value != nil:
		c.Value = *value
	case op != kmsg.IncrementalAlterConfigOpDelete && a.err == nil:
		code := kerr.InvalidConfig
		if a.kind == kmsg.ConfigResourceTypeGroupConfig {
			code = kerr.InvalidRequest // as in Kafka
		}
		a.err = refuse(code, "setting %.80q has no value", name)
	}
	a.Changes = append(a.Changes, c)
}

// alter does what is asked, of each resource once, and returns how it went.
func (h *handlers) alter(ctx context.Context, may rights, list []alteration) []alteration {
	wait, cancel := context.WithTimeout(ctx, registryWait)
	defer cancel()
	first, again := unique(len(list), func(i int) resource { return list[i].resource })
	done := make([]alteration, len(first))
	each(len(first), func(i int) {
		a := &done[i]
		*a = list[first[i]]
		a.Topic = a.name
		switch denied := may.needConfigs(access.AlterConfigs, a.resource); {
		case again[a.resource]:
			a.err = refuse(kerr.InvalidRequest, "the resource is named twice in the request")
		case denied != nil:
			a.err = denied
		case a.kind == kmsg.ConfigResourceTypeBroker, a.kind == kmsg.ConfigResourceTypeBrokerLogger, a.kind == kmsg.ConfigResourceTypeClientMetrics:
			a.err = cmp.Or(h.alterFixed(wait, a), a.err)
		case a.kind == kmsg.ConfigResourceTypeGroupConfig:
			a.err = h.alterGroup(wait, a)
		case a.kind != kmsg.ConfigResourceTypeTopic:
			a.err = refuse(kerr.InvalidRequest, "only the settings of topics and groups can be altered, not those of resource type %d", a.kind)
		case !validTopic(a.name):
			a.err = kerr.InvalidTopicException
		case a.err == nil:
			a.err = h.opts.Admin.AlterTopic(wait, a.AlterTopic)
		}
	})
	return done
}
