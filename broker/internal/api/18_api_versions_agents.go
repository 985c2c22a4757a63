package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// answerAboutAgents answers an agent, or a tool that asks who is watched. It returns nil for any other
// ApiVersions request. conn ends with the connection.
func (h *handlers) answerAboutAgents(conn context.Context, r *wire.Request, resp *kmsg.ApiVersionsResponse) wire.Answer {
	if h.opts.Agents == nil {
		return nil
	}
	desk, tags := h.opts.Agents, &r.Body.(*kmsg.ApiVersionsRequest).UnknownTags
	if value, asked := client.Field(tags, private.TagAgent); asked {
		caller := agent.Caller{Conn: conn, Remote: r.Remote, Client: r.Client, Rights: h.opts.Access}
		return func(ctx context.Context) (kmsg.Response, error) {
			resp.UnknownTags.Set(private.TagAgent, desk.Serve(ctx, caller, value))
			return resp, nil
		}
	}
	group, asked := client.Field(tags, private.TagWatched)
	if !asked {
		return nil
	}
	switch may := h.rightsOf(r); {
	case len(group) == 0 && may.needOverview() == nil:
		resp.UnknownTags.Set(private.TagWatched, desk.TellAgents())
	case len(group) > 0 && may.need(access.Describe, access.Group(string(group))) == nil:
		resp.UnknownTags.Set(private.TagWatched, desk.TellWatched(string(group)))
	default:
		client.SetDenied(&resp.UnknownTags)
	}
	return wire.Ready(resp)
}
