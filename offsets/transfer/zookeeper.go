package transfer

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/registry"
)

// ZooKeeper is what was found in one. Nothing is written to it.
type ZooKeeper struct {
	Lines      []Line
	Partitions map[string]int32 // of its topics
	Bad        []error          // nodes whose value is no offset, which are left out
	// ClusterID is the id of its Kafka. It is empty before Kafka 0.10.1, or if it cannot be read.
	ClusterID string
	// Running lists the groups of Lines that have consumers registered there, or whose registrations
	// cannot be read, sorted.
	Running []string
	// Serialized has the Source of each line whose node is a string of Java's serialization.
	Serialized map[string]bool
}

// ParseZooKeeper reads host:port,…[/chroot]. A port that is not given is 2181. An IPv6
// address stands in brackets where a port follows.
func ParseZooKeeper(text string) (servers []string, chroot string, err error) {
	return oldzk.ParseAddress(text)
}

// FromZooKeeper reads the offsets of groups, or if none are named of all, from the
// ZooKeeper of a Kafka. progress, if not nil, is told how many nodes were read so far.
func FromZooKeeper(ctx context.Context, address string, login oldzk.Login, progress func(nodes int), groups ...string) (*ZooKeeper, error) {
	conn, err := oldzk.Dial(ctx, address, login)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	w := &zkWalk{conn: conn, out: &ZooKeeper{Partitions: map[string]int32{}, Serialized: map[string]bool{}}}
	if progress != nil {
		nodes := 0
		conn.OnRead = func() {
			w.mu.Lock()
			defer w.mu.Unlock()
			nodes++
			progress(nodes)
		}
	}
	if err := w.run(ctx, groups); err != nil {
		return nil, fmt.Errorf("read ZooKeeper %s: %w", address, err)
	}
	sortLines(w.out.Lines)
	slices.Sort(w.out.Running)
	return w.out, nil
}

// zkWalk is one walk through the tree.
type zkWalk struct {
	conn *oldzk.Conn

	mu  sync.Mutex
	out *ZooKeeper
}

func (w *zkWalk) run(ctx context.Context, groups []string) error {
	stop := context.AfterFunc(ctx, w.conn.Close) // the library's calls take no context
	defer stop()
	named := len(groups) > 0
	if !named {
		var err error
		if groups, err = w.conn.Children("/consumers"); errors.Is(err, zk.ErrNoNode) {
			return w.explainMissing("")
		} else if err != nil {
			return err
		}
	}
	err := oldzk.Each(len(groups), func(i int) error { return w.group(groups[i], named) })
	if err := cmp.Or(ctx.Err(), err); err != nil {
		return err
	}
	if len(w.out.Lines) == 0 && !named {
		if err := w.checkChroot(); err != nil {
			return err
		}
	}
	topics, found := map[string]bool{}, map[string]bool{}
	for _, l := range w.out.Lines {
		topics[l.Topic], found[l.Group] = true, true
	}
	topicNames, groupNames := slices.Collect(maps.Keys(topics)), slices.Collect(maps.Keys(found))
	err = oldzk.Each(len(topicNames), func(i int) error { return w.topic(topicNames[i]) })
	// The registrations and the cluster id only serve for advice.
	contain.Each(len(groupNames), oldzk.Readers, func(i int) { w.noteRunning(groupNames[i]) })
	w.out.ClusterID, _ = w.conn.ClusterID()
	return errors.Join(ctx.Err(), err)
}

func (w *zkWalk) group(group string, named bool) error {
	base := "/consumers/" + group + "/offsets"
	nodes, err := oldzk.ReadPartitionNodes(w.conn, base)
	if err != nil {
		return err
	}
	left, err := w.leftBehind(group, nodes)
	if err != nil {
		return err
	}
	w.mu.Lock()
	w.out.Bad = append(w.out.Bad, left...)
	for _, n := range nodes {
		w.addOffset(group, n)
	}
	w.mu.Unlock()
	if named && len(nodes)+len(left) == 0 {
		if topics, _ := w.conn.Children(base); len(topics) == 0 {
			return w.explainMissing(group)
		}
	}
	return nil
}

// leftBehind names a group's values outside Kafka's layout, except those of Storm's spouts, which have
// their own command.
func (w *zkWalk) leftBehind(group string, offsets []oldzk.PartitionNode) ([]error, error) {
	found, err := extra.Read(w.conn, "/consumers/"+group, offsets)
	nodes := slices.DeleteFunc(found.Nodes, func(n extra.Node) bool { return len(n.Value) == 0 || bytes.Contains(n.Value, []byte(`"topology"`)) })
	if len(nodes) == 0 {
		return found.Stuck, err
	}
	return append(found.Stuck, fmt.Errorf("not in Kafka's layout, so not imported: %s; muster cutover take copies such nodes unchanged", extra.Paths(nodes))), nil
}

// A NotInZooKeeperError is an ErrNotFound for a group that has no offsets in the ZooKeeper of a Kafka.
type NotInZooKeeperError struct {
	Group string
	Known bool // ZooKeeper has other nodes of the group
}

func (e *NotInZooKeeperError) Error() string {
	if !e.Known {
		return fmt.Sprintf("group %s: there is no such group", safetext.Name(e.Group))
	}
	return fmt.Sprintf("group %s: %v there", safetext.Name(e.Group), ErrNotFound)
}

func (e *NotInZooKeeperError) Unwrap() error { return ErrNotFound }

// explainMissing returns why there are no offsets of a group, or of any if group is empty.
func (w *zkWalk) explainMissing(group string) error {
	if err := w.checkChroot(); err != nil {
		return err
	}
	if group == "" {
		return fmt.Errorf("%s: %w", w.conn.Path("/consumers"), ErrNotFound)
	}
	n, err := oldzk.Read(w.conn, "/consumers/"+group)
	return cmp.Or[error](err, &NotInZooKeeperError{Group: group, Known: n.Exists()})
}

// checkChroot fails if no Kafka uses the chroot.
func (w *zkWalk) checkChroot() error {
	err := w.conn.CheckChroot()
	if wrong, ok := errors.AsType[*oldzk.ChrootError](err); ok {
		return fmt.Errorf("there is no Kafka at the path %s, so %w there; %s", wrong.Chroot, ErrNotFound, wrong.Advice())
	}
	return err
}

func (w *zkWalk) addOffset(group string, n oldzk.PartitionNode) {
	if registry.IsEmptyOffset(registry.KV{Value: n.Value}) {
		return
	}
	l, err := zkLine(group, n.Topic, n.Name(), n.Value)
	l.Source = w.conn.Path(n.Path)
	if err != nil {
		w.out.Bad = append(w.out.Bad, fmt.Errorf("ZooKeeper node %s: %w", l.Source, err))
	} else {
		w.out.Lines = append(w.out.Lines, l)
	}
	if n.Serialized {
		w.out.Serialized[l.Source] = true
	}
}

// zkLine makes a line of a node. Its names are as they stand: ZooKeeper escapes nothing.
func zkLine(group, topic, partition string, value []byte) (Line, error) {
	l, err := ParsePath("/consumers/g/offsets/t/" + partition)
	if err != nil {
		return l, err
	}
	l.Group, l.Topic, l.Store = group, topic, registry.StorageRegistry
	if l.Offset, err = registry.ParseOffset(registry.KV{Value: value}); err != nil {
		return l, fmt.Errorf("%.40q is not an offset", value)
	}
	return l, l.check()
}

// topic reads how many partitions a topic has. A topic that is gone has none.
func (w *zkWalk) topic(topic string) error {
	partitions, exists, err := oldzk.ReadTopic(w.conn, topic)
	if exists {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.out.Partitions[topic] = partitions
	}
	return err
}

func (w *zkWalk) noteRunning(group string) {
	if oldzk.MayRun(w.conn, group) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.out.Running = append(w.out.Running, group)
	}
}
