package zookeeper

import (
	"time"

	"github.com/muster-io/muster/internal/group/keys"
)

// An application may be a member of Kafka's group protocol and keep its own position in the group's
// offset nodes, as secor does. In Kafka, the two never meet. Muster copies offset keys to and from
// the topic whenever the first such member joins or the last one leaves, so the position is stored in
// the node's metadata, where only this port looks. It outlasts the members, who may only be restarting.
// While consumers are registered, the node is their offset again.

// maxPositionBytes has room for any offset.
const maxPositionBytes = 32

// hasKafkaMembers takes an escaped group.
func (t *tree) hasKafkaMembers(group string) bool { return t.nodes[t.groups+group+"/protocol"] != nil }

// showsPositions reports whether the offset node at path has its position as data, if it has one.
func (t *tree) showsPositions(path string) bool {
	group := t.inGroup(path).group
	return t.hasKafkaMembers(group) || !t.hasMembers(group)
}

// takesPosition reports whether a write to z sets a position, and not the group's offset.
func (t *tree) takesPosition(z znode) bool {
	g := t.inGroup(z.path)
	return z.positioned || g.dir == "offsets" && g.isPartition() && t.hasKafkaMembers(g.group)
}

// setPosition gives d a position. A key that exists stays untouched, because its revision tells
// the coordinator whether its offset counts.
func (d *draft) setPosition(data []byte) {
	d.data, d.Position, d.positioned, d.statChanged = data, new(string(data)), true, true
}

// holdsPositions reports whether a client may keep offsets at the path, in Kafka's layout or its own.
func (g groupPath) holdsPositions() bool {
	return g.group != "" && g.dir != "ids" && g.dir != "owners"
}

// markWriter notes the session that writes an offset node of a group without registrations, so that
// the tools see a reader that never registers. d must still have the time of its previous write.
func (p *plan) markWriter(s *session, d *draft) {
	g := p.tree.inGroup(d.path)
	isOffset := g.dir == "offsets" && g.isPartition()
	mayBeOffset := g.holdsPositions() && d.lease == 0 && len(d.data) > 0
	if !isOffset && !mayBeOffset {
		return
	}
	if p.tree.hasMembers(g.group) {
		d.Mark = keys.Mark{}
		return
	}
	d.Mark = d.Next(s.id, time.Duration(p.nowMs-d.Mtime)*time.Millisecond)
	d.Repeated = d.Repeated && d.version() > 1 // a tool may create a node and then set it
}

// isShown reports whether o sets a position whose node is missing, but is shown as existing
// because the topic has an offset. A client that has seen the node does not create it.
func (c *conn) isShown(o operation) (bool, error) {
	r, t := c.replica, c.replica.tree
	r.mu.Lock()
	defer r.mu.Unlock()
	z := t.znode(t.resolve(o.wirePath))
	if o.op != opSetData || o.shown || !t.takesPosition(z) {
		return false, nil
	}
	err := c.readOffset(&z)
	return z.exists, err
}

// createShown creates the node that o is about to set, as another writer would: its parents need
// not exist.
func (p *plan) createShown(s *session, o operation) error {
	switch d := p.get(p.tree.resolve(o.wirePath)); {
	case d.exists || !p.tree.takesPosition(d.znode):
		return nil
	case d.keyChanged: // the plan has deleted it
		return errNoNode
	default:
		return p.store(s, draft{keyChanged: true, znode: p.newNode(d.path)})
	}
}
