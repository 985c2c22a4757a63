package etcdclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/muster-io/muster/registry"
)

// Quorum asks each member of etcd how far it is, which takes 3 s if one is silent. It fails
// without a leader. Some versions of etcd answer only the root role; the error is then [registry.ErrPermission].
func (s *Store) Quorum(ctx context.Context) (q registry.Quorum, err error) {
	err = s.call(ctx, again, func(ctx context.Context, c *conn) (err error) {
		q, err = s.quorum(ctx, c)
		return err
	})
	if err != nil {
		return registry.Quorum{}, fmt.Errorf("ask etcd for its quorum: %w", err)
	}
	return q, nil
}

func (s *Store) quorum(ctx context.Context, c *conn) (registry.Quorum, error) {
	list, err := c.client.MemberList(ctx)
	if err != nil {
		return registry.Quorum{}, err
	}
	// The list needs a quorum, so this member now knows the leader, and all that was committed before.
	own, err := c.status(ctx)
	if err != nil {
		return registry.Quorum{}, err
	}
	members := slices.SortedFunc(slices.Values(list.Members), func(a, b *pb.Member) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	q := registry.Quorum{Members: make([]registry.QuorumMember, len(members)), Term: own.RaftTerm, At: time.Now(),
		Leader: slices.IndexFunc(members, func(m *pb.Member) bool { return m.ID == own.Leader })}
	if q.Leader < 0 {
		return registry.Quorum{}, errors.New("it is electing a leader")
	}
	var asked sync.WaitGroup
	for i, m := range members {
		q.Members[i] = registry.QuorumMember{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, Learner: m.IsLearner, Committed: int64(own.RaftIndex)}
		if m.ID != own.Leader && m.ID != own.Header.GetMemberId() {
			asked.Go(func() { q.Members[i].Committed = min(s.committed(ctx, c, m), int64(own.RaftIndex)) })
		}
	}
	asked.Wait()
	return q, nil
}

// committed returns the commit index of a member other than that of c, or -1.
func (s *Store) committed(ctx context.Context, c *conn, m *pb.Member) int64 {
	ctx, cancel := context.WithTimeout(ctx, localLimit)
	defer cancel()
	for _, endpoint := range m.ClientURLs {
		if !trusted([]string{c.endpoint}, endpoint) {
			continue
		}
		other, err := s.conns.dial(ctx, endpoint, nil)
		if err != nil {
			continue
		}
		status, err := other.status(ctx)
		other.close()
		if err == nil && status.Header.GetMemberId() == m.ID { // a loopback address may lead to another
			return int64(status.RaftIndex)
		}
	}
	return -1
}
