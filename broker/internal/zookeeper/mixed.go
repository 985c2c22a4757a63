package zookeeper

import (
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/internal/group/admission"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// This file has what the consumer of Kafka 0.8 needs to share a group with Kafka clients.

// maxStandInWait is how long one try of a rebalance waits for stand-ins. It covers a few heartbeats
// of a classic client. Afterwards the consumer is refused its claim, and woken as usual.
const maxStandInWait = 10 * time.Second

var (
	errKafkaGroup = errNoAuth.because("%v; stop them, or use another group.id", registry.ErrGroupProtocol)
	errOwnRule    = errNoAuth.because("%v, which share it only with Muster's consumers and the JVM consumer of Kafka 0.8", registry.ErrGroupProtocol)
)

// standIns returns the lease of a group's stand-ins, or 0 if it is not mixed. It takes an escaped group.
func (t *tree) standIns(group string) registry.LeaseID {
	if n := t.nodes[t.groups+group+"/mixed"]; n != nil {
		return n.kv.Lease
	}
	return 0
}

// canMix reports whether the registration at g is that of a client which divides partitions as stand-ins do.
func (t *tree) canMix(g groupPath, registration []byte) bool {
	_, client := keys.ParseZooKeeperMember(registry.KV{Value: registration})
	lookalike := t.Has(t.groups+g.group+"/"+keys.ElodinaDir) && !keys.HasJVMName(g.group, g.name)
	return client == keys.ClientJVM && !lookalike
}

// isJVM is canMix for a session's member in a group.
func (t *tree) isJVM(group string, id registry.LeaseID) bool {
	return t.canMix(groupPath{group: group, name: t.member(group, id)}, t.registration(group, id))
}

// askToJoin follows errKafkaGroup. It returns nil if o is a registration that can be tried again.
func (c *conn) askToJoin(o operation) error {
	r := c.replica
	r.mu.Lock()
	path := r.tree.resolve(o.wirePath)
	at, canMix := r.opts.Root.Locate(path), r.tree.canMix(r.tree.inGroup(path), o.data)
	r.mu.Unlock()
	switch {
	case at.Kind != registry.KindMember || !o.op.creates() || o.mode != modeEphemeral:
		return errKafkaGroup
	case !canMix:
		return errOwnRule
	}
	err := c.call(func(ctx context.Context) error {
		return admission.Ask(ctx, r.opts.Store, r.opts.Root, at.Group, at.Member, c.id)
	})
	if errors.Is(err, registry.ErrGroupProtocol) {
		return errNoAuth.because("%v", err)
	}
	return err
}

// A try is one attempt of the consumer's rebalance. It reads all registrations, then the offsets
// of its share, and then claims.
type try struct {
	group    string // escaped; empty unless it was or could become mixed
	began    time.Time
	revision int64 // of the tree at the last read of a registration
	members  int64 // the pzxid of the group's ids at that time
	resumed  bool  // it may have begun on an earlier connection, so what it has read is unknown
}

// mayMix reports whether the client is a consumer of Kafka 0.8 in a group in phase dual. It needs
// the replica's lock.
func (c *conn) mayMix(group string) bool {
	t := c.replica.tree
	record := t.nodes[t.groups+group+"/migration"]
	return record != nil && registry.InDual([]registry.KV{record.kv}) && t.isJVM(group, c.id)
}

// noteTry is called for a read of a registration. It needs the replica's lock.
func (c *conn) noteTry(group string) {
	t := c.replica.tree
	c.try = try{}
	if t.standIns(group) != 0 || c.mayMix(group) {
		c.try = try{group: group, began: time.Now(), revision: t.revision, members: t.znode(t.ids(group)).pzxid}
		c.startup.refused = false
	}
}

// awaitStandIn delays the read of an offset until a stand-in has released the partition. Otherwise
// the claim would fail, and the consumer would read nothing for 2 s more. It needs the replica's
// lock, and may release it meanwhile.
func (c *conn) awaitStandIn(g groupPath, offset *znode) error {
	r, t := c.replica, c.replica.tree
	held := func() bool {
		lease := t.znode(t.groups + g.group + "/owners/" + g.name + "/" + g.rest).lease
		return lease != 0 && lease == t.standIns(g.group) && t.znode(t.ids(g.group)).pzxid == c.try.members && time.Since(c.try.began) < maxStandInWait
	}
	if c.try.group != g.group || !held() || t.member(g.group, c.id) == "" {
		return nil
	}
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		*offset = t.znode(offset.path)
	}()
	if err := c.flush(); err != nil {
		return err
	}
	return c.answerPingsWhile(func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return held()
	})
}

// committedSinceTry reports whether an offset may have changed after a consumer with
// offsets.storage=kafka read it in the topic. In a mixed group every commit also reaches the key.
// It needs the replica's lock.
func (c *conn) committedSinceTry(offset znode) bool {
	return c.try.group == c.replica.tree.inGroup(offset.path).group && offset.mzxid > c.try.revision
}
