package etcdclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

const (
	// renewStreams is more than one because etcd serves a stream in sequence: a follower
	// asks the leader for each lease, and a lease that has just expired blocks the stream
	// until it is revoked. It is small so that renewals share their batches.
	renewStreams = 8
	// renewBatch keeps a batch's responses within gRPC's window, so that all requests can
	// be sent before any response is read.
	renewBatch = 256
	// renewPace is the least time between two batches of a stream. Under load it makes
	// renewals share their system calls.
	renewPace = 20 * time.Millisecond
	// renewLimit is how long a batch may occupy its stream.
	renewLimit = 10 * time.Second
	// electionPoll is the delay before a member without a leader is asked again.
	electionPoll = 100 * time.Millisecond
)

// renewer holds the streams that calls of Renew share.
type renewer struct {
	idle    chan *renewStream
	waiting chan renewal // unbuffered, so that a caller that gives up leaves nothing behind

	leader       atomic.Pointer[conn] // nil while the renewals go to the member in use
	leaderWanted chan struct{}
}

type renewal struct {
	id     registry.LeaseID
	result chan error
}

func newRenewer() *renewer {
	r := &renewer{idle: make(chan *renewStream, renewStreams), waiting: make(chan renewal), leaderWanted: make(chan struct{}, 1)}
	for range renewStreams {
		r.idle <- &renewStream{}
	}
	return r
}

// Renew renews a lease once, or returns [registry.ErrLeaseNotFound]. Concurrent calls share
// a few streams, which go to etcd's leader if it can be reached, so Renew suits a process that holds
// thousands of leases. It waits for etcd until the deadline of ctx, or for about 10 s if there is none.
//
// A lease that has expired delays the other calls until etcd has revoked it. Use KeepAlive for such a lease.
func (s *Store) Renew(ctx context.Context, id registry.LeaseID) error {
	_, bounded := ctx.Deadline()
	for {
		err := s.renewInBatch(ctx, id)
		if !bounded || ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded) {
			return err
		}
	}
}

func (s *Store) renewInBatch(ctx context.Context, id registry.LeaseID) error {
	r := renewal{id, make(chan error, 1)}
	select {
	case stream := <-s.renewer.idle:
		go s.renewWaiting(stream, r) // serves other callers too, so it ends with the Store, not with ctx
	case s.renewer.waiting <- r:
	case <-ctx.Done():
	}
	select {
	case err := <-r.result:
		return err
	case <-ctx.Done():
		return s.explain(ctx.Err())
	}
}

// renewWaiting sends first and the waiting renewals as one batch, and frees the stream.
func (s *Store) renewWaiting(stream *renewStream, first renewal) {
	next, batch := time.Now().Add(renewPace), []renewal{first}
	for more := true; more && len(batch) < renewBatch; {
		select {
		case r := <-s.renewer.waiting:
			batch = append(batch, r)
		default:
			more = false
		}
	}
	ctx, cancel := context.WithTimeout(s.conns.ctx, renewLimit)
	defer cancel()
	defer func() { time.AfterFunc(time.Until(next), func() { s.renewer.idle <- stream }) }()
	if batch = s.renewAtLeader(ctx, stream, batch); len(batch) == 0 {
		return
	}
	err := s.call(ctx, again, func(ctx context.Context, c *conn) (err error) {
		reused := stream.client != nil
		if batch, err = stream.exchange(ctx, c, batch); err != nil && reused {
			// The stream may have ended while it was idle, or its token may have expired.
			batch, err = stream.exchange(ctx, c, batch)
		}
		for duringElection(err) && pause.Sleep(ctx, electionPoll) {
			batch, err = stream.exchange(ctx, c, batch)
		}
		return err
	})
	for _, r := range batch {
		r.result <- err
	}
}

// duringElection reports whether a member has ended a stream for want of a leader. One that
// is busy with a renewal only says that it has canceled the stream.
func duringElection(err error) bool {
	return errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader) || status.Code(err) == codes.Canceled
}

// renewStream is a keep-alive stream that opens on demand and ends with its connection.
type renewStream struct {
	client pb.Lease_LeaseKeepAliveClient // nil while closed
	conn   *conn                         // of client
	cancel context.CancelFunc
}

// exchange answers the renewals of batch. After an error it returns the unanswered ones.
func (s *renewStream) exchange(ctx context.Context, c *conn, batch []renewal) (rest []renewal, err error) {
	if s.client != nil && s.conn != c {
		s.cancel()
		s.client = nil
	}
	var life context.Context
	if s.client == nil {
		s.conn = c
		life, s.cancel = context.WithCancel(clientv3.WithRequireLeader(c.ctx))
	}
	stop := context.AfterFunc(ctx, s.cancel)
	defer func() {
		stop()
		if err != nil {
			s.cancel()
			s.client = nil
		}
	}()
	if s.client == nil {
		if s.client, err = c.leases.LeaseKeepAlive(life, grpc.WaitForReady(true)); err != nil {
			return batch, cmp.Or(ctx.Err(), err)
		}
	}
	reading, stopReading := context.WithCancel(ctx)
	defer stopReading()
	read := c.newQuorumRead(reading)
	send := func(r renewal) { _ = s.client.Send(&pb.LeaseKeepAliveRequest{ID: int64(r.id)}) } // Recv returns the cause
	for _, r := range batch {
		send(r)
	}
	for ; len(batch) > 0; batch = batch[1:] { // etcd answers in order
		end := c.renewals.begin()
		res, err := s.client.Recv()
		end(err == nil)
		if err != nil {
			return batch, cmp.Or(ctx.Err(), err)
		}
		if res.ID != int64(batch[0].id) {
			return batch, errIncomplete
		}
		counts, err := c.confirm(s.client, res, read)
		if err != nil {
			return batch, cmp.Or(ctx.Err(), err)
		}
		if !counts {
			batch = append(batch, batch[0])
			send(batch[0])
			continue
		}
		if res.TTL <= 0 {
			err = fmt.Errorf("lease %s: %w", registry.LeaseText(batch[0].id), registry.ErrLeaseNotFound)
		}
		batch[0].result <- err
	}
	return nil, nil
}
