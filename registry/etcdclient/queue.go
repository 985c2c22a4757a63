package etcdclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/registry/internal/extension"
)

// AwaitTurn implements registry.Store. Only a daemon's etcd has a queue. The wait fails when the Store turns to another member.
func (s *Store) AwaitTurn(ctx context.Context, group string) (end func(), _ error) {
	c, _ := s.conns.use(ctx)
	if c.noQueue.Load() {
		return nil, errors.ErrUnsupported
	}
	turn, end := context.WithCancel(metadata.AppendToOutgoingContext(c.ctx, extension.GroupHeader, group))
	defer context.AfterFunc(ctx, end)()
	err := c.awaitTurn(turn)
	if err == nil {
		return end, nil
	}
	end()
	if status.Code(err) == codes.Unimplemented {
		c.noQueue.Store(true)
		return nil, errors.ErrUnsupported
	}
	return nil, fmt.Errorf("wait in the queue of %s: %w", c.endpoint, cmp.Or(ctx.Err(), err))
}

func (c *conn) awaitTurn(ctx context.Context) error {
	stream, err := c.client.ActiveConnection().NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, extension.QueueMethod)
	if err != nil {
		return err
	}
	if header, _ := stream.Header(); len(header[extension.TurnHeader]) > 0 {
		return nil
	}
	return cmp.Or(stream.RecvMsg(&pb.ResponseHeader{}), errIncomplete) // the stream has no messages, so this returns why it has ended
}
