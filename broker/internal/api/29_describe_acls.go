package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeAcls (key 29): the ACLs that match a filter, by pattern. See aclsMax for the versions.

func (h *handlers) describeACLs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeACLsRequest)
	return withRegistry(func(ctx context.Context) kmsg.Response {
		resp := kmsg.NewPtrDescribeACLsResponse()
		filter := aclFilter{ResourceType: req.ResourceType, ResourceName: req.ResourceName, ResourcePatternType: req.ResourcePatternType,
			Principal: req.Principal, Host: req.Host, Operation: req.Operation, PermissionType: req.PermissionType}
		err := cmp.Or(h.openACLs(ctx, r, access.Describe), filter.validate())
		if err != nil {
			resp.ErrorCode, resp.ErrorMessage = h.code(err), detail(err)
			return resp
		}
		places := map[access.ACL]int{}
		for _, e := range h.opts.AccessEditor.Table.ACLs(filter.matches) {
			pattern := access.ACL{Resource: e.Resource, Prefixed: e.Prefixed}
			if _, listed := places[pattern]; !listed {
				places[pattern] = len(resp.Resources)
				resp.Resources = append(resp.Resources, kmsg.DescribeACLsResponseResource{
					ResourceType: kmsg.ACLResourceType(e.Type), ResourceName: e.Name, ResourcePatternType: patternOf(e.ACL)})
			}
			out := &resp.Resources[places[pattern]]
			out.ACLs = append(out.ACLs, kmsg.DescribeACLsResponseResourceACL{
				Principal: e.Principal, Host: e.Host, Operation: kmsg.ACLOperation(e.Operation), PermissionType: permissionOf(e.ACL)})
		}
		return resp
	})
}
