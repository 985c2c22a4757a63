package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DeleteGroups (key 42): removes groups with their offsets in both stores. For a share group it
// first removes the state at the leaders of its partitions, and fails while one of them is away.
//
// A group that is not there is GROUP_ID_NOT_FOUND; one with members of either kind
// is NON_EMPTY_GROUP. A repeated name is answered once.
//
// Versions:
//
//	0    groups in, an error of each out
//	1    throttling
//	2    flexible
//	3    error message
const deleteGroupsMax = 3

func (h *handlers) registerDeleteGroups(srv *wire.Server) {
	srv.Register(int16(kmsg.DeleteGroups), 0, deleteGroupsMax, h.deleteGroups)
}

func (h *handlers) deleteGroups(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DeleteGroupsRequest)
	caller := callerOf(r)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrDeleteGroupsResponse()
		seen := map[string]bool{}
		for _, name := range req.Groups {
			if seen[name] {
				continue
			}
			seen[name] = true
			err := h.rightsOf(r).need(access.Delete, access.Group(name))
			if err == nil {
				err = h.opts.Offsets.DeleteGroup(ctx, caller, name)
				h.audit.Record(eventOf(r, "delete group", name, err))
			}
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			resp.Groups = append(resp.Groups, kmsg.DeleteGroupsResponseGroup{Group: name,
				ErrorCode: h.codeFor(kmsg.DeleteGroups, req.Version, err, "request", "delete_groups", "group", name), ErrorMessage: detail(err)})
		}
		return resp, nil
	}
}
