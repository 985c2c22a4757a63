package groups

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Layout is who is in a group and who owns what. It has no offsets and log ends, which change
// far more often.
type Layout struct {
	Description
	// Missing has the details of Description.Waiting.
	Missing []Missing

	kind       groupkind.Kind
	index      map[registry.Partition]int      // of Partitions
	shared     map[registry.Partition][]string // the owners of the partitions that have several
	keys       *keys.Group                     // without the history
	members    []groupapi.ClassicMember        // at its coordinator
	picture    *Picture
	moves      []GroupMove
	unrecorded unrecorded
	bad        []error // of the keys that decide who owns what

	subscribed map[string]bool // nil without members, or if their topics are unknown
}

// Missing is a subscribed topic that does not exist, or a pattern that matches none. Text
// says which. Topic is empty for a pattern, Member is one of the subscribers, and Idle
// reports that Member has no other topic.
type Missing = keys.Missing

// TopicIndex is the topic records of a registry, parsed once for any number of calls to Read.
// The zero value has no topics.
type TopicIndex struct{ topics *keys.Topics }

// IndexTopics indexes the topic records among kvs, which must be in the order of their keys.
func IndexTopics(root registry.Root, kvs []registry.KV) TopicIndex {
	return TopicIndex{keys.IndexTopics(root, kvs, nil)}
}

// positions is what both stores have of a group.
type positions struct {
	inRegistry []keys.Key[int64]
	inTopic    map[registry.TopicPartition]groupapi.Offset
	pending    groupapi.Pending
	shares     map[registry.TopicPartition]groupapi.SharePartition
	topicErr   error                // why inTopic or shares is unknown
	positioned []registry.Partition // that need a row without an offset, as where a ZooKeeper client has its own position
}

// Read lays out a group of any kind and judges each of its partitions. It does no I/O.
//
// kvs has the group's keys at the revision, and the session records of its ZooKeeper members.
// answer is what its coordinator says; the zero value means that it has no members there.
// The errors name the records that cannot be read, which are left out.
func Read(root registry.Root, group string, revision int64, kvs []registry.KV, topics TopicIndex, answer groupapi.Classic) (*Layout, []error) {
	return newPlainPainter(root, group).read(revision, kvs, cmp.Or(topics.topics, &keys.Topics{}), answer)
}

func (pr *Painter) read(revision int64, kvs []registry.KV, topics *keys.Topics, answer groupapi.Classic) (*Layout, []error) {
	g := keys.Parse(pr.root, pr.group, kvs)
	l := &Layout{kind: kafkagroup.ReadTraces(pr.root, kvs).Kind(answer), index: map[registry.Partition]int{}, keys: g, members: answer.Members}
	l.picture, l.bad = pr.paint(revision, g, topics.UsedBy(g))
	d := describer{picture: l.picture, rows: map[registry.Partition]*Row{}, shared: map[registry.Partition][]string{}}
	history, bad := readPast(g)
	present := readPresent(g)
	told := history.told(revision, present)
	if l.kind.IsKafka() {
		l.Description, bad = *d.readKafka(l.kind, answer, topics), nil // its rows do not use the history
	} else {
		d.readPlaces(history, told)
		l.Description = *d.readRegistered(g, topics.Exists)
	}
	if l.kind == groupkind.Mixed {
		l.completeMixed(answer)
	}
	l.Group, l.Revision, l.Kind, l.shared = pr.group, revision, l.kind.String(), d.shared
	l.addPlacements(topics)
	l.Missing, l.Waiting = d.missing, []string{}
	for _, m := range l.Missing {
		l.Waiting = append(l.Waiting, m.Text)
	}
	l.unrecorded = findUnrecorded(told, g.History, present)
	l.changedAt = max(g.LastReset.ModRevision, g.Migration.ModRevision)
	if len(told) > 0 {
		l.changedAt = max(l.changedAt, told[len(told)-1].Revision)
	}
	l.moves, g.History = MovesOf(HistoryFilter{}.of(told)), nil
	if n := len(l.moves); n > 0 {
		last := l.moves[n-1]
		last.Handovers, l.LastMove = nil, &last
	}
	if m := g.Migration.Valid(); m != nil && !m.Automatic {
		l.Migration = m.Phase
	}
	if r := g.LastReset.Valid(); r != nil && millis.Parse(r.Time) != nil {
		l.resetAt = *millis.Parse(r.Time)
	}
	l.Partitions = make([]Row, 0, len(d.rows))
	for i, partition := range slices.SortedFunc(maps.Keys(d.rows), registry.ComparePartitions) {
		r := d.rows[partition]
		r.commitless = !l.kind.IsKafka() && r.Owner != nil && (r.Member == nil || !l.commits(*r.Member))
		if r.Member != nil {
			r.interval = statedDelay(g.Storages[*r.Member].Record.CommitMillis)
			wait, _ := strconv.ParseInt(g.Members[*r.Member].Record.BatchWait, 10, 64) // an unreadable wait counts as none
			r.batchWait = statedDelay(wait)
			r.batchRecords, _ = strconv.Atoi(g.Members[*r.Member].Record.BatchRecords)
		}
		l.Partitions = append(l.Partitions, *r)
		l.index[partition] = i
	}
	l.subscribed = l.subscribedTopics()
	l.addKeyFaults(answer)
	return l, slices.Concat(l.bad, bad, g.Errors(g.Paths.Offsets()))
}

// commits reports whether a registered member is a consumer. Muster's own say so in a storage key.
func (l *Layout) commits(id string) bool {
	return l.keys.Storages[id].Key != "" || l.picture.MemberKind(id) != MemberMuster
}

// subscribedTopics returns the topics that the members read, or nil if that is unknown.
func (l *Layout) subscribedTopics() map[string]bool {
	if len(l.Members) == 0 || l.TooCostly != nil {
		return nil
	}
	topics := map[string]bool{}
	for i := range l.Partitions {
		topics[l.Partitions[i].Topic] = true
	}
	for _, m := range l.picture.Snapshot.Members {
		if _, known := l.picture.undrained(m); !known {
			return nil
		}
	}
	for _, m := range l.Members {
		if len(m.Subscription) == 0 && m.Filter == nil && m.Owns == 0 { // it may read anything
			return nil
		}
		for topic := range m.Subscription {
			topics[topic] = true
		}
	}
	return topics
}

// Picture returns the registrations and owner keys of the group.
func (l *Layout) Picture() *Picture { return l.picture }

// Owners returns all owners of a row, which names only the first.
func (l *Layout) Owners(r Row) []string {
	if owners := l.shared[r.partition()]; owners != nil || r.Owner == nil {
		return owners
	}
	return []string{*r.Owner}
}

// statedDelay bounds a member's word about its delays, so that no registration hides a stall for good.
func statedDelay(milliseconds int64) time.Duration {
	return time.Duration(min(max(milliseconds, 0), abandonedAfter.Milliseconds())) * time.Millisecond
}

func onBroker(p registry.Partition) registry.TopicPartition {
	return p.TopicPartition()
}

// NeverCommitted reports whether the partition has an owner and records, but no offset.
func (r *Row) NeverCommitted() bool { return r.lacksOffset() && r.recordsEnd() > 0 }

// recordsEnd returns the offset after the last plain or committed record. LogEnd must be known.
func (r *Row) recordsEnd() int64 { return *r.LogEnd - r.trailing }

func (r *Row) lacksOffset() bool {
	return r.Owner != nil && r.Offset == nil && !r.OffsetUnknown && r.LogEnd != nil
}

func (r *Row) partition() registry.Partition {
	return registry.Partition{Topic: r.Topic, Home: r.Broker, Number: r.Partition}
}

// noHome is the home of a partition that does not exist, and that only a coordinator knows.
const noHome = -1

// describe returns the layout with offsets, but without log ends.
func (l *Layout) describe(topics *keys.Topics, at positions) *Description {
	out := l.Description
	out.missing = l.Missing
	out.lostLogs = l.keys.LostPartitions(topics)
	out.shorterLogs = l.keys.ShorterLogs(topics)
	if l.kind == groupkind.Share { // offsets of another group of that name do not count
		at = positions{shares: at.shares, topicErr: at.topicErr}
	} else {
		at.shares = nil
	}
	out.Partitions = l.rows(topics, at)
	g := *l.keys
	g.Offsets = at.inRegistry
	positions := g.Positions(l.kind.IsKafka(), topics.Mirrored)
	if topics.AnyInKafka {
		out.readers = kafkagroup.ReadersOf(&g, groupapi.Classic{Members: l.members})
	}
	for i := range out.Partitions {
		r := &out.Partitions[i]
		r.NoLog, r.inKafka = topics.NoLog(r.Topic), topics.InKafka(r.Topic)
		r.absent = !topics.Exists[r.Topic]
		r.Unsubscribed = l.subscribed != nil && !l.subscribed[r.Topic]
		if r.Owner == nil && !r.absent && !l.kind.IsKafka() && l.picture.orders.PauseOf(r.partition(), topics.ID(r.Topic)) != nil {
			r.Standing, r.Why, r.Paused = StandingPaused, new(whyPaused), true // a Picture has only the topics of members
		}
		if l.kind == groupkind.Share {
			r.setShare(l.Owners(*r), at)
		} else {
			chooseOffset(r, positions, at.topicErr != nil)
			r.noteAhead(positions, at)
		}
		if l.State == StateUnknown {
			r.Standing = StandingUnknown
		}
	}
	if !l.kind.IsKafka() {
		out.addOffsetFaults(at.inRegistry)
	}
	out.storeUnstated = len(g.Clients) > 0
	if !out.storeUnstated {
		out.discountForeignCommits()
	}
	if at.topicErr != nil {
		out.TopicError = new(at.topicErr.Error())
	}
	return &out
}

// rows returns the sorted rows of the layout and of all offsets.
func (l *Layout) rows(topics *keys.Topics, at positions) []Row {
	rows := append(make([]Row, 0, max(len(l.Partitions), len(at.inRegistry), len(at.inTopic))), l.Partitions...)
	added := map[registry.Partition]int{}
	row := func(p registry.Partition) *Row {
		i, ok := l.index[p]
		if !ok {
			if i, ok = added[p]; !ok {
				i, added[p] = len(rows), len(rows)
				rows = append(rows, Row{Topic: p.Topic, Partition: p.Number, Broker: p.Home, Standing: StandingRight})
			}
		}
		return &rows[i]
	}
	for _, k := range at.inRegistry {
		if k.Err == nil {
			row(k.Partition).InRegistry = new(k.Record)
		}
	}
	for _, p := range at.positioned {
		row(p)
	}
	var homes map[registry.TopicPartition]int32 // of the rows, for partitions that do not exist
	for p, o := range at.inTopic {
		home, ok := topics.Home(p.Topic, p.Number)
		if !ok {
			if homes == nil {
				homes = map[registry.TopicPartition]int32{}
				for _, r := range rows {
					homes[onBroker(r.partition())] = r.Broker
				}
			}
			if home, ok = homes[p]; !ok {
				home = noHome
			}
		}
		row(registry.Partition{Topic: p.Topic, Home: home, Number: p.Number}).InTopic = new(o.Offset)
	}
	for p, t := range at.pending {
		if home, ok := topics.Home(p.Topic, p.Number); ok && t.Age >= waitShownAfter {
			row(registry.Partition{Topic: p.Topic, Home: home, Number: p.Number})
		}
	}
	for p := range at.shares {
		if home, ok := topics.Home(p.Topic, p.Number); ok {
			row(registry.Partition{Topic: p.Topic, Home: home, Number: p.Number})
		}
	}
	if len(added) > 0 {
		slices.SortFunc(rows, func(a, b Row) int { return registry.ComparePartitions(a.partition(), b.partition()) })
	}
	return rows
}

// withLogs returns the partitions that may have a log.
func (d *Description) withLogs(topics *keys.Topics) (list []registry.Partition) {
	for i := range d.Partitions {
		if r := &d.Partitions[i]; !r.NoLog && r.Broker != noHome && !topics.Gone(r.Topic) {
			list = append(list, r.partition())
		}
	}
	return list
}

// setEnds adds the log ends, lags and waits. The ends may be older than the deletion of a topic.
func (d *Description) setEnds(topics *keys.Topics, ends groupapi.Ends, pending groupapi.Pending) {
	for i := range d.Partitions {
		r := &d.Partitions[i]
		p := onBroker(r.partition())
		if end, ok := ends.Offsets[p]; ok && topics.Exists[r.Topic] {
			r.LogEnd, r.Lag, r.TopicLag = new(end), lagOf(ends, p, r.Offset), lagOf(ends, p, r.InTopic)
			r.trailing = end - ends.RecordsEnd(p)
			r.gapEnd = ends.GapEnd(p)
		} else {
			_, r.endUnknown = topics.Logs[r.Topic][r.Partition]
		}
		r.setWait(ends, pending[p])
		if r.Share != nil {
			r.setShareEnd()
		}
	}
}

// setStarts marks the rows whose logs have dropped unread records, or have no records left.
func (d *Description) setStarts(starts map[registry.Partition]int64) {
	for i := range d.Partitions {
		r := &d.Partitions[i]
		start, known := starts[r.partition()]
		r.expired = known && r.LogEnd != nil && r.recordsEnd() <= start && start <= *r.LogEnd
		r.overtaken = known && r.Offset != nil && *r.Offset < start
	}
}

func lagOf(ends groupapi.Ends, p registry.TopicPartition, offset *int64) *int64 {
	if offset == nil {
		return nil
	}
	return new(ends.Lag(p, *offset))
}
