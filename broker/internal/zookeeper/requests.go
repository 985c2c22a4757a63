package zookeeper

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// handle answers a request. An error ends the connection.
func (c *conn) handle(frame []byte) error {
	req, err := decodeRequest(frame)
	switch {
	case !req.op.defined():
		c.replyAt(req.xid, -1, errUnimplemented)
		return err
	case req.op == opSASL:
		c.noteSASL()
		return c.reply(&req, errNoSASL, nil)
	case err != nil:
		return c.reply(&req, err, nil)
	}
	switch req.op {
	case opPing:
		req.xid = xidPing
		return c.reply(&req, nil, nil)
	case opExists, opGetData, opGetChildren, opGetChildren2, opGetACL:
		return c.read(&req)
	case opSetWatches:
		return c.setWatches(&req)
	case opAuth:
		err := c.identities.add(req.scheme, req.data)
		answer, _ := codeOf(err)
		c.replyAt(req.xid, 0, answer)
		return err
	}
	// The other requests wait for etcd, and earlier replies should not. A client that has hung
	// up may still have asked to close its session.
	_ = c.flush()
	c.replica.tree.deserialize(&req.operation)
	for i := range req.items {
		c.replica.tree.deserialize(&req.items[i])
	}
	switch req.op {
	case opSync:
		return c.reply(&req, c.call(c.replica.catchUp), func(e *encoder) { e.string(req.wirePath) })
	case opCloseSession:
		return cmp.Or(c.reply(&req, c.call(c.closeSession), nil), errSessionClosed)
	case opMulti:
		return c.multi(&req)
	}
	if handled, err := c.writeTopic(req.operation); handled {
		return c.reply(&req, err, func(e *encoder) { e.result(result{op: req.op, wirePath: req.wirePath}) })
	}
	results, handled, err := c.commitInOne(req.operation)
	if !handled {
		results, err = c.write(req.operation)
		err = c.delayRefusal(req.operation, err)
	} else if err == nil {
		c.logRefusal(req.wirePath, results[0].dropped)
	}
	return c.reply(&req, err, func(e *encoder) { e.result(results[0]) })
}

// reply answers with err if it is a code, and with body if it is nil. It returns other errors.
func (c *conn) reply(req *request, err error, body func(*encoder)) error {
	answer, ok := codeOf(err)
	if !ok {
		return err
	}
	c.logRefusal(req.wirePath, err)
	c.replica.mu.Lock()
	defer c.replica.mu.Unlock()
	c.send(req.xid, c.replica.tree.revision, answer, body)
	return nil
}

func (c *conn) replyAt(xid int32, zxid int64, answer code) {
	c.replica.mu.Lock()
	defer c.replica.mu.Unlock()
	c.send(xid, zxid, answer, nil)
}

func (c *conn) logRefusal(wirePath string, err error) {
	if _, ordinary := err.(code); err == nil || ordinary {
		return
	}
	if op, ok := errors.AsType[unserved](err); ok && opcode(op).defined() { // clients repeat such a request without end
		if slices.Contains(c.namedOps, op) {
			return
		}
		c.namedOps = append(c.namedOps, op)
	}
	c.warn("ZooKeeper request refused", "path", wirePath, "error", err)
	switch {
	case errors.Is(err, errTreeFull):
		c.server.metrics.noRoom.WithLabelValues("size").Inc()
	case errors.Is(err, errWriteRate):
		c.server.metrics.noRoom.WithLabelValues("rate").Inc()
	}
}

// kafkaPath matches the first nodes that a client of Kafka asks for, and captures its chroot.
var kafkaPath = regexp.MustCompile(`^(.*?)/(?:brokers/(?:ids|topics)|consumers/[^/]+/(?:ids|offsets|owners))(?:/|$)`)

// warnOfChroot is called for a node that is missing. The client's own error does not name the cause.
func (c *conn) warnOfChroot(wirePath string) {
	t := c.replica.tree
	if c.chrootNamed || strings.HasPrefix(wirePath, t.groups) {
		return
	}
	if m := kafkaPath.FindStringSubmatch(wirePath); m != nil && m[1] != string(t.root) {
		c.chrootNamed = true
		c.warn("ZooKeeper client looks for Kafka under the wrong chroot; correct the path in its zookeeper.connect",
			"chroot", fmt.Sprintf("%.200s", cmp.Or(m[1], "none")), "want", cmp.Or(string(t.root), "none"))
	}
}

func (c *conn) multi(req *request) error {
	results, err := c.write(req.items...)
	answer, ok := codeOf(err)
	if !ok || answer == errSystem || answer == errSessionExpired || answer == errSessionMoved {
		return c.reply(req, err, nil) // no single item is at fault
	}
	if len(results) < len(req.items) {
		c.logRefusal(req.items[len(results)].wirePath, err)
	}
	return c.reply(req, nil, func(e *encoder) { e.multi(len(req.items), results, answer) })
}

func (c *conn) write(items ...operation) ([]result, error) {
	for _, o := range items {
		if err := cmp.Or(c.takeForWrite(o), c.permitDeletion(o), c.createOldDirs(o)); err != nil {
			return nil, err
		}
		if err := c.refuseUncopiedSpout(o); err != nil {
			return nil, err
		}
	}
	if err := c.supersedeTopic(items); err != nil {
		return nil, err
	}
	results, err := c.replica.submit(c.ctx, &c.session, items...)
	for err == errKafkaGroup {
		if err := c.askToJoin(items[len(results)]); err != nil {
			return results, err
		}
		results, err = c.replica.submit(c.ctx, &c.session, items...)
	}
	if err == errNoNode {
		c.warnOfChroot(items[len(results)].wirePath)
		shown, err := c.isShown(items[len(results)])
		if err != nil {
			return nil, err
		}
		if shown {
			items[len(results)].shown = true
			return c.write(items...)
		}
	}
	if err == errNodeExists {
		err = cmp.Or(c.completeClaim(items[len(results)].wirePath), err)
	}
	if err != nil {
		return results, err
	}
	for _, r := range results {
		c.logRefusal(r.wirePath, r.dropped)
		c.auditWrite(r)
		switch g := c.replica.tree.inGroup(r.node.path); {
		case !g.isPartition() || r.node.inert, !r.op.creates() && r.op != opSetData:
		case g.dir == "offsets":
			err = c.carryOffset(r.node)
		default:
			err = c.confirmClaim(r, len(items) == 1)
		}
		if err != nil {
			return nil, err
		}
	}
	return results, nil
}

// read answers from the tree. It sets the watch and queues the reply in one step.
func (c *conn) read(req *request) error {
	r, t := c.replica, c.replica.tree
	children := req.op == opGetChildren || req.op == opGetChildren2
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.refuseRead(req) || c.readOld(req, children) {
		return nil
	}
	if err := c.awaitLateCommits(req); err != nil {
		return err
	}
	z := t.znode(t.resolve(req.wirePath))
	if g := t.inGroup(z.path); g.dir == "offsets" && g.isPartition() && !children {
		if err := c.awaitStandIn(g, &z); err != nil {
			return err
		}
		if err := c.readOffset(&z); err != nil {
			return err
		}
		z.Serialized = t.isSerialized(z)
	} else if g.dir == "ids" && g.name != "" && req.op == opGetData {
		c.noteTry(g.group)
	} else if z.exists && t.isTopic(z.path) && (t.isParked(c.id) || c.parksForKafka(&z)) {
		z.data = []byte(noPartitions)
	} else if err := c.readSettings(&z); err != nil {
		answer, ok := codeOf(err)
		if !ok {
			return err
		}
		c.logRefusal(req.wirePath, err)
		c.send(req.xid, t.revision, answer, nil)
		return nil
	}
	c.hideTopicFilter(&z)
	if !z.exists && req.op == opGetChildren && !req.watch {
		if names, ok := t.listMissing(z.path); ok {
			c.send(req.xid, t.revision, 0, func(e *encoder) { e.strings(names) })
			return nil
		}
	}
	c.answerRead(req, z, func() []string { return t.list(z.path) })
	return nil
}

// answerRead needs the replica's lock.
func (c *conn) answerRead(req *request, z znode, list func() []string) {
	t, children := c.replica.tree, req.op == opGetChildren || req.op == opGetChildren2
	var answer code
	switch {
	case !z.exists:
		answer = errNoNode
		c.warnOfChroot(req.wirePath)
	case req.op == opExists || req.op == opGetACL && c.identities.may(permAdmin, z.ACL):
	case !c.identities.may(permRead, z.ACL):
		answer = errNoAuth
	}
	gotData := answer == 0 && req.op == opGetData
	if hasLearned := !z.exists || gotData; hasLearned && len(c.unread) > 0 {
		delete(c.unread, t.offsetID(z.path))
	}
	var names []string
	partial := false
	if children && answer == 0 {
		names = list()
		if z.path+"/" == t.root.TopicConfigs() {
			names = t.listSettings(names)
		}
		names, partial = c.filterChildren(z.path, req.wirePath, names)
	}
	if req.watch && (answer == 0 || req.op == opExists) {
		w := c.addWatch(z.path, req.wirePath, children)
		if partial {
			c.withhold(w, childrenChanged)
		}
	}
	c.send(req.xid, t.revision, answer, func(e *encoder) {
		switch {
		case children:
			e.strings(names)
		case req.op == opGetData:
			e.buffer(z.wireData())
		case req.op == opGetACL:
			e.acl(c.identities.visible(z.ACL))
		}
		if req.op != opGetChildren {
			e.stat(z)
		}
	})
}
