package etcd

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry/etcdclient"
	"github.com/muster-io/muster/registry/internal/extension"
)

// hello returns the members that come with a status, or nil.
func hello(t *testing.T, st *etcdclient.Store, asks bool) []*pb.Member {
	t.Helper()
	ctx := within(t, longEnough)
	if asks {
		ctx = metadata.AppendToOutgoingContext(ctx, extension.HelloHeader, "")
	}
	var header metadata.MD
	if _, err := pb.NewMaintenanceClient(st.Client().ActiveConnection()).Status(ctx, &pb.StatusRequest{}, grpc.Header(&header)); err != nil {
		t.Fatal(err)
	}
	var list pb.MemberListResponse
	if err := proto.Unmarshal([]byte(strings.Join(header[extension.HelloHeader], "")), &list); err != nil {
		t.Fatal(err)
	}
	return list.Members
}

func TestStatusNamesTheMembersOnlyWithAQuorum(t *testing.T) {
	t.Parallel()
	members := startMembers(t, clusterOptions(t, 2))
	st := openAs(t, members[0].o.ListenClient, "")
	wait.Until(t, "a status with both members", func() bool { return len(hello(t, st, true)) == 2 })
	if got := hello(t, st, false); got != nil {
		t.Errorf("a client that has not asked gets %v", got)
	}
	members[1].Server.HardStop()
	if got := hello(t, st, true); got != nil {
		t.Errorf("a member without a quorum names %v", got)
	}
}
