package cutovercoord

import (
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/cutover/extra"
	"github.com/muster-io/muster/internal/oldzk"
)

// checkLayout fails while a group such as team/app runs below this one, since no blocker makes that wait. It also
// fails if the group has only nodes that cannot move, because their program would find no offsets.
// Members that wait here go first, because nothing else would read for them.
func (t *turn) checkLayout(nodes []oldzk.PartitionNode) error {
	if len(t.Members) > 0 {
		return nil
	}
	found, err := extra.Read(t.old, t.path, nodes)
	if running := found.Registrations(); len(running) > 0 {
		return fmt.Errorf("consumers are registered at %s in ZooKeeper; stop them all, then start them at Muster", extra.Paths(running))
	}
	isPartition := func(n oldzk.PartitionNode) bool { _, ok := n.Number(); return ok }
	hasData := func(n oldzk.PartitionNode) bool { return len(n.Value) > 0 || n.Stat.NumChildren > 0 }
	if i := slices.IndexFunc(nodes, hasData); i >= 0 && err == nil && len(found.Nodes) == 0 && !slices.ContainsFunc(nodes, isPartition) {
		return fmt.Errorf("the ZooKeeper node %s is not named after a partition: %s", safetext.Name(nodes[i].Path), extra.Advice)
	}
	return err
}

// takeExtra copies the nodes outside Kafka's layout that have changed, and counts all of them. The survey
// names those that cannot move.
func (t *turn) takeExtra() (int, error) {
	found, err := extra.Read(t.old, t.path, nil)
	if err != nil || len(found.Nodes) == 0 {
		return 0, err
	}
	copies, err := extra.ReadCopies(t.ctx, t.opts.Store, t.opts.Root, t.name)
	if err != nil {
		return 0, err
	}
	for _, txn := range copies.Take(found.Nodes) {
		if _, err := t.commit(txn); err != nil {
			return 0, err
		}
	}
	return len(found.Nodes), nil
}

func (t *turn) returnExtra() error {
	copies, err := extra.ReadCopies(t.ctx, t.opts.Store, t.opts.Root, t.name)
	if err != nil || len(copies.Nodes()) == 0 {
		return err
	}
	txn, err := copies.Return(t.old, func(op oldzk.Op) error {
		err := t.writeOld([]oldzk.Op{op})
		if op.Path == t.path {
			t.version++ // the fence is that node's version
		}
		return err
	})
	if err == nil {
		_, err = t.commit(txn)
	}
	return err
}
