package zookeeper

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport/zkpath"
	"github.com/muster-io/muster/registry"
)

// A tree is the registry at one revision, as nodes.
type tree struct {
	layout
	keep     func(key string) bool
	self     int32 // the daemon's broker id
	revision int64
	base     int64 // the revision that was listed; earlier deletions are unknown

	nodes      map[string]*node
	stats      map[string]storedMetadata
	inert      map[string]registry.KV                      // by path, even if they are hidden
	perishable map[string]struct{}                         // the paths of stats that a sweep may delete
	partitions map[string]map[string]string                // topic, "3": "1-3"
	fences     map[registry.LeaseID]int64                  // of live sessions
	ephemerals map[registry.LeaseID]map[string]*node       // by path
	refusals   map[string]map[registry.LeaseID]refusedKeys // by escaped group
	foreign    foreignKeys

	used usage // by all nodes

	controller         controller
	controllerRevision int64

	topicChange trigger // the latest
	events      []event // of the running apply
}

type node struct {
	kv       registry.KV // zero if only the children imply the node
	children map[string]*node
	inert    bool // see inert.go
	fixed    bool // it always exists
	linked   bool // false for a topic of which only other keys remain
	gone     bool // it is a topic that Kafka no longer has, and so is not linked
	noLog    bool // it is a topic without a log
	derived  bool // the daemon has made up kv; see upstream.go

	czxid, pzxid            int64
	firstSeenMs, lastSeenMs int64
	lastChild               string // the last one to be created or deleted
	lastChildMs             int64
	usage                   usage
}

func (n *node) stored() bool { return n.kv.CreateRevision != 0 }

type storedMetadata struct {
	metadata
	revision int64
}

// An event fires the watches on a path. If session is set, it is for that session only.
type event struct {
	kind    eventType
	path    string
	child   string // the path that has caused childrenChanged, if any
	session registry.LeaseID
}

// sessionChanged tells of a session that has ended or has a new connection.
const sessionChanged eventType = -1

func newTree(root registry.Root, self int32, kvs []registry.KV, revision, nowMs int64) *tree {
	t := &tree{layout: newLayout(root), keep: Keep(root), self: self, revision: revision, base: revision,
		nodes: map[string]*node{"": {fixed: true, linked: true}}, stats: map[string]storedMetadata{}, perishable: map[string]struct{}{},
		inert: map[string]registry.KV{}, partitions: map[string]map[string]string{}, fences: map[registry.LeaseID]int64{},
		ephemerals: map[registry.LeaseID]map[string]*node{}, refusals: map[string]map[registry.LeaseID]refusedKeys{}}
	t.foreign = foreignKeys{byKey: map[string]registry.KV{}, below: map[string]int{}}
	// Clients expect what ZooKeeper and a broker of 0.8 would have created.
	for _, path := range []string{"/admin/delete_topics", "/brokers/ids", "/brokers/topics", "/config/changes", "/config/topics", "/consumers",
		controllerPath, controllerEpochPath, "/zookeeper/quota"} {
		t.link(root.Key(path), t.node(root.Key(path)), 0, 0)
	}
	for _, n := range t.nodes {
		n.fixed = true
	}
	t.applyBrokers(0)
	// An implied directory is as old as its oldest key. Otherwise it would seem to have changed.
	slices.SortStableFunc(kvs, func(a, b registry.KV) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
	for _, kv := range kvs {
		t.apply(registry.Event{KV: kv}, nowMs)
	}
	return t
}

// apply takes a change of a key. The events are valid until the next call.
func (t *tree) apply(e registry.Event, nowMs int64) []event {
	t.events = t.events[:0]
	if e.Key == t.root.Restoring() && !t.root.MarksRestore(e.KV) {
		e.Deleted = true // registry.KafkaGuard is no node
	}
	if strings.HasPrefix(e.Key, t.cutover.Prefix()) {
		t.applyCutover(e, nowMs)
		return t.events
	}
	rest, reserved := strings.CutPrefix(e.Key[len(t.root):], "/zookeeper/")
	if !reserved {
		t.applyNode(e.Key, t.setAside(e), nowMs)
		if hidden, ok := t.inert[e.Key]; ok && e.Deleted {
			t.applyNode(e.Key, registry.Event{KV: hidden}, nowMs)
		}
		if strings.HasPrefix(e.Key[len(t.root):], "/brokers/ids/") {
			t.applyBrokers(e.ModRevision)
		}
		return t.events
	}
	kind, _, _ := strings.Cut(rest, "/")
	rest = rest[len(kind):]
	switch kind {
	case keys.ZooKeeperNodesDir:
		if path := t.root.Key(rest); t.inGroup(path).isClaim() {
			t.applyInert(path, e, nowMs)
		} else {
			t.applyNode(path, e, nowMs)
		}
	case keys.ZooKeeperStatsDir:
		t.applyStat(t.root.Key(rest), e)
		t.judgeAgain(t.root.Key(rest), e.ModRevision, nowMs)
	case keys.ZooKeeperSessionsDir:
		id := leaseOf(rest)
		t.fences[id] = e.ModRevision
		if e.Deleted {
			delete(t.fences, id)
		}
		t.events = append(t.events, event{kind: sessionChanged, session: id})
	case keys.ZooKeeperRefusalsDir:
		group, _ := split(strings.TrimPrefix(rest, "/"))
		t.applyRefusal(group, leaseOf(rest), e)
	}
	return t.events
}

func (t *tree) applyStat(path string, e registry.Event) {
	if e.Deleted {
		delete(t.stats, path)
	} else {
		s := storedMetadata{decodeMetadata(e.Value), e.ModRevision}
		if s.Position != nil && s.MergedWrites > t.stats[path].MergedWrites {
			t.events = append(t.events, event{kind: dataChanged, path: path})
		}
		t.stats[path] = s
	}
	t.notePerishable(path)
	t.recount(path)
}

// leaseOf parses the last element of a key. It returns 0, which no session has, for other text.
func leaseOf(key string) registry.LeaseID {
	_, name := split(key)
	id, _ := strconv.ParseInt(name, 16, 64)
	return registry.LeaseID(id)
}

func (t *tree) applyNode(path string, e registry.Event, nowMs int64) {
	inert := t.inert[path].Key == e.Key
	if n := t.nodes[path]; n == nil || n.kv.Key != e.Key {
		misplaced := !inert && t.key(path) != e.Key
		if e.Deleted || !t.keep(path) || path == "/" || !zkpath.Valid(path) || misplaced {
			return
		}
	}
	defer t.notePerishable(path)
	n := t.node(path)
	if t.isTopic(path) {
		record := t.applyTopic(path, e, nowMs)
		if record.Kafka {
			t.applyKafkaTopic(path, e, record, nowMs)
			return
		}
		t.removeDerivedStates(path, e.ModRevision, nowMs)
	}
	n.inert = inert
	deleteNested(t.ephemerals, n.kv.Lease, path)
	if e.Deleted {
		n.kv = registry.KV{}
		t.recount(path)
		t.prune(path, n, e.ModRevision, nowMs)
		t.wakeRefused(path)
		return
	}
	if e.Lease != 0 {
		setNested(t.ephemerals, e.Lease, path, n)
	}
	// An empty key for an implied directory changes nothing that clients watch.
	if n.linked && (n.stored() || len(e.Value) > 0) {
		t.events = append(t.events, event{kind: dataChanged, path: path})
	}
	n.kv, n.czxid, n.lastSeenMs, n.derived = e.KV, e.CreateRevision, nowMs, false
	t.link(path, n, e.CreateRevision, nowMs)
	t.recount(path)
}

func (t *tree) isTopic(path string) bool {
	parent, _ := split(path)
	rest, ok := strings.CutPrefix(parent, string(t.root))
	return ok && rest == "/brokers/topics"
}

// applyTopic notes a topic's partitions. It returns the record, which is zero if it is deleted or
// unreadable. A topic that is gone keeps its partitions, so that their owners can still commit
// and release them.
func (t *tree) applyTopic(path string, e registry.Event, nowMs int64) registry.TopicRecord {
	_, topic := split(path)
	had := t.shownPartitions(path)
	delete(t.partitions, topic)
	_, record, ok, err := t.root.ParseTopic(e.KV)
	if !ok || err != nil {
		record = registry.TopicRecord{}
	}
	for _, p := range record.List(topic) {
		setNested(t.partitions, topic, zkpath.PartitionNumber(p.Name()), p.Name())
	}
	t.nodes[path].gone = record.Gone != ""
	t.nodes[path].noLog = record.NoLog
	t.topicChange = trigger{topicCauses(topic, had, t.shownPartitions(path)), e.ModRevision, nowMs}
	return record
}

func (t *tree) shownPartitions(path string) int {
	if t.nodes[path].gone {
		return 0
	}
	_, topic := split(path)
	return len(t.partitions[topic])
}

// node returns the node at path, and adds an unlinked one if there is none.
func (t *tree) node(path string) *node {
	if t.nodes[path] == nil {
		t.nodes[path] = &node{}
	}
	return t.nodes[path]
}

// link makes a node and its ancestors visible. A topic needs its record, because consumers
// fail on a topic without data.
func (t *tree) link(path string, n *node, revision, nowMs int64) {
	if n.linked || n.gone || !n.stored() && t.isTopic(path) {
		return
	}
	above, name := split(path)
	parent := t.node(above)
	t.link(above, parent, revision, nowMs)
	if parent.children == nil {
		parent.children = map[string]*node{}
	}
	parent.children[name] = n
	n.linked, n.czxid, n.firstSeenMs, n.lastSeenMs = true, revision, nowMs, nowMs
	t.childChanged(nodeCreated, path, revision, nowMs)
}

// prune removes a node and its ancestors as far as nothing implies them.
func (t *tree) prune(path string, n *node, revision, nowMs int64) {
	if n.fixed || n.stored() || len(n.children) > 0 && !t.isTopic(path) {
		return
	}
	if len(n.children) == 0 {
		delete(t.nodes, path)
	}
	t.unlink(path, n, revision, nowMs)
}

// unlink makes a node invisible.
func (t *tree) unlink(path string, n *node, revision, nowMs int64) {
	if n.linked {
		n.linked = false
		above, name := split(path)
		delete(t.nodes[above].children, name)
		t.childChanged(nodeDeleted, path, revision, nowMs)
		t.prune(above, t.nodes[above], revision, nowMs)
	}
}

func (t *tree) childChanged(kind eventType, path string, revision, nowMs int64) {
	above, name := split(path)
	parent := t.nodes[above]
	parent.pzxid, parent.lastChild, parent.lastChildMs = max(parent.pzxid, revision), name, nowMs
	t.events = append(t.events, event{kind: kind, path: path}, event{kind: childrenChanged, path: above, child: path})
}

func setNested[A, B comparable, V any](m map[A]map[B]V, a A, b B, v V) {
	if m[a] == nil {
		m[a] = map[B]V{}
	}
	m[a][b] = v
}

func deleteNested[A, B comparable, V any](m map[A]map[B]V, a A, b B) {
	delete(m[a], b)
	if len(m[a]) == 0 {
		delete(m, a)
	}
}
