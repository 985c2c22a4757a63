package zookeeper

import (
	"cmp"
	"strings"

	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// isSpecial reports whether path is one of ZooKeeper's own nodes.
func (l layout) isSpecial(path string) bool {
	return path == l.root.Key("/zookeeper") || path == l.root.Key("/zookeeper/quota")
}

// writable refuses the parts of the tree that only Muster writes. The tools of 0.8 would, for
// example, rewrite a topic's record without its id.
func (l layout) writable(path string) error {
	if !strings.HasPrefix(path+"/", l.root.Prefix()) {
		return errNoNode.because("the path is outside --registry-root; add %s to zookeeper.connect", l.root)
	}
	if part := keys.ReservedPart(l.root, path); part != "" {
		return errNoAuth.because("/%s is read-only for ZooKeeper clients; use the muster command", part)
	}
	return nil
}

// admit applies the rules of the registry to an operation on z that ZooKeeper would accept.
func (p *plan) admit(s *session, o operation, z znode) error {
	t := p.tree
	if err := t.writable(z.path); err != nil {
		return err
	}
	if err := t.spareForeign(o, z.path); err != nil {
		return err
	}
	g := t.inGroup(z.path)
	if z.fixed || g.isHidden() || g.dir == "protocol" {
		return errNoAuth.because("only Muster changes this node")
	}
	if err := cmp.Or(t.admitUser(s, o, z), t.spareUnread(s, o, z), t.spareCopiedSpout(s, o, z)); err != nil || g.group == "" {
		return err
	}
	if z.inert {
		return p.admitPartition(s, o, g)
	}
	at := t.root.Locate(z.path)
	if at.Kind == registry.KindUnknown {
		// A child would keep the node alive after its key is deleted, and so block a claim.
		if above, _ := split(z.path); o.op.creates() && t.root.Locate(above).Kind != registry.KindUnknown {
			return errNoAuth.because("a key of the registry cannot have children")
		}
		return nil
	}
	switch protocol := t.root.Group(at.Group).Protocol(); {
	case t.takesPosition(z):
		p.require(registry.CreatedAt(protocol, t.znode(protocol).czxid))
	case t.hasKafkaMembers(g.group):
		return errKafkaGroup
	case at.Kind == registry.KindMember && o.op.creates() && t.standIns(g.group) != 0 && !t.canMix(g, o.data):
		return errOwnRule
	// No protocol key is created while the group has a member, which an owner is.
	case at.Kind != registry.KindOffset || p.peek(t.root.Group(at.Group).Owner(at.Partition)).lease != s.id:
		p.require(registry.Absent(protocol))
	}
	if z.lease != 0 && z.lease != s.id {
		if o.op == opDelete && t.member(g.group, s.id) != "" {
			return errNoNode // it releases what its previous session owned, and that is gone
		}
		return errNoAuth.because("the node belongs to another live session")
	}
	if at.Kind == registry.KindOwner && o.op.creates() {
		if err := p.admitCutover(s, g); err != nil {
			return err
		}
	}
	if err := p.admitPartition(s, o, g); err != nil {
		return err
	}
	switch {
	case at.Kind == registry.KindOffset:
		return p.admitOffset(s, o, z, at)
	case at.Kind == registry.KindOwner && o.op == opSetData:
		return errNoAuth.because("an owner key is written only once")
	case at.Kind == registry.KindOwner || at.Kind == registry.KindMember:
	case o.op != opDelete || p.hasMembers(g.group):
		return errNoAuth.because("only Muster writes this node, and it can be deleted only while the group is stopped")
	}
	return nil
}

// admitPartition refuses to create a node for a partition that does not exist. Its key would lack the
// partition's home, so no client could reach it once the partition exists.
func (p *plan) admitPartition(s *session, o operation, g groupPath) error {
	t := p.tree
	if !g.isPartition() || !o.op.creates() {
		return nil
	}
	if !t.hasPartition(g) {
		return t.refuseClaim(s, g, errBadArguments).because("topic %s has no partition %s; create the topic first", g.name, g.rest)
	}
	topic := t.root.Topics() + g.name
	p.require(registry.CreatedAt(topic, t.nodes[topic].kv.CreateRevision))
	return nil
}

// isAudited reports whether a planned operation deletes a persistent node, or sets an offset from
// outside the group.
func (t *tree) isAudited(s *session, r result) bool {
	if r.op == opDelete {
		z := t.znode(t.resolve(r.wirePath))
		return z.exists && z.lease == 0
	}
	g, writes := t.inGroup(r.node.path), r.op == opSetData || r.op.creates()
	return writes && g.dir == "offsets" && g.isPartition() && t.member(g.group, s.id) == ""
}

func (c *conn) auditWrite(r result) {
	if !r.audited {
		return
	}
	e := audit.Event{Client: c.client, Remote: c.socket.RemoteAddr().String(), Action: "delete node", Name: r.wirePath}
	if r.op == opDelete {
		c.server.audit.Record(e)
		return
	}
	e.Action, e.Name = "set offsets", c.server.opts.Root.Locate(r.node.path).Group
	c.server.audit.RecordFirst(e)
}

// refuseClaim returns answer, unless s is a member. After any error but errNodeExists, the
// consumer of 0.8 forgets its other claims.
func (t *tree) refuseClaim(s *session, g groupPath, answer code) code {
	if t.member(g.group, s.id) != "" {
		return errNodeExists
	}
	return answer
}

// member returns the escaped id under which a session is registered in a group, or "".
func (t *tree) member(group string, id registry.LeaseID) (member string) {
	path := t.ids(group)
	ids := t.nodes[path]
	if ids == nil {
		return ""
	}
	// Every write asks, and a group may have thousands of members, or a member thousands of partitions.
	if own := t.ephemerals[id]; len(own) < len(ids.children) {
		for key, n := range own {
			if above, name := split(key); above == path && n.linked {
				member = max(member, name)
			}
		}
		return member
	}
	for name, n := range ids.children {
		if n.kv.Lease == id {
			member = max(member, name)
		}
	}
	return member
}
