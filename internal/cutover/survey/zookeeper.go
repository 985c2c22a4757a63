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

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/cutover/extra"
	"github.com/muster-io/muster/internal/cutover/spout"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/monitor/contain"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// oldTree is what the old ZooKeeper has.
type oldTree struct {
	groups        map[string]*oldGroup
	topics        map[string]bool
	brokers       int
	lacksTopicIDs bool
	lostIDs       []string    // the topics whose nodes lack an id that the others have
	besides       spout.Found // empty if groups are named
}

type oldGroup struct {
	name    string
	takenAt int64 // see cutover.Record.Zxid

	members      []oldMember
	membersKnown bool
	blocker      bool
	blockerName  string // see cutover.BlockerName
	// hasGroupDirs and hasOtherNodes tell which kinds of children its node has.
	hasGroupDirs, hasOtherNodes bool
	// membersChanged is the zxid of the last arrival or departure of a member.
	membersChanged int64

	offsets   map[groupapi.Partition]int64
	written   int64 // the zxid of the last write to an offset
	writtenAt *time.Time
	owned     []string // the topics that members have ever claimed
	extra     extra.Found
	copies    *extra.Copies // of those nodes; nil if Muster was not asked
	denial    error         // why the daemons could not move the group, or move it back
	// unreadable has an error for each node that cannot be read or parsed.
	unreadable []error
}

type oldMember struct {
	host, client string
	registration registry.ConsumerRecord
	created      int64 // zxid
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

// readOldTree fails unless ZooKeeper belongs to the Kafka with that id. It is empty if no Kafka was
// asked, and before Kafka 0.10.1.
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
	// With the zkRoot /consumers, a spout looks like an empty group.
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
	// A controller of 2.8 gives every topic an id. The node may have gone, and only serves for advice.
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

// groupNames does not list /consumers for named groups, because it may be too large to list.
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

// readOldGroup returns nil if there is no such group. A node that ZooKeeper denies is no error.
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
	// A consumer commits before it leaves. With the offsets read first, such a commit cannot seem
	// to come after the last member.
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
		membersErr = g.readMembers(conn, path+"/ids", slices.Contains(dirs, keys.ElodinaDir))
	}
	g.membersKnown = membersErr == nil
	return g, g.excuse(membersErr)
}

// excuse notes a denial, and returns any other error.
func (g *oldGroup) excuse(err error) error {
	if errors.Is(err, zk.ErrNoAuth) {
		g.unreadable = append(g.unreadable, err)
		return nil
	}
	return err
}

// readExtra reads the nodes outside Kafka's layout, and the rights.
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
	g.offsets = make(map[groupapi.Partition]int64, len(nodes))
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
			g.offsets[groupapi.Partition{Topic: n.Topic, Number: number}] = offset
		}
	}
	return nodes, err
}

func (g *oldGroup) readMembers(conn *oldzk.Conn, dir string, hasElodinaDir bool) error {
	ids, errList := oldzk.List(conn, dir)
	if i := slices.Index(ids, cutover.BlockerID(g.name)); i >= 0 {
		g.blocker, ids = true, slices.Delete(ids, i, i+1)
	}
	nodes, errNodes := oldzk.ReadAll(conn, dir, ids)
	for _, n := range nodes {
		if n.Stat.EphemeralOwner == 0 { // nothing ends such a node with its writer
			continue
		}
		m := oldMember{created: n.Stat.Czxid, createdAt: time.UnixMilli(n.Stat.Ctime)}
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

// topics returns those that the group reads, sorted. Unless all members name theirs, these are all
// that it has ever read. No filter is tried, because that would cost groups times topics.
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

// silentAfter is twice the JVM consumer's interval between commits.
const silentAfter = 2 * time.Minute

// commitsElsewhere reports whether the members have run for long without a commit to ZooKeeper.
func (g *oldGroup) commitsElsewhere(now time.Time) bool {
	if len(g.members) == 0 {
		return false
	}
	first := slices.MinFunc(g.members, func(a, b oldMember) int { return cmp.Compare(a.created, b.created) })
	return g.written < first.created && now.Sub(first.createdAt) > silentAfter
}

// rereadOvertaken reads the offsets of the running groups again whose offsets in Kafka are larger.
// A consumer that commits to both may have done so since ZooKeeper was read.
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
