package zookeeper

import (
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

const sweepEvery = 5 * time.Second

// sweepLoop deletes expired nodes, and the metadata of keys that others have deleted.
// Every daemon does so; the deletions are conditional.
func (r *replica) sweepLoop() {
	for pause.Sleep(r.ctx, sweepEvery) {
		r.publishReport()
		if err := r.sweep(); err != nil && r.ctx.Err() == nil {
			r.opts.Logger.Warn("expired ZooKeeper nodes cannot be deleted, trying again", "error", err)
		}
	}
}

func (r *replica) sweep() error {
	r.mu.Lock()
	expired, orphans := r.tree.garbage(time.Now().UnixMilli())
	r.mu.Unlock()
	for ops := range slices.Chunk(orphans, registry.MaxNested) {
		if _, err := r.commit(r.ctx, registry.Txn{Then: ops}); err != nil {
			return err
		}
	}
	for _, path := range expired {
		if _, err := r.submit(r.ctx, nil, operation{op: opDelete, wirePath: path}); err != nil {
			return err
		}
	}
	return nil
}

// garbage returns the paths of expired nodes, and the deletions of metadata without a node.
func (t *tree) garbage(nowMs int64) (expired []string, orphans []registry.Op) {
	if t.nodes[t.root.Restoring()] != nil {
		return nil, nil
	}
	for path := range t.perishable {
		if s := t.stats[path]; t.isOrphan(path) {
			key := keys.ZooKeeperStat(t.root, path)
			orphans = append(orphans, registry.Nested(registry.Txn{
				If: []registry.Cond{registry.ModifiedAt(key, s.revision)}, Then: []registry.Op{registry.Delete(key)}}))
		} else if t.znode(path).expired(nowMs) {
			expired = append(expired, path)
		}
	}
	return expired, orphans
}

func (t *tree) isOrphan(path string) bool {
	n := t.nodes[path]
	return n == nil || !n.fixed && !n.stored()
}

// notePerishable follows a change of a node's key or metadata, so that a sweep need not visit all nodes.
func (t *tree) notePerishable(path string) {
	if s, ok := t.stats[path]; ok && (s.Container || s.TTLMs > 0 || t.isOrphan(path)) {
		t.perishable[path] = struct{}{}
	} else {
		delete(t.perishable, path)
	}
}
