package etcdclient

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/proxy/grpcproxy"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/registry"
)

// startProxy assembles the services of "etcd grpc-proxy" in front of a member.
func startProxy(t *testing.T, member, advertise string) string {
	t.Helper()
	client, err := clientv3.New(clientv3.Config{Context: t.Context(), Endpoints: []string{member}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(grpcproxy.AuthUnaryClientInterceptor), grpc.WithChainStreamInterceptor(grpcproxy.AuthStreamClientInterceptor)}})
	if err != nil {
		t.Fatal(err)
	}
	// Client.Close can hang for ever while etcd denies a watch, as it does the proxy's own.
	t.Cleanup(func() { client.ActiveConnection().Close() })
	kv, _ := grpcproxy.NewKvProxy(client)
	watches, _ := grpcproxy.NewWatchProxy(client.Ctx(), zap.NewNop(), client)
	cluster, _ := grpcproxy.NewClusterProxy(zap.NewNop(), client, advertise, "")
	server := grpc.NewServer()
	pb.RegisterKVServer(server, kv)
	pb.RegisterWatchServer(server, watches)
	pb.RegisterClusterServer(server, cluster)
	pb.RegisterMaintenanceServer(server, grpcproxy.NewMaintenanceProxy(client))
	pb.RegisterAuthServer(server, grpcproxy.NewAuthProxy(client))
	ln, err := forksafe.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(ln)
	t.Cleanup(server.Stop)
	return "http://" + ln.Addr().String()
}

func TestProxyIsRefused(t *testing.T) {
	t.Parallel()
	for user, member := range map[string]string{"": etcdtest.Start(t, nil), "alice": startWithUsers(t, false).endpoint} {
		for _, advertise := range []string{"", "127.0.0.1:23790"} {
			proxy := startProxy(t, member, advertise)
			o := Options{Endpoints: []string{proxy}, User: user, Password: user, DialTimeout: time.Hour}
			ctx := within(t, longEnough)
			st, err := Open(ctx, o)
			if err == nil {
				st.Close()
			}
			if err == nil || !strings.Contains(err.Error(), "gRPC proxy") || !strings.Contains(err.Error(), "addresses of etcd's members") || ctx.Err() != nil {
				t.Fatalf("user %q, advertised as %q: %v", user, advertise, err)
			}

			// Beside a member it is never used, neither first nor after a loss.
			o.Endpoints = []string{proxy, member}
			if st, err = Open(ctx, o); err != nil {
				t.Fatal(err)
			}
			defer st.Close()
			if c, _ := st.conns.use(ctx); c.endpoint != member {
				t.Errorf("the Store uses %s", c.endpoint)
			}
			spare, err := st.conns.dial(ctx, proxy, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer spare.close()
			if a, err := spare.ask(ctx); !errors.Is(err, errProxy) {
				t.Errorf("asked whether it can serve: %+v, %v", a, err)
			}
		}
	}
}

// A response that lacks a part is an error, and neither a panic nor revision 0.
func TestIncompleteResponses(t *testing.T) {
	t.Parallel()
	var spoil atomic.Pointer[func(any)]
	st := openAt(t, intercepted(t, func(_ string, res any) error {
		if f := spoil.Load(); f != nil {
			(*f)(res)
		}
		return nil
	}))
	ctx := within(t, longEnough)
	read := func() error { _, err := st.Range(ctx, registry.RangeRequest{Key: "/a"}); return err }
	write := func() error {
		_, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Nested(registry.Txn{Then: []registry.Op{registry.Put("/b", nil, 0)}})}})
		if !errors.Is(err, ErrUnknown) {
			t.Errorf("a write that was applied: %v", err)
		}
		return err
	}
	reclaim := func() error { _, err := st.Reclaim(ctx); return err }
	for name, c := range map[string]struct {
		spoil func(any)
		call  func() error
	}{
		"header of a range":       {spoiler(func(r *pb.RangeResponse) { r.Header = nil }), read},
		"keys before more":        {spoiler(func(r *pb.RangeResponse) { r.More = true }), read},
		"header of a transaction": {spoiler(func(r *pb.TxnResponse) { r.Header = nil }), write},
		"results":                 {spoiler(func(r *pb.TxnResponse) { r.Responses = nil }), write},
		"nested transaction":      {spoiler(func(r *pb.TxnResponse) { r.Responses = []*pb.ResponseOp{{}} }), write},
		"nested results":          {spoiler(func(r *pb.TxnResponse) { r.Responses[0].GetResponseTxn().Responses = nil }), write},
		"header of the members":   {spoiler(func(r *pb.MemberListResponse) { r.Header = nil }), reclaim},
		"header alone":            {spoiler(func(r *pb.TxnResponse) { r.Header = nil }), reclaim},
	} {
		spoil.Store(&c.spoil)
		if err := c.call(); !errors.Is(err, errIncomplete) {
			t.Errorf("without the %s: %v", name, err)
		}
	}
}

func spoiler[R any](edit func(R)) func(any) {
	return func(res any) {
		if r, ok := res.(R); ok {
			edit(r)
		}
	}
}

type keylessEvents struct{ grpc.ServerStream }

func (s keylessEvents) SendMsg(m any) error {
	if r, ok := m.(*pb.WatchResponse); ok && len(r.Events) > 0 {
		m = &pb.WatchResponse{Header: r.Header, WatchId: r.WatchId, Events: []*mvccpb.Event{{}}}
	}
	return s.ServerStream.SendMsg(m)
}

func TestEventWithoutKey(t *testing.T) {
	t.Parallel()
	st := openAt(t, etcdtest.Start(t, func(c *embed.Config) {
		c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainStreamInterceptor(
			func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
				return handle(srv, keylessEvents{stream})
			})}
	}))
	if r := <-st.Watch(within(t, longEnough), "/", put(t, st, "/a", "")); !errors.Is(r.Err, errIncomplete) {
		t.Errorf("%+v", r)
	}
}
