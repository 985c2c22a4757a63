package etcdclient

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// An external etcd answers a renewal without a quorum. The client then
// makes the read that confirms the answer. ConfirmsRenewal has the reasons.

// A quorumRead makes its request once, when it is first called.
type quorumRead func() (*answer, error)

// newQuorumRead returns the read for renewals that are being sent. If the member is likely to need it,
// the read begins at once, so that a slow member delays a renewal once and not twice.
func (c *conn) newQuorumRead(ctx context.Context) quorumRead {
	read := sync.OnceValues(func() (*answer, error) { return c.readQuorum(ctx) })
	if c.unconfirmed.Load() {
		go read() // ends with ctx
	}
	return read
}

// confirm reports whether an answer on the stream counts. If it does not, the lease has to be renewed again.
func (c *conn) confirm(stream pb.Lease_LeaseKeepAliveClient, res *pb.LeaseKeepAliveResponse, read quorumRead) (bool, error) {
	// Only the stream can tell, because the connection may have led to another member before.
	header, err := stream.Header()
	confirmed := err == nil && len(header[ConfirmedHeader]) > 0
	c.unconfirmed.Store(!confirmed)
	if confirmed {
		return true, nil
	}
	a, err := read()
	if err != nil {
		return false, err
	}
	if res.Header.GetClusterId() != a.cluster {
		return false, errOtherCluster
	}
	return ConfirmsRenewal(a.term, res.Header.GetRaftTerm()), nil
}
