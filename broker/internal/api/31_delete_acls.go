package api

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DeleteAcls (key 31): deletes the ACLs that match some filters, and lists them under each filter
// that they match. See aclsMax for the versions.
//
// A request beyond the limits deletes nothing, since a part might be only its denies.
const (
	// maxComparisons bounds the filters times the stored ACLs, to a few seconds.
	maxComparisons = 1000 * access.MaxACLs
	// maxDeleted bounds the response. The table may exceed its own limit slightly.
	maxDeleted = 2 * access.MaxACLs
)

var errTooManyFilters = refuse(kerr.InvalidRequest, "too many filters or matches: send fewer filters at once")

func (h *handlers) deleteACLs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DeleteACLsRequest)
	return withRegistry(func(ctx context.Context) kmsg.Response {
		resp := kmsg.NewPtrDeleteACLsResponse()
		err := h.openACLs(ctx, r, access.Alter)
		if err == nil {
			resp.Results, err = h.deleteMatching(ctx, r, req.Filters)
		}
		if err != nil {
			resp.Results = slices.Repeat([]kmsg.DeleteACLsResponseResult{{ErrorCode: h.code(err), ErrorMessage: detail(err)}}, len(req.Filters))
		}
		return resp
	})
}

func (h *handlers) deleteMatching(ctx context.Context, r *wire.Request, filters []kmsg.DeleteACLsRequestFilter) ([]kmsg.DeleteACLsResponseResult, error) {
	table := h.opts.AccessEditor.Table
	if _, stored := table.Len(); len(filters) > maxComparisons/max(stored, 1) {
		return nil, errTooManyFilters
	}
	candidates := table.ACLs(func(a access.ACL) bool { // sorting all would delay a revocation
		return slices.ContainsFunc(filters, func(f kmsg.DeleteACLsRequestFilter) bool { return (*aclFilter)(&f).matches(a) })
	})
	var matched []access.Entry
	results := make([]kmsg.DeleteACLsResponseResult, len(filters))
	for i := range filters {
		filter, out := (*aclFilter)(&filters[i]), &results[i]
		if err := filter.validate(); err != nil {
			out.ErrorCode, out.ErrorMessage = h.code(err), detail(err)
			continue
		}
		for j := range candidates {
			if e := &candidates[j]; filter.matches(e.ACL) {
				matched = append(matched, *e)
				out.MatchingACLs = append(out.MatchingACLs, kmsg.DeleteACLsResponseResultMatchingACL{
					ResourceType: kmsg.ACLResourceType(e.Type), ResourceName: e.Name, ResourcePatternType: patternOf(e.ACL),
					Principal: e.Principal, Host: e.Host, Operation: kmsg.ACLOperation(e.Operation), PermissionType: permissionOf(e.ACL)})
			}
		}
		if len(matched) > maxDeleted {
			return nil, errTooManyFilters
		}
	}
	err := h.opts.AccessEditor.DeleteACLs(ctx, matched)
	for _, e := range matched {
		acl := fmt.Sprintf("%s %s from %s to %s %s %s %s", permissionOf(e.ACL), e.Principal, e.Host, e.Operation, patternOf(e.ACL), e.Type, e.Name)
		h.audit.Record(eventOf(r, "delete ACL", acl, err))
	}
	return results, editError(err)
}
