package cutovercoord

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/registry"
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
	acls, err := extra.ReadACLs(t.old, pathsOf(copies.Unseen(found.Nodes)))
	if err != nil {
		return 0, err
	}
	for _, txn := range copies.Take(found.Nodes, acls) {
		if _, err := t.commit(txn); err != nil {
			return 0, err
		}
	}
	return len(found.Nodes), nil
}

func pathsOf(nodes []oldzk.Node) (paths []string) {
	for _, n := range nodes {
		paths = append(paths, n.Path)
	}
	return paths
}

// takeACLs gives the group's nodes at the ZooKeeper port the ACLs that they have in the old ZooKeeper. It must follow
// the copy of the nodes. It is not for a new group, whose nodes there are Muster's own and have only inherited their ACLs.
func (t *turn) takeACLs() error {
	acls, offsetNodes, err := t.readACLs()
	if err != nil {
		return err
	}
	stored, err := t.readOffsetKeys()
	if err != nil {
		return err
	}
	byPartition := map[registry.Partition]registry.KV{}
	for key, kv := range stored {
		p, _ := t.keys.ParsePartition(key) // an unreadable key matches no node
		byPartition[registry.Partition{Topic: p.Topic, Number: p.Number}] = kv
	}
	offsets := map[string]registry.KV{}
	for _, n := range offsetNodes {
		offsets[n.Path] = registry.KV{}
		if number, ok := n.Number(); ok {
			offsets[n.Path] = byPartition[registry.Partition{Topic: n.Topic, Number: number}]
		}
	}
	copies, err := extra.ReadCopies(t.ctx, t.opts.Store, t.opts.Root, t.name)
	if err != nil {
		return err
	}
	for part := range slices.Chunk(copies.KeepACLs(acls, offsets, time.Now().UnixMilli()), registry.MaxNested/2) {
		var all registry.Txn
		for _, txn := range part {
			all.If = append(all.If, txn.If...)
			all.Then = append(all.Then, txn.Then...)
		}
		if _, err := t.commit(all); err != nil {
			return err
		}
	}
	for _, path := range slices.Sorted(maps.Keys(acls)) {
		if acls[path].LocksOut() {
			t.log.Warn("an ACL names a user that the ZooKeeper port cannot recognize; change the ACL in the old ZooKeeper, "+
				"or give Muster the right ADMIN there, and repeat muster cutover take", "group", t.name, "path", safetext.Name(path))
			break
		}
	}
	return nil
}

// retakeACLs is takeACLs for a group that is here, and is about to get the record next. It acts only at an operator's
// request, because other turns have a reader waiting.
func (t *turn) retakeACLs(next cutover.Record) error {
	if next.New || t.request != cutover.ActionTake {
		return nil
	}
	return t.takeACLs()
}

// readACLs returns the ACLs of the group's lasting nodes by path, and the offset nodes.
func (t *turn) readACLs() (map[string]extra.ACL, []oldzk.PartitionNode, error) {
	offsets, err := t.readOffsetNodes()
	if err != nil {
		return nil, nil, err
	}
	found, err := extra.Read(t.old, t.path, nil)
	if err != nil {
		return nil, nil, err
	}
	paths := append(pathsOf(found.Nodes), t.path, t.idsPath())
	for _, dir := range []string{t.path + "/owners", t.path + "/offsets"} {
		topics, err := oldzk.List(t.old, dir)
		if err != nil {
			return nil, nil, err
		}
		paths = append(paths, dir)
		for _, topic := range topics {
			paths = append(paths, dir+"/"+topic)
		}
	}
	for _, n := range offsets {
		paths = append(paths, n.Path)
	}
	acls, err := extra.ReadACLs(t.old, paths)
	return acls, offsets, err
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
