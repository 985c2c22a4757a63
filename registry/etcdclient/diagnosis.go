package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/connectivity"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// A call to etcd ends in the same timeout whether the port refuses connections, TLS fails, the member
// has no leader, or it is only slow. Each needs another remedy. This file finds out which it is.
//
// No message advises muster recover. A member without a leader cannot tell whether the others are lost
// or work on without it, and a recovery would then split the cluster.

const (
	// A member is examined when a question to it has had no answer for examineAfter, and then ever
	// more seldom. The many members of groups wait longer, since they only log the result.
	examineAfter       = time.Second
	examineMemberAfter = 4 * time.Second
	// recallLimit bounds the call that only fetches why gRPC has no connection.
	recallLimit = 100 * time.Millisecond

	adviseSlow   = "check the processors and the disks of its members, and the network to them"
	adviseQuorum = "start the members that are down, or see why they do not reach each other"
)

var errNoQuorum = matching{errors.New("it answers, but most members of its cluster do not answer it: " + adviseQuorum), registry.ErrNoLeader}

var errLearner = errors.New("it is a learner, which serves no clients until it is promoted: use the address of a voting member, or take the learner out of the load balancer")

var errSlow = matching{errors.New("it answers, but too slowly: " + adviseSlow), registry.ErrSlow}

// examine returns errNoQuorum if the member has no leader, the failure of the connection to it, or
// nil if it knows nothing to be wrong. A member answers this without asking the others.
func (c *conn) examine(ctx context.Context) error {
	// Unlike the client's own calls, this one does not wait for a connection.
	_, err := pb.NewMaintenanceClient(c.client.ActiveConnection()).Status(clientv3.WithRequireLeader(ctx), &pb.StatusRequest{})
	switch {
	case errors.Is(rpctypes.Error(err), rpctypes.ErrNoLeader):
		return errNoQuorum
	case transportFailed(err) && !greetedLate(err):
		return err
	}
	return nil
}

// greetedLate reports whether a member has taken a connection, and gRPC has given up waiting for its
// first bytes. The kernel takes connections for a process that is busy or stands still.
func greetedLate(err error) bool {
	return failedAfterDial(err) && mentions(err.Error(), net.ErrClosed, context.DeadlineExceeded, os.ErrDeadlineExceeded)
}

// askAndExamine is ask. If the answer takes longer than first, it passes the results of examine to found.
// Unless greeted is nil, it first greets the member, and passes its id on.
func (c *conn) askAndExamine(ctx context.Context, first time.Duration, found func(error), greeted func(member uint64)) (*answer, error) {
	var examining sync.WaitGroup
	defer examining.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	examining.Go(func() {
		for wait := first; pause.Sleep(ctx, wait); wait *= 2 {
			if c.client.ActiveConnection().GetState() == connectivity.Connecting {
				continue // the request would only queue behind the question
			}
			err := c.examine(ctx)
			if transportFailed(err) {
				probed, secrets := probeAt(c.endpoint, c.address, c.secrets)
				if wrong := tlsMismatch(ctx, probed, secrets, err); wrong != nil {
					err = wrong
				}
			}
			if ctx.Err() == nil {
				found(err)
			}
		}
	})
	if greeted != nil {
		member, err := c.greet(ctx)
		if err != nil {
			return nil, err
		}
		greeted(member)
	}
	return c.ask(ctx)
}

// findings has what examine has found of each member, since one last said that it can serve.
type findings struct {
	mu         sync.Mutex
	byEndpoint map[string]error
}

func (f *findings) set(endpoint string, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byEndpoint == nil {
		f.byEndpoint = map[string]error{}
	}
	f.byEndpoint[endpoint] = err
}

func (f *findings) clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.byEndpoint)
}

func (f *findings) all() map[string]error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.byEndpoint)
}

// explainLate words the error of a call that has timed out.
func (m *conns) explainLate(err error) error {
	c, _, _ := m.now()
	found := m.findings.all()
	own, examined := found[c.endpoint]
	hasLeader := examined && own == nil // another member may merely be cut off
	if state := c.client.ActiveConnection().GetState(); state == connectivity.Ready {
		own = nil
	} else if own == nil && state == connectivity.TransientFailure { // a lone member is seldom asked
		ctx, cancel := context.WithTimeout(m.ctx, recallLimit)
		defer cancel()
		own = c.examine(ctx)
	}
	var members []string
	leaderless := false
	for _, endpoint := range slices.Sorted(maps.Keys(found)) {
		if found[endpoint] == errNoQuorum {
			members, leaderless = append(members, endpoint+": no leader"), true
		} else if found[endpoint] != nil {
			members = append(members, endpoint+": "+reason(found[endpoint]))
		}
	}
	switch {
	case leaderless && !hasLeader:
		return matching{fmt.Errorf("%w (%s): %w", ErrNoQuorum, strings.Join(members, "; "), err), registry.ErrNoLeader}
	case own != nil && own != errNoQuorum:
		err = matching{c.unreachable(own), err}
	default:
		err = slowError(err)
	}
	if m.doubt() != "" {
		return matching{err, ErrNoQuorum}
	}
	return err
}

func slowError(err error) error {
	return matching{fmt.Errorf("no answer from etcd in time: %w; it is slow or cut off: %s", err, adviseSlow), registry.ErrSlow}
}

// unreachable words the failure of a connection that has worked before.
func (c *conn) unreachable(err error) error {
	why := reason(err)
	if mentions(why, syscall.ECONNREFUSED) {
		why = "connection refused: start the daemon or etcd member at that address"
	}
	return fmt.Errorf("%w at %s: %s", registry.ErrUnreachable, c.endpoint, why)
}
