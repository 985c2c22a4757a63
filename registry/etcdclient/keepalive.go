package etcdclient

import (
	"context"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/registry"
)

// KeepAlive implements registry.Store, on the stream itself: the client's own
// keep-alive hides when the request behind an answer was sent.
//
// Unlike a call, it does not wait for the end of a doubt. A member that is only slow should get the
// renewal at once, and the stream ends when the Store turns to another.
func (s *Store) KeepAlive(ctx context.Context, id registry.LeaseID, hints ...registry.KeepAliveHints) (registry.KeepAliver, error) {
	s.conns.renews.Store(true)
	c, _, _ := s.conns.now()
	bound, cancel := bind(ctx, c.ctx)
	context.AfterFunc(bound, cancel) // ends with the stream's own context, or with the connection
	k := &keepAliver{conns: s.conns, conn: c, bound: bound, ctx: ctx, cancel: cancel, id: int64(id)}
	k.mayBeExpired = slices.ContainsFunc(hints, func(h registry.KeepAliveHints) bool { return h.MayBeExpired })
	defer k.expectAnswer()(false) // a login may hang
	// The stream waits for a connection, so that the renewal goes out as soon as etcd is back.
	var err error
	if k.stream, err = c.leases.LeaseKeepAlive(clientv3.WithRequireLeader(bound), grpc.WaitForReady(true)); err != nil {
		cancel()
		return nil, s.explain(err)
	}
	return k, nil
}

type keepAliver struct {
	conns  *conns
	conn   *conn
	ctx    context.Context    // of the caller
	bound  context.Context    // of the stream
	cancel context.CancelFunc // ends the stream
	stream pb.Lease_LeaseKeepAliveClient
	id     int64

	mayBeExpired bool // see registry.KeepAliveHints

	mu    sync.Mutex   // Recv sends too
	reads []quorumRead // one for each Send that Recv has not answered
}

func (k *keepAliver) Send() error {
	k.mu.Lock()
	k.reads = append(k.reads, k.conn.newQuorumRead(k.bound))
	k.mu.Unlock()
	if err := k.sendRenewal(); err != nil {
		return k.fail(err)
	}
	return nil
}

func (k *keepAliver) sendRenewal() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.stream.Send(&pb.LeaseKeepAliveRequest{ID: k.id})
}

// takeRead returns the read of the oldest Send, or nil.
func (k *keepAliver) takeRead() (read quorumRead) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.reads) > 0 {
		read, k.reads = k.reads[0], k.reads[1:]
	}
	return read
}

// recvConfirmed returns the first answer that a quorum stands behind.
func (k *keepAliver) recvConfirmed() (*pb.LeaseKeepAliveResponse, error) {
	var read quorumRead
	for {
		res, err := k.stream.Recv()
		if err != nil {
			return nil, err
		}
		if read == nil {
			read = k.takeRead()
		}
		if read == nil {
			return nil, errIncomplete // nobody has asked for this answer
		}
		if counts, err := k.conn.confirm(k.stream, res, read); counts || err != nil {
			return res, err
		}
		_ = k.sendRenewal() // Recv returns the cause
	}
}

func (k *keepAliver) Recv() (time.Duration, error) {
	// A follower waits 7 s for a renewal that it has passed to a frozen leader, even if there is a new
	// leader by then. The end of the stream makes the session renew again.
	stop := context.AfterFunc(k.conns.untilElection(), k.cancel)
	began, end := time.Now(), k.expectAnswer()
	res, err := k.recvConfirmed()
	end(err == nil)
	stop()
	if err != nil {
		return 0, k.fail(err)
	}
	k.conns.tell(connEvent{renewed: time.Since(began)})
	ttl := time.Duration(res.TTL) * time.Second
	k.conns.noteLease(began, ttl)
	return ttl, nil
}

// expectAnswer has the member questioned if it is late, and doubted if it stays so.
func (k *keepAliver) expectAnswer() (end func(answered bool)) {
	stop := k.conns.expectAnswer(renewalLateness)
	if k.mayBeExpired {
		return func(bool) { stop() }
	}
	endPending := k.conn.renewals.begin()
	return func(answered bool) {
		stop()
		endPending(answered)
	}
}

// fail has the member questioned, and holds err back during a doubt. The session would otherwise try
// the same member again and again, and be in a long pause when the Store has found a better one.
func (k *keepAliver) fail(err error) error {
	if k.ctx.Err() == nil {
		k.conns.tell(connEvent{late: true})
		k.conns.use(k.ctx)
	}
	if k.conns.closed() {
		return registry.ErrStoreClosed
	}
	return convert(err)
}

// pendingRenewals lets a question wait for the renewals on its connection. An answer to any one is enough,
// since it shows that the member serves renewals.
type pendingRenewals struct {
	mu    sync.Mutex
	count int           // of those that have begun since the last answer
	ended chan struct{} // nil if count is 0
}

func (p *pendingRenewals) begin() (end func(answered bool)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ended == nil {
		p.ended = make(chan struct{})
	}
	p.count++
	own := p.ended
	return func(answered bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if own == p.ended {
			p.count--
		}
		if over := answered || p.count == 0; over && p.ended != nil {
			close(p.ended)
			p.ended, p.count = nil, 0
		}
	}
}

func (p *pendingRenewals) await(ctx context.Context) error {
	p.mu.Lock()
	ended := p.ended
	p.mu.Unlock()
	if ended == nil {
		return nil
	}
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
