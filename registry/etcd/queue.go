package etcd

import (
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/muster-io/muster/registry/etcd/internal/joinqueue"
	"github.com/muster-io/muster/registry/internal/extension"
)

// joins drives the queue of the members that wait to join their groups. A member is the channel that is closed at its turn.
type joins struct {
	began time.Time

	mu    sync.Mutex
	queue *joinqueue.Queue[chan struct{}]
}

// add returns nil if the queue is full.
func (j *joins) add(group string) (turn chan struct{}) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.queue.Full() {
		return nil
	}
	turn = make(chan struct{})
	for _, admitted := range j.queue.Add(time.Since(j.began), group, turn) {
		close(admitted)
	}
	return turn
}

func (j *joins) remove(group string, turn chan struct{}) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, admitted := range j.queue.Remove(time.Since(j.began), group, turn) {
		close(admitted)
	}
}

func (s *Server) registerQueue(api *grpc.Server) {
	stream := grpc.StreamDesc{StreamName: extension.QueueStream, Handler: s.serveQueue, ServerStreams: true, ClientStreams: true}
	api.RegisterService(&grpc.ServiceDesc{ServiceName: extension.QueueService, Streams: []grpc.StreamDesc{stream}}, nil)
}

// serveQueue serves one member's wait and turn. Both end with the stream, and so with the member's process.
func (s *Server) serveQueue(_ any, stream grpc.ServerStream) error {
	ctx := stream.Context()
	select {
	case <-s.started:
	case <-ctx.Done():
		return ctx.Err()
	}
	group := strings.Join(metadata.ValueFromIncomingContext(ctx, extension.GroupHeader), "")
	turn := s.joins.add(group)
	if turn == nil {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	defer s.joins.remove(group, turn)
	var over <-chan time.Time
	for begins := turn; ; begins = nil {
		select {
		case <-begins:
			over = time.After(joinqueue.LongestTurn)
			if err := stream.SendHeader(metadata.Pairs(extension.TurnHeader, "1")); err != nil {
				return err
			}
		case <-over:
			return nil
		case <-ctx.Done():
			return nil // this is how a member ends its turn
		case <-s.ctx.Done():
			return rpctypes.ErrGRPCStopped
		}
	}
}
