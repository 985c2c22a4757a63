package etcdclient

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/internal/extension"
)

func TestHelloSavesTwoRequestsUnlessItIsDamaged(t *testing.T) {
	t.Parallel()
	members, err := proto.Marshal(&pb.MemberListResponse{Header: &pb.ResponseHeader{ClusterId: 1, MemberId: 1}, Members: []*pb.Member{{ID: 1, Name: "a"}}})
	if err != nil {
		t.Fatal(err)
	}
	all := []string{pb.Maintenance_Status_FullMethodName, pb.Watch_Watch_FullMethodName, pb.Cluster_MemberList_FullMethodName}
	for hello, want := range map[string][]string{string(members): all[:1], "": all, "\xff": all} {
		var mu sync.Mutex
		var asked []string
		note := func(method string) {
			mu.Lock()
			defer mu.Unlock()
			asked = append(asked, method)
		}
		openAt(t, etcdtest.Start(t, func(c *embed.Config) {
			c.GRPCAdditionalServerOptions = []grpc.ServerOption{
				grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
					note(info.FullMethod)
					_ = grpc.SetHeader(ctx, metadata.Pairs(extension.HelloHeader, hello))
					return handle(ctx, req)
				}),
				grpc.ChainStreamInterceptor(func(server any, s grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
					note(info.FullMethod)
					return handle(server, s)
				}),
			}
		}))
		mu.Lock()
		if !slices.Equal(asked, want) {
			t.Errorf("with the header %q, Open has asked for %v", hello, asked)
		}
		mu.Unlock()
	}
}

func TestExternalEtcdHasNoQueue(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	if _, err := st.AwaitTurn(within(t, longEnough), "g"); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("got %v", err)
	}
}

func TestStoreLearnsTheClusterIDFromATransaction(t *testing.T) {
	t.Parallel()
	st, key := openOwn(t), registry.Root("/r").ClusterID()
	put(t, st, key, "c")
	if _, err := st.Txn(within(t, longEnough), registry.Txn{Then: []registry.Op{registry.Get("/a"), registry.Get(key)}}); err != nil {
		t.Fatal(err)
	}
	if id := st.conns.identity.lineage().registry; id != "c" {
		t.Errorf("the Store knows the registry %q", id)
	}
}
