package survey

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/registry"
)

// oldTree holds what the survey has read from the old ZooKeeper.
type oldTree struct {
	groups        map[string]*oldGroup
	topics        map[string]bool
	brokers       int
	lacksTopicIDs bool
	lostIDs       []string    // the topics whose ZooKeeper nodes have no topic id
	besides       spout.Found // Storm's spouts and other nodes that are not Kafka's; empty if the survey is limited to some groups
}

type oldGroup struct {
	name    string
	takenAt int64 // the zxid of the newest offset write that the group's take saw; see cutover.Record.Zxid

	members      []oldMember
	membersKnown bool
	blocker      bool
	blockerName  string // says which Muster cluster has created the blocker; see cutover.BlockerName
	// hasGroupDirs means that the group's ZooKeeper node has a child "ids", "owners" or "offsets".
	// hasOtherNodes means that it has any other child.
	hasGroupDirs, hasOtherNodes bool
	// membersChanged is the ZooKeeper transaction id (zxid) at which a member last joined or left the group.
	membersChanged int64

	offsets   map[registry.TopicPartition]int64
	written   int64 // the ZooKeeper transaction id (zxid) of the newest write to any of the group's offsets
	writtenAt *time.Time
	owned     []string // the topics in which the group's members have ever claimed a partition
	extra     extra.Found
	copies    *extra.Copies // Muster's copies of the nodes in extra; nil if Muster was not asked
	denial    error         // the ZooKeeper ACL error that would keep the daemons from taking or returning the group
	// unreadable has an error for each node that cannot be read or parsed.
	unreadable []error
}

type oldMember struct {
	id           string
	host, client string
	registration registry.ConsumerRecord
	created      int64 // the zxid at which the member registered
	createdAt    time.Time
}

func (t *oldTree) hasBlocker() bool {
	for _, g := range t.groups {
		if g.blocker {
			return true
		}
	}
	return false
}

// readOldTree reads the brokers, topics, groups and Storm spouts from the old ZooKeeper. It fails if that ZooKeeper does not
// belong to the Kafka cluster with the id clusterID. clusterID is empty if no Kafka was asked, or if Kafka is older than 0.10.1.
func readOldTree(conn *oldzk.Conn, o Options, clusterID string, estate cutover.Estate) (*oldTree, error) {
	if err := conn.CheckChroot(); err != nil {
		return nil, err
	}
	if clusterID != "" || len(o.Kafka) > 0 {
		if err := conn.CheckKafka(clusterID); err != nil {
			return nil, err
		}
	}
	t := &oldTree{groups: map[string]*oldGroup{}, topics: map[string]bool{}}
	if err := t.readCluster(conn); err != nil {
		return nil, err
	}
	names, err := groupNames(conn, o.Groups)
	if err != nil {
		return nil, err
	}
	o.Progress.begin("reading the groups in ZooKeeper", len(names))
	found := make([]*oldGroup, len(names))
	err = oldzk.Each(len(names), func(i int) (err error) {
		defer o.Progress.done.Add(1)
		found[i], err = readOldGroup(conn, names[i], estate.Records[names[i]])
		return err
	})
	var unusual []string
	for i, g := range found {
		if g == nil {
			continue
		}
		t.groups[names[i]] = g
		if g.hasOtherNodes {
			unusual = append(unusual, names[i])
		}
	}
	if err == nil && len(o.Groups) == 0 {
		o.Progress.begin("looking for Storm's spouts", 0)
		t.besides, err = spout.Search(conn, unusual)
	}
	// A Storm spout whose zkRoot is /consumers looks like a group without offsets. Remove the spouts' nodes from the groups.
	for _, s := range t.besides.Spouts {
		name, _, _ := strings.Cut(strings.TrimPrefix(s.Path, conn.Path("/consumers/")), "/")
		g := t.groups[name]
		if g == nil {
			continue
		}
		g.extra.Nodes = slices.DeleteFunc(g.extra.Nodes, func(n extra.Node) bool {
			path := conn.Path(n.Path)
			leadsThere := len(n.Value) == 0 && strings.HasPrefix(s.Path+"/", path+"/")
			return leadsThere || strings.HasPrefix(path, s.Path+"/partition_")
		})
		if !g.hasGroupDirs && len(g.extra.Nodes)+len(g.extra.Live)+len(g.unreadable) == 0 {
			delete(t.groups, name)
		}
	}
	return t, err
}

func (t *oldTree) readCluster(conn *oldzk.Conn) error {
	brokers, err := oldzk.List(conn, "/brokers/ids")
	if err != nil {
		return err
	}
	topics, err := oldzk.List(conn, "/brokers/topics")
	if err != nil {
		return err
	}
	t.brokers = len(brokers)
	for _, name := range topics {
		t.topics[name] = true
	}
	// Kafka's controller gives every topic an id from version 2.8 on, so look for topics without one. A topic whose
	// node cannot be read is skipped, because it may just have been deleted, and the result is used only for advice.
	if len(topics) == 0 || len(brokers) == 0 {
		return nil
	}
	contain.Each(len(topics), oldzk.Readers, func(i int) {
		if value, _, err := conn.Get("/brokers/topics/" + topics[i]); err != nil || bytes.Contains(value, []byte(`"topic_id"`)) {
			topics[i] = ""
		}
	})
	t.lacksTopicIDs = !slices.Contains(topics, "")
	t.lostIDs = slices.DeleteFunc(topics, func(name string) bool { return name == "" })
	return nil
}

// groupNames returns the names of the groups to read from the old ZooKeeper. If the caller has named
// groups, it does not list /consumers, because that node may have too many children to list.
func groupNames(conn *oldzk.Conn, named []string) ([]string, error) {
	if len(named) > 0 {
		return slices.DeleteFunc(slices.Clone(named), func(name string) bool {
			_, err := oldzk.GroupPath(name)
			return err != nil
		}), nil
	}
	names, err := oldzk.List(conn, "/consumers")
	if len(names) > MaxGroups {
		return nil, fmt.Errorf("it has %d groups, and the limit is %d; name the groups", len(names), MaxGroups)
	}
	return names, err
}

// readOldGroup reads one group from the old ZooKeeper, and returns nil if there is no such group. If
// ZooKeeper denies access to a node, that is noted in the result and not returned as an error.
func readOldGroup(conn *oldzk.Conn, name string, rec cutover.Record) (*oldGroup, error) {
	g, path := &oldGroup{name: name, takenAt: rec.Zxid}, "/consumers/"+name
	dirs, err := conn.Children(path)
	if errors.Is(err, zk.ErrNoNode) {
		return nil, nil
	}
	if err != nil {
		return g, g.excuse(err)
	}
	g.hasGroupDirs = slices.ContainsFunc(dirs, spout.IsGroupDir)
	g.hasOtherNodes = slices.ContainsFunc(dirs, func(name string) bool { return !spout.IsGroupDir(name) })
	// Read the offsets before the members. A consumer commits just before it leaves, and in the other
	// order that commit could be mistaken for one from a client that is not a member.
	var offsets []oldzk.PartitionNode
	if slices.Contains(dirs, "offsets") {
		offsets, err = g.readOffsets(conn, path)
	}
	if err == nil {
		err = g.readExtra(conn, path, offsets)
	}
	if err := g.excuse(err); err != nil {
		return nil, err
	}
	if slices.Contains(dirs, "owners") {
		g.owned, err = oldzk.List(conn, path+"/owners")
		if err := g.excuse(err); err != nil {
			return nil, err
		}
	}
	var membersErr error
	if slices.Contains(dirs, "ids") {
		membersErr = g.readMembers(conn, path+"/ids", dirs)
	}
	g.membersKnown = membersErr == nil
	return g, g.excuse(membersErr)
}

// excuse adds err to g.unreadable and returns nil if err says that ZooKeeper denied access. It returns any other error unchanged.
func (g *oldGroup) excuse(err error) error {
	if errors.Is(err, zk.ErrNoAuth) {
		g.unreadable = append(g.unreadable, err)
		return nil
	}
	return err
}

// readExtra reads the group's ZooKeeper nodes outside Kafka's layout, and checks whether ZooKeeper's ACLs let the daemons move the group.
func (g *oldGroup) readExtra(conn *oldzk.Conn, path string, offsets []oldzk.PartitionNode) (err error) {
	if g.extra, err = extra.Read(conn, path, offsets); err != nil {
		return err
	}
	g.unreadable = append(g.unreadable, g.extra.Stuck...)
	err = conn.CheckRights(path, true)
	if errors.Is(err, zk.ErrNoAuth) {
		g.denial, err = err, nil
	}
	return err
}

func (g *oldGroup) readOffsets(conn *oldzk.Conn, path string) ([]oldzk.PartitionNode, error) {
	nodes, err := oldzk.ReadPartitionNodes(conn, path+"/offsets")
	if _, _, noBlocker := conn.Get(path + "/ids/" + cutover.BlockerID(g.name)); err == nil && noBlocker == nil {
		err = oldzk.HideWriteBacks(conn, g.name, nodes, g.takenAt)
	}
	g.offsets = make(map[registry.TopicPartition]int64, len(nodes))
	for _, n := range nodes {
		if n.Stat.Mzxid > g.written {
			g.written, g.writtenAt = n.Stat.Mzxid, millis.Time(n.Stat.Mtime)
		}
		number, isPartition := n.Number()
		offset, valueErr := registry.ParseOffset(registry.KV{Value: n.Value})
		switch {
		case oldzk.IsUnset(n.Value):
		case !isPartition:
			g.unreadable = append(g.unreadable, fmt.Errorf("%s: the name is not that of a partition", conn.Path(n.Path)))
		case valueErr != nil:
			g.unreadable = append(g.unreadable, fmt.Errorf("%s: %.40q is not an offset", conn.Path(n.Path), bytes.TrimSpace(n.Value)))
		default:
			g.offsets[registry.TopicPartition{Topic: n.Topic, Number: number}] = offset
		}
	}
	return nodes, err
}

// readMembers reads the registrations in dir. groupDirs has the children of the group's node.
func (g *oldGroup) readMembers(conn *oldzk.Conn, dir string, groupDirs []string) error {
	hasElodinaDir := slices.Contains(groupDirs, keys.ElodinaDir)
	ids, errList := oldzk.List(conn, dir)
	if i := slices.Index(ids, cutover.BlockerID(g.name)); i >= 0 {
		g.blocker, ids = true, slices.Delete(ids, i, i+1)
	}
	nodes, errNodes := oldzk.ReadAll(conn, dir, ids)
	for _, n := range nodes {
		if n.Stat.EphemeralOwner == 0 { // a node that is not ephemeral outlives its writer, so it does not show a live member
			continue
		}
		m := oldMember{id: n.Name(), created: n.Stat.Czxid, createdAt: time.UnixMilli(n.Stat.Ctime)}
		m.host, _ = cutover.Host(g.name, n.Name())
		m.registration, m.client = keys.ParseZooKeeperMember(registry.KV{Value: n.Value})
		if hasElodinaDir && !keys.HasJVMName(g.name, n.Name()) {
			m.client = keys.ClientElodina
		}
		g.members = append(g.members, m)
	}
	parent, err := oldzk.Read(conn, dir)
	g.blockerName, g.membersChanged = string(parent.Value), parent.Stat.Pzxid
	return cmp.Or(errList, errNodes, err)
}

// topics returns the topics that the group reads in the old ZooKeeper, sorted. If the group has no members, or a
// member does not list its topics by name, the result includes every topic in which the group has offsets or owner
// nodes. Members' topic filters are not evaluated, because every group's filter would have to be tried on every topic.
func (g *oldGroup) topics() []string {
	topics, named := map[string]bool{}, len(g.members) > 0
	for _, m := range g.members {
		if m.registration.Pattern != registry.PatternStatic || len(m.registration.Subscription) == 0 {
			named = false
			continue
		}
		for topic := range m.registration.Subscription {
			topics[topic] = true
		}
	}
	if !named {
		for p := range g.offsets {
			topics[p.Topic] = true
		}
		for _, topic := range g.owned {
			topics[topic] = true
		}
	}
	maps.DeleteFunc(topics, func(topic string, _ bool) bool { return registry.ValidateTopicName(topic) != nil })
	return slices.Sorted(maps.Keys(topics))
}

// silentAfter is how long members must run without a commit to ZooKeeper before the survey assumes
// that they commit elsewhere. It is twice the JVM consumer's interval between commits.
const silentAfter = 2 * time.Minute

// commitsElsewhere reports whether the group's members seem to store their offsets outside ZooKeeper:
// they have run for longer than silentAfter without a commit to ZooKeeper.
func (g *oldGroup) commitsElsewhere(now time.Time) bool {
	if len(g.members) == 0 {
		return false
	}
	first := slices.MinFunc(g.members, func(a, b oldMember) int { return cmp.Compare(a.created, b.created) })
	return g.written < first.created && now.Sub(first.createdAt) > silentAfter
}

// rereadOvertaken reads the offsets in ZooKeeper again for each running group that has larger offsets in Kafka. A consumer that commits
// to both may have committed between the survey's read of ZooKeeper and its read of Kafka, so that Kafka only seems to be ahead.
func (f *facts) rereadOvertaken(conn *oldzk.Conn) error {
	if conn == nil {
		return nil
	}
	var names []string
	for name, g := range f.old.groups {
		if len(g.members) > 0 && len(g.unreadable) == 0 && recordsAhead(g.offsets, f.kafka.offsets[name]) > 0 {
			names = append(names, name)
		}
	}
	return oldzk.Each(len(names), func(i int) error {
		g := f.old.groups[names[i]]
		_, err := g.readOffsets(conn, "/consumers/"+names[i])
		return g.excuse(err)
	})
}
