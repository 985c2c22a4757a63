package etcd

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	servererrors "go.etcd.io/etcd/server/v3/etcdserver/errors"
	"go.etcd.io/etcd/server/v3/lease"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// This member answers a renewal only when a quorum read confirms it. etcdclient.ConfirmsRenewal has the reasons.

const (
	// readPace is the least time between two quorum reads. Each costs a round of heartbeats, so the
	// renewals of a fleet should share them.
	readPace = 40 * time.Millisecond
	// maxAhead bounds the renewals that a stream reads ahead. It is the size of a batch of Store.Renew.
	maxAhead = 256
	// leadCheck is how often Server.Renew looks whether this member still leads, while it waits.
	leadCheck = 250 * time.Millisecond
)

// A quorumRead is shared by the renewals that have arrived before it begins.
type quorumRead struct {
	done chan struct{} // closed when the other fields are set
	term uint64
	err  error
}

// quorumReads has the read that the renewals which arrive now will share.
type quorumReads struct {
	wanted chan struct{}

	mu   sync.Mutex
	next *quorumRead // it has not begun; nil if nobody wants one
}

// join returns a read that begins after this call.
func (q *quorumReads) join() *quorumRead {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next == nil {
		q.next = &quorumRead{done: make(chan struct{})}
		pause.Signal(q.wanted)
	}
	return q.next
}

func (q *quorumReads) take() *quorumRead {
	q.mu.Lock()
	defer q.mu.Unlock()
	r := q.next
	q.next = nil
	return r
}

// serveReads makes the reads that renewals want, until the server closes. A read does not wait for the one
// before. etcd queues reads by itself, and a second queue would double the wait of a busy cluster.
func (s *Server) serveReads() {
	var reading sync.WaitGroup
	defer reading.Wait()
	for {
		select {
		case <-s.reads.wanted:
		case <-s.ctx.Done():
			return
		}
		r := s.reads.take()
		reading.Go(func() { // etcd ends a read within its timeout for requests
			defer close(r.done)
			r.term, r.err = s.readQuorum(s.ctx)
		})
		if !s.Alone() {
			pause.Sleep(s.ctx, readPace)
		}
	}
}

// readQuorum returns this member's term after it has heard from a quorum. That is Raft's term. etcd's own is
// that of the last entry that it has applied, which stays too old if the member has caught up by a snapshot.
func (s *Server) readQuorum(ctx context.Context) (term uint64, err error) {
	server := s.etcd.Server
	// A lone leader has no successor: it would have to admit that one, and then vote for it.
	if s.Alone() && s.IsLeader() {
		return server.Term(), nil
	}
	for {
		if err = server.LinearizableReadNotify(ctx); !errors.Is(err, servererrors.ErrLeaderChanged) {
			break
		}
	}
	if term = s.raft.Status().GetTerm(); term == 0 && err == nil { // a stopped Raft has no status
		err = servererrors.ErrStopped
	}
	return term, err
}

// confirmRenewals is the interceptor of keep-alive streams.
func (s *Server) confirmRenewals(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
	if info.FullMethod != pb.Lease_LeaseKeepAlive_FullMethodName {
		return serve(server, stream)
	}
	select {
	case <-s.started:
	case <-stream.Context().Done():
		return status.FromContextError(stream.Context().Err()).Err()
	}
	if err := stream.SetHeader(metadata.Pairs(etcdclient.ConfirmedHeader, "1")); err != nil {
		return err
	}
	return serve(server, &confirmedStream{ServerStream: stream, server: s})
}

// A confirmedStream holds each answer back until it is confirmed. etcd calls RecvMsg and SendMsg in turns.
type confirmedStream struct {
	grpc.ServerStream
	server *Server
	read   *quorumRead   // of the renewal that etcd is serving
	ahead  chan *arrival // nil until readAhead runs
}

// An arrival is a renewal with its read, or the end of its stream.
type arrival struct {
	req  pb.LeaseKeepAliveRequest
	read *quorumRead
	err  error
}

func (c *confirmedStream) receive() *arrival {
	a := &arrival{}
	if a.err = c.ServerStream.RecvMsg(&a.req); a.err == nil {
		a.read = c.server.reads.join()
	}
	return a
}

// readAhead lets the renewals of a batch share one read. Like etcd's own reader, it ends after the handler
// has returned, since only that ends a wait for a message.
func (c *confirmedStream) readAhead() {
	for {
		a := c.receive()
		select {
		case c.ahead <- a:
		case <-c.Context().Done():
			return
		}
		if a.err != nil {
			return
		}
	}
}

func (c *confirmedStream) RecvMsg(message any) error {
	if c.ahead == nil && !c.server.Alone() { // a lone member's reads cost nothing
		c.ahead = make(chan *arrival, maxAhead)
		go c.readAhead()
	}
	var a *arrival
	if c.ahead == nil {
		a = c.receive()
	} else {
		select {
		case a = <-c.ahead:
		case <-c.Context().Done():
			return c.Context().Err()
		}
	}
	c.read = a.read
	proto.Merge(message.(proto.Message), &a.req)
	return a.err
}

func (c *confirmedStream) SendMsg(message any) error {
	ctx, res := c.Context(), message.(*pb.LeaseKeepAliveResponse)
	select {
	case <-c.read.done:
	case <-ctx.Done():
		return ctx.Err()
	case <-c.server.ctx.Done():
		return rpctypes.ErrGRPCStopped
	}
	if c.read.err != nil {
		return rpctypes.ErrGRPCTimeout
	}
	if !etcdclient.ConfirmsRenewal(c.read.term, res.Header.GetRaftTerm()) {
		ttl, err := c.server.etcd.Server.LeaseRenew(ctx, lease.LeaseID(res.ID))
		if err != nil && !errors.Is(err, lease.ErrLeaseNotFound) {
			return rpctypes.ErrGRPCLeaderChanged
		}
		res.TTL = max(ttl, 0)
	}
	return c.ServerStream.SendMsg(res)
}

// Renew is st.Renew without the connection, as long as this member leads and has no
// authentication.
func (s *Server) Renew(ctx context.Context, st *etcdclient.Store, id registry.LeaseID) error {
	if s.IsLeader() && !s.etcd.Server.AuthStore().IsAuthEnabled() && s.renewAsLeader(ctx, id) {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return st.Renew(ctx, id) // finds the new leader, or explains the failure
}

// renewAsLeader reports whether this member has renewed the lease, and a quorum has confirmed that.
func (s *Server) renewAsLeader(ctx context.Context, id registry.LeaseID) bool {
	term, read := s.etcd.Server.Term(), s.reads.join()
	// For an expired lease, etcd ignores ctx and waits for the revocation or its own stop.
	result := make(chan error, 1)
	go func() {
		_, err := s.etcd.Server.LeaseRenew(ctx, lease.LeaseID(id))
		result <- err
	}()
	select {
	case <-ctx.Done():
		return false
	case err := <-result:
		if err != nil {
			return false
		}
	}
	// A leader that is cut off steps down long before its read fails.
	for ctx.Err() == nil && s.ctx.Err() == nil && s.IsLeader() {
		select {
		case <-read.done:
			return read.err == nil && etcdclient.ConfirmsRenewal(read.term, term)
		case <-ctx.Done():
		case <-time.After(leadCheck):
		}
	}
	return false
}
