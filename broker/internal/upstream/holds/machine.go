package holds

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

const (
	// sessionTimeout is how long a hold outlasts its holder, if Kafka allows that session.
	sessionTimeout = time.Minute
	// heartbeatInterval is also how long a waiting client may go unnoticed. When the last such client
	// leaves, Kafka cuts the holder's assignment down to its share, and a client that comes before
	// the holder has joined again gets the rest. So the holder must notice soon.
	heartbeatInterval = 3 * time.Second
	// wantedInterval replaces it while a client waits, or would get the group at once.
	wantedInterval = 250 * time.Millisecond
	// takenInterval is the time between two looks at a group that clients of Kafka have.
	takenInterval = 500 * time.Millisecond
	// retryWithin is longer than the pause of a client between two attempts to join.
	retryWithin = 7 * time.Second
	// memberGrace keeps a group held while its members restart.
	memberGrace = 30 * time.Second
	// commitGrace keeps a group held after the commits of an outsider, which has no other sign of life.
	commitGrace = 10 * time.Minute
	// entryLimit is how long the members may read while the daemon fails to enter their group. It is
	// far below the usual session, because a successor does not know that of the former holder.
	entryLimit = 10 * time.Second
	// resetLasts is how long a tool may take for the commits of one reset.
	resetLasts = 5 * time.Second

	maxQueued  = 10_000 // requests of one group
	maxWaiting = 100    // names of clients
)

// topicSizes maps topics to their numbers of partitions.
type topicSizes map[string]int32

func (s topicSizes) covers(r *Request) bool {
	return !slices.ContainsFunc(r.Offsets, func(o Offset) bool { return o.Number >= s[o.Topic] })
}

func (s topicSizes) includes(other topicSizes) bool {
	for topic, n := range other {
		if s[topic] < n {
			return false
		}
	}
	return true
}

// A machine holds one group in Kafka. It does no I/O and reads no clock. Its driver calls next
// after every other method and as time passes, and reports the result of each action to finish.
// There is one action at a time, which keeps commits in order. Only a rejoin and a copyLast run beside the others.
type machine struct {
	partitions func(topic string) int32 // as Kafka's metadata has them
	timeout    time.Duration            // of a request

	queue []*Request
	sent  []*Request // wait for the action under way
	busy  bool
	last  step      // the last action
	began time.Time // when it began

	// These outlast a membership.
	wanted    topicSizes // what the assignment should have
	assignors []string   // that joins offer besides the standard ones

	membership
	upstreamGroup
	localClients
	optionalHold

	problem error     // of the last action
	failing time.Time // since when there is a problem; zero for a refusal
	// exposed means that the problem keeps the daemon out of the group, where a former hold may lapse at any time.
	exposed bool
	pause   time.Duration
	resume  time.Time // no action starts before
}

// submit queues a request.
func (m *machine) submit(r *Request, now time.Time) {
	if len(m.queue) >= maxQueued {
		r.end(errOverloaded)
		return
	}
	if r.needsHold() {
		m.used = now
		m.asked = true
		m.committed = m.committed || r.Kind == Commit
	}
	if _, known := m.waiting[r.Client]; r.Client != "" && !m.held() && (known || len(m.waiting) < maxWaiting) {
		if m.waiting == nil {
			m.waiting = map[string]time.Time{}
		}
		m.waiting[r.Client] = now.Add(m.timeout + retryWithin)
	}
	m.local = max(m.local, noMembers)
	r.deadline, m.queue = now.Add(m.timeout), append(m.queue, r)
}

// survey takes in a search for the group's members that began at asOf.
func (m *machine) survey(found presence, asOf, now time.Time) {
	if asOf.Before(m.released) {
		return
	}
	if found != noMembers && !m.hasMembers() {
		m.lookUntil = now.Add(sessionTimeout) // a former coordinator may have held the group
	}
	needed := m.held() && !m.holdsOptionally()
	if found != noMembers && (m.local == kafkaMembers || needed || m.committed) {
		found = kafkaMembers
	}
	if found != m.local {
		m.tryAt, m.tryPause = time.Time{}, 0
	}
	m.local = found
	m.committed = m.committed && !m.used.Before(asOf) // the search may have missed its sender
	if m.hasMembers() {
		m.memberAt, m.keepUntil = now, time.Time{}
		if m.local == someMembers && m.holdsOptionally() && len(m.queue)+len(m.sent) == 0 { // the group has left Muster
			m.submit(&Request{Kind: Release, AsOf: asOf, done: make(chan struct{})}, now)
		}
		return
	}
	m.asked = m.asked && (m.held() || !m.used.Before(asOf))
	// A member registers before its first request, so the search has seen those who came before it.
	idle := m.used.Before(asOf) && len(m.queue)+len(m.sent) == 0 && !now.Before(m.keepUntil)
	graceIsOver := len(m.others) > 0 || m.holdsOptionally() || now.Sub(m.memberAt) >= memberGrace
	if m.held() && idle && graceIsOver && !m.awaitsLastCopy(asOf, now) {
		m.submit(&Request{Kind: Release, AsOf: asOf, done: make(chan struct{})}, now)
	}
}

// inherit tells that the group had members at a time when another daemon coordinated it. If that one
// has died, only this daemon can release its hold.
func (m *machine) inherit(memberAt, now time.Time) {
	if memberAt.After(m.memberAt) {
		m.memberAt = memberAt
	}
	m.lookUntil = now.Add(sessionTimeout)
}

// yielding reports whether the hold would end for a client of Kafka at the next survey.
func (m *machine) yielding(now time.Time) bool {
	return m.held() && m.local == noMembers && !now.Before(m.keepUntil)
}

// abandon tells that this daemon no longer coordinates the group. It does not leave, which would let
// clients of Kafka in. It sends heartbeats until the next coordinator has taken its place.
func (m *machine) abandon() {
	for _, r := range slices.Concat(m.sent, m.queue) {
		r.end(errMoved)
	}
	m.local = orphaned
	m.queue, m.waiting, m.lookUntil = nil, nil, time.Time{}
	m.newcomer = false // the next instance that it sees may be its successor's
}

// unused reports whether the driver may forget the machine. It asks only after a survey, so that an
// orphan keeps its hold while the registry is unavailable and nobody can take over.
func (m *machine) unused(now time.Time) bool {
	if m.busy || m.copying || len(m.queue) > 0 {
		return false
	}
	if m.local == orphaned {
		return !m.held() || !now.Before(m.keepUntil)
	}
	return m.member == "" && !m.hasMembers() && len(m.waiting) == 0 && !now.Before(m.lookUntil) && now.Sub(m.lastCommit) >= commitGrace
}

// next returns the action to start, if any.
func (m *machine) next(now time.Time) action {
	m.expire(now)
	if !m.copyDue.IsZero() {
		return m.beginCopy()
	}
	if m.busy {
		return action{}
	}
	m.applyRejoin(now)
	if m.member != "" && now.Sub(m.confirmed) >= m.lapseAfter() {
		m.lose()
		m.seen, m.taken, m.lookUntil = nil, true, now.Add(sessionTimeout)
	}
	if now.Before(m.resume) {
		return action{}
	}
	if m.seen != nil && now.Sub(m.began) > actionTimeout {
		// The daemon has stood still, and may have a successor. A join would take that one's place.
		m.seen = nil
		m.doubtMembers(m.member != "")
	}
	var a action
	switch seen := m.seen; {
	case m.local == orphaned:
		if m.held() && now.Sub(m.beat) >= m.beatInterval() {
			a.step = heartbeat
		}
	case m.standing == outvoted:
		a = m.leave(now)
	case seen != nil && m.member == "":
		a = m.enter(seen, now)
	case seen != nil:
		a = m.stay(seen, now)
	case m.member != "":
		a = m.serve(now)
	case m.offsets != nil && len(m.queue) > 0 && m.queue[0].Kind == Commit && !m.queue[0].needsHold():
		a = m.commitUnheld(now)
	case len(m.queue) == 0 && m.mayTryOptional(now):
		a = m.tryOptional(now)
	case len(m.queue) > 0 || m.local == kafkaMembers || now.Before(m.lookUntil):
		a.step = look
	case now.Sub(m.used) >= memberGrace: // no look will bring these up to date
		m.endProblem()
		m.taken = false
	}
	if m.member == "" {
		m.offsets = nil // clients of Kafka may change them at any time
	}
	if a.member == "" {
		a.member, a.generation = m.member, m.generation
	}
	a.optional = m.isOptional() && a.step == join
	a.confirm = !m.held() && (a.step == look || a.step == read)
	a.limit = m.limitOf(a.step, now)
	m.last = a.step
	m.seen, m.busy, m.began = nil, a.step != wait && a.step != rejoin, now
	return a
}

func (m *machine) beatInterval() time.Duration { return min(heartbeatInterval, m.session/6) }

// lapseAfter returns how long a hold counts without a word from Kafka.
func (m *machine) lapseAfter() time.Duration { return m.session * 3 / 4 }

// limitOf returns how long an action may take. That of a member ends before its session can, because
// a hold lapses only between two actions.
func (m *machine) limitOf(s step, now time.Time) time.Duration {
	if s == rejoin { // heartbeats go on beside it
		return joinTimeout
	}
	limit := actionTimeout
	if s == join {
		limit = joinTimeout
	}
	if m.member != "" {
		limit = min(limit, m.confirmed.Add(m.session*5/6).Sub(now))
	}
	return limit
}

// expire ends the requests whose time is over.
func (m *machine) expire(now time.Time) {
	maps.DeleteFunc(m.waiting, func(_ string, until time.Time) bool { return m.held() || !now.Before(until) })
	for _, r := range m.sent {
		if !now.Before(r.deadline) {
			r.end(errUnanswered)
		}
	}
	for len(m.queue) > 0 && !now.Before(m.queue[0].deadline) {
		if m.problem != nil {
			m.pop().end(unavailable{m.problem})
		} else {
			m.pop().end(errNotYet)
		}
	}
}

func (m *machine) pop() *Request {
	r := m.queue[0]
	m.queue[0], m.queue = nil, m.queue[1:]
	return r
}

// enter decides what to do about a group of which this daemon is no member.
func (m *machine) enter(v *view, now time.Time) action {
	if v.own != "" {
		// Even to remove the instance, the daemon first takes its place. A request to remove the
		// member of another daemon could arrive when that one holds the group again.
		return m.join(v, now)
	}
	for len(m.queue) > 0 {
		switch r := m.queue[0]; {
		case r.Kind == Release:
			m.released = r.AsOf
			m.pop().end(nil)
		case r.needsHold() && !m.taken:
			return m.join(v, now)
		case r.Kind == DeleteGroup || r.Kind == DeleteOffsets:
			return m.delete()
		case m.taken:
			m.pop().end(ErrTaken)
		default:
			return action{step: read}
		}
	}
	if m.local == kafkaMembers && !m.taken {
		return m.join(v, now)
	}
	if m.isOptional() && v.copied != nil {
		for _, topic := range v.copied {
			m.want(topic, 0)
		}
		return m.join(v, now)
	}
	if m.taken {
		m.resume = now.Add(takenInterval)
	}
	return action{}
}

// stay decides what to do about a group of which this daemon is a member.
func (m *machine) stay(v *view, now time.Time) action {
	// A client that waits gets the partitions that are added meanwhile. The hold keeps the rest.
	for topic, first := range v.lowest {
		m.covered[topic] = min(m.covered[topic], first)
	}
	maps.DeleteFunc(m.covered, func(_ string, n int32) bool { return n == 0 })
	alone := len(v.others) == 0
	if m.isClassic() && !alone && !m.leader {
		m.genState = stale // the group has turned classic, and only a join tells who leads it
	}
	outdated := m.genState != upToDate || !maps.Equal(m.wanted, m.covered)
	switch {
	case !alone && m.newcomer && !m.leader, len(v.lowest) > 0 && len(m.covered) == 0: // the others were faster
		return m.leave(now)
	case m.rejoin != nil:
	case m.protocol == reverted && m.held():
		return action{step: evict, members: v.otherIDs}
	case m.genState == stale:
		return m.join(v, now)
	case !alone && m.yielding(now) && len(m.queue) == 0: // its leave completes the rebalance, and saves the client a second one
	case outdated && m.mayGrow():
		return m.join(v, now)
	}
	return m.serve(now)
}

// mayGrow reports whether a join can get more partitions. In the newer protocol, Kafka gives them to a
// client that waits. In the classic one, the leader decides.
func (m *machine) mayGrow() bool { return len(m.others) == 0 || m.isClassic() }

// join enters the group, takes the place of a former holder, or renews the membership.
func (m *machine) join(v *view, now time.Time) action {
	if m.member == "" {
		m.offer(v.assignor)
		m.covered = topicSizes{}
		for _, topic := range v.topics {
			m.want(topic, 0)
			m.covered[topic] = m.wanted[topic]
		}
	}
	for _, r := range m.queue {
		if r.Kind != Acquire && r.Kind != Commit {
			break
		}
		m.wantAll(r)
	}
	topicsUnknown := len(v.topics) == 0 && (m.isClassic() || v.hidden)
	if m.member == "" && v.own != "" && topicsUnknown {
		// A rebalance or a missing right hides the former holder's topics. The instance keeps what the join claims of them.
		m.covered = maps.Clone(m.wanted)
	}
	m.lookUntil = now.Add(2 * sessionTimeout) // the response may get lost
	a := action{step: join, topics: maps.Clone(m.wanted), assignors: slices.Concat(standardAssignors(), m.assignors)}
	if !m.mayGrow() {
		a.topics = maps.Clone(m.covered)
	}
	if m.held() && m.isClassic() && a.topics.includes(m.covered) {
		a.step = rejoin
		m.rejoin = &rejoining{began: now}
	}
	return a
}

// want adds all partitions of a topic to the hold, and at least the given number.
func (m *machine) want(topic string, least int32) {
	if n := max(least, m.partitions(topic)); n > m.wanted[topic] {
		m.wanted[topic] = n
	}
}

func (m *machine) wantAll(r *Request) {
	for i := range r.Offsets {
		if o := &r.Offsets[i]; r.needsHold() && o.Number >= m.wanted[o.Topic] {
			m.want(o.Topic, o.Number+1)
		}
	}
}

// leave gives the membership up. The next look tells whether that has worked.
func (m *machine) leave(now time.Time) action {
	member := m.member
	m.lose()
	m.newcomer, m.lookUntil = true, now.Add(sessionTimeout)
	return action{step: leave, member: member}
}

// mayRelease reports whether the group is still unused, and if so stops keeping it.
func (m *machine) mayRelease(r *Request) bool {
	if !m.used.Before(r.AsOf) {
		return false
	}
	r.WasHeld, m.released, m.local = true, r.AsOf, noMembers
	return true
}

// lose forgets the membership, and with it all that is known of the offsets.
func (m *machine) lose() {
	m.membership = membership{}
	m.others, m.keepUntil = nil, time.Time{}
	clear(m.wanted)
	m.queue = slices.DeleteFunc(m.queue, func(r *Request) bool {
		if r.unsure {
			r.end(errUnanswered)
		}
		return r.unsure
	})
}

// serve returns the next action of a member.
func (m *machine) serve(now time.Time) action {
	switch {
	case now.Sub(m.beat) >= m.beatInterval():
		return action{step: heartbeat}
	case m.doubt != noDoubt:
		return action{step: look}
	case m.offsets == nil && m.genState != stale:
		return action{step: read}
	}
	return m.serveQueue(now)
}

func (m *machine) serveQueue(now time.Time) action {
	for len(m.queue) > 0 {
		switch r := m.queue[0]; {
		case r.endsHold():
			if m.mayRelease(r) {
				return m.leave(now)
			}
			m.pop().end(errUsed)
		case m.genState == stale:
			return m.lookToJoin(now)
		case r.Kind == DeleteOffsets:
			if !slices.ContainsFunc(r.Offsets, func(o Offset) bool { return m.covered[o.Topic] > 0 }) {
				return m.delete()
			}
			if len(m.others) == 0 { // Kafka refuses while the holder subscribes to the topic
				for _, o := range r.Offsets {
					delete(m.wanted, o.Topic)
				}
				return m.lookToJoin(now)
			}
			for i := range r.Offsets {
				r.Offsets[i].Err = kerr.GroupSubscribedToTopic
			}
			m.pop().end(nil)
		case !r.needsHold() || m.covered.covers(r):
			return m.batch(now)
		case m.mayGrow():
			m.wantAll(r)
			return m.lookToJoin(now)
		default: // the client that waits has these partitions, or is about to get them
			m.denied = true
			m.pop().end(ErrTaken)
		}
	}
	if m.genState == stale {
		return m.lookToJoin(now)
	}
	return m.watch(now)
}

// lookToJoin returns the look that precedes a join, unless a rejoin is under way.
func (m *machine) lookToJoin(now time.Time) action {
	if m.rejoin != nil {
		return m.watch(now)
	}
	return action{step: look}
}

// watch sends heartbeats more often while a change of sides is near.
func (m *machine) watch(now time.Time) action {
	if (len(m.others) > 0 || m.yielding(now)) && now.Sub(m.beat) >= wantedInterval {
		return action{step: heartbeat}
	}
	return action{}
}

func (m *machine) delete() action {
	r := m.pop()
	m.sent = []*Request{r}
	if r.Kind == DeleteGroup {
		return action{step: deleteGroup}
	}
	return action{step: deleteOffsets, offsets: slices.Clone(r.Offsets)}
}

// mustStopMembers reports whether clients of Kafka may be reading the group, or soon could be.
func (m *machine) mustStopMembers() bool {
	readUnheld := m.exposed && m.member == "" && m.local == kafkaMembers
	return m.taken || readUnheld
}

// trouble returns what keeps the holder from its work, unless that may be a single failure.
func (m *machine) trouble(now time.Time) error {
	switch {
	case m.last == join && now.Sub(m.began) >= actionTimeout,
		m.rejoin != nil && !m.rejoin.done && !m.covered.includes(m.wanted) && now.Sub(m.rejoin.began) >= actionTimeout:
		return errSlowJoin
	case m.problem != nil && now.Sub(m.failing) >= heartbeatInterval:
		return m.problem
	case m.denied && m.held():
		return errDenied
	}
	return nil
}

var errSlowJoin = errors.New("the holder's join is still waiting in Kafka, as with a long group.initial.rebalance.delay.ms, " +
	"or a client there that has stopped without leaving; the wait ends with that client's session.timeout.ms")

var errDenied = errors.New("an upstream client that waits for the group has got a topic or partitions that were added since; " +
	"consumers here that need them cannot start until one side stops: stop that client, or finish the roll to Kafka")

// isAny reports whether err wraps one of the codes.
func isAny(err error, codes ...error) bool {
	return slices.ContainsFunc(codes, func(code error) bool { return errors.Is(err, code) })
}
