package survey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/cutover/extra"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

const (
	stopAndStart = "stop all, then start at Muster"
	// named is how many topics, partitions or nodes a sentence names.
	named = 3

	// The clients that are no ZooKeeper consumers.
	clientMuster = "muster"
	clientKafka  = "kafka"
)

// A standing is what the facts say about one group. Its parts are zero where a side lacks it.
type standing struct {
	*facts
	name   string
	inOld  bool
	old    *oldGroup
	here   *musterGroup // nil if Muster lacks it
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

func (s standing) inKafka() map[groupapi.Partition]int64 { return s.facts.kafka.offsets[s.name] }

func (s standing) exists() bool {
	return s.inOld || s.here != nil || len(s.kafka.hosts) > 0 || s.kafka.held || len(s.inKafka()) > 0
}

// topics returns those that the group reads on any side, sorted.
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

// taken reports whether the group has left ZooKeeper for Muster. Without a cut-over that is known,
// its traces tell.
func (s standing) taken() bool {
	if s.record.State == cutover.Here || s.estate.Group(s.name) != nil {
		return s.record.State == cutover.Here
	}
	return s.old.blocker || s.here != nil && (s.here.inRegistry > 0 || s.here.Members > 0 || s.here.Migration != "")
}

func (s standing) isRecent(at *time.Time) bool { return at != nil && s.now.Sub(*at) < s.idleAfter }

// lateCommits reports whether ZooKeeper has offsets that the group's take has not seen. Those that
// no take would copy any more count while their writer may be at work, or has not run elsewhere since.
func (s standing) lateCommits() bool {
	late := s.record.State == cutover.Here && !s.record.Adopted && (s.old.written > s.record.Zxid || s.record.Unseen)
	return late && (!s.goesOnHere() || s.isRecent(s.old.writtenAt) || s.ranLastThere())
}

// ranLastThere reports whether a group that migrates is stopped, and has read further in ZooKeeper.
func (s standing) ranLastThere() bool {
	stopped := s.here.Members == 0 && !s.here.unregistered.AtWork() && len(s.kafka.hosts) == 0
	return stopped && recordsAhead(s.inKafka(), s.old.offsets) > 0
}

// goesOnHere reports whether the group has members at Muster, or its offsets have begun to migrate.
func (s standing) goesOnHere() bool {
	return s.here != nil && (s.here.Members > 0 || s.phase() != registry.StorageRegistry)
}

// unregisteredThere reports whether a client that is no member has lately committed to ZooKeeper.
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
	g := Group{Name: s.name, BlockedBy: []Obstacle{}}
	s.addSides(&g)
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
	case g.At == AtKafka || g.At == AtMuster && s.kafka.held:
		g.Lag = s.lag(s.atKafka())
	case !left:
		g.LastCommit, g.Lag = s.old.writtenAt, s.lag(s.oldPositions())
		if s.old.commitsElsewhere(s.now) && recordsAhead(s.old.offsets, s.inKafka()) > 0 {
			g.LastCommit = nil // Kafka does not tell
		}
	}
	if s.lateCommits() && g.LastCommit == nil {
		g.LastCommit = s.old.writtenAt
	}
	s.addExtra(&g)
	s.addMoves(&g)
	s.addObstacles(&g)
	uncopied := len(s.unseenExtra()) > 0 && g.At != AtZooKeeper
	unsettled := uncopied || len(s.old.unreadable) > 0 || s.lateCommits() || s.record.State == cutover.Taking || s.record.State == cutover.Returning
	g.NeedsZooKeeper = unsettled || g.ZooKeeper.inUse() || g.At == AtZooKeeper || s.inOld && !s.taken() && g.At == Split
	inUse := g.At == Split || g.ZooKeeper.inUse() || g.Muster.inUse() || g.Kafka.inUse()
	unknownHere := s.here != nil && s.here.State == groups.StateUnknown
	g.Idle = !inUse && !unsettled && !unknownHere && !s.isRecent(g.LastCommit) && !(s.muster == nil && g.At == AtMuster)
	s.addTransit(&g)
	if next := s.nextStep(&g); next != "" {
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
	// The clients at Kafka may be a trial beside consumers that have only just stopped.
	case atKafka && (left || quietThere):
		return AtKafka
	case !left || waits:
		return AtZooKeeper
	case here || s.kafka.held || s.facts.kafka.absent || s.muster == nil && s.inOld:
		return AtMuster
	}
	// Nobody reads it. It is where its offsets are.
	if s.here == nil || s.here.inRegistry == 0 && s.here.Migration == "" {
		if len(s.inKafka()) == 0 && (s.inOld || s.here != nil) {
			return AtMuster
		}
		return AtKafka
	}
	if s.phase() == registry.StorageTopic && s.kafka.described {
		return AtKafka
	}
	return AtMuster
}

// oldPositions returns the offsets at which the group's consumers in ZooKeeper stand.
func (s standing) oldPositions() map[groupapi.Partition]int64 {
	positions, elsewhere := maps.Clone(s.inKafka()), s.old.commitsElsewhere(s.now)
	if positions == nil {
		positions = map[groupapi.Partition]int64{}
	}
	for p, offset := range s.old.offsets {
		if !elsewhere || offset > positions[p] {
			positions[p] = offset
		}
	}
	topics := s.topics()
	maps.DeleteFunc(positions, func(p groupapi.Partition, _ int64) bool {
		_, read := slices.BinarySearch(topics, p.Topic)
		return !read
	})
	return positions
}

// lag returns nil without offsets, or if the end of a log that may exist is unknown.
func (s standing) lag(positions map[groupapi.Partition]int64) (lag *int64) {
	if len(s.old.unreadable) > 0 && !s.taken() {
		return nil
	}
	for p, offset := range positions {
		end, known := s.facts.kafka.ends[p]
		t, described := s.facts.kafka.topics[p.Topic]
		gone := described && p.Number >= t.partitions && s.denialOf(p.Topic) == ""
		switch {
		case known:
			lag = new(*cmp.Or(lag, new(int64)) + max(end-offset, 0))
		case !gone:
			return nil
		}
	}
	return lag
}

// denialOf says why a topic cannot be read, unless it does not exist. Kafka denies a deleted topic
// just like one that exists, so ZooKeeper decides while it has the brokers.
func (s standing) denialOf(topic string) string {
	t := s.facts.kafka.topics[topic]
	if t.partitions == 0 && (s.facts.old == nil || !s.facts.old.topics[topic]) {
		return ""
	}
	return t.denial
}

// recordsAhead returns by how much the offsets in Kafka exceed the group's own.
func recordsAhead(own, inKafka map[groupapi.Partition]int64) (records int64) {
	for p, offset := range own {
		records += max(inKafka[p]-offset, 0)
	}
	return records
}

func (s standing) command(words string) string {
	if strings.HasPrefix(s.name, "-") {
		words += " --"
	}
	return "muster " + words + " " + safetext.ShellWord(s.name)
}

// addObstacles adds the gravest first.
func (s standing) addObstacles(g *Group) {
	for _, find := range []func(*Group) Obstacle{s.unreadable, s.foreignBlocker, s.nodeDenied, s.refused, s.secondAddress,
		s.leftLog, s.committedLate, s.hiddenTopic, s.groupDenied, s.bypassed, s.outsideLog, s.kafkaAhead,
		s.cannotMix, s.cannotRoll, s.ownLayout, s.notRegistered, s.differentTopics, s.notCopied, s.missingAtKafka, s.stillHeld, s.mayExpire, s.skipped} {
		if o := find(g); o.Kind != "" {
			g.BlockedBy = append(g.BlockedBy, o)
		}
	}
}

func some(texts []string) string {
	return safetext.More(strings.Join(texts[:min(len(texts), named)], "; "), len(texts)-named)
}

func (s standing) unreadable(*Group) Obstacle {
	if len(s.old.unreadable) == 0 {
		return Obstacle{}
	}
	texts := make([]string, len(s.old.unreadable))
	for i, err := range s.old.unreadable {
		texts[i] = err.Error()
	}
	return Obstacle{Unreadable, some(texts), "if its ACL keeps Muster out, open that; otherwise " + extra.Advice, "repair the node"}
}

func (s standing) refused(*Group) Obstacle {
	why := s.estate.Reports[s.name].Blocked
	if why == "" || strings.HasPrefix(why, cutover.ForeignText) {
		return Obstacle{}
	}
	return Obstacle{Refused, why, "the group moves by itself when the cause is gone", "remove the cause"}
}

func (s standing) committedLate(*Group) Obstacle {
	if !s.lateCommits() {
		return Obstacle{}
	}
	const what = "a client has committed to ZooKeeper since the group moved to Muster"
	if s.goesOnHere() && !s.isRecent(s.old.writtenAt) {
		return Obstacle{LateCommits, what, "give it Muster's address before its next run, which repeats what it has read there", "start at Muster"}
	}
	if s.goesOnHere() {
		return Obstacle{LateCommits, what, "stop it, because it reads records twice; its offsets no longer count", "stop the reader in ZooKeeper"}
	}
	take := s.command("cutover take")
	return Obstacle{LateCommits, what, "stop it, run " + take + ", which copies larger offsets and names the others, and start it at Muster", "stop the reader, then " + take}
}

func (s standing) hiddenTopic(g *Group) Obstacle {
	var denials []string
	for _, topic := range s.topics() {
		if denial := s.denialOf(topic); denial != "" {
			denials = append(denials, denial)
		}
	}
	if len(denials) == 0 || g.At == AtKafka {
		return Obstacle{}
	}
	return Obstacle{HiddenTopic, some(denials), "let the daemons serve the topic: they need Describe and Read on it", "grant the rights on the topic"}
}

func (s standing) groupDenied(g *Group) Obstacle {
	if s.kafka.denial == "" || g.At == AtKafka {
		return Obstacle{}
	}
	return Obstacle{GroupDenied, s.kafka.denial, "the daemons' user needs Describe and Read on the group", "grant the rights on the group"}
}

// leaving reports whether the group has yet to leave ZooKeeper.
func (s standing) leaving(g *Group) bool { return s.inOld && !s.taken() && g.At != AtKafka }

func (s standing) outsideLog(g *Group) Obstacle {
	if !s.leaving(g) {
		return Obstacle{}
	}
	var texts []string
	positions := s.oldPositions()
	for _, p := range slices.SortedFunc(maps.Keys(positions), groupapi.ComparePartitions) {
		start, hasStart := s.facts.kafka.starts[p]
		end, hasEnd := s.facts.kafka.ends[p]
		if offset := positions[p]; hasStart && offset < start {
			texts = append(texts, fmt.Sprintf("%s is at %d, and its log starts at %d", p, offset, start))
		} else if hasEnd && offset > end {
			texts = append(texts, fmt.Sprintf("%s is at %d, and its log ends at %d", p, offset, end))
		}
	}
	if len(texts) == 0 {
		return Obstacle{}
	}
	return Obstacle{OutsideLog, some(texts), "a move keeps the offset, so the next consumer starts as its auto.offset.reset says", "check auto.offset.reset"}
}

func (s standing) kafkaAhead(g *Group) Obstacle {
	var records int64
	switch {
	case s.leaving(g) && !s.old.commitsElsewhere(s.now):
		records = recordsAhead(s.old.offsets, s.inKafka())
	case g.At == AtMuster && s.here != nil && s.kafka.hold != nil && s.phase() == registry.StorageRegistry:
		d := *s.here.Description
		d.Partitions = slices.Clone(d.Partitions)
		d.SetHold(*s.kafka.hold) // which decides the store that counts
		for _, r := range d.Partitions {
			if r.InTopic != nil && r.Offset != nil {
				records += max(*r.InTopic-*r.Offset, 0)
			}
		}
	}
	if records == 0 {
		return Obstacle{}
	}
	return Obstacle{KafkaAhead, "Kafka's offsets are " + safetext.Count(records, "record") + " ahead, and may be another client's",
		"that is right with offsets.storage=kafka; otherwise " + s.command("offsets migrate") + " refuses until you choose which offsets count", "find who commits to Kafka"}
}

// oldClients returns the clients of the members in ZooKeeper, sorted.
func (s standing) oldClients() (clients []string) {
	for _, m := range s.old.members {
		clients = append(clients, m.client)
	}
	slices.Sort(clients)
	return slices.Compact(clients)
}

// cannotMix finds consumers that would meet at Muster, and divide the partitions by different rules.
func (s standing) cannotMix(*Group) Obstacle {
	rules := s.oldClients()
	for _, m := range s.membersHere() {
		rules = append(rules, cmp.Or(m.ZooKeeperClient, keys.ClientJVM)) // whose rule all others follow
	}
	slices.Sort(rules)
	if rules = slices.Compact(rules); len(rules) < 2 {
		return Obstacle{}
	}
	return Obstacle{CannotMix, "its clients assign partitions by different rules: " + strings.Join(rules, ", "),
		"give each kind of client its own group", "separate the clients"}
}

func (s standing) cannotRoll(*Group) Obstacle {
	others := slices.DeleteFunc(s.oldClients(), func(client string) bool { return client == keys.ClientJVM })
	if len(others) == 0 {
		return Obstacle{}
	}
	return Obstacle{CannotRoll, "only the JVM consumer is known to wait while the other side has its group, and this one has: " + strings.Join(others, ", "),
		"stop all its consumers, then start them at Muster; the offsets follow by themselves; for pykafka, kafka-pixy or poseidon, " + kafkagroup.BothAddresses, stopAndStart}
}

func (s standing) notRegistered(g *Group) Obstacle {
	if !g.ZooKeeper.Unregistered || s.lateCommits() || g.Has(OwnLayout) {
		return Obstacle{}
	}
	return Obstacle{NotRegistered, "a client commits to ZooKeeper without registering, as Flink and Spark do, so nothing can make it wait",
		"stop it, then start it at Muster; the offsets follow by themselves", stopAndStart}
}

// nextStep returns "" if nothing is left to do.
func (s standing) nextStep(g *Group) string {
	switch first := slices.IndexFunc(g.BlockedBy, func(o Obstacle) bool { return o.next != "" }); {
	case g.At == AtKafka && first < 0:
		return ""
	case s.tooOld() != "":
		return upgradeFirst
	case s.estate.Group(s.name).Stranded() && g.At != AtKafka, s.facts.old == nil && g.At == AtZooKeeper:
		return restoreFlag
	case first >= 0:
		return g.BlockedBy[first].next
	case g.At == Split && g.ZooKeeper.inUse() && (s.taken() || g.Kafka.inUse()):
		return "stop the consumers in ZooKeeper"
	case g.At == Split && g.ZooKeeper.inUse():
		return "finish the roll to Muster"
	case g.At == Split && !s.kafka.held && s.here != nil && s.phase() != registry.StorageRegistry:
		return "finish the roll back to Muster"
	case g.At == Split:
		return "finish the roll to Kafka"
	case g.At == AtZooKeeper && g.ZooKeeper.inUse():
		return "roll to Muster"
	case g.At == AtZooKeeper && s.here != nil && s.here.State == groups.StateWaiting:
		return "wait: it moves by itself"
	case g.At == AtZooKeeper:
		return s.command("cutover take")
	}
	return s.nextAtMuster(g)
}

func (s standing) nextAtMuster(g *Group) string {
	if s.here == nil || s.facts.kafka.absent || s.here.Kind == groups.KindShare {
		return ""
	}
	hasLog := slices.ContainsFunc(s.here.Description.Partitions, func(r groups.Row) bool { return !r.NoLog })
	switch {
	case !hasLog:
		return ""
	case g.Muster.Unregistered && s.phase() == registry.StorageRegistry:
		return "stop all, then " + s.command("offsets migrate")
	case s.phase() == registry.StorageRegistry:
		return s.command("offsets migrate")
	case g.Muster.Unregistered:
		return "stop all, then " + s.command("offsets release")
	case s.kafka.held && s.here.unregistered.Nodes != nil: // the hold outlasts such a reader by minutes
		return s.command("offsets release")
	case g.Muster.inUse():
		return "roll to Kafka"
	}
	return "start at Kafka"
}
