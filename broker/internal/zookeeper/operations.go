package zookeeper

import (
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// operation plans one item of a write. Each makes its checks in ZooKeeper's order, and then
// asks admit for the rules of the registry.
func (p *plan) operation(s *session, o operation) (r result, err error) {
	r.dropped = p.dropCommit(s, o)
	switch {
	case r.dropped != nil:
	case s == nil: // the sweeper names a path
		if d := p.get(o.wirePath); d.expired(p.nowMs) {
			err = p.remove(d)
		}
	case !strings.Contains(o.wirePath, "/") || strings.Contains(o.wirePath, "\x00"):
		err = errBadArguments
	case p.tree.hidesFromWriter(s, o.wirePath):
		err = errNoAuth
	case o.op.creates():
		r.node, err = p.create(s, &o)
	case o.op == opDelete:
		err = p.delete(s, o)
	case !zkpath.Valid(o.wirePath):
		err = errBadArguments
	case o.op == opSetData:
		r.node, err = p.setData(s, o)
	case o.op == opSetACL:
		r.node, err = p.setACL(s, o)
	default:
		r.node, err = p.check(s, o)
	}
	r.op, r.wirePath = o.op, o.wirePath
	r.audited = err == nil && s != nil && p.tree.isAudited(s, r)
	return r, err
}

// open returns an existing node on which s has a permission.
func (p *plan) open(s *session, wirePath string, perm int32) (draft, error) {
	d := p.get(p.tree.resolve(wirePath))
	if !d.exists {
		return d, errNoNode
	}
	if !s.identities.may(perm, d.ACL) {
		return d, errNoAuth
	}
	return d, nil
}

// create adds a sequential node's suffix to o.
func (p *plan) create(s *session, o *operation) (znode, error) {
	timed := o.mode == modeTTL || o.mode == modeTTLSequential
	if o.mode < modePersistent || o.mode > modeTTLSequential || timed != (o.ttlMs >= 0) || o.ttlMs == 0 || o.ttlMs > maxTTLMs {
		return znode{}, errBadArguments
	}
	acl, err := s.identities.expand(o.acl)
	if err != nil {
		return znode{}, err
	}
	above, _ := split(o.wirePath)
	parent, err := p.open(s, above, permCreate)
	if err != nil {
		return znode{}, err
	}
	if o.mode == modeSequential || o.mode == modeEphemeralSequential || o.mode == modeTTLSequential {
		o.wirePath += fmt.Sprintf("%010d", int32(parent.Creations))
	}
	if !zkpath.Valid(o.wirePath) || len(o.wirePath) > maxPathBytes {
		return znode{}, errBadArguments
	}
	d := p.get(p.tree.resolve(o.wirePath))
	switch {
	case d.exists:
		return znode{}, errNodeExists
	case parent.lease != 0:
		return znode{}, errEphemeralParent
	case d.keyChanged && p.index[d.path] < p.earlier:
		return znode{}, errNextPlan
	case d.keyChanged && p.tree.znode(d.path).exists: // the key would keep its create revision
		return znode{}, errUnimplemented.because("a multi cannot delete a node and create it again")
	}
	ephemeral := o.op != opCreateContainer && (o.mode == modeEphemeral || o.mode == modeEphemeralSequential)
	inert := !ephemeral && p.tree.inGroup(d.path).isClaim()
	d.inert = inert
	if err := p.admit(s, *o, d.znode); err != nil {
		return znode{}, err
	}
	d = draft{keyChanged: true, znode: p.newNode(d.path)}
	d.data, d.ACL, d.Container, d.TTLMs = o.data, acl, o.op == opCreateContainer, max(o.ttlMs, 0)
	d.inert, d.Serialized = inert, o.serialized
	if ephemeral {
		d.lease = s.id
	}
	if _, name := split(o.wirePath); p.tree.inGroup(d.path).isPartition() && name != zkpath.PartitionNumber(name) {
		d.Name = name
	}
	if p.tree.takesPosition(d.znode) {
		d.setPosition(o.data)
	}
	p.markWriter(s, &d)
	if err := p.store(s, d); err != nil {
		return znode{}, err
	}
	p.countChild(parent.path, +1)
	p.recordOwnership(s, d.znode, registry.ActionClaimed)
	return d.znode, nil
}

func (p *plan) newNode(path string) znode {
	return znode{path: path, exists: true, puts: 1, czxid: pending, mzxid: pending, pzxid: pending,
		metadata: metadata{Ctime: p.nowMs, Mtime: p.nowMs}}
}

func (p *plan) delete(s *session, o operation) error {
	if o.wirePath == "/" || p.tree.isSpecial(o.wirePath) {
		return errBadArguments
	}
	above, _ := split(o.wirePath)
	if _, err := p.open(s, above, permDelete); err != nil {
		return err
	}
	d := p.get(p.tree.resolve(o.wirePath))
	switch {
	case !d.exists:
		return errNoNode
	case !d.hasVersion(o.version):
		return errBadVersion
	case d.children > 0:
		return errNotEmpty
	}
	if err := p.admit(s, o, d.znode); err != nil {
		return err
	}
	p.recordOwnership(s, d.znode, registry.ActionReleased)
	return p.remove(d)
}

func (p *plan) remove(d draft) error {
	if p.index[d.path] < p.earlier {
		return errNextPlan // watches must see what the earlier write did
	}
	// A child from a client changes the node's metadata, but one from another writer does not.
	p.conds = append(p.conds, registry.UnmodifiedSince(d.path+"/", p.tree.revision))
	freed, _ := p.tree.usage(d.znode)
	p.room.used = p.room.used.minus(freed)
	p.set(draft{znode: znode{path: d.path, inert: d.inert}, keyChanged: true})
	above, _ := split(d.path)
	p.countChild(above, -1)
	if above+"/" == p.tree.groups {
		p.deleteHistory(d.path)
		p.ops = append(p.ops, registry.Op{Kind: registry.OpDelete, Key: d.path + "/epochs/", Prefix: true})
	}
	if at := p.tree.root.Locate(d.path); at.Kind == registry.KindOffset && at.Problem == nil {
		p.ops = append(p.ops, registry.Delete(p.tree.root.Group(at.Group).Epoch(at.Partition)))
	}
	return nil
}

func (p *plan) countChild(path string, change int) {
	p.pin(path)
	d := p.get(path)
	d.children += change
	d.pzxid = pending
	if change > 0 {
		d.Creations++
		d.statChanged = true
	}
	p.set(d)
}

// pin gives keys to an implied directory and its ancestors, because clients expect them to
// remain when they are empty.
func (p *plan) pin(path string) {
	for ; !p.lean && p.tree.znode(path).implied() && p.tree.writable(path) == nil && !p.tree.foreign.touches(path); path, _ = split(path) {
		if d := p.get(path); d.implied() {
			d.puts, d.czxid, d.mzxid, d.keyChanged = 1, pending, pending, true
			p.set(d)
		}
	}
}

func (p *plan) setData(s *session, o operation) (znode, error) {
	if o.shown {
		if err := p.createShown(s, o); err != nil {
			return znode{}, err
		}
	}
	d, err := p.open(s, o.wirePath, permWrite)
	if err != nil {
		return znode{}, err
	}
	if !d.hasVersion(o.version) {
		return znode{}, errBadVersion
	}
	if err := p.admit(s, o, d.znode); err != nil {
		return znode{}, err
	}
	p.pin(d.path)
	d = p.get(d.path)
	switch {
	case p.tree.takesPosition(d.znode):
		d.MergedWrites++
		d.setPosition(o.data)
	case d.keyChanged:
		d.MergedWrites++
	default:
		d.puts++
		d.Position, d.keyChanged = nil, true
	}
	d.data, d.Serialized = o.data, o.serialized
	p.markWriter(s, &d)
	d.mzxid, d.Mtime = pending, p.nowMs
	return d.znode, p.store(s, d)
}

func (p *plan) setACL(s *session, o operation) (znode, error) {
	acl, err := s.identities.expand(o.acl)
	if err != nil {
		return znode{}, err
	}
	d, err := p.open(s, o.wirePath, permAdmin)
	if err != nil {
		return znode{}, err
	}
	if o.version != anyVersion && o.version != d.ACLVersion {
		return znode{}, errBadVersion
	}
	if err := p.admit(s, o, d.znode); err != nil {
		return znode{}, err
	}
	p.pin(d.path)
	d = p.get(d.path)
	d.ACL, d.ACLVersion, d.statChanged = acl, d.ACLVersion+1, true
	return d.znode, p.store(s, d)
}

func (p *plan) check(s *session, o operation) (znode, error) {
	d, err := p.open(s, o.wirePath, permRead)
	if err == nil && !d.hasVersion(o.version) {
		err = errBadVersion
	}
	return d.znode, err
}
