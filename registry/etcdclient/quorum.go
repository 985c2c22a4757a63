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
	clientv3 "go.etcd.io/etcd/client/v3"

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
	committed := s.askCommitted(ctx, c, list, own)
	for i, m := range members {
		q.Members[i] = registry.QuorumMember{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs, Learner: m.IsLearner, Committed: -1}
		if index, answered := committed[m.ID]; answered {
			q.Members[i].Committed = int64(min(index, own.RaftIndex))
		}
	}
	return q, nil
}

// askCommitted returns the commit index of each member that answers. It tries the given endpoints too,
// because an advertised address may lead nowhere from here, or to another member.
func (s *Store) askCommitted(ctx context.Context, c *conn, list *clientv3.MemberListResponse, own *pb.StatusResponse) map[uint64]uint64 {
	ctx, cancel := context.WithTimeout(ctx, localLimit)
	defer cancel()
	committed := map[uint64]uint64{own.Leader: own.RaftIndex, own.Header.GetMemberId(): own.RaftIndex}
	var endpoints []string
	given := slices.Clone(s.options.Endpoints)
	for _, m := range list.Members {
		given = slices.DeleteFunc(given, func(e string) bool { return e == c.endpoint || slices.Contains(m.ClientURLs, e) })
		if _, known := committed[m.ID]; !known {
			endpoints = append(endpoints, m.ClientURLs...)
		}
	}
	if len(endpoints) == 0 {
		return committed
	}
	var mu sync.Mutex
	var asked sync.WaitGroup
	for _, endpoint := range slices.Concat(endpoints, given) {
		if !trusted([]string{c.endpoint}, endpoint) {
			continue
		}
		asked.Go(func() {
			other, err := s.conns.dial(ctx, endpoint, nil)
			if err != nil {
				return
			}
			defer other.close()
			status, err := other.status(ctx)
			if err != nil || status.Header.GetClusterId() != own.Header.GetClusterId() {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if _, known := committed[status.Header.GetMemberId()]; !known {
				committed[status.Header.GetMemberId()] = status.RaftIndex
			}
			if len(committed) == len(list.Members) {
				cancel()
			}
		})
	}
	asked.Wait()
	return committed
}
