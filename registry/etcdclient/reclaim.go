package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// Reclaimed is what [Store.Reclaim] did to one member.
type Reclaimed struct {
	Endpoint      string
	Before, After int64 // the size of its database file, in bytes
	Quota         int64 // as in [Health]
}

// Reclaim makes room in etcd. It drops the history of all keys, including those outside
// the registry, defragments the members in turn, and disarms the alarm NOSPACE. The user
// needs the root role.
//
// A member serves no requests while it is defragmented, and only the leader renews leases.
// So the followers come first, and the leader after it has handed over. If etcd has only
// one member, sessions may end; Reclaim then logs a warning first.
//
// A member that fails does not stop the others: Reclaim returns the members done along
// with the error. If live keys fill the quota, the alarm stays and the error matches
// [ErrNoSpace].
func (s *Store) Reclaim(ctx context.Context) ([]Reclaimed, error) {
	var cluster *answer
	var header *pb.ResponseHeader
	var status *pb.StatusResponse
	err := s.call(ctx, again, func(ctx context.Context, c *conn) (err error) {
		if cluster, err = c.listMembers(ctx); err == nil {
			header, err = c.header(ctx)
		}
		if err == nil {
			status, err = c.status(ctx)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list etcd's members: %w", err)
	}
	if len(cluster.members) == 1 {
		s.options.Logger.Warn("etcd has one member, which answers nobody while it rewrites its live keys: commits wait, and if that outlasts "+
			"the session timeout, all sessions end, and consumers and workers stop until it is done", "at_most_mib", status.DbSizeInUse>>20+1)
	}
	var done []Reclaimed
	var failures []error
	for _, m := range leaderLast(cluster.members, status.Leader) {
		r, err := s.reclaimMember(ctx, cluster, m, header.Revision)
		if err == nil {
			done = append(done, r)
			continue
		}
		if s.conns.closed() {
			return done, registry.ErrStoreClosed
		}
		failures = append(failures, fmt.Errorf("compact etcd member %x: %w", m.id, convert(err)))
		if denied(err) || ctx.Err() != nil {
			return done, errors.Join(failures...)
		}
	}
	if slices.ContainsFunc(done, func(r Reclaimed) bool { return r.Quota > 0 && r.After >= r.Quota }) {
		failures = append(failures, matching{errLiveKeys, ErrNoSpace})
	} else if len(done) > 0 {
		if err := s.call(ctx, again, disarmNoSpace); err != nil {
			failures = append(failures, fmt.Errorf("disarm the alarm NOSPACE: %w", err))
		}
	}
	return done, errors.Join(failures...)
}

var errLiveKeys = errors.New("etcd is still full without its history: remove what is not needed " +
	"(muster groups delete, muster topics delete, muster registry delete), then run muster registry compact again")

func leaderLast(members []member, leader uint64) []member {
	i := slices.IndexFunc(members, func(m member) bool { return m.id == leader })
	return slices.Concat(members[i+1:], members[:i+1])
}

// reclaimMember uses a connection of its own, because the Store leaves a member that
// is silent, as this one is while it is defragmented.
func (s *Store) reclaimMember(ctx context.Context, cluster *answer, m member, revision int64) (Reclaimed, error) {
	c, before, err := s.findMember(ctx, cluster, m)
	if err != nil {
		return Reclaimed{}, err
	}
	defer c.close()
	// The first request compacts all members. The later ones fail, but only after their
	// member has finished, which the defragmentation has to wait for.
	_, err = c.client.Compact(ctx, revision, clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return Reclaimed{}, err
	}
	// Any member may lead by now, so each is asked.
	if err := s.makeFollower(ctx, cluster, c); err != nil {
		return Reclaimed{}, err
	}
	if err := c.defragment(ctx); err != nil {
		return Reclaimed{}, err
	}
	after, err := c.status(ctx)
	if err != nil {
		return Reclaimed{}, err
	}
	// The clients of the next member turn to this one, and it may have to lead.
	_ = c.awaitCaughtUp(ctx, catchUpLimit) // its own work is done in any case
	return Reclaimed{Endpoint: c.endpoint, Before: before.DbSize, After: after.DbSize, Quota: after.DbSizeQuota}, nil
}

// defragment also keeps adding entries to raft's log. Without those, the member of an idle cluster would go on
// telling its clients that it can serve, while their renewals wait for its database. With an entry that it
// cannot apply it falls silent, and clients of every release turn to another.
func (c *conn) defragment(ctx context.Context) error {
	var nudging sync.WaitGroup
	defer nudging.Wait()
	running, done := context.WithCancel(ctx)
	defer done()
	maintenance := pb.NewMaintenanceClient(c.client.ActiveConnection())
	nudging.Go(func() {
		for pause.Sleep(running, nudgeEvery) {
			// The list of alarms takes an entry, changes nothing, and is allowed when etcd is full.
			limited, cancel := context.WithTimeout(running, time.Second)
			_, _ = maintenance.Alarm(limited, &pb.AlarmRequest{Action: pb.AlarmRequest_GET}) // no answer is the aim
			cancel()
		}
	})
	_, err := maintenance.Defragment(ctx, &pb.DefragmentRequest{})
	return clientv3.ContextError(ctx, err)
}

const (
	nudgeEvery = 50 * time.Millisecond
	// catchUpLimit is the time for a member to apply what was written while it was defragmented.
	catchUpLimit = time.Minute
	// handOverLimit bounds one attempt to hand over, for which etcd itself waits without end.
	handOverLimit = 10 * time.Second
)

// awaitCaughtUp waits until the member has applied all that its cluster has committed.
func (c *conn) awaitCaughtUp(ctx context.Context, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		_, err := c.listMembers(ctx)
		if err == nil || !pause.Sleep(ctx, electionPoll) {
			return err
		}
	}
}

// makeFollower returns when the member at c does not lead, or is the only one.
func (s *Store) makeFollower(ctx context.Context, cluster *answer, c *conn) error {
	status, err := c.status(ctx)
	if err != nil || !leads(status) || len(cluster.members) == 1 {
		return err
	}
	var failure error
	for _, successor := range s.successors(ctx, cluster, status.Leader) {
		limited, cancel := context.WithTimeout(ctx, handOverLimit)
		_, failure = pb.NewMaintenanceClient(c.client.ActiveConnection()).MoveLeader(limited, &pb.MoveLeaderRequest{TargetID: successor})
		cancel()
		if denied(failure) {
			return failure
		}
		if err := c.awaitCaughtUp(ctx, catchUpLimit); err != nil { // which shows that some leader serves
			return err
		}
		if status, err = c.status(ctx); err != nil || !leads(status) {
			return err
		}
	}
	return errors.Join(errors.New("it leads, and no other member takes over, so defragmenting it would end all sessions: "+
		"see muster cluster members, then compact again"), failure)
}

func leads(status *pb.StatusResponse) bool { return status.Leader == status.Header.GetMemberId() }

// successors returns the other members, first those that can serve at once. The rest may be down or
// busy with another defragmentation, but they may also be out of reach only from here.
func (s *Store) successors(ctx context.Context, cluster *answer, leader uint64) []uint64 {
	var fit, unknown []uint64
	for _, m := range cluster.members {
		if m.id == leader {
			continue
		}
		c, _, err := s.findMember(ctx, cluster, m)
		if err == nil {
			err = c.awaitCaughtUp(ctx, s.options.DialTimeout)
			c.close()
		}
		if err == nil {
			fit = append(fit, m.id)
		} else {
			unknown = append(unknown, m.id)
		}
	}
	return append(fit, unknown...)
}

// findMember connects to m. It checks who answers: from here, the address that m
// advertises may lead nowhere or to another cluster.
func (s *Store) findMember(ctx context.Context, cluster *answer, m member) (*conn, *pb.StatusResponse, error) {
	endpoints := slices.Concat(m.endpoints, s.options.Endpoints)
	if m.id == cluster.member {
		endpoints = slices.Insert(endpoints, 0, cluster.endpoint)
	}
	for i, e := range endpoints {
		if slices.Contains(endpoints[:i], e) || !trusted(s.options.Endpoints, e) {
			continue
		}
		c, status, err := s.dialStatus(ctx, e)
		if err == nil {
			if status.Header.GetClusterId() == cluster.cluster && status.Header.GetMemberId() == m.id {
				return c, status, nil
			}
			c.close()
		} else if denied(err) || ctx.Err() != nil {
			return nil, nil, err
		}
	}
	return nil, nil, fmt.Errorf("it does not answer at %v: start it or add its address to --etcd-endpoints, then compact again", m.endpoints)
}

func (s *Store) dialStatus(ctx context.Context, endpoint string) (*conn, *pb.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, s.options.DialTimeout)
	defer cancel()
	c, _, err := s.options.connect(ctx, endpoint, s.secrets.Load(), attempt{func() {}, func() {}, func() {}})
	if err != nil {
		return nil, nil, err
	}
	status, err := c.status(ctx)
	if err == nil {
		err = c.checkMember(ctx)
	}
	if err != nil {
		c.close()
		return nil, nil, err
	}
	return c, status, nil
}

// disarmNoSpace leaves other alarms raised.
func disarmNoSpace(ctx context.Context, c *conn) error {
	res, err := c.client.AlarmList(ctx)
	if err != nil {
		return err
	}
	for _, a := range res.Alarms {
		if a.Alarm != pb.AlarmType_NOSPACE {
			continue
		}
		if _, err := c.client.AlarmDisarm(ctx, (*clientv3.AlarmMember)(a)); err != nil {
			return err
		}
	}
	return nil
}
