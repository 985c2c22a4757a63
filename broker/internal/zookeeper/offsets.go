package zookeeper

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

// Offsets reaches the topic store, for groups with a migration record or settings.
type Offsets interface {
	// ClaimOffset tells the topic of a new owner key, which was created at revision token.
	ClaimOffset(ctx context.Context, group string, p registry.Partition, token int64) error
	// CarryOffset copies a commit to the topic, if the group uses that. The registry has stored
	// it at revision. Unless rewinds is set, it never lowers the topic's offset. get reads keys
	// at that revision or a later one, without asking etcd.
	CarryOffset(ctx context.Context, group string, p registry.Partition, offset, revision int64, rewinds bool,
		get func([]registry.Op) registry.TxnResult) error
	// CommitWithRider stores an owner's commit in the topic before the registry has it, if this daemon
	// writes that to etcd. It then first calls ride, and otherwise does nothing. token is the create
	// revision of the owner key, and sequence stands in for the revision of CarryOffset.
	CommitWithRider(ctx context.Context, group string, p registry.Partition, offset, token, sequence int64,
		get func([]registry.Op) registry.TxnResult, ride func()) error
	// InheritOffsets gives a group without a migration the offset keys that it lacks, if
	// the offsets topic has their offsets.
	InheritOffsets(ctx context.Context, group string, partitions []registry.Partition) error
	// SupersedeTopic notes that the first commits to these keys will be newer than the topic's offsets.
	SupersedeTopic(ctx context.Context, group string, partitions []registry.Partition) error
	// CurrentOffset returns the offset that counts, or -1. member says that the reader is registered in the group.
	CurrentOffset(ctx context.Context, group string, p registry.Partition, member bool) (int64, error)
}

const noOffset = -1

// maxOffsetsRead bounds the offsets that a connection remembers for confirmClaim.
const maxOffsetsRead = 10_000

func (z znode) offset() int64 {
	if len(z.data) == 0 { // usual at a start, and the error is costly
		return noOffset
	}
	offset, err := registry.ParseOffset(registry.KV{Value: z.data})
	if err != nil {
		return noOffset
	}
	return offset
}

// deserialize unwraps an offset that comes as a string of Java's serialization. Its key gets the digits,
// which all other readers expect, and its metadata says how to show them.
func (l layout) deserialize(o *operation) {
	if text, ok := oldzk.Deserialize(o.data); ok {
		if g := l.inGroup(o.wirePath); g.dir == "offsets" && g.isPartition() {
			o.data, o.serialized = text, true
		}
	}
}

func (z znode) wireData() []byte { return oldzk.Serialize(z.data, z.Serialized) }

// isSerialized lets an offset that no client has written, such as that of a reset, follow partition 0.
func (t *tree) isSerialized(z znode) bool {
	if _, written := t.stats[z.path]; written {
		return z.Serialized
	}
	dir, _ := split(z.path)
	return t.stats[dir+"/"+t.partitions[t.inGroup(z.path).name]["0"]].Serialized
}

// mayUseTopic needs the replica's lock.
func (r *replica) mayUseTopic(path string) bool {
	t, g := r.tree, r.tree.inGroup(path)
	return r.opts.Offsets != nil && t.hasPartition(g) &&
		(t.nodes[t.groups+g.group+"/migration"] != nil || t.nodes[t.root.Key("/config/groups/")+g.group] != nil)
}

// carryOffset completes a commit. It looks at the group's phase after the registry has the
// offset, so a migration that begins later copies it.
func (c *conn) carryOffset(z znode) error {
	r, t := c.replica, c.replica.tree
	r.mu.Lock()
	if !r.mayUseTopic(z.path) || z.offset() == noOffset || z.positioned {
		r.mu.Unlock()
		return nil
	}
	// admitOffset has compared the commit with the key, but the topic may be far ahead of that.
	at := t.root.Locate(z.path)
	rewinds := t.znode(t.root.Group(at.Group).Owner(at.Partition)).lease == c.id || !t.hasMembers(t.inGroup(z.path).group)
	r.mu.Unlock()
	// A new goroutine, as in call, would have to grow its stack for each commit. The next ping sheds this one.
	ctx, cancel := context.WithTimeout(c.ctx, callTimeout)
	defer cancel()
	if err := r.opts.Offsets.CarryOffset(ctx, at.Group, at.Partition, z.offset(), z.mzxid, rewinds, r.get); err != nil {
		return fmt.Errorf("copy %s to the topic: %w", z.path, err)
	}
	return nil
}

// get answers reads of single registry keys from the tree.
func (r *replica) get(ops []registry.Op) registry.TxnResult {
	r.mu.Lock()
	defer r.mu.Unlock()
	res := registry.TxnResult{Revision: r.tree.revision, Succeeded: true, Items: make([]registry.TxnItem, len(ops))}
	for i, op := range ops {
		if n := r.tree.nodes[op.Key]; n != nil && n.kv.Key == op.Key {
			res.Items[i].KVs = []registry.KV{n.kv}
		}
	}
	return res
}

// claimOffset completes a claim, as carryOffset does a commit.
func (c *conn) claimOffset(owner znode) error {
	r := c.replica
	r.mu.Lock()
	usesTopic := r.mayUseTopic(owner.path)
	r.mu.Unlock()
	if !usesTopic {
		return nil
	}
	at := r.opts.Root.Locate(owner.path)
	return c.call(func(ctx context.Context) error {
		if err := r.opts.Offsets.ClaimOffset(ctx, at.Group, at.Partition, owner.czxid); err != nil {
			return fmt.Errorf("tell the topic of %s: %w", owner.path, err)
		}
		return nil
	})
}

// completeClaim is called when a create has found its node. If that is the session's own owner
// key, the connection that created it may have ended before confirmClaim.
func (c *conn) completeClaim(wirePath string) error {
	r, t := c.replica, c.replica.tree
	r.mu.Lock()
	z := t.znode(t.resolve(wirePath))
	r.mu.Unlock()
	if g := t.inGroup(z.path); g.dir != "owners" || !g.isPartition() || z.lease != c.id {
		return nil
	}
	return c.confirmClaim(result{node: z, wirePath: wirePath}, c.try.resumed)
}

// readOffset gives z the offset that counts, and remembers it for a member that may claim
// the partition next. It needs the replica's lock, and may release it meanwhile.
func (c *conn) readOffset(z *znode) error {
	r, t := c.replica, c.replica.tree
	if err := cmp.Or(c.inheritOffsets(z), c.rescueOffset(z)); err != nil {
		return err
	}
	if r.mayUseTopic(z.path) && !z.positioned {
		at := t.root.Locate(z.path)
		member := t.member(t.inGroup(z.path).group, c.id) != ""
		var offset int64
		r.mu.Unlock()
		err := c.call(func(ctx context.Context) (err error) {
			offset, err = r.opts.Offsets.CurrentOffset(ctx, at.Group, at.Partition, member)
			return err
		})
		r.mu.Lock()
		if err != nil {
			return fmt.Errorf("read %s from the topic: %w", z.path, err)
		}
		*z = t.znode(z.path)
		if offset != noOffset && !z.positioned {
			z.exists, z.data = true, registry.FormatOffset(offset)
		}
	}
	if g := t.inGroup(z.path); t.hasPartition(g) && t.member(g.group, c.id) != "" {
		if z.exists && registry.IsEmptyOffset(registry.KV{Value: z.data}) {
			z.data = registry.FormatOffset(noOffset) // the consumer of 0.8 cannot parse an empty node
		}
		if owner := t.groups + g.group + "/owners/" + g.name + "/" + g.rest; t.ephemerals[c.id][owner] == nil {
			if c.offsetsRead == nil || len(c.offsetsRead) == maxOffsetsRead {
				c.offsetsRead = map[string]int64{}
			}
			c.offsetsRead[owner] = z.offset()
			c.startup.refused = false // a new try begins
		}
	}
	return nil
}

// hasLog reports whether the partition of an offset node has records that the daemons serve. No
// coordinator answers for the others.
func (t *tree) hasLog(g groupPath) bool {
	topic := t.nodes[t.root.Topics()+g.name]
	return t.hasPartition(g) && !topic.gone && !topic.noLog
}

// askCoordinator is call for a request that fails while the group's coordinator is away. The error
// closes the connection early enough for the client to keep its session, and to ask again.
func (c *conn) askCoordinator(f func(context.Context) error) error {
	return c.call(func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, c.timeout/2)
		defer cancel()
		return f(ctx)
	})
}

// supersedeTopic precedes a write that may give offset nodes their first offset.
func (c *conn) supersedeTopic(items []operation) error {
	r, t := c.replica, c.replica.tree
	for _, o := range items {
		g := t.inGroup(o.wirePath)
		if r.opts.Offsets == nil || g.dir != "offsets" || !g.isPartition() || (znode{data: o.data}).offset() == noOffset {
			continue
		}
		r.mu.Lock()
		z := t.znode(t.resolve(o.wirePath))
		g = t.inGroup(z.path)
		first := len(z.data) == 0 && t.hasLog(g) && !t.takesPosition(z)
		r.mu.Unlock()
		findsNoNode := o.op == opSetData && !z.exists && len(items) == 1
		if !first || findsNoNode || !c.mayWrite(g) {
			continue
		}
		at := t.root.Locate(z.path)
		if err := c.askCoordinator(func(ctx context.Context) error {
			return r.opts.Offsets.SupersedeTopic(ctx, at.Group, []registry.Partition{at.Partition})
		}); err != nil {
			return err
		}
	}
	return nil
}

// inheritOffsets lets a member that finds no offset in z start at the group's commit to the topic.
// It asks once for each record of a topic. It needs the replica's lock, and may release it meanwhile.
func (c *conn) inheritOffsets(z *znode) error {
	r, t := c.replica, c.replica.tree
	g := t.inGroup(z.path)
	if r.opts.Offsets == nil || z.offset() != noOffset || !t.hasLog(g) || t.member(g.group, c.id) == "" {
		return nil
	}
	dir, _ := split(z.path)
	record := t.nodes[t.root.Topics()+g.name].kv.ModRevision
	if c.inherited[dir] == record {
		return nil
	}
	if c.inherited == nil || len(c.inherited) == maxOffsetsRead {
		c.inherited = map[string]int64{}
	}
	c.inherited[dir] = record // a failure ends the connection
	var partitions []registry.Partition
	for _, name := range t.partitions[g.name] {
		if path := dir + "/" + name; t.znode(path).offset() == noOffset {
			partitions = append(partitions, t.root.Locate(path).Partition)
		}
	}
	r.mu.Unlock()
	err := c.askCoordinator(func(ctx context.Context) error {
		if err := r.opts.Offsets.InheritOffsets(ctx, t.root.Locate(z.path).Group, partitions); err != nil {
			return err
		}
		return r.catchUpInBatch(ctx) // another member may have had the keys created a moment earlier
	})
	r.mu.Lock()
	*z = t.znode(z.path)
	return err
}

// confirmClaim takes a claim back if the partition's offset has changed since the client read
// it. The consumer of 0.8 reads before it claims, and would repeat what the previous owner
// has committed in between. A multi cannot be taken back.
func (c *conn) confirmClaim(claim result, revocable bool) error {
	r, t := c.replica, c.replica.tree
	at := t.root.Locate(claim.node.path)
	c.pruneHistory(at.Group)
	if err := c.claimOffset(claim.node); err != nil {
		return err
	}
	read, ok := c.offsetsRead[claim.node.path]
	delete(c.offsetsRead, claim.node.path)
	if !ok && c.try.group == "" && !c.try.resumed || !revocable {
		return nil
	}
	r.mu.Lock()
	z := t.znode(t.root.Group(at.Group).Offset(at.Partition))
	var err error
	changed := c.committedSinceTry(z)
	switch {
	case ok:
		err = c.readOffset(&z)
		changed = z.offset() != read
	case c.try.resumed && t.isJVM(t.inGroup(z.path).group, c.id):
		err = c.readOffset(&z)
		changed = z.exists // any offset may be newer than what it read on its last connection
	}
	r.mu.Unlock()
	if err != nil || !changed {
		return err
	}
	if _, err := r.submit(c.ctx, &c.session, operation{op: opDelete, wirePath: claim.wirePath, version: anyVersion}); err != nil {
		return err
	}
	// The client now starts again. One that does so without reading the registrations begins no new
	// try, and must not be refused for the same doubt.
	c.try.resumed = false
	c.try.revision = math.MaxInt64
	r.opts.Logger.Info("claim taken back, so that the member reads its offset again", "group", at.Group, "topic", at.Topic, "partition", at.Partition.Number)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fire(event{kind: childrenChanged, path: t.ids(t.inGroup(z.path).group), session: c.id}) // it may have been the last try
	return errNodeExists
}
