package cutovercoord

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/registry"
)

// A subscription is what some members of a group read.
type subscription struct {
	topics   map[string]int // the number of partitions, by topic
	pattern  string         // of the filter that all members share, or registry.PatternStatic
	filter   string
	includes func(topic string) bool // also true for a topic that a filter selects, but that the daemons do not serve
	byRange  bool                    // see strategy.go
}

// subscriptionOf returns the union of the members' subscriptions. A topic that the daemons do not
// serve has no partitions.
func subscriptionOf(members []registry.KV, served *keys.Topics) subscription {
	union, _ := keys.SubscriptionOf(members) // a member that does not state its topics adds none
	s := subscription{topics: map[string]int{}, pattern: registry.PatternStatic, includes: union.Matcher()}
	for name := range union.Named {
		s.topics[name] = len(served.Logs[name])
	}
	if len(union.Filters) == 0 {
		return s
	}
	for name, partitions := range served.Logs {
		if s.includes(name) {
			s.topics[name] = len(partitions)
		}
	}
	first := union.Filters[0]
	differs := func(f cutover.TopicFilter) bool { return f.Pattern != first.Pattern || f.Text != first.Text }
	if len(union.Named) == 0 && !slices.ContainsFunc(union.Filters, differs) {
		s.pattern, s.filter = first.Pattern, first.Text
	}
	return s
}

func (s subscription) equal(other subscription) bool {
	return s.byRange == other.byRange && s.pattern == other.pattern && s.filter == other.filter && maps.Equal(s.topics, other.topics)
}

func (s subscription) partitions() (all, largest int) {
	for _, n := range s.topics {
		all += n
		largest = max(largest, n)
	}
	return all, largest
}

// unreadTopics returns the first topics to which only the side without the group subscribes.
func (t *turn) unreadTopics() (topics []string) {
	reading, waiting := subscriptionOf(t.group.strays, t.topics), subscriptionOf(t.here.IDs, t.topics)
	if t.record.State == cutover.Here {
		reading, waiting = waiting, reading
	}
	for _, topic := range slices.Sorted(maps.Keys(waiting.topics)) {
		if len(reading.topics) > 0 && waiting.topics[topic] > 0 && !reading.includes(topic) && len(topics) < cutover.MaxReported {
			topics = append(topics, topic)
		}
	}
	return topics
}

// registration returns the blocker's value. A roundrobin consumer fails unless all members name the
// same topics, and gets nothing only if the blocker has a stream for each partition of all of them.
// Each stream costs that consumer time, so there are few to spare. For range, the largest topic counts.
func (s subscription) registration() []byte {
	partitions, largest := s.partitions()
	mark := "0"
	if s.byRange {
		partitions, mark = largest, rangeMark
	}
	streams := int32(partitions + partitions/4 + 4)
	rec := registry.ConsumerRecord{Version: 1, Pattern: s.pattern, Timestamp: mark, Subscription: map[string]int32{s.filter: streams}}
	if s.pattern == registry.PatternStatic {
		clear(rec.Subscription)
		for name := range s.topics {
			rec.Subscription[name] = streams
		}
	}
	value, _ := registry.Encode(rec) // it holds only text and numbers
	return value
}

func (t *turn) idsPath() string     { return t.path + "/ids" }
func (t *turn) blockerPath() string { return t.idsPath() + "/" + cutover.BlockerID(t.name) }

func (t *turn) readBlocker() (oldzk.Node, error) { return oldzk.Read(t.old, t.blockerPath()) }

// planRegistration returns the one multi that creates or renews the blocker's registration. Unless
// force is set, a new one needs a group without consumers.
func (t *turn) planRegistration(s subscription, force bool) ([]oldzk.Op, error) {
	create := oldzk.Op{Kind: oldzk.Create, Path: t.blockerPath(), Value: s.registration()}
	name := t.nameOp()
	switch was, err := t.readBlocker(); {
	case err != nil, was.Exists() && (len(t.Members)+t.OldConsumers == 0 || bytes.Equal(was.Value, create.Value)):
		return nil, err
	case was.Exists(): // consumers watch only the list of registrations
		return []oldzk.Op{{Kind: oldzk.Delete, Path: create.Path}, create}, nil
	}
	switch ids, err := oldzk.Read(t.old, t.idsPath()); {
	case !ids.Exists():
		return []oldzk.Op{{Kind: oldzk.Create, Path: t.idsPath(), Value: name.Value}, create}, err
	case force || t.group.inert: // the owner nodes keep out a consumer that has just come
		return []oldzk.Op{create, name}, nil
	}
	return []oldzk.Op{{Kind: oldzk.RequireEmpty, Path: t.idsPath()}, create, name}, nil
}

// An ownedError means that a consumer in the old ZooKeeper owns a partition.
type ownedError oldzk.PartitionNode

func (e ownedError) Error() string {
	return fmt.Sprintf("%.200q in ZooKeeper owns partition %s of topic %s; stop that consumer", e.Value, safetext.Name(e.Name()), safetext.Name(e.Topic))
}

// planOwners returns the creations of the owner nodes that the topics lack, and an ownedError for the
// first node that a session has.
func (t *turn) planOwners(topics map[string]int) (ops []oldzk.Op, owned, err error) {
	w, err := t.newWriter("owners", t.readOwnerNodes)
	if err != nil {
		return nil, nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(w.nodes)) {
		if n := w.nodes[path]; n.Stat.EphemeralOwner != 0 && owned == nil {
			owned = ownedError(n)
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(topics)) {
		for p := range topics[topic] {
			w.create(topic, strconv.Itoa(p), []byte(cutover.BlockerThread(t.name)))
		}
	}
	return w.ops, owned, nil
}

// A nodeWriter plans writes of the nodes dir/TOPIC/NAME, with the directories that they lack.
type nodeWriter struct {
	dir   string
	nodes map[string]oldzk.PartitionNode // by path
	dirs  map[string]bool
	ops   []oldzk.Op
}

func (t *turn) readOwnerNodes() ([]oldzk.PartitionNode, error) {
	return oldzk.ReadPartitionNodes(t.old, t.path+"/owners")
}

func (t *turn) newWriter(name string, read func() ([]oldzk.PartitionNode, error)) (*nodeWriter, error) {
	dir := t.path + "/" + name
	topics, err := t.old.Children(dir)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return nil, err
	}
	w := &nodeWriter{dir: dir, nodes: map[string]oldzk.PartitionNode{}, dirs: map[string]bool{dir: err == nil}}
	for _, topic := range topics {
		w.dirs[dir+"/"+topic] = true
	}
	nodes, err := read()
	for _, n := range nodes {
		w.nodes[n.Path] = n
	}
	return w, err
}

// create reports false if the node exists.
func (w *nodeWriter) create(topic, name string, value []byte) bool {
	path := w.dir + "/" + topic + "/" + name
	if w.nodes[path].Exists() {
		return false
	}
	for _, dir := range []string{w.dir, w.dir + "/" + topic} {
		if !w.dirs[dir] {
			w.dirs[dir] = true
			w.ops = append(w.ops, oldzk.Op{Kind: oldzk.Create, Path: dir})
		}
	}
	w.ops = append(w.ops, oldzk.Op{Kind: oldzk.Create, Path: path, Value: value})
	return true
}

// toBlock returns the union of the subscriptions of both sides.
func (t *turn) toBlock() subscription {
	s := subscriptionOf(slices.Concat(t.here.IDs, t.group.strays), t.topics)
	s.byRange = t.group.strategy == byRange
	return s
}

// block brings the blocker up to date. Its owner nodes also cover the topics that only have offsets,
// because the members that read those may not have come to Muster yet.
func (t *turn) block(offsets []oldzk.PartitionNode, force bool) error {
	s := t.toBlock()
	owned := maps.Clone(s.topics)
	for _, n := range offsets {
		if partitions := len(t.topics.Logs[n.Topic]); partitions > 0 {
			owned[n.Topic] = partitions
		}
	}
	if len(t.Members)+t.OldConsumers == 0 {
		s.topics = owned
	}
	ops, err := t.planRegistration(s, force)
	if err == nil {
		err = t.writeOld(ops)
	}
	if err != nil {
		return err
	}
	t.group.blockerName = cutover.BlockerName(t.opts.ClusterID())
	t.group.blocker = true // the watch may fire later than the next turn begins
	ops, foreign, err := t.planOwners(owned)
	if err == nil {
		err = t.writeOld(ops)
	}
	if err != nil {
		return err
	}
	return foreign
}

func (t *turn) nameOp() oldzk.Op {
	return oldzk.Op{Kind: oldzk.Set, Path: t.idsPath(), Value: []byte(cutover.BlockerName(t.opts.ClusterID()))}
}

// checkBlocker fails if another cluster has taken the group, which the watch may not have shown yet.
func (t *turn) checkBlocker() error {
	ids, err := oldzk.Read(t.old, t.idsPath())
	if err != nil || t.foreign || !cutover.IsForeign(string(ids.Value), t.opts.ClusterID(), cutover.Here) {
		return err
	}
	if blocker, err := t.readBlocker(); !blocker.Exists() {
		return err
	}
	return errChanged
}

// nameBlocker registers a foreign blocker again, so that the watch of its cluster fires.
func (t *turn) nameBlocker() error {
	ops := []oldzk.Op{t.nameOp()}
	value, _, err := t.old.Get(t.blockerPath())
	if err != nil {
		return err
	}
	if t.foreign {
		ops = append(ops, oldzk.Op{Kind: oldzk.Delete, Path: t.blockerPath()}, oldzk.Op{Kind: oldzk.Create, Path: t.blockerPath(), Value: value})
	}
	if err := t.writeOld(ops); err != nil {
		return err
	}
	if t.foreign {
		t.log.Warn("group is taken over from another cluster of Muster", "group", t.name, "was", safetext.Abridge(t.group.blockerName, 100))
	}
	t.group.blockerName = string(ops[0].Value)
	return errChanged // the next step follows
}

// yield fails for as long as anything here needs a group whose blocker is foreign.
func (t *turn) yield() error {
	if !t.relevant() {
		return nil
	}
	return fmt.Errorf("%s; if this cluster should have it, run muster cutover take %s", cutover.ForeignText, safetext.ShellWord(t.name))
}

// unblock deletes the blocker. Its registration goes first, and in a group of ordinary size the
// owner nodes go in the same multi.
func (t *turn) unblock(registered bool) error {
	nodes, err := t.readOwnerNodes()
	if err != nil {
		return err
	}
	remove := oldzk.Op{Kind: oldzk.Delete, Path: t.blockerPath()}
	var ops []oldzk.Op
	if registered {
		ops = append(ops, remove)
	}
	for _, n := range nodes {
		if string(n.Value) == cutover.BlockerThread(t.name) {
			ops = append(ops, oldzk.Op{Kind: oldzk.Delete, Path: n.Path})
		}
	}
	if err := t.writeOld(ops); err != nil {
		return err
	}
	t.group.blocker = false
	if registered && len(ops) <= maxMulti || t.OldConsumers == 0 {
		return nil
	}
	// The consumers may have given up on owner nodes that outlasted the registration.
	return t.writeOld([]oldzk.Op{{Kind: oldzk.Create, Path: remove.Path}, remove})
}

// deleteDirectories deletes the group's node, if only empty directories are left of it.
func (t *turn) deleteDirectories() {
	var ops []oldzk.Op
	for _, dir := range []string{t.path + "/owners", t.path + "/offsets"} {
		topics, err := t.old.Children(dir)
		for _, topic := range topics {
			ops = append(ops, oldzk.Op{Kind: oldzk.Delete, Path: dir + "/" + topic})
		}
		if err == nil {
			ops = append(ops, oldzk.Op{Kind: oldzk.Delete, Path: dir})
		}
	}
	// It fails if a consumer uses them, and empty directories do no harm.
	_ = t.writeOld(append(ops, oldzk.Op{Kind: oldzk.Delete, Path: t.idsPath()}, oldzk.Op{Kind: oldzk.Delete, Path: t.path}))
}
