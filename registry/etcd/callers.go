package etcd

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/internal/extension"
)

// callers limits what viewers and the holders of profiles do at the client port. It denies what it does not know.
//
// etcd's own roles do not serve for that. They refuse a whole range for one hidden key in it, and they are
// data, which a new or restored cluster lacks at first. Since both kinds have CAs of their own, a member
// without the setting refuses them, and so does every peer port.
type callers struct {
	files    *tlsFiles
	rights   access.Source
	sessions sync.Map     // the keys are the *identity of each stream that renews leases
	horizon  atomic.Int64 // see moveHorizon
}

// An identity is what a handshake has proved.
type identity struct {
	leaf, ca *x509.Certificate
	file     *caFile // that has ca; nil for a stranger
	peer     *grpcpeer.Peer
}

func (cs *callers) identify(ctx context.Context) identity {
	p, ok := grpcpeer.FromContext(ctx)
	if !ok {
		return identity{}
	}
	info, _ := p.AuthInfo.(credentials.TLSInfo)
	for _, file := range cs.files.cas() {
		for _, chain := range info.State.VerifiedChains {
			if ca := chain[len(chain)-1]; file.has(ca) {
				return identity{chain[0], ca, file, p}
			}
		}
	}
	return identity{}
}

// A caller is an identity with its current rights.
type caller struct {
	access.Client
	// These are zero for a client of the viewers' CA.
	user  access.User
	table *access.Table
}

// authorize returns the caller if it may send req, and otherwise the error for gRPC. nil only needs a valid profile.
func (cs *callers) authorize(ctx context.Context, id identity, req any) (c caller, err error) {
	if id.file != &cs.files.profiles {
		c.Principal = access.ViewerPrincipal
		if id.file == nil || c.check(req) != nil {
			return c, rpctypes.ErrGRPCPermissionDenied
		}
		return c, nil
	}
	rights, err := cs.rights.AwaitRights(ctx)
	if err != nil {
		return c, status.FromContextError(err).Err()
	}
	if c, err = checkProfile(rights.Table, id, req); err == nil {
		return c, nil
	}
	// A denial ends a member, so it must not come from a table that lacks a new profile or ACL.
	if cs.rights.SyncRights(ctx) != nil {
		return c, rpctypes.ErrGRPCTimeout
	}
	if c, err = checkProfile(rights.Table, id, req); err == nil {
		return c, nil
	}
	if lack, ok := errors.AsType[access.Lack](err); ok {
		rights.OnRefusal(c.Client, lack.Operation, lack.Resource, lack.Decision)
	}
	return c, status.Errorf(codes.PermissionDenied, "%v: %v", rpctypes.ErrPermissionDenied, err)
}

func checkProfile(table *access.Table, id identity, req any) (caller, error) {
	u, _ := table.User(id.leaf.Subject.CommonName)
	if !u.HasProfile(id.leaf.Subject.SerialNumber) {
		return caller{}, fmt.Errorf("this profile of user %.80q %w", id.leaf.Subject.CommonName, access.ErrRevoked)
	}
	c := caller{u.ProfileClient(access.ClientAt(id.peer.Addr.String())), u, table}
	if u.Administers() {
		return c, nil
	}
	return c, c.check(req)
}

// A method stands for the request to open a stream, or for a page.
type method string

// check refuses comparisons and sorts of secret values too, because the results would spell them out.
func (c caller) check(req any) error {
	allowed := false
	switch req := req.(type) {
	case nil, *pb.WatchRequest, *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.MemberListRequest, *pb.StatusRequest, *healthpb.HealthCheckRequest:
		allowed = true
	case method:
		allowed = req == pb.Watch_Watch_FullMethodName || req == pb.Lease_LeaseKeepAlive_FullMethodName || req == healthpb.Health_Watch_FullMethodName
		if req == extension.QueueMethod { // whoever may wait in it may also delay the others
			allowed = !c.IsViewer() && !c.Agent
		}
	case *pb.RangeRequest:
		allowed = req.GetSortTarget() != pb.RangeRequest_VALUE
	case *pb.AlarmRequest:
		allowed = req.Action == pb.AlarmRequest_GET
	case *pb.TxnRequest:
		return c.checkTxn(req)
	default:
		if !c.IsViewer() {
			return c.checkChange(req)
		}
	}
	return needsSuperUnless(allowed)
}

func needsSuperUnless(allowed bool) error {
	if allowed {
		return nil
	}
	return access.ErrNeedsSuper
}

func (c caller) checkTxn(t *pb.TxnRequest) (err error) {
	for _, cond := range t.GetCompare() {
		if cond.Target == pb.Compare_VALUE && (len(cond.RangeEnd) > 0 || access.MayHaveSecret(string(cond.Key))) {
			return access.ErrNeedsSuper
		}
	}
	ops := t.GetSuccess()
	if len(t.GetCompare()) > 0 || c.IsViewer() { // etcdclient adds a put without a lease to an Else that cannot run
		ops = slices.Concat(ops, t.GetFailure())
	}
	for _, op := range ops {
		switch op := op.GetRequest().(type) {
		case *pb.RequestOp_RequestRange:
			err = c.check(op.RequestRange)
		case *pb.RequestOp_RequestPut:
			err = c.check(op.RequestPut)
		case *pb.RequestOp_RequestDeleteRange:
			err = c.check(op.RequestDeleteRange)
		case *pb.RequestOp_RequestTxn:
			err = c.check(op.RequestTxn)
		default:
			err = access.ErrNeedsSuper
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c caller) checkChange(req any) error {
	switch req := req.(type) {
	case *pb.LeaseGrantRequest:
		return needsSuperUnless(req.ID == 0 && req.TTL >= 0 && req.TTL <= int64(access.MaxLeaseTTL/time.Second))
	case *pb.LeaseRevokeRequest:
		return needsSuperUnless(c.OwnsLease(registry.LeaseID(req.ID)))
	case *pb.LeaseKeepAliveRequest:
		return needsSuperUnless(c.OwnsLease(registry.LeaseID(req.ID)))
	case *pb.PutRequest:
		op := registry.Put(string(req.GetKey()), req.GetValue(), registry.LeaseID(req.GetLease()))
		switch {
		case req.GetIgnoreLease() || req.GetIgnoreValue():
			return access.ErrNeedsSuper
		case op.Key == audit.Key(c.table.Root()) && !c.Agent:
			return cmp.Or(access.CheckSize(op, access.MaxEntryBytes), needsSuperUnless(op.Lease == 0 && audit.IsBy(op.Value, c.user.Name)))
		}
		return c.table.CheckWrite(c.Client, op)
	case *pb.DeleteRangeRequest:
		op := registry.Op{Kind: registry.OpDelete, Key: string(req.GetKey()), Prefix: len(req.GetRangeEnd()) > 0}
		if !op.Prefix || string(req.RangeEnd) == registry.PrefixEnd(op.Key) {
			return c.table.CheckWrite(c.Client, op)
		}
	}
	return access.ErrNeedsSuper
}

func (cs *callers) interceptCall(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	id := cs.identify(ctx)
	if id.file == &cs.files.owners {
		return serve(ctx, req)
	}
	c, err := cs.authorize(ctx, id, req)
	if err != nil {
		return nil, err
	}
	if grant, ok := req.(*pb.LeaseGrantRequest); ok && grant.ID == 0 {
		grant.ID = int64(c.NewLease(time.Duration(grant.TTL) * time.Second))
	}
	res, err := serve(ctx, req)
	if err != nil {
		return nil, err
	}
	c.hideInResponse(res)
	return res, nil
}

func (c caller) hideInResponse(res any) {
	switch res := res.(type) {
	case *pb.RangeResponse:
		c.hideSecrets(res.GetKvs()...)
	case *pb.TxnResponse:
		for _, op := range res.GetResponses() {
			c.hideInResponse(op.GetResponseRange())
			c.hideInResponse(op.GetResponseTxn())
		}
	}
}

func (c caller) hideSecrets(kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		switch {
		case !mayHaveSecret(kv):
		case c.Profile:
			kv.Value = access.ForProfile(c.table.Root(), c.user, convertKV(kv))
		default:
			kv.Value = access.ForViewer(convertKV(kv))
		}
	}
}

func mayHaveSecret(kv *mvccpb.KeyValue) bool { return access.MayHaveSecret(string(kv.GetKey())) }

// describeSessions returns TLSState.Expiring and Trust.Outdated.
func (cs *callers) describeSessions(now time.Time) (expiring, outdated string) {
	var ending, old []string
	for key := range cs.sessions.Range {
		id := key.(*identity)
		who := func() string {
			return fmt.Sprintf("%.80q at %s", id.leaf.Subject.CommonName, access.ClientAt(id.peer.Addr.String()).Address)
		}
		if what := pemfile.DescribeEnd(id.leaf.NotBefore, id.leaf.NotAfter, now); what != "" {
			ending = append(ending, "the profile of its client "+who()+" "+what)
		}
		if !id.ca.Equal(id.file.list[0]) {
			old = append(old, who())
		}
	}
	list := func(texts []string) string {
		slices.Sort(texts)
		return safetext.List(slices.Compact(texts), 3)
	}
	return list(ending), list(old)
}
