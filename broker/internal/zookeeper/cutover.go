package zookeeper

import (
	"context"
	"errors"
	"strings"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// While the old ZooKeeper has a group, its members here must start normally and read nothing. A
// refused claim would make the JVM consumer fail, and a delayed reply would block its start. But it
// rebalances with success if its topics have no partitions, and looks again at a child event on "ids".

const noPartitions = `{"version":1,"partitions":{}}`

// Cutover asks for the groups of readers that do not register; see cutover.Gate.
type Cutover interface {
	// AwaitOffsets returns when the registry has the group's offsets. It fails after a few seconds
	// if the old ZooKeeper keeps the group, or its later commits have not been copied yet.
	AwaitOffsets(ctx context.Context, group string) error
	// Admit returns when Muster has the group.
	Admit(ctx context.Context, group string) ([]registry.Cond, error)
}

func (t *tree) hasChildren(path string) bool {
	n := t.nodes[path]
	return n != nil && len(n.children) > 0
}

// inCutover reports whether any group may have to wait.
func (t *tree) inCutover() bool {
	return t.hasChildren(t.cutoverSources) || t.hasChildren(t.cutoverPending)
}

// waits reports whether a group's members get no partitions. It takes an escaped group.
func (t *tree) waits(group string) bool { return !t.side(group).Facts(group).Allows(authority.Join) }

// wouldWait is waits for a cut-over that may have ended.
func (t *tree) wouldWait(group string) bool {
	return !t.recordedSide(group).Facts(group).Allows(authority.Join)
}

// side returns nil if no cut-over concerns the group.
func (t *tree) side(group string) *cutover.Group {
	if !t.hasChildren(t.cutoverSources) && t.nodes[t.cutoverPending+"/"+group] == nil {
		return nil
	}
	return t.recordedSide(group)
}

func (t *tree) recordedSide(group string) *cutover.Group {
	side := &cutover.Group{Record: cutover.Record{State: cutover.There}}
	if n := t.nodes[t.cutover.Records()+group]; n != nil {
		side.Record, _ = cutover.ParseRecord(n.kv) // an unreadable one has no State
	}
	return side
}

// isParked reports whether a session is registered in a group that waits.
func (t *tree) isParked(id registry.LeaseID) bool {
	if !t.inCutover() {
		return false
	}
	for path := range t.ephemerals[id] {
		if g := t.inGroup(path); g.dir == "ids" && t.waits(g.group) {
			return true
		}
	}
	return false
}

// applyCutover takes a change of a key of the cut-over, and wakes the members that it concerns.
func (t *tree) applyCutover(e registry.Event, nowMs int64) {
	dir, group, _ := strings.Cut(strings.TrimPrefix(e.Key, t.cutover.Prefix()), "/")
	decides := dir == cutover.DirRecords || dir == cutover.DirPending
	waited := decides && t.waits(group)
	t.applyNode(e.Key, e, nowMs)
	switch {
	case decides && t.waits(group) != waited:
		t.events = append(t.events, event{kind: childrenChanged, path: t.ids(group)})
	case e.Key == t.cutover.Ended() && !t.hasChildren(t.cutoverSources):
		for group := range t.nodes[strings.TrimSuffix(t.groups, "/")].children {
			if t.wouldWait(group) {
				t.events = append(t.events, event{kind: childrenChanged, path: t.ids(group)})
			}
		}
	}
}

// missedCutover reports whether path is the ids of a group that may have changed sides after a revision.
func (t *tree) missedCutover(path string, since int64) bool {
	group := t.inGroup(path).group
	if group == "" || path != t.ids(group) {
		return false
	}
	released := max(t.znode(t.cutover.Ended()).mzxid, t.znode(t.cutover.Dir(cutover.DirWaived)+group).mzxid) > since && t.wouldWait(group)
	return released || t.znode(t.cutover.Records()+group).mzxid > since
}

// admitCutover lets a claim pass only while Muster has its group.
func (p *plan) admitCutover(s *session, g groupPath) error {
	t := p.tree
	if !t.inCutover() {
		return nil
	}
	p.peek(t.cutover.Records() + g.group)
	if t.waits(g.group) {
		return t.refuseClaim(s, g, errNoAuth).because("the group has not moved from ZooKeeper to Muster yet; see muster cutover status")
	}
	return nil
}

// admitOffsetInCutover lets an offset without an owner change only while Muster has its group.
func (p *plan) admitOffsetInCutover(group string) error {
	if t := p.tree; t.inCutover() {
		p.peek(t.cutover.Records() + group)
		if !t.side(group).Facts(group).Allows(authority.Commit) {
			return errNoAuth.because("%v", cutover.ErrWaits)
		}
	}
	return nil
}

// outsiderIn returns the name of the group at a path, if there is a cut-over and the client is no member of it.
func (c *conn) outsiderIn(g groupPath) string {
	t := c.replica.tree
	if c.replica.opts.Cutover == nil || g.group == "" || t.side(g.group) == nil || t.member(g.group, c.id) != "" {
		return ""
	}
	return t.root.Locate(t.ids(g.group)).Group
}

// moves reports whether a take would bring the node at g; see package extra. Without --zookeeper-from,
// nodes outside Kafka's layout may have come by copy-spout.
func (t *tree) moves(g groupPath) bool {
	return g.dir == "offsets" || t.hasChildren(t.cutoverSources) || !t.Has(t.groups+g.group)
}

// takeForWrite has an idle group taken from the old ZooKeeper before a client that is no member changes
// its offsets. If the move takes long, the connection ends and the client tries again.
func (c *conn) takeForWrite(o operation) error {
	r, t := c.replica, c.replica.tree
	changes := o.op == opDelete || len(o.data) > 0
	asked := t.inGroup(o.wirePath)
	if !asked.holdsPositions() || !changes {
		return nil
	}
	var group string
	r.mu.Lock()
	if t.inCutover() {
		g := t.inGroup(t.resolve(o.wirePath))
		if t.moves(g) && !t.isOwned(g) && t.waits(g.group) && c.mayWrite(g) {
			group = c.outsiderIn(g)
		}
	}
	r.mu.Unlock()
	if group == "" {
		return nil
	}
	return c.askCoordinator(func(ctx context.Context) error {
		_, err := r.opts.Cutover.Admit(ctx, group)
		if _, refused := errors.AsType[*authority.Objection](err); refused && !asked.isPartition() {
			return nil // the node may be a lock of a consumer that waits here, and the take keeps the later value
		} else if refused {
			return errNoAuth.because("%v", err)
		} else if err != nil {
			return err
		}
		return r.catchUp(ctx)
	})
}

// awaitLateCommits precedes the first read of a taken group's offsets by a client that is no member.
// It may have gone on in the old ZooKeeper after the take. Monitors set watches, and are answered at
// once. It needs the replica's lock, and may release it meanwhile.
func (c *conn) awaitLateCommits(req *request) error {
	r, t := c.replica, c.replica.tree
	if req.watch || !t.inCutover() {
		return nil
	}
	g := t.inGroup(t.resolve(req.wirePath))
	group := c.outsiderIn(g)
	isOwnKey := t.root.Locate(req.wirePath).Kind != registry.KindUnknown
	listsGroup := g.dir == "" && req.op != opGetData
	needless := g.dir != "offsets" && (isOwnKey || listsGroup)
	if group == "" || needless || !g.holdsPositions() || c.awaitedGroup == g.group || t.waits(g.group) || !c.mayWrite(g) {
		return nil
	}
	c.awaitedGroup = g.group
	r.mu.Unlock()
	defer r.mu.Lock()
	return c.askCoordinator(func(ctx context.Context) error {
		if err := r.opts.Cutover.AwaitOffsets(ctx, group); err != nil {
			return err
		}
		return r.catchUp(ctx)
	})
}
