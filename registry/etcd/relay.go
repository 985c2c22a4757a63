package etcd

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/registry"
)

// A follower of etcd passes each renewal to the leader in an HTTP request, which occupies a connection until
// the leader has applied its pending writes. So when a crowd slows the leader, the renewals of the running
// members cost a handshake each, and slow it further. A relay passes them on in a few shared streams instead.

// relayMargin is how long a lease must still last for its renewal to be relayed. That leaves time for
// etcd's own way after a relay has failed, and keeps expired leases out, which would block a shared stream.
const relayMargin = 3 * time.Second

// RelayRenewals makes this member, while it is a follower, renew its clients' leases through st. If that
// fails, etcd renews them in its own way.
func (s *Server) RelayRenewals(st *Store) { s.relay.Store(st) }

func (s *Server) interceptRenewals(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, serve grpc.StreamHandler) error {
	if info.FullMethod == pb.Lease_LeaseKeepAlive_FullMethodName {
		stream = &relayedStream{ServerStream: stream, server: s}
	}
	return serve(server, stream)
}

// A relayedStream is a client's stream of renewals. etcd receives and answers those in turn, on one goroutine.
type relayedStream struct {
	grpc.ServerStream
	server *Server

	received time.Time // of the latest request
	// The latest answer has renewed this lease for ttl seconds, so it lasts at least until expires.
	lease, ttl int64
	expires    time.Time
}

// RecvMsg returns the next renewal that etcd has to answer.
func (r *relayedStream) RecvMsg(message any) error {
	for {
		if err := r.ServerStream.RecvMsg(message); err != nil {
			return err
		}
		r.received = time.Now()
		req, _ := message.(*pb.LeaseKeepAliveRequest)
		res := r.relay(req.GetID())
		if res == nil {
			return nil
		}
		if err := r.SendMsg(res); err != nil {
			return err
		}
	}
}

func (r *relayedStream) SendMsg(message any) error {
	res, _ := message.(*pb.LeaseKeepAliveResponse)
	r.lease, r.ttl = res.GetID(), res.GetTTL()
	r.expires = r.received.Add(time.Duration(r.ttl) * time.Second)
	return r.ServerStream.SendMsg(message)
}

// relay returns nil unless it has renewed the lease.
func (r *relayedStream) relay(lease int64) *pb.LeaseKeepAliveResponse {
	st := r.server.relay.Load()
	if st == nil || lease != r.lease || r.expires.Sub(r.received) < relayMargin {
		return nil
	}
	// A member without a leader must not answer, or its clients would stay with watches that get no events.
	// With authentication, etcd checks the caller's rights to the lease's keys.
	member := r.server.etcd.Server
	if member.Leader() == 0 || r.server.IsLeader() || member.AuthStore().IsAuthEnabled() {
		return nil
	}
	// As in etcd, the header precedes the renewal, so that its revision is not beyond that of a revocation.
	header := &pb.ResponseHeader{ClusterId: uint64(member.Cluster().ID()), MemberId: uint64(member.MemberID()),
		Revision: member.KV().Rev(), RaftTerm: member.Term()}
	if st.RenewAtLeader(r.Context(), registry.LeaseID(lease)) != nil {
		return nil
	}
	return &pb.LeaseKeepAliveResponse{Header: header, ID: lease, TTL: r.ttl}
}
