package zookeeper

import (
	"bytes"
	"encoding/json"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// A client is the user that its address makes it at the Kafka port. This file says what Muster's ACLs let that
// user do. The ACLs of nodes, in acl.go, apply as well. Everything here needs the replica's lock.

// A right is what a path demands. The zero value demands nothing.
type right struct {
	op       access.Operation
	resource access.Resource
	// onAny means that op on any one topic or group is enough. It is for the nodes that belong to no resource.
	onAny bool
}

func onAnyResource(op access.Operation) right {
	return right{op: op, resource: access.Topic(access.Wildcard), onAny: true}
}

// unescaped returns the name that an element of a path stands for.
func unescaped(element string) string {
	if name, err := registry.UnescapeName(element); err == nil {
		return name
	}
	return element
}

// readRight returns the right that the Kafka port demands for the same facts. It does not tell whether the node exists.
func (t *tree) readRight(path string) right {
	rest, inside := strings.CutPrefix(path, t.root.Prefix())
	top, rest, _ := strings.Cut(rest, "/")
	dir, rest, _ := strings.Cut(rest, "/")
	name, _, _ := strings.Cut(rest, "/")
	switch n := t.nodes[path]; {
	case !inside, n != nil && n.fixed, top == "zookeeper", top == "coordination": // the last two have no other nodes
		return right{}
	case top == "consumers":
		return right{op: access.Describe, resource: access.Group(unescaped(dir))}
	case top == "brokers" && dir == "ids", top == "cluster" && (dir == "" || dir == "id"): // as in Metadata
		return right{}
	case top == "brokers" && dir == "topics", top == "admin" && dir == "delete_topics":
		return right{op: access.Describe, resource: access.Topic(unescaped(name))}
	case top == "config" && dir == "topics":
		return right{op: access.DescribeConfigs, resource: access.Topic(unescaped(name))}
	case top == "config" && dir == "groups" && name != "":
		return right{op: access.DescribeConfigs, resource: access.Group(unescaped(name))}
	case top == "cluster", top == "producer_ids": // the daemons' own records, which name groups and topics
		return right{op: access.ClusterAction, resource: access.Cluster()}
	case n != nil:
		return otherRight(access.Describe, path, n.kv.Value)
	}
	return onAnyResource(access.Describe)
}

// writeRight returns the right to change or delete a node that has the given value.
func (t *tree) writeRight(path string, value []byte) right {
	if g := t.inGroup(path); g.group != "" {
		return g.memberRight()
	}
	return otherRight(access.Read, path, value)
}

// memberRight is that of a group's member. Without it a client could move the group's offsets, or keep its members out.
func (g groupPath) memberRight() right {
	return right{op: access.Read, resource: access.Group(unescaped(g.group))}
}

// otherRight is for a node outside Kafka's layout. A spout has no group, so its topic protects its offsets.
func otherRight(op access.Operation, path string, value []byte) right {
	if topic := registry.SpoutTopic(path, value); topic != "" {
		return right{op: op, resource: access.Topic(topic)}
	}
	return onAnyResource(op)
}

// isFree reports whether r needs no decision about its resource.
func (s *session) isFree(r right) bool {
	if r.op == 0 || s.rights == nil {
		return true
	}
	// A producer may keep nodes too, such as locks.
	return r.onAny && (s.rights.GrantsAny(s.client, r.op, access.TypeTopic) || s.rights.GrantsAny(s.client, r.op, access.TypeGroup) ||
		s.rights.GrantsAny(s.client, access.Write, access.TypeTopic))
}

// may reports whether to serve a request that needs r. The Authorizer logs a refusal.
func (s *session) may(r right) bool {
	return s.isFree(r) || s.rights.Authorize(s.client, r.op, r.resource)
}

// has is may without the log.
func (s *session) has(r right) bool {
	return !s.isBound() || s.isFree(r) || s.rights.Shows(s.client, r.op, r.resource)
}

// isBound reports whether refusals are enforced.
func (s *session) isBound() bool { return s.rights != nil && s.rights.Binds(s.client) }

// sees reports whether lists and events may name the node at path.
func (s *session) sees(t *tree, path string) bool { return !s.isBound() || s.has(t.readRight(path)) }

func (s *session) mayWrite(g groupPath) bool { return s.rights == nil || s.may(g.memberRight()) }

// admitUser checks the rights for an operation on z, with both its old and its new value.
func (t *tree) admitUser(s *session, o operation, z znode) error {
	if s.rights == nil {
		return nil
	}
	before, after := t.writeRight(z.path, z.data), t.writeRight(z.path, o.data)
	if !s.may(before) {
		return errNoAuth
	}
	if after != before && !s.may(after) {
		return errNoAuth
	}
	return nil
}

// spareUnread refuses to set an offset that the client has failed to read; see noteUnread.
func (t *tree) spareUnread(s *session, o operation, z znode) error {
	if o.op == opSetData && len(s.unread) > 0 && s.unread[t.offsetID(z.path)] && t.member(t.inGroup(z.path).group, s.id) == "" {
		return errNoAuth.because("the client was refused this offset, and has not read it since; restart the client")
	}
	return nil
}

// hidesFromWriter reports whether a write must fail before its outcome could tell that a hidden node exists.
func (t *tree) hidesFromWriter(s *session, wirePath string) bool {
	if !s.isBound() {
		return false
	}
	path := t.resolve(wirePath)
	// The log should name the right that the write needs, which usually includes the other.
	return !s.sees(t, path) && !(s.may(t.writeRight(path, nil)) && s.may(t.readRight(path)))
}

// refuseRead answers a read that the client has no right to, and reports whether it has.
//
// A consumer would take a missing offset for none, so the answer is an error. Only a topic seems to be missing:
// the consumer of 0.8 exits at an error there, but it waits for a missing topic, and so goes on after a grant.
func (c *conn) refuseRead(req *request) bool {
	if c.rights == nil {
		return false
	}
	t := c.replica.tree
	path := t.resolve(req.wirePath)
	if c.may(t.readRight(path)) {
		return false
	}
	answer := errNoAuth
	if strings.HasPrefix(path, t.root.Topics()) || strings.HasPrefix(path, t.root.DeletedTopics()) {
		answer = errNoNode
		if req.watch && req.op == opExists {
			c.withhold(c.addWatch(path, req.wirePath, false), nodeCreated)
		}
	}
	c.noteUnread(path)
	c.send(req.xid, t.revision, answer, nil)
	return true
}

// hideTopicFilter takes --kafka-topics out of a broker's record, which every client may read. It names topics.
func (c *conn) hideTopicFilter(z *znode) {
	const field = "kafka_topics"
	if !c.isBound() || !strings.HasPrefix(z.path, c.replica.tree.root.Brokers()) || !bytes.Contains(z.data, []byte(field)) {
		return
	}
	var record map[string]json.RawMessage
	_ = json.Unmarshal(z.data, &record) // an unreadable record shows nothing
	delete(record, field)
	z.data, _ = json.Marshal(record) // it has come from JSON
}

// maxUnread bounds the refused offsets that a connection remembers.
const maxUnread = 1024

// noteUnread remembers that the client was refused an offset. Storm and its imitators take any error for no offset,
// and start elsewhere. After a grant, their next commit would skip the records in between.
func (c *conn) noteUnread(path string) {
	t := c.replica.tree
	g := t.inGroup(path)
	isOffset := g.dir == "offsets" && g.isPartition() || registry.HasSpoutName(path)
	if !isOffset || len(c.unread) == maxUnread {
		return
	}
	if c.unread == nil {
		c.unread = map[uint32]bool{}
	}
	c.unread[t.offsetID(path)] = true
}

// offsetID stands for a path, which may be long.
func (l layout) offsetID(path string) uint32 { return crc32.ChecksumIEEE([]byte(l.watchName(path))) }

// filterChildren removes the names that the client may not see, and reports whether there were any.
func (c *conn) filterChildren(path, wirePath string, names []string) (_ []string, partial bool) {
	t := c.replica.tree
	if !c.isBound() || t.inGroup(path).group != "" { // one right covers a group
		return names, false
	}
	all, dir := len(names), strings.TrimSuffix(wirePath, "/")+"/"
	names = slices.DeleteFunc(names, func(name string) bool { return !c.sees(t, t.resolve(dir+name)) })
	return names, len(names) < all
}

// withhold notes that a watch has missed an event for lack of a right. It gets that event after a grant.
func (c *conn) withhold(w watch, kind eventType) {
	_, set := c.watches[w]
	if _, earlier := c.withheld[w]; !set || earlier {
		return
	}
	if c.withheld == nil {
		c.withheld = map[watch]eventType{}
	}
	c.withheld[w] = kind
}

// rightsPoll is the pause between looks at the users and ACLs, which are not in the tree.
const rightsPoll = 200 * time.Millisecond

// rightsLoop fires the watches that a change of users or ACLs may concern.
func (r *replica) rightsLoop() {
	if r.opts.Access == nil {
		return
	}
	for pause.Sleep(r.ctx, rightsPoll) {
		version := r.opts.Access.Table.Version()
		if version == r.rightsVersion {
			continue
		}
		r.mu.Lock()
		r.rightsVersion = version
		r.rightsChanged = r.tree.revision
		for c := range r.openConns {
			c.releaseEvents()
		}
		r.mu.Unlock()
	}
}

func (c *conn) releaseEvents() {
	t := c.replica.tree
	for w, kind := range c.withheld {
		z := t.znode(t.resolve(w.wirePath))
		switch {
		case !c.sees(t, z.path):
			continue
		case !z.exists && kind == nodeCreated:
			delete(c.withheld, w)
			continue
		case !z.exists:
			kind = nodeDeleted
		case kind == nodeDeleted && w.children: // and created again
			kind = childrenChanged
		case kind == nodeDeleted:
			kind = dataChanged
		}
		c.removeWatch(w)
		c.notify(kind, w.wirePath)
	}
}

// restoreHiddenWatch is setWatches for a node that the client may not see. It reports false for any other.
func (c *conn) restoreHiddenWatch(wirePath string, kind eventType) bool {
	t := c.replica.tree
	if !c.isBound() || c.sees(t, t.resolve(wirePath)) {
		return false
	}
	c.withhold(c.addWatch(t.resolve(wirePath), wirePath, kind == childrenChanged), kind)
	return true
}

// listsResources reports whether path is the list of topics or of groups, and the client may see only a part of it.
func (c *conn) listsResources(path string) bool {
	t := c.replica.tree
	return c.isBound() && (path+"/" == t.root.Topics() || path+"/" == t.groups)
}
