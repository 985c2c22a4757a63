package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// A follower passes the renewals of a stream to the leader one by one, and the leader answers each only
// when it has applied its pending writes. A crowd of writers thus cuts the renewals to a few dozen a
// second. The leader's own streams wait for no write, so Renew uses those whenever it can reach them.

const (
	// leaderSilence is how long a batch waits for the leader before it goes to the member in use. A
	// session of 6 s has time for both.
	leaderSilence = 2 * time.Second
	// The leader is looked for again this long after its connection has ended, or after a search without one.
	leaderLostPause, leaderSearchPause = 250 * time.Millisecond, 10 * time.Second
)

// renewAtLeader answers renewals on the connection to the leader, if there is one. It returns the unanswered ones.
func (s *Store) renewAtLeader(ctx context.Context, stream *renewStream, batch []renewal) (rest []renewal) {
	c := s.renewer.leader.Load()
	if c == nil {
		pause.Signal(s.renewer.leaderWanted)
		return batch
	}
	ctx, cancel := context.WithTimeout(ctx, leaderSilence)
	defer cancel()
	rest, err := stream.exchange(ctx, c, batch)
	if err != nil {
		s.options.Logger.Debug("etcd's leader has not renewed all leases; the member in use passes them on", "error", err)
	}
	if errors.Is(err, context.DeadlineExceeded) || transportFailed(err) {
		c.leave()
	}
	return rest
}

// followLeader keeps a connection to the leader from the first renewal on, until the Store closes.
func (s *Store) followLeader() {
	ctx := s.conns.ctx
	for {
		select {
		case <-s.renewer.leaderWanted:
		case <-ctx.Done():
			return
		}
		term := s.conns.untilElection()
		c, err := s.dialLeader(term)
		if err != nil {
			s.options.Logger.Debug("cannot reach etcd's leader; the member in use passes renewals on", "error", err)
		}
		if c == nil {
			pause.Sleep(term, leaderSearchPause)
			continue
		}
		s.renewer.leader.Store(c)
		select {
		case <-term.Done():
		case <-c.ctx.Done():
		}
		s.renewer.leader.Store(nil)
		c.close()
		pause.Sleep(term, leaderLostPause)
	}
}

// dialLeader returns a new connection to the leader, or nil if the member in use leads.
func (s *Store) dialLeader(ctx context.Context) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialLimit)
	defer cancel()
	current, _, _ := s.conns.now()
	status, err := current.status(ctx)
	if err != nil || leads(status) {
		return nil, err
	}
	cluster, err := current.listMembers(ctx)
	if err != nil {
		return nil, fmt.Errorf("list the members: %w", err)
	}
	i := slices.IndexFunc(cluster.members, func(m member) bool { return m.id == status.Leader })
	if i < 0 {
		return nil, errNoQuorum
	}
	c, _, err := s.findMember(ctx, cluster, cluster.members[i])
	return c, err
}
