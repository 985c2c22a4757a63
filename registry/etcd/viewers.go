package etcd

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/pemfile"
	"github.com/muster-io/muster/registry"
)

// viewers are the CAs of the clients that may only read, and get no secrets.
//
// etcd's own roles do not serve for that. They refuse a whole range for one hidden key in it, and they are
// data, which a new or restored cluster lacks at first. Since viewers have a CA of their own, a member
// without this setting refuses them, and so does every peer port.
type viewers []*x509.Certificate

// admitViewers adds o.ViewerCACert to the client port.
func (o *ServerOptions) admitViewers(cfg *embed.Config) error {
	if o.ViewerCACert == "" {
		return nil
	}
	if cfg.ClientTLSInfo.Empty() {
		return errors.New("--etcd-viewer-cacert needs https in --etcd-listen-client")
	}
	_, owners, err := pemfile.Authorities("--etcd-cacert", o.CACert)
	if err != nil {
		return err
	}
	_, list, err := pemfile.Authorities("--etcd-viewer-cacert", o.ViewerCACert)
	if err != nil {
		return err
	}
	if shared := pemfile.TrustedBy(list, owners); shared != nil {
		return fmt.Errorf("--etcd-viewer-cacert and --etcd-cacert both trust %q: use a separate CA for viewers", shared.Subject)
	}
	bundle := filepath.Join(filepath.Dir(o.Dir), "etcd-client-cacerts.pem")
	if err := writeIfChanged(bundle, pemfile.Encode(slices.Concat(owners, list)...)); err != nil {
		return fmt.Errorf("copy --etcd-viewer-cacert for the embedded etcd: %w", err)
	}
	cfg.ClientTLSInfo.TrustedCAFile = bundle
	// The CA now says who may write. etcd would also want a peer's source address in its certificate,
	// which fails behind NAT and on a host with several addresses.
	cfg.PeerTLSInfo.SkipClientSANVerify = true
	v := viewers(list)
	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions,
		grpc.ChainUnaryInterceptor(v.interceptCall), grpc.ChainStreamInterceptor(v.interceptStream))
	return nil
}

// include reports whether the caller is a viewer. One without a verified certificate counts as such.
func (v viewers) include(ctx context.Context) bool {
	var info credentials.TLSInfo
	if p, ok := grpcpeer.FromContext(ctx); ok {
		info, _ = p.AuthInfo.(credentials.TLSInfo)
	}
	for _, chain := range info.State.VerifiedChains {
		if !slices.ContainsFunc(v, chain[len(chain)-1].Equal) {
			return false
		}
	}
	return true
}

func (v viewers) interceptCall(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	if !v.include(ctx) {
		return serve(ctx, req)
	}
	if !viewerMaySend(req) {
		return nil, rpctypes.ErrGRPCPermissionDenied
	}
	res, err := serve(ctx, req)
	if err != nil {
		return nil, err
	}
	switch res := res.(type) {
	case *pb.RangeResponse:
		hideSecrets(res.Kvs...)
	case *pb.TxnResponse:
		for _, op := range res.Responses {
			hideSecrets(op.GetResponseRange().GetKvs()...)
		}
	}
	return res, nil
}

// viewerMaySend reports whether a request only reads. It must not compare or sort secret values either,
// because the results would spell them out.
func viewerMaySend(req any) bool {
	switch req := req.(type) {
	case *pb.RangeRequest:
		return req != nil && req.SortTarget != pb.RangeRequest_VALUE
	case *pb.TxnRequest:
		probes := func(c *pb.Compare) bool {
			return c.Target == pb.Compare_VALUE && (len(c.RangeEnd) > 0 || access.MayHaveSecret(string(c.Key)))
		}
		forbidden := func(op *pb.RequestOp) bool { return !viewerMaySend(op.GetRequestRange()) }
		return !slices.ContainsFunc(req.Compare, probes) && !slices.ContainsFunc(slices.Concat(req.Success, req.Failure), forbidden)
	case *pb.AlarmRequest:
		return req.Action == pb.AlarmRequest_GET
	case *pb.LeaseTimeToLiveRequest, *pb.LeaseLeasesRequest, *pb.MemberListRequest, *pb.StatusRequest, *healthpb.HealthCheckRequest:
		return true
	}
	return false
}

func (v viewers) interceptStream(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
	switch {
	case !v.include(stream.Context()), info.FullMethod == healthpb.Health_Watch_FullMethodName:
		return serve(server, stream)
	case info.FullMethod == pb.Watch_Watch_FullMethodName:
		return serve(server, viewerWatch{stream})
	}
	return rpctypes.ErrGRPCPermissionDenied
}

// A viewerWatch sends events without their secrets.
type viewerWatch struct{ grpc.ServerStream }

func (w viewerWatch) SendMsg(message any) error {
	res, ok := message.(*pb.WatchResponse)
	if !ok {
		return rpctypes.ErrGRPCPermissionDenied
	}
	res = proto.CloneOf(res) // other watches share the events
	for _, e := range res.Events {
		hideSecrets(e.Kv, e.PrevKv)
	}
	return w.ServerStream.SendMsg(res)
}

func hideSecrets(kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		if kv != nil {
			kv.Value = access.ForViewer(registry.KV{Key: string(kv.Key), Value: kv.Value})
		}
	}
}
