package zookeeper

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/registry"
)

// A spout of Storm reads its offsets once, and takes any error for no offset. So no answer to a read keeps it from
// beginning at its startOffsetTime. A refused commit does end its worker, and the next worker reads the offsets
// again. This file refuses the commits that would make such a skip last.

// refuseUncopiedSpout refuses a spout's first commit to a partition whose offset only the old ZooKeeper has. If
// that cannot be asked, the connection ends and the client tries again.
func (c *conn) refuseUncopiedSpout(o operation) error {
	r, t := c.replica, c.replica.tree
	if r.opts.Cutover == nil || !o.op.creates() || registry.SpoutTopic(o.wirePath, o.data) == "" {
		return nil
	}
	r.mu.Lock()
	path := t.resolve(o.wirePath)
	// A client without the right must not learn what the old ZooKeeper has. The plan refuses it.
	mayCreate := !t.znode(path).exists && c.has(t.writeRight(path, o.data))
	hasSource := t.hasChildren(t.cutoverSources)
	r.mu.Unlock()
	if !mayCreate || !hasSource {
		return nil
	}
	var oldPath string
	err := c.askCoordinator(func(ctx context.Context) error {
		return r.opts.ReadOldUnrooted(ctx, func(old oldzk.Reader) (err error) {
			oldPath, err = spout.FindOld(old, t.root, o.wirePath)
			return err
		})
	})
	if err != nil {
		err = fmt.Errorf("ask the old ZooKeeper whether it has offsets of this spout: %w", err)
		c.logRefusal(o.wirePath, err)
		return err
	}
	if oldPath != "" {
		return errNoAuth.because("the spout has started without its offsets, which are in the old ZooKeeper; run %s", spout.CopyCommand(oldPath, ""))
	}
	return nil
}

// spareCopiedSpout keeps a spout that was already running from overwriting an offset that a tool has copied. Only the
// port writes a node's metadata together with its value. It needs the replica's lock.
func (t *tree) spareCopiedSpout(s *session, o operation, z znode) error {
	if o.op != opSetData || !registry.HasSpoutName(z.path) {
		return nil
	}
	copiedMeanwhile := z.mzxid > s.began && z.mzxid > t.stats[z.path].revision
	if copiedMeanwhile && registry.SpoutTopic(z.path, z.data) != "" {
		return errNoAuth.because("this offset was copied after the spout had started; restart the spout, unless Storm does")
	}
	return nil
}
