package groupcoord

import (
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
)

// A client that gives a connection up cannot take back what it has sent, and TCP may deliver that
// after its commits on the next connection. Two rules keep such a commit from undoing them:
//
//   - This daemon knows the newest connection on which each client has committed here. An older
//     one moves no offset back. After a step back it moves none at all, since that would skip
//     the records which the client wants to read again.
//   - It does not know the connections to other daemons. So a connection does not move an offset
//     back that another daemon may have stored since it was opened, unless it has passed that offset.
//
// Either rule can hit a living client, such as the second of two processes with one client id.
// That client gets api.ErrOldConnection, and succeeds on its next connection.

// maxRemembered bounds each map of commitOrder, to about 4 MB. A full map is cleared, which makes
// the connections that are open count as old.
const maxRemembered = 100_000

// commitOrder applies these rules for both stores. Its keys are hashes, so that long names take
// no memory.
type commitOrder struct {
	seed  maphash.Seed
	began time.Time

	mu        sync.Mutex
	clients   map[uint64]clientConnections // by group and client
	forgotten time.Duration                // when clients was last cleared
	passed    map[uint64]struct{}          // of foreignOffset
}

// clientConnections names connections by when they were opened, counted from commitOrder.began.
type clientConnections struct {
	newest  time.Duration
	rewound time.Duration // the newest that has moved an offset back
}

const noConnection = time.Duration(math.MinInt64)

func newCommitOrder() *commitOrder {
	return &commitOrder{seed: maphash.MakeSeed(), began: time.Now(), forgotten: noConnection,
		clients: map[uint64]clientConnections{}, passed: map[uint64]struct{}{}}
}

// client returns the key of a client and what is known of it. The caller holds o.mu.
func (o *commitOrder) client(group string, s *api.Sender) (uint64, clientConnections) {
	key := maphash.Comparable(o.seed, [2]string{group, s.Client})
	c, known := o.clients[key]
	if !known {
		c = clientConnections{newest: o.forgotten, rewound: noConnection}
	}
	return key, c
}

// isOld reports whether a client has committed on a newer connection.
func (o *commitOrder) isOld(group string, s *api.Sender) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	_, c := o.client(group, s)
	return s.Connected.Sub(o.began) < c.newest
}

// admit applies the first rule to a commit, and notes it. back says that it moves an offset back.
func (o *commitOrder) admit(group string, s *api.Sender, back bool) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	key, was := o.client(group, s)
	opened := s.Connected.Sub(o.began)
	if opened < was.rewound || back && opened < was.newest {
		return false
	}
	c := clientConnections{newest: max(was.newest, opened), rewound: was.rewound}
	if back {
		c.rewound = opened
	}
	if c == was {
		return true
	}
	if len(o.clients) >= maxRemembered {
		clear(o.clients)
		o.forgotten = time.Since(o.began)
	}
	o.clients[key] = c
	return true
}

// foreignOffset is an offset that another daemon may have stored after a connection was opened.
type foreignOffset struct {
	group, topic string
	partition    int32
	stored       int64 // tells this write from later ones of other daemons
	connected    int64
}

// admitOver applies the second rule to a commit that would replace the offset from with to.
func (o *commitOrder) admitOver(f foreignOffset, from, to int64) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	key := maphash.Comparable(o.seed, f)
	_, passed := o.passed[key]
	if to > from && !passed {
		if len(o.passed) >= maxRemembered {
			clear(o.passed)
		}
		o.passed[key] = struct{}{}
	}
	return to >= from || passed
}

// errOldOrigin is api.ErrOldConnection for the client of a forwarding daemon. It has a code of its
// own, since that daemon would repeat the commit in vain after the other.
var errOldOrigin = fmt.Errorf("%w: the origin may have committed on a newer connection", kerr.StaleMemberEpoch)

// forwardedError returns the error for a client whose commit has got err from the coordinator.
func forwardedError(err error) error {
	if errors.Is(err, kerr.StaleMemberEpoch) {
		return api.ErrOldConnection
	}
	return err
}

// senderOf returns nil if commits are the daemon's own.
func senderOf(commits []api.OffsetCommit) *api.Sender {
	if len(commits) == 0 {
		return nil
	}
	return commits[0].Sender
}

// checkOrder refuses a commit to the topic that may have been overtaken. It refuses all partitions,
// because some clients look only at the first, or stop if only some have an error.
func (c *topicCommit) checkOrder(t *shard) error {
	switch s := senderOf(c.req.Commits); {
	case s == nil:
	case !c.inOrder(t, s):
		return api.ErrOldConnection
	case s.Origin != nil && !c.inOrder(t, s.Origin):
		return errOldOrigin
	}
	return nil
}

func (c *topicCommit) inOrder(t *shard, s *api.Sender) bool {
	group, back := c.req.Group, false
	predatesLead := s.Connected.Before(t.taken)
	for i := range c.table.Partitions {
		p := &c.table.Partitions[i]
		from, replaces := t.Replaces(&c.table, p)
		if !replaces || p.Expects { // a compare-and-swap names what it replaces
			continue
		}
		if predatesLead && !c.m.order.admitOver(foreignOffset{group, p.Topic, p.Partition, t.taken.UnixNano(), s.Connected.UnixNano()}, from, p.Offset) {
			return false
		}
		back = back || p.Offset < from
	}
	// Fences order the commits that one daemon gets, whichever connections they take.
	return c.req.Fenced || c.m.order.admit(group, s, back)
}

// hasPeers reports whether this daemon has ever seen another one.
func (m *Manager) hasPeers() bool {
	if !m.sawPeers.Load() && len(m.opts.Cluster.Snapshot().Brokers) > 1 {
		m.sawPeers.Store(true)
	}
	return m.sawPeers.Load()
}
