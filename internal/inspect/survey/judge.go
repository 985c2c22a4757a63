package survey

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

const (
	// named is the largest number of topics, partitions or nodes that one message lists by name.
	named = 3

	// These are the names under which a survey lists the kinds of client that are not ZooKeeper consumers.
	clientMuster = "muster"
	clientKafka  = "kafka"
)

// A standing holds what the survey has read about one group in the old ZooKeeper, at Muster and at
// Kafka. The field for a side is empty or nil if that side does not know the group.
type standing struct {
	*facts
	name   string
	inOld  bool
	old    *oldGroup
	here   *musterGroup // nil if Muster does not know the group
	kafka  *kafkaGroup
	record cutover.Record
}

func (f *facts) standingOf(name string) standing {
	s := standing{facts: f, name: name, old: &oldGroup{membersKnown: f.old != nil}}
	if f.old != nil && f.old.groups[name] != nil {
		s.inOld, s.old = true, f.old.groups[name]
	}
	if _, counted := f.estate.Pending[name]; counted && f.old == nil {
		s.inOld = true
	}
	s.here = f.muster[name]
	s.kafka = cmp.Or(f.kafka.groups[name], &kafkaGroup{described: f.kafka.absent})
	s.record = f.estate.Records[name]
	return s
}

func (s standing) inKafka() map[registry.TopicPartition]int64 { return s.facts.kafka.offsets[s.name] }

func (s standing) exists() bool {
	knownToKafka := len(s.kafka.hosts) > 0 || s.kafka.held || len(s.inKafka()) > 0
	hasFindings := s.doubts().Causes[cutover.NoOffset] > 0 || len(s.estate.Bypasses[s.name]) > 0
	return s.inOld || s.here != nil || knownToKafka || hasFindings
}

// topics returns the topics that the group reads on any side, sorted.
func (s standing) topics() []string {
	topics := append(s.old.topics(), s.estate.Reports[s.name].Unread...)
	if len(s.old.members) == 0 {
		for p := range s.atKafka() {
			topics = append(topics, p.Topic)
		}
	}
	if s.here != nil {
		topics = append(topics, s.here.Description.DoubtedTopics()...)
	}
	slices.Sort(topics)
	return slices.Compact(topics)
}

// taken reports whether the group has left the old ZooKeeper for Muster. During a cut-over, the group's cut-over record decides.
// If no cut-over is known, the group counts as taken if it has a blocker, or has offsets, members or a migration at Muster.
func (s standing) taken() bool {
	if s.record.State == cutover.Here || s.estate.Group(s.name) != nil {
		return s.record.State == cutover.Here
	}
	usedAtMuster := s.here != nil && (s.here.inRegistry > 0 || s.here.Members > 0 || s.here.Migration != "")
	return s.old.blocker || usedAtMuster
}

// untaken reports whether the old ZooKeeper has the group, which has not moved to Muster or has returned.
func (s standing) untaken() bool { return s.inOld && !s.taken() }

func (s standing) isRecent(at *time.Time) bool { return at != nil && s.now.Sub(*at) < s.idleAfter }

// lateCommits reports whether a client has committed to the old ZooKeeper after the group's take. If the
// group has members at Muster or is migrating, no further take would copy these commits. They then count
// only if they are recent, or if the group is stopped and has read further in ZooKeeper than in Kafka.
func (s standing) lateCommits() bool {
	late := s.record.State == cutover.Here && !s.record.Adopted && (s.old.written > s.record.Zxid || s.record.Unseen)
	return late && (!s.goesOnHere() || s.isRecent(s.old.writtenAt) || s.ranLastThere())
}

// ranLastThere reports whether a migrating group is stopped, and has larger offsets in the old ZooKeeper than in Kafka.
func (s standing) ranLastThere() bool {
	stopped := s.here.Members == 0 && !s.here.unregistered.AtWork() && len(s.kafka.hosts) == 0
	return stopped && recordsAhead(s.inKafka(), s.old.offsets) > 0
}

// goesOnHere reports whether the group has members at Muster, or its offsets have begun to migrate.
func (s standing) goesOnHere() bool {
	return s.here != nil && (s.here.Members > 0 || s.phase() != registry.StorageRegistry)
}

// unregisteredThere reports whether a client has recently committed to the old ZooKeeper without being a member of the group.
func (s standing) unregisteredThere() bool {
	g := s.old
	if g.membersKnown && len(g.members) == 0 && (len(g.extra.Live) > 0 || s.isRecent(s.extraWrittenAt())) {
		return true
	}
	afterMembers := g.membersKnown && len(g.members) == 0 && g.written > g.membersChanged
	seenByTake := s.record.State == cutover.Here && g.written <= s.record.Zxid
	byReturn := s.record.State == cutover.Returning
	return afterMembers && s.isRecent(g.writtenAt) && !seenByTake && !byReturn
}

func (s standing) judge() Group {
	g := Group{Name: s.name, BlockedBy: []Obstacle{}, Accepted: []Obstacle{}}
	s.addSides(&g)
	g.FormerTopics = append([]string{}, s.copies().Reading.Former...)
	g.RanAtKafka = s.ranAtKafka(&g)
	g.At = s.place(&g)
	left := s.taken() || !s.inOld
	readHere := s.here != nil && left && (g.At == AtMuster || g.At == Split)
	if s.here != nil && (readHere || s.here.Migration != "") {
		g.Phase = new(s.phase())
	}
	switch {
	case readHere:
		g.LastCommit = s.here.LastCommit
		if g.Muster.Unregistered {
			g.LastCommit = &s.here.unregistered.LastCommit
		}
		if !s.here.LagPartial {
			g.Lag = s.lagHere()
		}
	case g.At == AtKafka, g.At == AtMuster && s.kafka.held:
		g.Lag = s.lag(s.atKafka())
	case !left:
		g.LastCommit, g.Lag = s.old.writtenAt, s.lag(s.oldPositions())
		if s.old.commitsElsewhere(s.now) && recordsAhead(s.old.offsets, s.inKafka()) > 0 {
			g.LastCommit = nil // the latest commits went to Kafka, which does not report the time of a commit
		}
	}
	if s.lateCommits() && g.LastCommit == nil {
		g.LastCommit = s.old.writtenAt
	}
	s.addExtra(&g)
	s.addMoves(&g)
	judged := subject{standing: s, row: &g}
	g.Unused = judged.hasNotRunSinceTake()
	judged.addObstacles()
	uncopied := len(s.unseenExtra()) > 0 && g.At != AtZooKeeper
	unsettled := uncopied || len(s.old.unreadable) > 0 || s.lateCommits() || s.record.State == cutover.Taking || s.record.State == cutover.Returning
	awaitsTake := s.untaken() && g.At == Split
	g.NeedsZooKeeper = unsettled || g.ZooKeeper.inUse() || g.At == AtZooKeeper || awaitsTake
	inUse := g.At == Split || g.ZooKeeper.inUse() || g.Muster.inUse() || g.Kafka.inUse()
	unknownHere := s.here != nil && s.here.State == groups.StateUnknown
	g.Idle = !inUse && !unsettled && !unknownHere && !s.isRecent(g.LastCommit) && !(s.muster == nil && g.At == AtMuster)
	g.Idle = g.Idle && !g.Has(NotCopied, MissingAtKafka, MayExpire, ForeignBlocker)
	g.Fragile = s.kafka.hold != nil && s.kafka.hold.Fragile && s.shortRetention()
	if s.leftBehind(&g) {
		g.NeedsZooKeeper = false
	} else {
		judged.addReasonToStay()
	}
	if next := judged.choose(nextSteps); next != "" {
		g.Next = &next
	}
	return g
}

func (s standing) phase() string {
	if s.here.Migration == "" && s.here.Kind != groups.KindRegistry {
		return registry.StorageTopic
	}
	return cmp.Or(s.here.Migration, registry.StorageRegistry)
}

func (s standing) addSides(g *Group) {
	g.ZooKeeper, g.Muster, g.Kafka = Side{Hosts: []string{}}, Side{Hosts: []string{}}, Side{Hosts: []string{}}
	clients := map[string]bool{}
	var there, here []string
	for _, m := range s.old.members {
		there = append(there, m.host)
		clients[m.client] = true
	}
	if s.old.membersKnown {
		g.ZooKeeper = newSide(there)
		g.ZooKeeper.Unregistered = s.unregisteredThere()
	}
	for _, m := range s.membersHere() {
		host, inID := cutover.Host(s.name, m.ID)
		if !inID || m.ZooKeeperClient == "" {
			host = m.Host
		}
		here = append(here, host)
		clients[clientOf(m)] = true
	}
	if s.muster != nil && (s.here == nil || s.here.State != groups.StateUnknown) {
		g.Muster = newSide(here)
	}
	if s.here != nil && s.here.unregistered.AtWork() {
		g.Muster = newSide(s.here.unregistered.Hosts)
		g.Muster.Members, g.Muster.Unregistered = new(0), true
	}
	if s.kafka.described {
		g.Kafka = newSide(s.kafka.hosts)
	}
	if len(s.kafka.hosts) > 0 {
		clients[clientKafka] = true
	}
	g.Clients = append([]string{}, slices.Sorted(maps.Keys(clients))...)
}

func (s standing) membersHere() []groups.Member {
	if s.here == nil {
		return nil
	}
	return s.here.Description.Members
}

func clientOf(m groups.Member) string {
	if m.ClientID != nil {
		return clientKafka
	}
	return cmp.Or(m.ZooKeeperClient, clientMuster)
}

func (s standing) place(g *Group) Place {
	there, here, atKafka := g.ZooKeeper.inUse(), g.Muster.inUse(), g.Kafka.inUse()
	waits := s.here != nil && s.here.State == groups.StateWaiting
	quietThere := !s.isRecent(s.old.writtenAt) && (s.old.membersKnown || s.facts.old == nil)
	left := s.taken() || !s.inOld
	switch {
	case there && (here || atKafka || left || waits), here && atKafka:
		return Split
	case there:
		return AtZooKeeper
	case s.copies().Shared:
		return AtMuster
	// A group with consumers at Kafka counts as being at Kafka only if it has left ZooKeeper, or has no recent commits in ZooKeeper.
	// Otherwise the consumers at Kafka may be only a test, and the real consumers in ZooKeeper may have stopped just a moment ago.
	case atKafka && (left || quietThere):
		return AtKafka
	case !left || waits:
		return AtZooKeeper
	case here, s.kafka.held, s.facts.kafka.absent, s.muster == nil && s.inOld:
		return AtMuster
	}
	// The group has no consumers on any side. If the daemons copy its offsets to Kafka, they know on which
	// side it last ran. Otherwise it is placed on the side that has its offsets.
	if c := s.copies(); c.AtKafka {
		return AtKafka
	} else if c.Inspected && (len(s.inRegistry()) > 0 || len(s.inKafka()) == 0) {
		return AtMuster
	}
	offsetsAtMuster := s.here != nil && (s.here.inRegistry > 0 || s.here.Migration != "")
	if !offsetsAtMuster {
		// The daemons also list the empty groups of Kafka, such as that of a console consumer.
		beganAtMuster := s.here != nil && !s.kafka.visited
		if len(s.inKafka()) == 0 && (s.inOld || beganAtMuster) {
			return AtMuster
		}
		return AtKafka
	}
	if s.phase() == registry.StorageTopic && s.kafka.described {
		return AtKafka
	}
	return AtMuster
}

// oldPositions returns the current offsets of a group whose consumers are in the old ZooKeeper. Some
// of these offsets may come from Kafka, because such consumers can commit to Kafka too.
func (s standing) oldPositions() map[registry.TopicPartition]int64 {
	positions, elsewhere := maps.Clone(s.inKafka()), s.old.commitsElsewhere(s.now)
	if positions == nil {
		positions = map[registry.TopicPartition]int64{}
	}
	for p, offset := range s.old.offsets {
		if !elsewhere || offset > positions[p] {
			positions[p] = offset
		}
	}
	topics := s.topics()
	maps.DeleteFunc(positions, func(p registry.TopicPartition, _ int64) bool {
		_, read := slices.BinarySearch(topics, p.Topic)
		return !read || s.isFormer(p.Topic)
	})
	return positions
}

// lag returns the total number of records between the given offsets and the ends of their logs. It returns
// nil if there are no offsets, or if the end of a log is unknown although the partition may exist.
func (s standing) lag(positions map[registry.TopicPartition]int64) (lag *int64) {
	if len(s.old.unreadable) > 0 && !s.taken() {
		return nil
	}
	for p, offset := range positions {
		end, known := s.facts.kafka.ends[p]
		switch {
		case s.isFormer(p.Topic):
			lag = cmp.Or(lag, new(int64))
		case known:
			lag = new(*cmp.Or(lag, new(int64)) + max(end-offset, 0))
		case !s.isGone(p):
			return nil
		}
	}
	return lag
}

// isGone reports whether Kafka says that it no longer has a partition.
func (s standing) isGone(p registry.TopicPartition) bool {
	t, described := s.facts.kafka.topics[p.Topic]
	return described && p.Number >= t.partitions && s.denialOf(p.Topic) == ""
}

// hasOffsets reports whether the registry or Kafka has any offset of the group.
func (s standing) hasOffsets() bool { return len(s.inRegistry()) > 0 || len(s.inKafka()) > 0 }

// denialOf says why the survey may not read a topic. It returns "" if the topic is readable or does not exist. Kafka denies access
// to a deleted topic in the same way as to an existing one, so ZooKeeper's list of topics decides whether a denied topic exists.
func (s standing) denialOf(topic string) string {
	t := s.facts.kafka.topics[topic]
	if t.partitions == 0 && (s.facts.old == nil || !s.facts.old.topics[topic]) {
		return ""
	}
	return t.denial
}

// recordsAhead returns by how many records the offsets in inKafka exceed the offsets in own, summed over the partitions of own.
func recordsAhead(own, inKafka map[registry.TopicPartition]int64) (records int64) {
	for p, offset := range own {
		records += max(inKafka[p]-offset, 0)
	}
	return records
}

func (s standing) command(words string) string { return s.facts.commands.On(words, s.name) }
