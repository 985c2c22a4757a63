package zookeeper

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/muster-io/muster/broker/internal/peerclosed"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

// A session is a lease, as one connection holds it.
type session struct {
	id     registry.LeaseID
	socket net.Conn
	// fence is the revision at which the connection wrote the session's record. A later
	// connection writes it again, which stops the writes of this one.
	fence int64
	// began is the revision at which the session's first connection wrote that record.
	began int64
	// claimed has the owner keys that the client believes it has. The replica's lock guards it.
	claimed    map[string]bool
	timeout    time.Duration
	identities identities
	client     access.Client
	rights     *access.Authorizer
	unread     map[uint32]bool // see noteUnread; the replica's lock guards it

	// These serve the history. The replica's lock guards them.
	entries     uint64
	topicChange trigger // the latest that the client has watched, until latestCause has looked at it
	topicCause  trigger // the latest of those that may concern it
}

func (s *session) guard(root registry.Root) registry.Cond {
	return registry.ModifiedAt(keys.ZooKeeperSession(root, s.id), s.fence)
}

// ttl exceeds the timeout by at least half a second, and is whole seconds for etcd. Packets
// within that margin after a renewal need no renewal of their own.
func (s *session) ttl() time.Duration { return (s.timeout + time.Second).Round(time.Second) }

// sessionTimeout returns the timeout that a client gets when it asks for one.
func sessionTimeout(asked time.Duration) time.Duration {
	return min(max(asked, minSessionTimeout), maxSessionTimeout)
}

const minRenewRetry, maxRenewRetry = 100 * time.Millisecond, 500 * time.Millisecond

// renewalTransit is the time that a renewal is given to reach etcd's leader.
const renewalTransit = time.Second

func hashPassword(password []byte) string { return fmt.Sprintf("%x", sha256.Sum256(password)) }

// attach gives the connection its session, and turns h into the response.
func (c *conn) attach(ctx context.Context, h *handshake) error {
	r := c.replica
	if h.session != 0 {
		if err := c.resume(ctx, h); err != nil {
			return err
		}
	}
	if h.lastZxid > r.revision() {
		if err := r.catchUp(ctx); err != nil {
			return err
		}
		if h.lastZxid > r.revision() {
			return fmt.Errorf("the client has seen zxid %#x, which is not from this registry; restart it", h.lastZxid)
		}
	}
	// Only now, so that the session of a client that has outlived a restore of etcd expires.
	var err error
	if h.session == 0 {
		err = c.grant(ctx, h)
	} else {
		err = c.renew(ctx)
	}
	if err != nil {
		return err
	}
	h.session, h.timeout = c.id, c.timeout
	fence, err := c.writeRecord(ctx, h.password)
	if err != nil {
		return fmt.Errorf("write the session's record: %w", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	c.fence = fence
	c.began = cmp.Or(c.began, fence)
	if err := r.tree.checkFence(&c.session); err != nil {
		return err
	}
	r.conns[c.id], c.identities.ip = c, remoteIP(c.socket)
	for path := range r.tree.ephemerals[c.id] {
		c.noteClaim(r.tree.layout, path)
	}
	return nil
}

// writeRecord returns the session's new fence, or the old one if another connection was faster. Only a new
// session queues with other writes, because a resumed one is about to expire.
func (c *conn) writeRecord(ctx context.Context, password []byte) (fence int64, _ error) {
	ops := []registry.Op{c.putRecord(keys.ZooKeeperSessionRecord{Password: hashPassword(password)})}
	if c.fence == 0 {
		w := c.replica.share(ctx, write{record: func(*plan) []registry.Op { return ops }})
		return w.revision, w.err
	}
	res, err := c.replica.commit(ctx, registry.Txn{If: []registry.Cond{c.guard(c.server.opts.Root)}, Then: ops})
	if !res.Succeeded {
		return c.fence, err
	}
	return res.Revision, err
}

// putRecord completes the session's record, and returns the operation that writes it.
func (c *conn) putRecord(record keys.ZooKeeperSessionRecord) registry.Op {
	o := &c.server.opts
	record.Version, record.TimeoutMs = 1, int32(c.timeout.Milliseconds())
	record.Broker, record.Host = o.BrokerID, remoteIP(c.socket).String()
	value, _ := json.Marshal(record) // cannot fail
	return registry.Put(keys.ZooKeeperSession(o.Root, c.id), value, c.id)
}

func (c *conn) grant(ctx context.Context, h *handshake) error {
	c.replica.mu.Lock()
	sessions := len(c.replica.tree.fences)
	c.replica.mu.Unlock()
	if limit := c.server.limits.sessions; sessions >= limit {
		return fmt.Errorf("the cluster has its maximum of %d sessions", limit)
	}
	c.timeout = sessionTimeout(h.timeout)
	c.expires = c.server.opts.Store.Now() + c.ttl()
	lease, err := c.server.opts.Store.Grant(ctx, c.ttl())
	if err != nil {
		return fmt.Errorf("grant a lease: %w", err)
	}
	c.id, h.password = lease.ID, make([]byte, passwordBytes)
	rand.Read(h.password[copy(h.password, zkport.PasswordPrefix):])
	if h.timeout > c.timeout {
		c.warn("ZooKeeper client gets a shorter session timeout than it has asked for, so a longer pause costs it its partitions",
			"asked", h.timeout, "granted", c.timeout)
	}
	return nil
}

// resume checks the password of an existing session, which keeps its timeout.
func (c *conn) resume(ctx context.Context, h *handshake) error {
	kv, _, err := registry.GetKey(ctx, c.server.opts.Store, keys.ZooKeeperSession(c.server.opts.Root, h.session))
	if err != nil {
		return fmt.Errorf("read the session's record: %w", err)
	}
	var record keys.ZooKeeperSessionRecord
	if kv == nil || json.Unmarshal(kv.Value, &record) != nil || record.Password != hashPassword(h.password) {
		return errSessionExpired
	}
	// The handshake may have waited here while the client went on at another daemon. It would take the
	// session from there, and its old requests would follow. The fence covers a later move.
	if peerclosed.Happened(c.socket) {
		return errHungUp
	}
	c.id, c.fence, c.timeout = h.session, kv.ModRevision, time.Duration(record.TimeoutMs)*time.Millisecond
	c.began = kv.CreateRevision
	return nil
}

// touch makes the lease last for the session's timeout from now. A packet is answered only
// after that, so a client that gets answers has its session.
func (c *conn) touch() error {
	if c.server.opts.Store.Now()+c.timeout < c.expires {
		return nil
	}
	return c.call(c.renew)
}

func (c *conn) renew(ctx context.Context) error {
	o := &c.server.opts
	defer c.replica.door.noteRenewal()()
	backoff := pause.Backoff{Min: minRenewRetry, Max: maxRenewRetry}
	for {
		var err error
		sent := o.Store.Now()
		// etcd answers for an expired lease only when it has revoked it, which takes seconds after an
		// outage. A lease that may have expired must therefore not share a stream with the others.
		if sent < c.expires-renewalTransit {
			err = o.Renew(ctx, c.id)
		} else {
			err = c.renewAlone(ctx)
		}
		switch {
		case err == nil:
			c.expires = sent + c.ttl()
			return nil
		case errors.Is(err, registry.ErrLeaseNotFound):
			return errSessionExpired
		case !backoff.Wait(ctx):
			return fmt.Errorf("renew the session's lease: %w", err)
		}
	}
}

// renewAlone waits for one of a few streams, because a follower needs a connection to the leader for each.
func (c *conn) renewAlone(ctx context.Context) error {
	tokens := c.replica.door.renewingAlone
	select {
	case tokens <- struct{}{}:
		defer func() { <-tokens }()
		return RenewOnce(ctx, c.server.opts.Store, c.id, registry.KeepAliveHints{MayBeExpired: true})
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// RenewOnce renews a lease on a stream of its own. It is the default of Options.Renew.
func RenewOnce(ctx context.Context, st registry.Store, id registry.LeaseID, hints ...registry.KeepAliveHints) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := st.KeepAlive(ctx, id, hints...)
	if err != nil {
		return err
	}
	if err := stream.Send(); err != nil {
		return err
	}
	ttl, err := stream.Recv()
	if err == nil && ttl <= 0 {
		return registry.ErrLeaseNotFound
	}
	return err
}

// closeSession ends the session at the client's request.
func (c *conn) closeSession(ctx context.Context) error {
	if err := c.endSession(ctx, history.Left); err != nil {
		return err
	}
	return c.replica.catchUpInBatch(ctx)
}

// expire ends the session of a client that has hung up, unless it reattaches in time. etcd
// alone would take up to two seconds longer.
func (c *conn) expire() {
	c.replica.mu.Lock()
	c.hungUp = true
	c.replica.mu.Unlock()
	if pause.Sleep(c.ctx, c.timeout) {
		// After a failure the lease runs out.
		_ = c.call(func(ctx context.Context) error { return c.endSession(ctx, history.DiedExpired) })
	}
}

// endSession writes the history, removes the password from the session's record, and revokes the
// lease. A revocation alone could not compare the fence. The record lasts as long as the
// session's nodes, because it tells other readers whose they are, and why they vanish.
func (c *conn) endSession(ctx context.Context, how string) error {
	o := &c.server.opts
	c.detach()
	c.replica.mu.Lock()
	ops, groups := c.replica.tree.departures(&c.session, how, time.Now())
	c.replica.mu.Unlock()
	ops = append(ops, c.putRecord(keys.ZooKeeperSessionRecord{Closed: how == history.Left}))
	w := c.replica.share(ctx, write{session: &c.session, record: func(p *plan) []registry.Op {
		if p.lean {
			return []registry.Op{registry.Delete(keys.ZooKeeperSession(o.Root, c.id))}
		}
		return ops
	}})
	if w.err == errSessionExpired || w.err == errSessionMoved {
		return errSessionMoved
	} else if w.err != nil {
		return fmt.Errorf("mark the session as ended: %w", w.err)
	}
	if err := o.Store.Revoke(ctx, c.id); err != nil && !errors.Is(err, registry.ErrLeaseNotFound) {
		return fmt.Errorf("revoke the session's lease: %w", err)
	}
	c.pruneSometimes(ctx, groups)
	return nil
}

// detach keeps later changes of the session from closing the connection.
func (c *conn) detach() {
	c.replica.mu.Lock()
	defer c.replica.mu.Unlock()
	if c.replica.conns[c.id] == c {
		delete(c.replica.conns, c.id)
	}
}
