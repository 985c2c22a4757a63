package zookeeper

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

type watchKey struct {
	name     string // from watchName
	children bool
}

// A watcher gets its event with the path as it has spelled it.
type watcher struct {
	conn     *conn
	wirePath string
}

// A watch is an entry of the replica's table, as its connection remembers it.
type watch struct {
	watchKey
	wirePath string
}

func (w watch) cost() int { return len(w.name) + len(w.wirePath) + watchOverhead }

var errTooManyWatches = errors.New("the client has set more watches than the daemon has room for")

// addWatch, removeWatch, fire and notify need the replica's lock.
func (c *conn) addWatch(path, wirePath string, children bool) watch {
	r := c.replica
	w := watch{watchKey{r.tree.watchName(path), children}, wirePath}
	if _, set := c.watches[w]; set {
		return w
	}
	if limit := c.server.limits.watchBytes; c.watchBytes > limit/2 || r.watchBytes > limit && c.watchBytes > smallBuffer {
		c.cancel(errTooManyWatches)
		return w
	}
	c.watches[w] = struct{}{}
	setNested(r.watches, w.watchKey, watcher{c, wirePath}, struct{}{})
	c.watchBytes += w.cost()
	r.watchBytes += w.cost()
	return w
}

func (c *conn) removeWatch(w watch) {
	if _, set := c.watches[w]; set {
		delete(c.watches, w)
		delete(c.withheld, w)
		deleteNested(c.replica.watches, w.watchKey, watcher{c, w.wirePath})
		c.watchBytes -= w.cost()
		c.replica.watchBytes -= w.cost()
	}
}

// fire sends an event to its watchers, once each, and removes their watches.
func (r *replica) fire(e event) {
	name := r.tree.watchName(e.path)
	ofTopic := e.kind == childrenChanged && r.tree.isTopic(e.path+"/") || e.kind != childrenChanged && r.tree.isTopic(e.path)
	keys := []watchKey{{name, e.kind == childrenChanged}, {name, true}}
	if e.kind != nodeDeleted {
		keys = keys[:1]
	}
	for _, key := range keys {
		for w := range r.watches[key] {
			if e.session != 0 && e.session != w.conn.id {
				continue
			}
			if !w.conn.sees(r.tree, cmp.Or(e.child, e.path)) {
				w.conn.withhold(watch{key, w.wirePath}, e.kind)
				continue
			}
			for _, key := range keys {
				w.conn.removeWatch(watch{key, w.wirePath})
			}
			if ofTopic {
				w.conn.topicChange = r.tree.topicChange
			}
			w.conn.notify(e.kind, w.wirePath)
		}
	}
}

func (c *conn) notify(kind eventType, wirePath string) {
	c.send(xidEvent, -1, 0, func(e *encoder) {
		e.int32(int32(kind))
		e.int32(stateConnected)
		e.string(wirePath)
	})
	c.flushSoon()
}

// setWatches sets the watches of a client that has reconnected, or fires them if it has missed
// their events.
func (c *conn) setWatches(req *request) error {
	r, t, since := c.replica, c.replica.tree, req.relativeZxid
	r.mu.Lock()
	defer r.mu.Unlock()
	for wirePath := range req.dataWatches {
		switch z := t.znode(t.resolve(wirePath)); {
		case c.restoreHiddenWatch(wirePath, dataChanged):
		case !z.exists:
			c.notify(nodeDeleted, wirePath)
		case z.mzxid > since || t.nodes[z.path].derived: // the previous daemon has named itself there
			c.notify(dataChanged, wirePath)
		default:
			c.addWatch(z.path, wirePath, false)
		}
	}
	for wirePath := range req.existWatches {
		if c.restoreHiddenWatch(wirePath, nodeCreated) {
			continue
		}
		if z := t.znode(t.resolve(wirePath)); z.exists {
			c.notify(nodeCreated, wirePath)
		} else {
			c.addWatch(z.path, wirePath, false)
		}
	}
	budget := maxOldKeys
	for wirePath := range req.childWatches {
		if c.restoreHiddenWatch(wirePath, childrenChanged) {
			continue
		}
		z := t.znode(t.resolve(wirePath))
		lostChild := false
		if z.exists && z.pzxid <= since && since < t.base && len(z.path) >= len(t.root) {
			r.mu.Unlock()
			children, err := r.childrenAt(c.ctx, z.path, since, &budget)
			r.mu.Lock()
			if err != nil && !errors.Is(err, registry.ErrCompacted) {
				return fmt.Errorf("restore the watch on %s: %w", wirePath, err)
			}
			lostChild = err != nil
			for key, child := range children {
				lostChild = lostChild || !t.znode(child).exists && !t.foreign.has(key)
			}
			z = t.znode(z.path)
		}
		switch {
		case !z.exists:
			c.notify(nodeDeleted, wirePath)
		case z.pzxid > since || lostChild || t.missedWakeup(z.path, c.id) || t.missedCutover(z.path, since) || c.mayHaveParked(z.path):
			c.notify(childrenChanged, wirePath)
		case c.listsResources(z.path) && since <= r.rightsChanged:
			c.notify(childrenChanged, wirePath)
		case c.listsResources(z.path):
			c.withhold(c.addWatch(z.path, wirePath, true), childrenChanged)
		default:
			c.addWatch(z.path, wirePath, true)
		}
	}
	c.send(req.xid, t.revision, 0, nil)
	return nil
}

// maxOldKeys bounds what one setWatches reads from etcd. A read counts as rangeCost keys.
const maxOldKeys, rangeCost = 200_000, 200

// childrenAt returns a node's children at a revision before the tree was loaded, by each key that implies
// one. Without them the child watch would have to fire, and each restart of a daemon would rebalance
// its clients. What exceeds the budget counts as compacted.
func (r *replica) childrenAt(ctx context.Context, path string, revision int64, budget *int) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	children := map[string]string{}
	for _, prefix := range []string{path + "/", keys.ZooKeeperNode(r.opts.Root, path+"/")} {
		*budget -= rangeCost
		if *budget <= 0 || revision <= 0 {
			return nil, registry.ErrCompacted
		}
		res, err := r.opts.Store.Range(ctx, registry.RangeRequest{Key: prefix, Prefix: true, Revision: revision, Limit: int64(*budget), KeysOnly: true})
		if err != nil {
			return nil, err
		}
		*budget -= len(res.KVs)
		if res.More {
			return nil, registry.ErrCompacted
		}
		for _, kv := range res.KVs {
			if name, _, _ := strings.Cut(kv.Key[len(prefix):], "/"); r.tree.keep(kv.Key) {
				children[kv.Key] = path + "/" + name
			}
		}
	}
	return children, nil
}
