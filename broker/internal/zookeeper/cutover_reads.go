package zookeeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// Flink's first read looks like a lag monitor's. The monitor must move nothing, and Flink would take a
// missing node for no offset. So both get the old ZooKeeper's nodes while that has the group.

// An oldNode is what the old ZooKeeper has at a path.
type oldNode struct {
	data     []byte
	stat     *zk.Stat // nil if there is no node
	children []string
	acl      extra.ACL
}

// showsOld reports whether a read is one that the old ZooKeeper answers. The offset checker finds its
// topics by listing "owners".
func (t *tree) showsOld(path string, lists bool) bool {
	switch g := t.inGroup(path); g.dir {
	case "":
		return lists || !t.znode(path).exists || t.recordedSide(g.group).Record.Returned
	case "owners":
		return lists && g.name == ""
	case "ids", "offsets":
		return g.dir == "offsets"
	default: // a value here is the later one, unless the group has returned since
		return t.moves(g) && (lists || len(t.znode(path).data) == 0 || t.recordedSide(g.group).Record.Returned)
	}
}

// readOld answers a read, and reports true, if the old ZooKeeper has the group and the node or cannot
// tell. It needs the replica's lock, and may release it meanwhile.
func (c *conn) readOld(req *request, lists bool) bool {
	r, t := c.replica, c.replica.tree
	if !t.inCutover() {
		return false
	}
	path := t.resolve(req.wirePath)
	if lists && path+"/" == t.groups && r.opts.Cutover != nil && t.hasChildren(t.cutoverSources) {
		c.listAllGroups(req, path)
		return true
	}
	g := t.inGroup(path)
	group := c.outsiderIn(g)
	if group == "" || !t.showsOld(path, lists) || !t.side(g.group).OffsetsThere() {
		return false
	}
	r.mu.Unlock()
	old, err := c.fetchOld(group, g, lists)
	r.mu.Lock()
	switch {
	case !t.side(g.group).OffsetsThere(), err == nil && old.stat == nil:
		return false
	case err != nil:
		if registry.HasSpoutName(path) {
			c.noteUnread(path)
		}
		c.failOldRead(req, err)
		return true
	}
	z := t.znode(path) // for the version, which a conditional commit names
	if !z.exists && !g.isPartition() {
		if c.oldDirs == nil || len(c.oldDirs) == maxOffsetsRead {
			c.oldDirs = map[string]bool{}
		}
		c.oldDirs[req.wirePath] = true
	}
	if z.exists && lists {
		old.children = slices.Compact(slices.Sorted(slices.Values(append(old.children, t.list(path)...))))
	}
	z.exists, z.data, z.Ctime, z.Mtime = true, old.data, old.stat.Ctime, old.stat.Mtime
	z.ACL = old.acl.Over(z.ACL, z.ACLVersion) // the daemon has read the node with its own login
	z.Serialized = false                      // the data has its own encoding
	z.children = max(z.children, int(old.stat.NumChildren))
	z.Creations = max(z.Creations, int64(z.children))
	c.answerRead(req, z, func() []string { return old.children })
	return true
}

// failOldRead keeps the connection. After its loss, the tools of 0.8 would try again for ever.
func (c *conn) failOldRead(req *request, err error) {
	c.logRefusal(req.wirePath, fmt.Errorf("read groups that have not moved from the old ZooKeeper: %w", err))
	c.send(req.xid, c.replica.tree.revision, errSystem, nil)
}

// listAllGroups is readOld for the list in which monitors find their groups.
func (c *conn) listAllGroups(req *request, path string) {
	r, t := c.replica, c.replica.tree
	var names []string
	r.mu.Unlock()
	err := c.askCoordinator(func(ctx context.Context) error {
		return r.opts.ReadOld(ctx, func(old oldzk.Reader) (err error) {
			names, err = oldzk.List(old, "/consumers")
			return err
		})
	})
	r.mu.Lock()
	if err != nil {
		c.failOldRead(req, err)
		return
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		group := t.resolve(t.groups + name)
		return t.znode(group).exists || !t.waits(t.inGroup(group).group)
	})
	c.answerRead(req, t.znode(path), func() []string { return append(names, t.list(path)...) })
}

// fetchOld omits a node without an offset. A take does not copy that, so its reader must create it here.
func (c *conn) fetchOld(group string, g groupPath, lists bool) (n oldNode, err error) {
	path, err := oldzk.GroupPath(group)
	if err != nil {
		return n, nil
	}
	if g.isPartition() {
		g.rest = zkpath.PartitionNumber(g.rest)
	}
	for element := range strings.SplitSeq(g.dir+"/"+g.name+"/"+g.rest, "/") {
		path = strings.TrimSuffix(path+"/"+zkpath.WireName(element), "/")
	}
	err = c.askCoordinator(func(ctx context.Context) error {
		return c.replica.opts.ReadOld(ctx, func(old oldzk.Reader) (err error) {
			if n.data, n.stat, err = old.Get(path); err == nil {
				n.acl, err = extra.ReadACL(old, path)
			}
			if err == nil && lists {
				n.children, err = old.Children(path)
			}
			if err == nil && g.holdsPositions() && g.dir != "offsets" { // no watch here would fire when a lock there ends
				var locks map[string][]byte
				locks, _, err = oldzk.WithSession(old, path, n.children)
				n.children = slices.DeleteFunc(n.children, func(name string) bool { _, is := locks[name]; return is })
				if n.stat.EphemeralOwner != 0 {
					return zk.ErrNoNode
				}
			}
			return err
		})
	})
	if unset := err == nil && g.isPartition() && oldzk.IsUnset(n.data); unset || errors.Is(err, zk.ErrNoNode) {
		return oldNode{}, nil
	}
	return n, err
}

// createOldDirs creates the parent of a new node, if the client has seen that in the old ZooKeeper and
// so relies on it.
func (c *conn) createOldDirs(o operation) error {
	if len(c.oldDirs) == 0 || !o.op.creates() {
		return nil
	}
	parent := o.wirePath[:max(0, strings.LastIndexByte(o.wirePath, '/'))]
	if !c.oldDirs[parent] {
		return nil
	}
	delete(c.oldDirs, parent)
	for end := len(c.replica.tree.groups); end <= len(parent); end++ {
		if o.wirePath[end] != '/' {
			continue
		}
		_, err := c.replica.submit(c.ctx, &c.session, operation{op: opCreate, wirePath: o.wirePath[:end], acl: o.acl, ttlMs: -1})
		if err != nil && err != errNodeExists {
			return err
		}
	}
	return nil
}
