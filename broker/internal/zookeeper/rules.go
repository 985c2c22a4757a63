package zookeeper

import (
	"strings"

	"github.com/muster-io/muster/registry"
)

// isSpecial reports whether path is one of ZooKeeper's own nodes.
func (l layout) isSpecial(path string) bool {
	return path == l.root.Key("/zookeeper") || path == l.root.Key("/zookeeper/quota")
}

// writable refuses the parts of the tree that only Muster writes. The tools of 0.8 would, for
// example, rewrite a topic's record without its id.
func (l layout) writable(path string) error {
	rest, ok := strings.CutPrefix(path+"/", l.root.Prefix())
	if !ok {
		return errNoNode.because("the path is outside --registry-root; add %s to zookeeper.connect", l.root)
	}
	switch part, _, _ := strings.Cut(rest, "/"); part {
	case "admin", "brokers", "cluster", "config", "coordination", "producer_ids", "restoring", "zookeeper":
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
	g := t.inGroup(z.path)
	if z.fixed || g.dir == "history" || g.dir == "protocol" {
		return errNoAuth.because("only Muster changes this node")
	}
	if g.group == "" {
		return nil
	}
	at := t.root.Locate(z.path)
	if at.Kind == registry.KindUnknown {
		return nil
	}
	protocol := t.root.Group(at.Group).Protocol()
	if t.nodes[protocol] != nil {
		return errNoAuth.because("%v; stop them, or use another group.id", registry.ErrGroupProtocol)
	}
	p.require(registry.Absent(protocol))
	if z.lease != 0 && z.lease != s.id {
		if o.op == opDelete && t.member(g.group, s.id) != "" {
			return errNoNode // it releases what its previous session owned, and that is gone
		}
		return errNoAuth.because("the node belongs to another live session")
	}
	if g.isPartition() && o.op.creates() {
		if !t.hasPartition(g) {
			return errBadArguments.because("topic %s has no partition %s; create the topic first", g.name, g.rest)
		}
		topic := t.root.Topics() + g.name
		p.require(registry.CreatedAt(topic, t.nodes[topic].kv.CreateRevision))
	}
	switch {
	case at.Kind == registry.KindOffset:
		return p.admitOffset(s, o, z, at)
	case at.Kind == registry.KindOwner && o.op == opSetData:
		return errNoAuth.because("an owner key is written only once")
	case at.Kind == registry.KindOwner || at.Kind == registry.KindMember:
	case o.op != opDelete || p.get(t.ids(g.group)).children > 0:
		return errNoAuth.because("only Muster writes this node, and only a stopped group can do without it")
	}
	return nil
}

// admitOffset fences a change of an offset by the partition's owner key.
func (p *plan) admitOffset(s *session, o operation, z znode, at registry.Location) error {
	offset, err := registry.ParseOffset(registry.KV{Key: z.path, Value: o.data})
	switch {
	case o.op.creates() && o.mode != modePersistent:
		return errBadArguments.because("an offset must be a persistent node")
	case err != nil && (o.op == opSetData || len(o.data) > 0): // some clients create the node empty
		return errBadArguments.because("%v", err)
	}
	owner := p.get(p.tree.root.Group(at.Group).Owner(at.Partition))
	if !owner.exists || owner.lease == s.id {
		return nil
	}
	// Some applications, such as Spark's, commit through a second session.
	stored, _ := registry.ParseOffset(registry.KV{Value: z.data})
	if o.op != opDelete && offset >= stored && p.tree.member(p.tree.inGroup(z.path).group, s.id) == "" {
		return nil
	}
	return errNoAuth.because("partition %s is owned by %.200q; stop the group to change its offsets", at.Partition, owner.data)
}

// voidCommit reports whether o is a member's commit with nothing to store: of -1, before the
// first fetch, or for a deleted topic. It succeeds, because the consumer of 0.8 cannot
// rebalance while a commit fails.
func (p *plan) voidCommit(s *session, o operation) bool {
	t := p.tree
	if g := t.inGroup(o.wirePath); g.dir != "offsets" || !g.isPartition() {
		return false
	}
	g := t.inGroup(t.resolve(o.wirePath))
	if string(o.data) != "-1" && t.hasPartition(g) || t.member(g.group, s.id) == "" {
		return false
	}
	topic := t.root.Topics() + g.name
	p.require(registry.ModifiedAt(topic, t.znode(topic).mzxid))
	return true
}

// member returns the escaped id under which a session is registered in a group, or "".
func (t *tree) member(group string, id registry.LeaseID) (member string) {
	if ids := t.nodes[t.ids(group)]; ids != nil {
		for name, n := range ids.children {
			if n.kv.Lease == id {
				member = max(member, name)
			}
		}
	}
	return member
}
