package etcdclient

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

var errProxy = errors.New("that is etcd's gRPC proxy, which cannot tell a watch how far it has come; use the addresses of etcd's members")

// checkMember returns errProxy unless a member of etcd answers on the connection.
//
// The proxy can pass on every other question, so this one asks to watch an empty range. A
// member names its cluster in the refusal. The proxy refuses by itself, and names none.
func (c *conn) checkMember(ctx context.Context) error {
	if c.isMember.Load() {
		return nil
	}
	_, err := c.greet(ctx)
	return err
}

// greet is checkMember, also if that has passed before, and returns the member's id. A member needs its
// database for the answer, but no quorum.
func (c *conn) greet(ctx context.Context) (member uint64, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewWatchClient(c.client.ActiveConnection()).Watch(ctx, grpc.WaitForReady(true))
	if err != nil {
		return 0, err
	}
	sent := time.Now()
	empty := &pb.WatchCreateRequest{Key: []byte("/"), RangeEnd: []byte("/")}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: empty}}) // Recv returns the cause
	res, err := stream.Recv()
	if err != nil {
		return 0, err
	}
	c.distance.noteAnswer(time.Since(sent))
	if res.Header.GetClusterId() == 0 {
		return 0, errProxy
	}
	c.greeted.Store(res.Header.GetRevision())
	c.isMember.Store(true)
	return res.Header.GetMemberId(), nil
}
