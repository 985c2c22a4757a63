package groups

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/inspect/lag"
	"github.com/muster-io/muster/registry"
)

// This file finds the records that a log drops before a group has read them. The damage removes its own
// symptom, because the consumer skips the records and then has no lag. So the Observer remembers it.
//
// The Observer sees only commits, and a client reads beyond its commit. A loss is therefore never certain.
// Compaction is none: it leaves gaps in a log, but does not move the log's start, here or in Kafka.

// TroubleRecordsLost is that of a group whose offset the start of a log has passed.
const TroubleRecordsLost TroubleKind = "records_lost"

const (
	// lossShownFor is how long a Loss is shown after the offset has moved on.
	lossShownFor = time.Hour
	// resetExcuses is how long after a reset an offset may move because of it. An owner obeys within that time.
	resetExcuses = 30 * time.Second
	// A partition that keeps losing records has the trouble for twice the longest time between two of its
	// jumps, within these bounds. By default, retention deletes records every 5 minutes.
	minLosingFor, maxLosingFor = 30 * time.Second, 15 * time.Minute
	// purgesFor is how long a group counts as deleting what it has committed.
	purgesFor = 10 * time.Minute
	// surePurges is how many such deletions show that. Retention may meet a committed offset once by chance.
	surePurges = 2
	// lastReadWithin is how long the last members of a group may take to leave.
	lastReadWithin = time.Minute
)

// A Loss says that offsets of a group have moved on after the starts of their logs had passed them. An
// Observer shows it for an hour. It is no Trouble.
type Loss struct {
	Group  string      `json:"group"`
	Time   time.Time   `json:"time"`   // when an offset last moved on in that way
	Ranges []LostRange `json:"ranges"` // one for each partition, sorted
}

// A LostRange has the offsets from From up to, but not including, To. The group may have read some or all of them.
type LostRange struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	From      int64  `json:"from"`
	To        int64  `json:"to"`
	// Ongoing reports that the log keeps overtaking the consumer, which a reset would only make skip more.
	Ongoing bool `json:"ongoing,omitempty"`
}

// Text words all but the group and the time. The caller must escape the result.
func (l Loss) Text() string {
	var first []string
	for _, r := range l.Ranges[:min(len(l.Ranges), 3)] {
		first = append(first, fmt.Sprintf("from %d to %d in %s", r.From, r.To, safetext.Partition(r.Topic, r.Partition)))
	}
	return "the log dropped records that it had not committed, and its offset went " + safetext.More(strings.Join(first, ", "), len(l.Ranges)-len(first))
}

// Partitions returns the partitions of the Ranges that are not Ongoing, by topic.
func (l Loss) Partitions() map[string][]int32 {
	all := map[string][]int32{}
	for _, r := range l.Ranges {
		if !r.Ongoing {
			all[r.Topic] = append(all[r.Topic], r.Partition)
		}
	}
	return all
}

func findRecordsLost(f *Facts) (what, why string) {
	const mayHaveLost = "may have lost records"
	if len(f.Overtaken) > 0 {
		names := rowNames(f, func(r *Row) bool {
			_, found := slices.BinarySearch(f.Overtaken[r.Topic], r.Partition)
			return found
		})
		why = "the log has dropped uncommitted records of " + names
		if f.Kind != KindShare { // a share group goes on at the log's start
			why += ", so a consumer follows its auto.offset.reset; to read any remaining records, reset the offset to the earliest"
		}
		return mayHaveLost, why
	}
	if f.losing != "" {
		return mayHaveLost, "the log keeps dropping records of " + f.losing + " before the group commits them; read faster, or raise the retention"
	}
	return "", ""
}

// A stride is one forward move of an offset.
type stride struct{ offsets, seconds float32 }

// margin follows how far one partition's offset is ahead of the start of its log.
type margin struct {
	offset int64
	start  int64 // of the log, as it was last known
	// offsetAtStart is the offset that was known when a poll of the group last read the start. A later
	// deletion of the committed records cannot end before it.
	offsetAtStart int64
	// readTo is the offset, or a later end of the log at which the partition had no lag. Only the
	// markers of transactions and aborted records lie between the two.
	readTo int64
	// The end of the log at the latest look, when the offset was first seen, and when the offset before it was.
	end, endAtCommit, endBefore int64

	lookedAt time.Time
	movedAt  time.Time // when the offset last moved, or had no lag
	resetAt  time.Time // when the Observer learned of a reset that names the partition
	purgedAt time.Time // when the start last moved to a committed offset, as it does under Kafka Streams
	strides  [lag.UsualOf]stride
	moves    int   // how many strides there have been
	purges   uint8 // how often the start has lately moved to a committed offset, up to surePurges

	lagging   bool
	wasAtEnd  bool // the commit left no records that the look before it had seen
	wasAhead  bool // the offset has been seen within the log
	overtaken bool // the start has passed the offset, and probably the consumer too
	// grazed reports that the start last moved to where the consumer had just read at its usual pace.
	grazed bool
}

// trails reports whether the last commit has left records that were there at the commit before.
func (m *margin) trails() bool { return m.lagging && m.moves > 0 && m.offset < m.endBefore }

// briskStride returns the second longest of the recent strides, with their median time. The longest may be a skip,
// and the median is too short for a consumer that reads unevenly. There must be one stride.
func (m *margin) briskStride() stride {
	n := min(m.moves, lag.UsualOf)
	var offsets, seconds []float32
	for _, s := range m.strides[:n] {
		offsets, seconds = append(offsets, s.offsets), append(seconds, s.seconds)
	}
	slices.Sort(offsets)
	slices.Sort(seconds)
	return stride{offsets[max(n-2, 0)], seconds[n/2]}
}

// reaches reports whether the consumer, at its recent pace, may have read up to an offset by now.
func (m *margin) reaches(now time.Time, offset int64) bool {
	if m.moves == 0 {
		return false
	}
	const slack = 1.5
	waited := float32(now.Sub(m.movedAt).Seconds())
	reach := func(s stride) float32 { return s.offsets * max(waited/s.seconds, 1) }
	return float32(offset-m.readTo-1) <= slack*max(reach(m.briskStride()), reach(m.strides[(m.moves-1)%lag.UsualOf]))
}

// stillCommits reports whether a consumer that runs has committed at its usual pace until now.
func (m *margin) stillCommits(now time.Time, runs bool) bool {
	if !runs || m.moves == 0 {
		return false
	}
	usual := time.Duration(float64(m.briskStride().seconds) * float64(time.Second))
	return now.Sub(m.movedAt) <= min(max(3*usual, lag.StillAfter), lag.LongestPatience)
}

// readsOn reports whether the consumer is probably ahead of a start that has passed its last commit. A consumer
// that keeps skipping a little looks the same, so one that is behind gets only the time of a usual commit.
func (m *margin) readsOn(now time.Time, r *Row, start int64) bool {
	runs := r.Owner != nil || m.moves > 1 // a job has no owner
	if !runs || !m.wasAhead || !m.reaches(now, start) {
		return false
	}
	patience := lag.StillAfter
	if m.wasAtEnd {
		usual := time.Duration(float64(m.briskStride().seconds) * float64(time.Second))
		patience = min(max(2*usual, lag.StillAfter), lag.LongestPatience)
	}
	return now.Sub(m.movedAt) <= patience
}

// step takes in a row with an offset and a lag, and the log's start from before that offset was read. A
// later start could be that of a deletion up to a later commit. fresh reports that the start is from
// the same poll. step reports whether the offset has moved on from records that the log has dropped.
func (m *margin) step(now time.Time, r *Row, start int64, fresh bool) (jumped bool) {
	offset, startMoved := *r.Offset, start > m.start
	// Retention approaches the offset from behind. Its chance meetings with a commit must not add up to a habit.
	byRetention := startMoved && start < m.offsetAtStart
	if byRetention || now.Sub(m.purgedAt) > purgesFor {
		m.purges = 0
	}
	if fresh {
		m.offsetAtStart = m.offset
	}
	if offset > m.offset {
		jumped = m.overtaken
		if fresh && startMoved {
			jumped = m.leaps(now, offset, start) || jumped
		}
		m.strides[m.moves%lag.UsualOf] = stride{float32(offset - m.offset), float32(max(now.Sub(m.movedAt), urgentPoll).Seconds())}
		m.moves++
	}
	if startMoved && (start == offset || start == m.offset) {
		m.purgedAt, m.grazed = now, true
		m.purges = min(m.purges+1, surePurges)
	}
	if offset != m.offset {
		m.offset, m.readTo, m.movedAt = offset, offset, now
		m.endBefore, m.endAtCommit = m.endAtCommit, *r.LogEnd
		m.overtaken = false
		m.wasAtEnd = offset >= m.end
		m.wasAhead = m.wasAtEnd
	}
	m.start, m.end = start, *r.LogEnd
	m.lagging = *r.Lag > 0
	if r.Share != nil { // its lag omits the deleted records
		m.lagging = offset < m.end
	}
	if !m.lagging {
		m.readTo, m.movedAt = max(offset, m.end), now
	}
	// A single offset may be the marker that ends a transaction, which some clients never commit.
	if start <= m.readTo+1 {
		m.wasAhead = m.wasAhead || fresh
		m.overtaken = false
		return jumped
	}
	m.overtaken = m.overtaken || !m.readsOn(now, r, start)
	return jumped
}

// leaps reports whether a consumer has skipped to an offset, although no look has found it before the log's
// start: the start has passed it since the last look, and it has come further than it can have read.
func (m *margin) leaps(now time.Time, offset, start int64) bool {
	passed := m.readTo+1 < start && start < offset
	// A group that deletes what it has committed, and that reads in bursts, would seem to skip.
	purges := m.purges == surePurges
	toEarliest := !m.grazed && !m.reaches(now, start)
	toLatest := offset >= m.endAtCommit && !m.reaches(now, offset)
	m.grazed = passed && m.reaches(now, start)
	// A consumer shows its pace only while records wait for it.
	hadWaited := m.moves > 1 && start <= m.endBefore
	return passed && hadWaited && !purges && (toEarliest || toLatest)
}

// A jump is one or more moves of an offset from records that the log had dropped.
type jump struct {
	from, to    int64
	first, last time.Time
	pause       time.Duration // the longest between two of the latest series; zero if that has only one
}

// then returns both jumps as one. Either may be zero.
func (j jump) then(next jump) jump {
	switch {
	case j.last.IsZero():
		return next
	case next.last.IsZero():
		return j
	}
	pause := next.pause
	if between := next.first.Sub(j.last); between <= maxLosingFor {
		pause = max(pause, j.pause, between)
	}
	return jump{min(j.from, next.from), max(j.to, next.to), j.first, next.last, pause}
}

// repeats reports whether the next jump is still to be expected. A consumer that has just skipped to the
// end does not trail yet.
func (j jump) repeats(now time.Time, r *Row, m *margin) bool {
	since := now.Sub(j.last)
	justSkipped := r.Owner != nil && since <= minLosingFor
	trailsAgain := m.trails() && since <= min(max(2*j.pause, minLosingFor), maxLosingFor)
	return j.pause > 0 && (justSkipped || trailsAgain)
}

// jumps are those of one partition. A recent one may yet turn out to be a reset, because a poll can be
// ahead of the Observer's read of the group's keys.
type jumps struct{ settled, recent jump }

// losses follows the offsets of one group beside the starts of their logs. It is a state machine.
type losses struct {
	margins map[registry.Partition]*margin
	jumps   map[registry.Partition]*jumps
	reset   int64           // the revision of the last reset
	logged  map[string]bool // the topics whose jumps the daemon has logged
	// membersAt is when a step last saw members.
	membersAt time.Time
	// atRisk reports that the latest step has found an overtaken partition.
	atRisk bool
}

// logStarts has the starts that a poll has read just before its offsets, and those of an earlier poll.
type logStarts struct{ fresh, earlier map[registry.Partition]int64 }

// step takes in the rows of a poll. unread tells the partitions that the group no longer reads.
func (l *losses) step(now time.Time, d *Description, starts logStarts, unread func(*Row) bool) {
	if l.margins == nil {
		l.margins = map[registry.Partition]*margin{}
	}
	if len(d.Members) > 0 {
		l.membersAt = now
	}
	l.atRisk = false
	for i := range d.Partitions {
		r := &d.Partitions[i]
		partition := r.partition()
		m := l.margins[partition]
		unknown := r.OffsetUnknown || r.Offset != nil && r.endUnknown
		switch {
		case m != nil && unknown:
		case r.Offset == nil || r.Lag == nil || unread(r):
			continue
		default:
			if m == nil {
				m = &margin{offset: *r.Offset, readTo: *r.Offset, end: *r.LogEnd, endAtCommit: *r.LogEnd, movedAt: now}
				l.margins[partition] = m
			}
			l.stepMargin(now, r, m, starts)
		}
		m.lookedAt = now
		l.atRisk = l.atRisk || m.overtaken
	}
	if d.TopicError == nil { // otherwise rows may be missing
		maps.DeleteFunc(l.margins, func(_ registry.Partition, m *margin) bool { return !m.lookedAt.Equal(now) })
	} else {
		l.atRisk = true
	}
}

func (l *losses) stepMargin(now time.Time, r *Row, m *margin, starts logStarts) {
	partition, from := r.partition(), m.offset
	start, fresh := starts.fresh[partition]
	if !fresh {
		start = max(m.start, starts.earlier[partition])
	}
	if start > *r.LogEnd { // it is the start of a former log of that name
		start, fresh = 0, false
	}
	excused := !m.resetAt.IsZero() && m.lookedAt.Sub(m.resetAt) < resetExcuses
	jumped := m.step(now, r, start, fresh)
	if excused {
		m.moves = 0 // a reset says nothing of the consumer's pace
	}
	if !jumped || excused {
		return
	}
	if l.jumps == nil {
		l.jumps = map[registry.Partition]*jumps{}
	}
	j := cmp.Or(l.jumps[partition], &jumps{})
	j.recent = j.recent.then(jump{from: from, to: m.offset, first: now, last: now})
	l.jumps[partition] = j
}

// noteReset takes in the record of the last reset by one of Muster's tools, which precedes the new offsets.
func (l *losses) noteReset(now time.Time, revision int64, rec *registry.LastReset) {
	if rec == nil || revision == l.reset {
		return
	}
	l.reset = revision
	for partition, m := range l.margins {
		names := func(offsets map[string]map[string]*int64) bool {
			_, named := offsets[partition.Topic][partition.Name()]
			return named
		}
		if !names(rec.Registry) && !names(rec.Topic) && !names(rec.Positions) {
			continue
		}
		m.resetAt = now
		if j := l.jumps[partition]; j != nil {
			j.recent = jump{}
		}
	}
}

// settle forgets the old jumps, and reports whether a topic has had its first that is no reset.
func (l *losses) settle(now time.Time) (news bool) {
	if len(l.jumps) == 0 {
		return false
	}
	topics := map[string]bool{}
	for partition, j := range l.jumps {
		if !j.recent.first.IsZero() && now.Sub(j.recent.first) >= maxUnread {
			j.settled, j.recent = j.settled.then(j.recent), jump{}
		}
		switch {
		case now.Sub(j.settled.then(j.recent).last) > lossShownFor:
			delete(l.jumps, partition)
		case !j.settled.last.IsZero():
			topics[partition.Topic] = true
			news = news || !l.logged[partition.Topic]
		}
	}
	l.logged = topics
	return news
}

// forgetTopics drops what it knows of the logs of deleted topics, whose names may return.
func (l *losses) forgetTopics(deleted map[string]bool) {
	maps.DeleteFunc(l.margins, func(p registry.Partition, _ *margin) bool { return deleted[p.Topic] })
	maps.DeleteFunc(l.jumps, func(p registry.Partition, _ *jumps) bool { return deleted[p.Topic] })
}

// report adds what the latest step has found to the facts, whose layout may be newer.
func (l *losses) report(now time.Time, f *Facts) {
	if !l.atRisk && len(l.jumps) == 0 {
		return
	}
	var losing []string
	for i := range f.Description.Partitions {
		r := &f.Description.Partitions[i]
		m, j := l.margins[r.partition()], l.jumps[r.partition()]
		switch {
		case m == nil || r.Unsubscribed || r.Paused: // a pause has a trouble of its own
		case m.overtaken && m.stillCommits(now, r.Owner != nil || f.byJob): // a reset would discard the records that it has fetched
			losing = append(losing, safetext.Partition(r.Topic, r.Partition))
		case m.overtaken:
			if f.Overtaken == nil {
				f.Overtaken = map[string][]int32{}
			}
			f.Overtaken[r.Topic] = append(f.Overtaken[r.Topic], r.Partition)
		case j != nil && j.settled.then(j.recent).repeats(now, r, m):
			losing = append(losing, safetext.Partition(r.Topic, r.Partition))
		}
	}
	for topic, numbers := range f.Overtaken { // the rows are sorted by their homes too
		slices.Sort(numbers)
		f.Overtaken[topic] = slices.Compact(numbers)
	}
	f.losing = kafkagroup.Names(losing)
	slices.Sort(losing)
	for _, partition := range slices.SortedFunc(maps.Keys(l.jumps), registry.ComparePartitions) {
		j := l.jumps[partition].settled.then(l.jumps[partition].recent)
		f.Loss = cmp.Or(f.Loss, &Loss{Group: f.Group})
		_, ongoing := slices.BinarySearch(losing, safetext.Partition(partition.Topic, partition.Number))
		f.Loss.Ranges = append(f.Loss.Ranges, LostRange{partition.Topic, partition.Number, j.from, j.to, ongoing})
		if j.last.After(f.Loss.Time) {
			f.Loss.Time = j.last
		}
	}
}

// planLosses adds the logs with lag to those whose starts the poll asks for. A consumer that trails may skip
// records at any time, and one of a group that has just changed is about to, so those do not wait for startPoll.
func (s *observerState) planLosses(p *poll) {
	p.lagging = map[registry.Partition]bool{}
	all := p.unmoved != nil || !p.all
	for i := range p.groups {
		for partition, m := range s.groups[p.groups[i].name].losses.margins {
			runs := m.trails() && p.began.Sub(m.movedAt) <= lag.LongestPatience
			if runs || all && m.lagging {
				p.lagging[partition] = true
			}
		}
	}
}

// judgeLosses completes the Progress in the facts of a group.
func (s *observerState) judgeLosses(now time.Time, g *observed, f *Facts, polled bool) {
	if f.Description.readInZooKeeper() { // its offsets here are old, and the cut-over has its own findings
		g.losses = losses{}
		return
	}
	reset := g.layout.keys.LastReset
	g.losses.noteReset(now, reset.ModRevision, reset.Valid())
	if polled && !g.last.rests { // the offsets of a group that rests are older than the starts
		g.losses.step(now, f.Description, logStarts{g.last.starts, s.starts}, g.unread(f))
	}
	news := g.losses.settle(now)
	if s.ignore != nil && s.ignore.MatchString(g.name) {
		return
	}
	g.losses.report(now, f)
	if news {
		s.newLosses = append(s.newLosses, *f.Loss)
	}
}

// unread returns a function that tells whether the group has given up a partition's topic. Of members that
// no poll has seen, only the history tells what they read.
func (g *observed) unread(f *Facts) func(*Row) bool {
	var lastRead map[string]bool
	if f.State == StateEmpty && !f.byJob {
		lastRead = topicsLastRead(g.layout.moves, g.losses.membersAt)
	}
	return func(r *Row) bool {
		if len(lastRead) > 0 {
			return !lastRead[r.Topic]
		}
		return r.Unsubscribed || g.progress.judge.GivenUp(r.partition())
	}
}

// topicsLastRead returns the topics that the last members of a group have released. It is empty if that
// is unknown, or if those members were there at the time seen.
func topicsLastRead(moves []GroupMove, seen time.Time) map[string]bool {
	if len(moves) == 0 {
		return nil
	}
	topics, since := map[string]bool{}, moves[len(moves)-1].Time.Add(-lastReadWithin)
	for _, m := range slices.Backward(moves) {
		if m.Time.Before(since) {
			break
		}
		if m.Partial {
			return nil
		}
		for _, h := range m.Handovers {
			topics[h.Topic] = true
		}
		if slices.ContainsFunc(m.Handovers, func(h Handover) bool { return h.From == "" }) { // they began here
			since = m.Time
			break
		}
	}
	if seen.After(since) {
		return nil
	}
	return topics
}
