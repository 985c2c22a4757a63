package api

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// What the requests about ACLs and users share.

// The three requests about ACLs have the same versions:
//
//	0    only literal patterns
//	1    the type of the pattern
//	2    flexible
//	3    users as resources
const aclsMax = 3

func (h *handlers) registerAccess(srv *wire.Server) {
	srv.Register(int16(kmsg.DescribeACLs), 0, aclsMax, h.describeACLs)
	srv.Register(int16(kmsg.CreateACLs), 0, aclsMax, h.createACLs)
	srv.Register(int16(kmsg.DeleteACLs), 0, aclsMax, h.deleteACLs)
	srv.Register(int16(kmsg.DescribeClientQuotas), 0, describeQuotasMax, h.describeQuotas)
	srv.Register(int16(kmsg.AlterClientQuotas), 0, alterQuotasMax, h.alterQuotas)
	srv.Register(int16(kmsg.DescribeUserSCRAMCredentials), 0, 0, h.describeCredentials)
	srv.Register(int16(kmsg.AlterUserSCRAMCredentials), 0, 0, h.alterCredentials)
	registerDelegationTokens(srv)
}

// openUsers checks the client's right on the cluster, and waits until the editor's table has what
// other daemons have changed. A change needs the right in every mode of the ACLs.
func (h *handlers) openUsers(ctx context.Context, r *wire.Request, op access.Operation) error {
	changes := op == access.Alter && h.opts.AccessEditor != nil
	if changes && !h.opts.Access.Demand(r.Client, op, access.Cluster()) {
		return denial{op, access.TypeCluster}
	}
	if err := h.rightsOf(r).need(op, access.Cluster()); err != nil {
		return err
	}
	if h.opts.AccessEditor == nil {
		return refuse(kerr.SecurityDisabled, "this daemon has neither --acls nor a listener for passwords")
	}
	return editError(h.opts.AccessEditor.Sync(ctx))
}

// openACLs is like openUsers.
func (h *handlers) openACLs(ctx context.Context, r *wire.Request, op access.Operation) error {
	if h.opts.Access == nil || h.opts.Access.Off {
		return refuse(kerr.SecurityDisabled, "this daemon runs with --acls off")
	}
	return h.openUsers(ctx, r, op)
}

// editError gives an error of the editor its code. A failure of the registry leaves open whether
// the change took place.
func editError(err error) error {
	if _, coded := errors.AsType[*kerr.Error](err); err == nil || coded {
		return err
	}
	if errors.Is(err, access.ErrLimit) {
		return refuse(kerr.PolicyViolation, "%v", err)
	}
	return refuse(kerr.RequestTimedOut, "the registry cannot be read or changed now")
}

// withRegistry returns an Answer that waits no longer than registryWait.
func withRegistry(respond func(context.Context) kmsg.Response) wire.Answer {
	return func(ctx context.Context) (kmsg.Response, error) {
		wait, cancel := context.WithTimeout(ctx, registryWait)
		defer cancel()
		resp := respond(wait)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}

// An aclFilter selects ACLs. Null and "any" match all.
type aclFilter kmsg.DeleteACLsRequestFilter

func (f *aclFilter) validate() error {
	if f.ResourceType < kmsg.ACLResourceTypeAny || access.ResourceType(f.ResourceType) > access.TypeUser ||
		f.ResourcePatternType < kmsg.ACLResourcePatternTypeAny || f.ResourcePatternType > kmsg.ACLResourcePatternTypePrefixed ||
		f.Operation < kmsg.ACLOperationAny || access.Operation(f.Operation) > access.TwoPhaseCommit ||
		f.PermissionType < kmsg.ACLPermissionTypeAny || f.PermissionType > kmsg.ACLPermissionTypeAllow {
		return refuse(kerr.InvalidRequest, "the filter has an unknown resource type, pattern type, operation or permission")
	}
	return nil
}

func (f *aclFilter) matches(a access.ACL) bool {
	switch {
	case f.ResourceType != kmsg.ACLResourceTypeAny && access.ResourceType(f.ResourceType) != a.Type,
		f.Operation != kmsg.ACLOperationAny && access.Operation(f.Operation) != a.Operation,
		f.PermissionType != kmsg.ACLPermissionTypeAny && f.PermissionType != permissionOf(a),
		f.Principal != nil && *f.Principal != a.Principal,
		f.Host != nil && *f.Host != a.Host:
		return false
	case f.ResourcePatternType == kmsg.ACLResourcePatternTypeMatch:
		return f.ResourceName == nil || a.Covers(*f.ResourceName)
	}
	return (f.ResourcePatternType == kmsg.ACLResourcePatternTypeAny || f.ResourcePatternType == patternOf(a)) &&
		(f.ResourceName == nil || *f.ResourceName == a.Name)
}

func permissionOf(a access.ACL) kmsg.ACLPermissionType {
	if a.Deny {
		return kmsg.ACLPermissionTypeDeny
	}
	return kmsg.ACLPermissionTypeAllow
}

func patternOf(a access.ACL) kmsg.ACLResourcePatternType {
	if a.Prefixed {
		return kmsg.ACLResourcePatternTypePrefixed
	}
	return kmsg.ACLResourcePatternTypeLiteral
}

// The mechanisms of credentials, by Kafka's numbers.
const (
	scramSHA256 = 1
	scramSHA512 = 2
)

// mechanismOf returns "" for an unknown number.
func mechanismOf(number int8) access.Mechanism {
	switch number {
	case scramSHA256:
		return access.ScramSHA256
	case scramSHA512:
		return access.ScramSHA512
	}
	return ""
}

var errUserTwice = refuse(kerr.DuplicateResource, "the user is named twice in the request")
