package groups

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// The pauses between polls. Each is at least pollCost for every partition in the
// previous poll, which keeps an Observer below about 2 % of a processor.
const (
	idlePoll   = 3 * time.Second        // of all groups, without subscribers
	heartbeat  = time.Second            // of all groups, with subscribers
	urgentPoll = 500 * time.Millisecond // of the groups that have changed or are watched
	pollCost   = 2 * time.Millisecond
	// holdPoll is the least time between two questions about a group in Kafka, which cost Kafka work.
	holdPoll = 5 * time.Second
	// idleHoldPoll takes its place for a group that seems to have stopped.
	idleHoldPoll = time.Minute
	// restCost is how long each group beyond minResting delays the next question about one that rests.
	restCost, minResting = 100 * time.Millisecond, 100
	// startPoll is the least time between two questions about the starts of logs.
	startPoll = 10 * time.Second
	// namesPerPartition is how many listed groups cost as much as one polled partition.
	namesPerPartition = 4

	// keptMoves is how many moves of a group an Observer keeps.
	keptMoves = 200
)

// observerState is what an Observer knows. It is a state machine: layouts and polls go in, and
// it says what to read next.
type observerState struct {
	// mute says whether the watch may omit the offsets of a group.
	mute     func(group string, muted bool)
	symptoms []symptom
	brokers  map[int32]registry.BrokerRecord
	topics   *keys.Topics
	// kafkaTrouble is that of the latest poll of all groups.
	kafkaTrouble string
	outage       outage
	estate       cutover.Estate
	coordinator  func(group string) int32

	groups        map[string]*observed
	changed       map[string]*observed // whose keys have to be read
	partitions    int                  // of the groups
	omitted       map[string]bool      // true for groups with members
	ignore        *regexp.Regexp       // see ObserverOptions
	recordsDeaths bool                 // likewise
	lateEvent     lateEvent            // the latest
	changesNoted  time.Time            // when dateChanges last ran

	polling             bool
	rounds              int // polls of all groups
	lastAll, lastUrgent round
	polled              time.Time // when the latest poll of the stalled groups began

	starts      map[registry.Partition]int64 // of the logs in which some group has lag
	startsAsked time.Time
	newLosses   []Loss // that the driver has yet to log

	denials      map[string]string // of the topics that were last asked about; empty for none
	denialsAsked time.Time

	shown    []*Facts // nil if it is outdated
	complete bool
}

// round is when a poll ended, and how large it was.
type round struct {
	ended time.Time
	size  int
}

func (r round) next(least time.Duration) time.Time {
	return r.ended.Add(max(least, time.Duration(r.size)*pollCost))
}

// observed is a group that an Observer follows.
type observed struct {
	name       string
	layout     *Layout // nil until it has been read
	hasKeys    bool
	hadMembers bool // when it was first followed
	partitions int
	listed     bool // by its coordinator
	joined     bool // with a protocol type
	active     bool // it has members there, or clients that wait for its hold
	reading    bool // its keys are being read; a change meanwhile puts it into changed again
	urgent     bool // it has changed since its last poll

	selection keys.Selection // of its topics; a worker has it while reading is set

	// When the oldest change was noted that no read has begun for, and that of the read under way.
	changedAt, readingSince time.Time

	answer groupapi.Classic // of its coordinator
	last   *polled          // nil until it has been polled
	ends   groupapi.Ends

	hold      *groupapi.Hold // nil if it is unknown
	holdAsked time.Time

	topicAsked time.Time
	unchanged  bool // its offsets in the topic were the same in the last two polls

	progress   progress
	unrecorded unrecorded
	losses     losses
	troubles   troubles
	facts      *Facts // nil until it has been read and polled
}

func newObserverState(mute func(string, bool)) *observerState {
	return &observerState{mute: mute, symptoms: symptoms(), topics: &keys.Topics{}, coordinator: new(daemons.Map).Coordinator,
		groups: map[string]*observed{}, changed: map[string]*observed{}, omitted: map[string]bool{}}
}

// setOutage takes in what groups may be waiting for.
func (s *observerState) setOutage(now time.Time, o outage) {
	if reflect.DeepEqual(o, s.outage) {
		return
	}
	s.outage = o
	for _, g := range s.groups {
		if g.facts != nil {
			s.judge(now, g, false)
		}
	}
}

// interrupt notes that the registry does not answer. Groups cannot work meanwhile, and are not to blame.
func (s *observerState) interrupt() {
	for _, g := range s.groups {
		if g.facts != nil {
			g.progress.judge.Interrupt()
			g.troubles.interrupt(g.facts.Troubles)
		}
	}
}

func (s *observerState) setCluster(m *daemons.Map) {
	topics := m.Topics
	differ, deleted := s.topics.Differences(topics), s.topics.DeletedIn(topics)
	s.brokers, s.topics, s.coordinator = m.Registered, topics, m.Coordinator
	if len(deleted) > 0 {
		maps.DeleteFunc(s.starts, func(p registry.Partition, _ int64) bool { return deleted[p.Topic] })
	}
	for name, g := range s.groups {
		if len(differ) > 0 && (g.reading || g.layout != nil && g.layout.uses(differ)) {
			s.changed[name] = g
		}
		if len(deleted) == 0 || g.facts == nil {
			continue
		}
		g.progress.judge.ForgetTopics(deleted)
		g.losses.forgetTopics(deleted)
		if g.facts.Description.hasRows(deleted) {
			s.changed[name] = g
		}
	}
}

// uses reports whether a change of the topics may change the layout.
func (l *Layout) uses(topics map[string]bool) bool {
	if len(l.picture.orders.Pauses) > 0 { // a pause ends with its topic
		return true
	}
	for _, m := range l.Members {
		for topic := range m.Subscription {
			if topics[topic] {
				return true
			}
		}
		if m.Filter != nil {
			return true
		}
	}
	awaited := slices.ContainsFunc(l.Missing, func(m Missing) bool { return m.Topic == "" || topics[m.Topic] })
	return awaited || l.hasRows(topics)
}

func (d *Description) hasRows(topics map[string]bool) bool {
	return slices.ContainsFunc(d.Partitions, func(r Row) bool { return topics[r.Topic] })
}

// beginRead notes that a group is being read. endRead follows.
func (s *observerState) beginRead(g *observed) {
	delete(s.changed, g.name)
	g.reading = true
	g.readingSince, g.changedAt = g.changedAt, time.Time{}
}

// outdated reports whether another layout of the group is to come.
func (s *observerState) outdated(g *observed) bool { return g.reading || s.changed[g.name] != nil }

// endRead takes in the layout of a group, which is nil if the read has failed.
func (s *observerState) endRead(now time.Time, g *observed, l *Layout, hasKeys bool) {
	g.reading = false
	if s.groups[g.name] != g {
		return
	}
	if l == nil {
		s.changed[g.name], g.changedAt = g, g.readingSince
		return
	}
	l.moves = slices.Clone(l.moves[max(len(l.moves)-keptMoves, 0):])
	g.noteUnrecorded(now, l.unrecorded)
	l.dateMoves(now, cmp.Or(g.layout, &Layout{}).moves)
	if hasKeys != g.hasKeys {
		s.mute(g.name, hasKeys)
		if !hasKeys { // the watch may have omitted a commit since the read
			s.changed[g.name] = g
		}
	}
	g.layout, g.hasKeys, g.urgent = l, hasKeys, true
	s.resize(g, max(len(l.Partitions), len(l.keys.Offsets), g.partitions))
	if g.last != nil {
		s.judge(now, g, false)
	}
}

// dateMoves gives the deaths that nobody has recorded the time at which they were first seen.
func (l *Layout) dateMoves(now time.Time, before []GroupMove) {
	for i := len(l.moves) - 1; i >= 0 && l.moves[i].Time.IsZero(); i-- {
		m := &l.moves[i]
		m.Time = now
		if i < len(before) && before[i].Cause == m.Cause {
			m.Time = before[i].Time
		}
		if i == len(l.moves)-1 {
			l.LastMove.Time = m.Time
		}
	}
}

// plan returns the poll to start now, if any, and when to ask again at the latest.
func (s *observerState) plan(now time.Time, wanted map[string]bool) (_ *poll, next time.Time) {
	interval := idlePoll
	if len(wanted) > 0 {
		interval = heartbeat
	}
	next = now.Add(interval)
	if s.polling {
		return nil, next
	}
	p := &poll{began: now, all: !now.Before(s.lastAll.next(interval)), crowded: len(s.omitted) > 0, brokers: s.brokers, topics: s.topics}
	lastUrgent := s.lastUrgent
	for name, g := range s.groups {
		if g.layout == nil {
			continue
		}
		if g.last == nil { // it is not shown before its first poll
			lastUrgent.size = 0
		}
		unsettled := g.facts != nil && (g.facts.mayStall() || g.facts.Kind != KindRegistry && g.facts.State == StateMoving)
		if p.all || g.urgent || wanted[name] || len(wanted) > 0 && unsettled {
			p.groups = append(p.groups, polled{name: name, layout: g.layout, coordinated: g.joined || g.layout.keys.Protocol.Key != "" || g.layout.Kind != KindRegistry})
		}
	}
	due := s.lastAll.next(interval)
	if urgent := lastUrgent.next(urgentPoll); len(p.groups) > 0 && urgent.Before(due) {
		due = urgent
	}
	if now.Before(due) {
		return nil, slices.MinFunc([]time.Time{next, due}, time.Time.Compare)
	}
	for i := range p.groups {
		g := s.groups[p.groups[i].name]
		s.planRest(now, &p.groups[i], g, wanted[g.name])
		g.urgent = false
		p.groups[i].askHold = s.planHold(now, p, g, wanted[g.name])
		if s.recordsDeaths {
			p.groups[i].unrecorded = g.planUnrecorded(now, s.topics)
		}
	}
	s.planStarts(now, p)
	s.planLosses(p)
	s.planDenials(now, p)
	p.stalled = p.all || len(wanted) > 0
	s.polling = true
	return p, next
}

// planRest lets a poll reuse the offsets in Kafka of a group whose last two answers were equal, because
// Kafka answers for one group at a time. That matters only from hundreds of groups on.
func (s *observerState) planRest(now time.Time, p *polled, g *observed, wanted bool) {
	rests := s.topics.AnyInKafka && g.unchanged && len(g.layout.Members) == 0 && !g.active && !g.urgent && !wanted
	if rests && now.Sub(g.topicAsked) < time.Duration(len(s.groups)-minResting)*restCost {
		p.rests, p.inTopic, p.answer = true, g.last.inTopic, g.answer
		return
	}
	g.topicAsked = now
}

// planStarts adds the logs whose starts the poll asks for, if that is due.
func (s *observerState) planStarts(now time.Time, p *poll) {
	if !p.all || now.Sub(s.startsAsked) < startPoll {
		return
	}
	s.startsAsked, p.unmoved = now, map[registry.Partition]bool{}
	for _, g := range s.groups {
		g.progress.judge.AddUnmoved(p.unmoved)
	}
}

// planDenials adds the topics about whose rights the poll asks, if that is due. A topic that members
// have begun to miss makes it due, because until the answer it is said not to exist.
func (s *observerState) planDenials(now time.Time, p *poll) {
	var doubted []string
	for i := range p.groups {
		for _, m := range p.groups[i].layout.Missing {
			if _, asked := s.denials[m.Topic]; !asked && m.Topic != "" {
				doubted = append(doubted, m.Topic)
			}
		}
	}
	if len(doubted) == 0 && now.Sub(s.denialsAsked) < holdPoll {
		return
	}
	for _, g := range s.groups {
		if g.facts != nil {
			doubted = append(doubted, g.facts.Description.DoubtedTopics()...)
		}
	}
	if len(doubted) == 0 {
		s.denials = nil
	}
	slices.Sort(doubted)
	p.doubted = slices.Compact(doubted)
	s.denialsAsked = now
}

// applyDenials keeps the last answer about a topic if the poll has got none.
func (s *observerState) applyDenials(p *poll) {
	denials := make(map[string]string, len(p.doubted))
	for _, topic := range p.doubted {
		denials[topic] = s.denials[topic]
	}
	maps.Copy(denials, p.denials)
	s.denials = denials
}

// planHold reports whether the poll asks about the group in Kafka. It forgets an answer that no
// poll will renew.
func (s *observerState) planHold(now time.Time, p *poll, g *observed, wanted bool) bool {
	unused := len(g.layout.Members) == 0 && !g.active && !wanted
	mayBeAtKafka := g.last != nil && len(g.last.inTopic) > 0
	if !s.topics.AnyInKafka || !p.hasCoordinators() || unused && !mayBeAtKafka {
		g.hold, g.holdAsked = nil, time.Time{}
		return false
	}
	interval := holdPoll
	taken := g.hold != nil && g.hold.Taken()
	if unused && g.listed && g.unchanged && !taken { // nothing suggests that it has clients at Kafka
		interval = idleHoldPoll
	}
	if now.Sub(g.holdAsked) < interval {
		return false
	}
	g.holdAsked = now
	return true
}

// apply takes in the answers of a poll.
func (s *observerState) apply(now time.Time, p *poll) {
	s.polling = false
	done := round{now, (len(p.listed) + len(p.names)) / namesPerPartition}
	if p.all {
		s.applyListing(p)
		s.kafkaTrouble = p.kafkaTrouble
	}
	if p.doubted != nil {
		s.applyDenials(p)
	}
	if p.unmoved != nil {
		s.starts = p.starts
	}
	for i := range p.groups {
		news := &p.groups[i]
		g := s.groups[news.name]
		if g == nil || g.layout == nil || news.err != nil {
			continue
		}
		size := max(len(g.layout.Partitions), len(news.inRegistry), len(news.inTopic), len(news.shares))
		done.size += max(size, 1)
		if !s.admit(g) {
			continue
		}
		s.resize(g, size)
		// Nothing tells of the deletion of a muted group's offsets.
		hadOffsets := len(g.layout.keys.Offsets) > 0 || g.last != nil && len(g.last.inRegistry) > 0
		emptied := hadOffsets && len(news.inRegistry) == 0
		if emptied || !sameAnswer(g.answer, news.answer) {
			g.answer, s.changed[g.name] = news.answer, g
		}
		if news.askHold {
			g.hold = news.hold
		}
		g.unchanged = g.last != nil && news.topicErr == nil && maps.EqualFunc(g.last.inTopic, news.inTopic, func(a, b groupapi.Offset) bool { return a.Offset == b.Offset })
		g.last, g.ends, news.layout = news, p.ends, nil
		if g.facts != nil || !s.outdated(g) {
			s.judge(now, g, true)
		}
	}
	s.lastUrgent = (round{now, done.size})
	if p.all {
		s.lastAll, s.lastUrgent.size = done, 0
		s.rounds++
	}
	if p.stalled {
		s.polled = p.began
	}
}

func (s *observerState) applyListing(p *poll) {
	names := p.names
	if names == nil {
		names = s.omitted
	}
	if p.listErr == nil {
		for _, g := range s.groups {
			g.listed, g.joined = false, false
			g.active = false
		}
	}
	for _, listed := range p.listed {
		names[listed.Name] = names[listed.Name] || listed.State != groupapi.StateEmpty
	}
	s.choose(names)
	for _, listed := range p.listed {
		if g := s.groups[listed.Name]; g != nil {
			g.listed, g.joined = true, listed.ProtocolType != ""
			g.active = listed.State != groupapi.StateEmpty
		}
	}
}

func sameAnswer(a, b groupapi.Classic) bool {
	if a.Err != nil || b.Err != nil {
		return fmt.Sprint(a.Err) == fmt.Sprint(b.Err)
	}
	return reflect.DeepEqual(a, b)
}

// judge renews the facts of a group, after a poll or else after a change of its layout.
func (s *observerState) judge(now time.Time, g *observed, polled bool) {
	side := s.estate.Group(g.name)
	if !g.hasKeys && !g.listed && !side.Reported() && !g.layout.kind.IsKafka() && len(g.last.inTopic) == 0 && !s.outdated(g) {
		s.drop(g)
		return
	}
	d := g.layout.describe(s.topics, g.last.positions)
	d.setCutover(side)
	d.setEnds(s.topics, g.ends, g.last.pending)
	d.setStarts(s.starts)
	d.kafkaTrouble = s.kafkaTrouble
	d.SetDenials(s.denials)
	if g.hold != nil {
		d.SetHold(*g.hold)
	}
	if polled && g.facts != nil && d.sameAs(g.facts.Description) {
		d = g.facts.Description
	}
	f := d.Facts()
	f.WaitsFor = s.outage.holdsUp(d, s.coordinator(g.name))
	if d.Share == nil { // there, a member's arrival interrupts nobody
		f.restless = restlessness(now, g.layout.moves, d.Members)
	}
	g.progress.update(now, f, polled, g.last.inTopic)
	s.judgeLosses(now, g, f, polled)
	f.Troubles = g.troubles.step(now, f, s.symptoms)
	f.ignored = s.ignore != nil && s.ignore.MatchString(g.name)
	if _, behind := s.unreadSince(now, g); behind || f.ignored { // the Status says so
		f.Troubles = []Trouble{}
	}
	f.Moves = g.layout.moves
	f.LagHistory = g.progress.history
	if !reflect.DeepEqual(f, g.facts) {
		g.facts, s.shown = f, nil
	}
}

// sameAs compares two descriptions of one layout.
func (d *Description) sameAs(o *Description) bool {
	sameMarks := reflect.DeepEqual(d.lostLogs, o.lostLogs) && reflect.DeepEqual(d.shorterLogs, o.shorterLogs)
	if !reflect.DeepEqual(d.Cutover, o.Cutover) || !slices.Equal(d.keyFaults, o.keyFaults) || !sameMarks {
		return false
	}
	if d.kafkaTrouble != o.kafkaTrouble || !reflect.DeepEqual(d.InKafka, o.InKafka) || !slices.Equal(d.Waiting, o.Waiting) {
		return false
	}
	return equal(d.TopicError, o.TopicError) && slices.EqualFunc(d.Partitions, o.Partitions, func(a, b Row) bool {
		return a.partition() == b.partition() && a.NoLog == b.NoLog && a.endUnknown == b.endUnknown && a.expired == b.expired && a.overtaken == b.overtaken &&
			equal(a.Offset, b.Offset) && equal(a.LogEnd, b.LogEnd) && equal(a.InTopic, b.InTopic) && equal(a.InRegistry, b.InRegistry) &&
			equal(a.Lag, b.Lag) && equal(a.TopicLag, b.TopicLag) && a.trailing == b.trailing && a.drained == b.drained && sameWait(a.Transaction, b.Transaction) &&
			(a.Share == b.Share || reflect.DeepEqual(a.Share, b.Share))
	})
}

func equal[T comparable](a, b *T) bool { return a == b || a != nil && b != nil && *a == *b }

// observation returns the facts as of a time.
func (s *observerState) observation(now, at time.Time) *Observation {
	if s.shown == nil {
		s.shown = make([]*Facts, 0, len(s.groups))
		for _, g := range s.groups {
			if g.facts != nil {
				s.shown = append(s.shown, g.facts)
			}
		}
		worstFirst(s.shown, s.symptoms)
	}
	// An incomplete first list would pass for the whole. Groups may also keep coming.
	s.complete = s.complete || s.rounds > 0 && len(s.shown) == len(s.groups) || s.rounds > 2
	if !s.complete {
		return &Observation{}
	}
	return &Observation{At: at, Groups: s.shown, Omitted: len(s.omitted), Cutover: s.estate.Active() || s.estate.Counted, polled: s.polled,
		behind: s.backlog(now), kafkaTrouble: s.kafkaTrouble}
}
