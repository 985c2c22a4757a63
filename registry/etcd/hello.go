package etcd

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/registry/internal/extension"
)

// helloPatience bounds the wait for a quorum, because a status must also come from a member that is cut off.
const helloPatience = 300 * time.Millisecond

// answerHello is the interceptor that adds extension.HelloHeader to a status, which saves each new client two
// requests. After any failure the header is missing, and the client's own requests find the cause.
func (s *Server) answerHello(ctx context.Context, req any, _ *grpc.UnaryServerInfo, serve grpc.UnaryHandler) (any, error) {
	res, err := serve(ctx, req)
	status, isStatus := res.(*pb.StatusResponse)
	if !isStatus || err != nil || len(metadata.ValueFromIncomingContext(ctx, extension.HelloHeader)) == 0 {
		return res, err
	}
	if status.Leader == 0 || status.IsLearner {
		return res, nil
	}
	select {
	case <-s.started:
	default:
		return res, nil
	}
	limited, cancel := context.WithTimeout(ctx, helloPatience)
	defer cancel()
	if members, err := v3rpc.NewClusterServer(s.etcd.Server).MemberList(limited, &pb.MemberListRequest{Linearizable: true}); err == nil {
		if value, err := proto.Marshal(members); err == nil {
			_ = grpc.SetHeader(ctx, metadata.Pairs(extension.HelloHeader, string(value)))
		}
	}
	return res, nil
}
