package api

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// CreateAcls (key 30): stores ACLs, and answers when this daemon applies them. An invalid one stops
// no other, and one that exists is no error. See aclsMax for the versions.

func (h *handlers) createACLs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.CreateACLsRequest)
	return withRegistry(func(ctx context.Context) kmsg.Response {
		resp := kmsg.NewPtrCreateACLsResponse()
		refused := h.openACLs(ctx, r, access.Alter)
		var valid []access.ACL
		errs := make([]error, len(req.Creations))
		for i := range req.Creations {
			a, err := newACL(&req.Creations[i])
			errs[i] = cmp.Or(refused, err)
			if errs[i] == nil {
				valid = append(valid, a)
			}
		}
		var failure error
		if len(valid) > 0 {
			failure = editError(h.opts.AccessEditor.CreateACLs(ctx, valid))
		}
		for _, err := range errs {
			err = cmp.Or(err, failure)
			resp.Results = append(resp.Results, kmsg.CreateACLsResponseResult{ErrorCode: h.code(err), ErrorMessage: detail(err)})
		}
		return resp
	})
}

func newACL(in *kmsg.CreateACLsRequestCreation) (access.ACL, error) {
	a := access.ACL{Principal: in.Principal, Host: in.Host, Operation: access.Operation(in.Operation),
		Resource: access.Resource{Type: access.ResourceType(in.ResourceType), Name: in.ResourceName},
		Deny:     in.PermissionType == kmsg.ACLPermissionTypeDeny, Prefixed: in.ResourcePatternType == kmsg.ACLResourcePatternTypePrefixed}
	if in.PermissionType != permissionOf(a) || in.ResourcePatternType != patternOf(a) {
		return a, refuse(kerr.InvalidRequest, "an ACL must allow or deny, and be literal or prefixed")
	}
	if err := a.Validate(); err != nil {
		return a, refuse(kerr.InvalidRequest, "%v", err)
	}
	return a, nil
}
