package holds

import (
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

type step int

const (
	wait   step = iota
	look        // ask who is in the group
	join        // and sync
	rejoin      // the same beside other actions; see classic.go
	read        // fetch all offsets
	heartbeat
	commit
	leave
	evict // remove the other members; see classic.go
	deleteOffsets
	deleteGroup
	copyLast // have the copier copy the last commits, beside other actions; see optional.go
)

// An action is what a machine asks of Kafka. It shares no memory with the machine.
type action struct {
	step       step
	member     string // empty for a first join, and for the commit of a tool
	generation int32
	// confirm asks the driver to prove afterwards that this daemon still coordinates the group.
	// Before a join, that spares the true holder. After it, it keeps a daemon that has stood still
	// from writing old commits over those of its successor.
	confirm   bool
	limit     time.Duration
	topics    topicSizes // of a join
	assignors []string   // likewise
	offsets   []Offset
	members   []string // to evict

	withCopies bool      // asks a look for view.copied
	optional   bool      // marks a join for members that do not need it
	asOf       time.Time // of the survey that has called for a copyLast
}

// A result is what has become of an action.
type result struct {
	err error // about the group

	view view

	member     string
	generation int32
	session    time.Duration
	leader     bool // of a classic group
	outvoted   bool // clients of Kafka lead that group, or read its partitions
	assignment topicSizes

	offsets []Offset                          // of a read
	errs    map[registry.TopicPartition]error // of a commit or a deletion
}

// A view says who is in a group in Kafka.
type view struct {
	known    bool
	hidden   bool                 // Kafka does not show the members; see lookAtHidden
	untyped  bool                 // no request describes it, but Kafka may have it with a type that is newer than these requests
	joined   bool                 // it has had members
	own      string               // the member id of this cluster's instance, if it is there
	holder   int32                // the daemon that has joined as that instance
	topics   []string             // of its subscription
	assignor string               // of a classic group that is stable
	others   []client.KafkaMember // at most maxOthers
	otherIDs []string             // of all
	// assignment has all the others with their partitions, for tools.
	assignment client.KafkaAssignment
	// lowest has, by topic, the first partition that one of the others has. It is nil for a classic group.
	lowest map[string]int32

	wanted []string // the topics of the others, with repetitions
	named  int      // how many of the others are known to want no further topics
	denied bool     // see groupapi.Hold
	copied []string // see Holds.copiedTopics
}

// finish takes in the result of an action that next has returned.
func (m *machine) finish(a action, res result, now time.Time) {
	if a.step == rejoin {
		m.finishRejoin(a, res)
		return
	}
	if a.step == copyLast {
		m.finishCopy(a, res.err, now)
		return
	}
	m.busy = false
	if a.step == heartbeat {
		m.beat = now
		if errors.Is(res.err, kerr.RebalanceInProgress) {
			m.genState, res.err = max(m.genState, rebalancing), nil // the member keeps its partitions, and may commit
		}
	}
	if res.err != nil {
		m.failed(a, res.err, now)
		return
	}
	switch a.step {
	case look:
		m.looked(res.view)
	case join:
		m.beat, m.confirmed = now, now
		m.joined(a, res, now)
	case evict:
		m.protocol, m.genState = classic, stale
	case read:
		m.wasRead(res.offsets, now)
	case heartbeat:
		m.confirmed = m.began // the response may have been slow
		m.beaten()
	case commit, deleteOffsets:
		m.apply(a, res.errs)
		m.separateOversized(res.errs)
	}
	// A look or a heartbeat may succeed while the join or the read between them keeps failing.
	working := m.held() && m.offsets != nil && m.genState != stale
	mayRetry := len(m.waiting) > 0 || now.Sub(m.used) < retryWithin
	idle := m.member == "" && m.local != kafkaMembers && len(m.queue) == 0 && !mayRetry
	progressed := a.step != look && a.step != heartbeat
	if progressed || working || idle || m.taken {
		m.endProblem()
		m.pause = 0
	}
	m.answer(res.errs, now)
}

func (m *machine) endProblem() {
	m.problem = nil
	m.exposed = false
}

func (m *machine) looked(v view) {
	if m.member != "" && v.own != m.member {
		m.lose()
	}
	if v.own == "" {
		m.newcomer, m.lookUntil = true, time.Time{}
	}
	m.seen, m.others, m.doubt = &v, v.others, noDoubt
	m.taken = v.own == "" && len(v.others) > 0
	m.protocol = m.protocol.after(v, m.member != "")
	m.denied = m.denied && !m.mayGrow()
}

func (m *machine) joined(a action, res result, now time.Time) {
	m.member, m.generation, m.session = res.member, res.generation, res.session
	m.leader = res.leader
	if res.outvoted {
		m.standing, m.taken = outvoted, true
		return
	}
	had := m.covered
	m.covered, m.genState = res.assignment, upToDate
	if len(a.assignors) < len(standardAssignors())+len(m.assignors) {
		m.genState = rebalancing
	}
	if !res.leader {
		// Kafka has converted the group to its newer protocol, for a client that came meanwhile or
		// waits. The response lacks the partitions that the holder is told to give up.
		m.doubt = aboutPartitions
		for topic, n := range had {
			if a.topics[topic] > 0 {
				m.covered[topic] = max(m.covered[topic], n)
			}
		}
	}
	if a.member != "" && !maps.Equal(m.covered, a.topics) {
		m.resume = now.Add(wantedInterval) // another join may end the same way
	}
}

func (m *machine) wasRead(list []Offset, now time.Time) {
	m.offsets = make(map[registry.TopicPartition]stored, len(list))
	for _, o := range list {
		m.offsets[o.TopicPartition] = storedOf(o)
	}
	if m.member == "" {
		return
	}
	m.noteCopies()
	if m.held() {
		return
	}
	m.onlyCopies = OnlyCopies(list)
	if m.newcomer && m.isOptional() && !m.onlyCopies { // a client has committed since the look
		m.standing = outvoted
		return
	}
	m.tryPause = 0
	m.standing, m.newcomer, m.lookUntil = holding, false, time.Time{}
	// A hold that was found after its members had gone serves nobody. Any other may serve an outsider.
	deserted := now.Sub(m.memberAt) < SightingLasts && m.used.Before(m.memberAt)
	if !m.hasMembers() && !deserted {
		m.keepUntil = now.Add(memberGrace)
	}
	// Offsets outside the subscription would expire, and a member that is idle may be reading them.
	for _, o := range list {
		m.want(o.Topic, 0)
	}
	m.doubtMembers(!maps.Equal(m.wanted, m.covered))
}

// beaten looks for new partitions and new members.
func (m *machine) beaten() {
	for topic := range m.wanted {
		m.want(topic, 0)
	}
	m.doubtMembers(m.doubt != noDoubt || m.genState != upToDate || len(m.others) > 0 || !maps.Equal(m.wanted, m.covered))
}

// apply notes the offsets that Kafka has stored or deleted.
func (m *machine) apply(a action, errs map[registry.TopicPartition]error) {
	for _, o := range a.offsets {
		switch {
		case m.offsets == nil || errs[o.TopicPartition] != nil:
		case a.step == commit:
			m.offsets[o.TopicPartition] = storedOf(o)
			if m.held() && m.mayGrow() {
				m.want(o.Topic, 0) // Kafka expires ordinary offsets outside the subscription
			}
		default:
			delete(m.offsets, o.TopicPartition)
		}
	}
	if m.hasCopies || slices.ContainsFunc(a.offsets, func(o Offset) bool { return o.Copy }) { // most commits concern no copy
		m.noteCopies()
	}
}

// separateOversized has merged commits sent again one by one if Kafka has refused their size. Each
// might fit by itself.
func (m *machine) separateOversized(errs map[registry.TopicPartition]error) {
	oversized := false
	for _, err := range errs {
		oversized = oversized || err == kerr.InvalidCommitOffsetSize || err == kerr.OffsetMetadataTooLarge
	}
	if !oversized || len(m.sent) < 2 {
		return
	}
	for _, r := range m.sent {
		r.alone = true
		r.unsure = true // other partitions of it may be stored
	}
	m.requeue()
}

// requeue puts the requests of the last action back at the head of the queue.
func (m *machine) requeue() {
	m.queue = append(slices.DeleteFunc(m.sent, func(r *Request) bool { return r.ended }), m.queue...)
	m.sent = nil
}

// answer ends the requests of an action that has succeeded.
func (m *machine) answer(errs map[registry.TopicPartition]error, now time.Time) {
	for _, r := range m.sent {
		if r.ended {
			continue
		}
		for i := range r.Offsets {
			if o := &r.Offsets[i]; o.Err == nil {
				o.Err = errs[o.TopicPartition]
			}
		}
		switch {
		case !r.needsHold():
		case r.Sender == Member || m.hasMembers(): // consumers of 0.8 do not name their member id
			m.memberAt = now
		case r.Kind == Commit:
			m.keepForOutsider(now)
		}
		r.end(nil)
	}
	m.sent = nil
}

// keepForOutsider follows an outsider's commit. A single one may be a reset, after which clients are
// about to start at Kafka.
func (m *machine) keepForOutsider(now time.Time) {
	if now.Sub(m.lastCommit) >= commitGrace {
		m.firstCommit = now
	}
	m.lastCommit, m.keepUntil = now, now.Add(memberGrace)
	if now.Sub(m.firstCommit) >= resetLasts {
		m.keepUntil = now.Add(commitGrace)
	}
}

// failed decides which requests are tried again, and how the membership goes on.
func (m *machine) failed(a action, err error, now time.Time) {
	_, answered := errors.AsType[*kerr.Error](err)
	deletes := a.step == deleteGroup || a.step == deleteOffsets
	lost := !deletes && isAny(err, kerr.UnknownMemberID, kerr.FencedInstanceID, kerr.GroupIDNotFound)
	outdated := isAny(err, kerr.IllegalGeneration, kerr.RebalanceInProgress, kerr.StaleMemberEpoch)
	refused := isAny(err, kerr.GroupAuthorizationFailed, kerr.InvalidGroupID)
	unsure := (a.step == commit || deletes) && !lost && !outdated && !refused && !errors.Is(err, upstream.ErrNotSent)
	if deletes && answered && !kerr.IsRetriable(err) {
		m.sent[0].end(err) // such as GROUP_ID_NOT_FOUND
		m.sent = nil
		return
	}
	for _, r := range m.sent {
		r.unsure = r.unsure || unsure && r.Kind == Commit
	}
	m.requeue()
	if unsure {
		m.offsets = nil
	}
	switch {
	case lost:
		m.lose()
		m.lookUntil = now.Add(sessionTimeout) // a former holder may have taken this one's place
	case m.member == "":
	case outdated, a.step == join, unsure && !answered:
		// A request without a response may still arrive, after later ones. A new generation refuses it.
		m.genState = stale
	case a.step == look && m.held():
		m.doubtMembers(false) // commits go on, and the next heartbeat asks again
	}
	if m.member != "" && a.step != look {
		// A coordinator that loads the group knows only its chosen assignor, and refuses clients with another.
		m.genState = max(m.genState, rebalancing)
	}
	for refused && len(m.queue) > 0 {
		m.pop().end(err)
	}
	m.pause = pause.Backoff{Min: 50 * time.Millisecond, Max: time.Second}.After(m.pause)
	m.resume = now.Add(m.pause)
	mendedByAJoin := (lost || outdated) && a.member != "" && !errors.Is(err, kerr.GroupIDNotFound)
	if mendedByAJoin {
		return
	}
	if refused {
		m.failing = time.Time{}
	} else if m.problem == nil {
		m.failing = now
	}
	m.problem = err
	mayPass := !answered || kerr.IsRetriable(err) || lost || outdated
	tookLong := now.Sub(m.began) >= entryLimit && !outdated // a join that waits for a rebalance keeps the instance alive
	if m.member == "" && (!mayPass || tookLong || now.Sub(m.failing) >= entryLimit) {
		m.exposed = true
	}
}
