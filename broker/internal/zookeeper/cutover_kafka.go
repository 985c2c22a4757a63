package zookeeper

import (
	"context"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// This file serves consumers that come back after their group has run at Kafka.

// Upstream asks the Kafka behind the daemons; see copier.Copier.
type Upstream interface {
	// Taken reports whether Kafka's own clients have a group.
	Taken(ctx context.Context, group string) bool
	// Serves reports at once whether Rescue is needed for a group.
	Serves(group string) bool
	// Rescue replaces an offset that the log has dropped or that Kafka's clients have rewound, and reports whether it may have.
	// After an error, the client must not get the offset.
	Rescue(ctx context.Context, group string, p registry.Partition, offset int64) (readAgain bool, err error)
}

// takenInterval is the time between two questions for a member that is parked.
const takenInterval = 500 * time.Millisecond

// startingIn returns the escaped group in which the session is a JVM consumer that needs the hold in
// Kafka and owns nothing, or "".
func (c *conn) startingIn() (group string) {
	t := c.replica.tree
	if c.replica.opts.Upstream == nil {
		return ""
	}
	for path := range t.ephemerals[c.id] {
		switch g := t.inGroup(path); g.dir {
		case "owners":
			return ""
		case "ids":
			group = g.group
		}
	}
	record := t.nodes[t.groups+group+"/migration"]
	if record == nil || !t.isJVM(group, c.id) {
		return ""
	}
	if m, err := registry.ParseMigration(record.kv); err != nil || m.Phase == registry.StorageRegistry {
		return ""
	}
	return group
}

// parksForKafka reports whether a member gets no partitions of the topic z, because Kafka's own clients have
// its group. It would otherwise wait for its offsets, and never finish its start. It needs the replica's
// lock, and may release it meanwhile.
func (c *conn) parksForKafka(z *znode) bool {
	r, t := c.replica, c.replica.tree
	group := c.startingIn()
	if group == "" || c.parked || time.Since(c.foundFree) < takenInterval {
		return group != "" && c.parked
	}
	name := t.root.Locate(t.ids(group)).Group
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(c.ctx, c.timeout/3)
	taken := r.opts.Upstream.Taken(ctx, name)
	cancel()
	r.mu.Lock()
	*z = t.znode(z.path)
	if !taken {
		c.foundFree = time.Now()
		return false
	}
	c.parked = true
	c.server.work.Go(func() {
		for pause.Sleep(c.ctx, takenInterval) && r.opts.Upstream.Taken(c.ctx, name) {
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		c.parked = false
		r.fire(event{kind: childrenChanged, path: t.ids(group), session: c.id})
	})
	return true
}

// mayHaveParked reports whether path is the ids of a group in which an earlier connection may have parked the member.
func (c *conn) mayHaveParked(path string) bool {
	group := c.startingIn()
	return group != "" && path == c.replica.tree.ids(group)
}

// rescueOffset precedes the read of an offset of a group in a cut-over. It needs the replica's lock,
// and may release it meanwhile.
func (c *conn) rescueOffset(z *znode) (err error) {
	r, t := c.replica, c.replica.tree
	g := t.inGroup(z.path)
	if r.opts.Upstream == nil || z.offset() == noOffset || z.positioned || !t.hasLog(g) || !c.mayWrite(g) {
		return nil
	}
	at := t.root.Locate(z.path)
	if !r.opts.Upstream.Serves(at.Group) {
		return nil
	}
	r.mu.Unlock()
	readAgain, err := r.opts.Upstream.Rescue(c.ctx, at.Group, at.Partition, z.offset())
	if readAgain {
		err = c.call(r.catchUp)
	}
	r.mu.Lock()
	*z = t.znode(z.path)
	return err
}
