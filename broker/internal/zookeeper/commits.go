package zookeeper

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/muster-io/muster/broker/internal/peerclosed"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// dropCommit returns a reason if o is a member's commit that must not be stored. It succeeds
// nevertheless: the consumer of 0.8 commits before it releases anything, so an error would fail
// every later rebalance, and all its partitions would stand still.
func (p *plan) dropCommit(s *session, o operation) error {
	t := p.tree
	if g := t.inGroup(o.wirePath); g.dir != "offsets" || !g.isPartition() || o.op != opSetData && !o.op.creates() {
		return nil
	}
	path := t.resolve(o.wirePath)
	g := t.inGroup(path)
	owner := p.peek(t.groups + g.group + "/owners/" + g.name + "/" + g.rest)
	unset := string(o.data) == "-1" // before the first fetch
	if owner.lease == s.id && !unset || t.member(g.group, s.id) == "" {
		return nil
	}
	switch offset := (znode{data: o.data}).offset(); {
	case unset:
		return errors.New("the commit of offset -1 is ignored")
	case offset == noOffset:
	case owner.exists:
		return fmt.Errorf("the commit is ignored, because %.200q owns the partition", owner.data)
	case s.claimed[owner.path] || offset < p.get(path).offset():
		return errors.New("the commit is ignored, because the member has lost the partition")
	case p.admitOffsetInCutover(g.group) != nil:
		return errors.New("the commit is ignored, because the old ZooKeeper has the group")
	case !t.hasPartition(g):
		p.peek(t.root.Topics() + g.name)
		return errors.New("the commit is ignored, because the partition does not exist")
	}
	return nil
}

// admitOffset fences a change of an offset by the partition's owner key.
func (p *plan) admitOffset(s *session, o operation, z znode, at registry.Location) error {
	t := p.tree
	kv := registry.KV{Key: z.path, Value: o.data}
	offset, err := registry.ParseOffset(kv)
	switch {
	case o.op.creates() && o.mode != modePersistent:
		return errBadArguments.because("an offset must be a persistent node")
	case err != nil && (o.op == opSetData || !registry.IsEmptyOffset(kv)):
		return errBadArguments.because("%v", err)
	case t.takesPosition(z) && len(o.data) > maxPositionBytes:
		return errBadArguments.because("an offset has at most %d bytes", maxPositionBytes)
	// The client may have committed since, in a new session. An owner is fenced by its key.
	case z.exists && t.znode(t.root.Group(at.Group).Owner(at.Partition)).lease != s.id && peerclosed.Happened(s.socket):
		return errNoAuth.because("the client has closed the connection, so its commit may be outdated")
	case t.takesPosition(z):
		return p.admitOffsetInCutover(t.inGroup(z.path).group)
	}
	owner := p.peek(t.root.Group(at.Group).Owner(at.Partition))
	backwards := o.op == opSetData && offset < z.offset()
	switch {
	case owner.lease == s.id:
	// Some applications, such as Spark's, commit through a second session.
	case owner.exists && (backwards || o.op == opDelete || t.fences[owner.lease] == 0):
		return errNoAuth.because("partition %s is owned by %.200q; stop the group to change its offsets", safetext.Partition(at.Partition.Topic, at.Partition.Number), owner.data)
	// A consumer whose session has expired may commit before it registers again.
	case backwards && t.hasMembers(t.inGroup(z.path).group):
		return errNoAuth.because("the group has members; stop them to move an offset backwards")
	case !owner.exists && (len(o.data) > 0 || o.op == opDelete):
		return p.admitOffsetInCutover(t.inGroup(z.path).group)
	}
	return nil
}

// permitDeletion keeps a tool from deleting the offset of a reader that never registers. admitOffset
// protects members. A reader may delete its own nodes.
func (c *conn) permitDeletion(o operation) error {
	r, t := c.replica, c.replica.tree
	if g := t.inGroup(o.wirePath); o.op != opDelete || g.dir != "offsets" || !g.isPartition() {
		return nil
	}
	r.mu.Lock()
	z := t.znode(t.resolve(o.wirePath))
	group := t.root.Locate(z.path).Group
	committers := t.znode(strings.TrimSuffix(keys.Committers(t.root, group), "/")).children
	r.mu.Unlock()
	// A job with a session for each commit does not count: scripts that set offsets and then delete them look the same.
	if byAnother := z.Writer != c.id && z.Repeated; !byAnother && committers == 0 {
		return nil
	}
	return c.call(func(ctx context.Context) error {
		f, err := keys.ReadAuthority(ctx, r.opts.Store, t.root, group, 0)
		if _, objection := f.Decide(authority.DeleteNode); objection != nil {
			return errNoAuth.because("%v", objection)
		}
		return err
	})
}

// noteClaims follows what a finished write tells the client about its partitions.
func (w *write) noteClaims(t *tree) {
	for i, o := range w.items {
		switch {
		case w.session == nil:
		case o.op.creates() && w.err == nil:
			w.session.noteClaim(t.layout, w.results[i].node.path)
		case o.op == opDelete && len(w.session.claimed) > 0:
			delete(w.session.claimed, t.resolve(o.wirePath))
		}
	}
}

func (s *session) noteClaim(l layout, path string) {
	if g := l.inGroup(path); g.dir == "owners" && g.isPartition() {
		if s.claimed == nil {
			s.claimed = map[string]bool{}
		}
		s.claimed[path] = true
	}
}
