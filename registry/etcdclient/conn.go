package etcdclient

import (
	"context"
	"crypto/tls"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/connectivity"
)

// conn is the connection to one member. What runs on it ends when the Store turns to
// another.
type conn struct {
	endpoint    string
	address     string // from Options.Addresses; usually empty
	client      *clientv3.Client
	leases      pb.LeaseClient
	login       *login
	distance    distance
	reached     context.Context // ends when the member's host has first taken the connection
	reach       context.CancelFunc
	secrets     *tls.Config   // nil without TLS files
	isMember    atomic.Bool   // checkMember has passed
	greeted     atomic.Int64  // the revision that checkMember has seen
	raftTerm    atomic.Uint64 // in the answer to the latest question
	noQueue     atomic.Bool   // the member has no queue for joins
	renewals    pendingRenewals
	unconfirmed atomic.Bool     // the latest renewal needed a quorum read of ours
	ctx         context.Context // for streams: ends when the Store turns away
	leave       context.CancelFunc
	calls       context.Context // for calls: ends soon after that
	endCalls    context.CancelFunc
	term        context.Context // likewise, and soon after the member has a new leader
	endTerm     context.CancelFunc
}

func (c *conn) newTerm() { c.term, c.endTerm = context.WithCancel(c.calls) }

// closeLimit is how long the etcd client may take to close. It waits for its streams,
// and has been seen to wait without end for a watch that ended together with one.
const closeLimit = 2 * time.Second

// close lets the connection go, at the latest after closeLimit: what the client then
// still waits for is a goroutine or two of its own, without a connection.
func (c *conn) close() {
	c.leave()
	c.endCalls()
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		c.client.Close()
	}()
	late := time.NewTimer(closeLimit)
	defer late.Stop()
	select {
	case <-closed:
	case <-late.C:
		c.client.ActiveConnection().Close()
	}
}

// bind ends a context also with another one.
func bind(ctx, with context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(with, cancel)
	return ctx, func() { stop(); cancel() }
}

func (c *conn) down() bool { return c.client.ActiveConnection().GetState() != connectivity.Ready }

// awaitConnected waits until gRPC has connected or failed to. Before that, down cannot tell a
// new connection from a lost one.
func (c *conn) awaitConnected(ctx context.Context) {
	cc := c.client.ActiveConnection()
	for s := cc.GetState(); s == connectivity.Idle || s == connectivity.Connecting; s = cc.GetState() {
		cc.Connect()
		if !cc.WaitForStateChange(ctx, s) {
			return
		}
	}
}

// ask puts the question whether the member can serve: to name the members of the
// cluster it must hear from its leader, and the leader from its quorum.
//
// That needs no database, but a renewal does, so a member that is being defragmented answers only the question.
// A pending renewal therefore counts as a part of the question, which costs no request.
func (c *conn) ask(ctx context.Context) (*answer, error) {
	ctx, cancel := bind(ctx, c.ctx)
	defer cancel()
	if err := c.checkMember(ctx); err != nil {
		return nil, err
	}
	c.awaitConnected(ctx) // gRPC serves calls a moment before it reports that it is ready
	began := time.Now()
	a, err := c.readQuorum(ctx)
	if err != nil {
		return nil, err
	}
	// After an election the renewal may be waiting for the former leader, until this answer ends it.
	elected := c.raftTerm.Swap(a.term) != a.term
	// A slow cluster explains a late renewal. The others would seem quicker, since they have none to answer.
	slow := time.Since(began) > prompt
	if elected || slow {
		return a, nil
	}
	return a, c.renewals.await(ctx)
}

// readQuorum returns what the member knows after it has heard from a quorum. Every user may ask that.
func (c *conn) readQuorum(ctx context.Context) (*answer, error) {
	a, err := c.listMembers(ctx)
	if !denied(err) {
		return a, err
	}
	// etcd 3.5.28 and 3.6.9 name their members only to the root role. They check that
	// after hearing from the quorum, so the refusal shows that this member can serve.
	h, err := c.header(ctx)
	if err != nil {
		return nil, err
	}
	return &answer{endpoint: c.endpoint, cluster: h.ClusterId, member: h.MemberId, term: h.RaftTerm, unlisted: true}, nil
}

func (c *conn) listMembers(ctx context.Context) (*answer, error) {
	res, err := c.client.MemberList(ctx)
	if err != nil {
		return nil, err
	}
	if res.Header == nil {
		return nil, errIncomplete
	}
	return c.answerOf((*pb.MemberListResponse)(res)), nil
}

func (c *conn) answerOf(res *pb.MemberListResponse) *answer {
	a := &answer{endpoint: c.endpoint, cluster: res.Header.ClusterId, member: res.Header.MemberId, term: res.Header.RaftTerm}
	for _, m := range res.Members {
		if m.Name != "" && !m.IsLearner { // without a name it has not started yet
			a.members = append(a.members, member{id: m.ID, endpoints: m.ClientURLs})
		} else {
			a.learners++
		}
	}
	return a
}
