package etcdclient

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// failover decides which member of the cluster a Store speaks to. It has no clock
// and no connection: the time and what members answered go in, whom to ask and whom
// to use comes out.
//
// A Store speaks to one member at a time, so that what it has written it also sees in
// its watches, and so that there is one connection whose silence must be noticed. The
// member in use is asked whether it can serve, which one cut off from its quorum cannot:
// twice a second, or by a quiet Store only when a request is late. When it gives no answer it is
// in doubt, and the others are asked. If it has failed, the first that can serve is used. If it is
// only silent, another must prove to be quicker, because a turn costs the writes under way and all
// members may be slow. No connection has more than one question at a time.
//
// Each handshake prolongs an overload. So a Store without a session bears with a member that is only
// slow: it doubts one that has failed, has no leader, or has given no sign of life for a long time.
type failover struct {
	given   []string // endpoints of the options
	current string
	cluster uint64
	term    uint64            // of its leader
	learned map[string]uint64 // endpoint -> id, of the other members of the cluster
	targets []string          // whom to ask when the current one is in doubt, that one included
	member  uint64            // the id of the current one
	voters  int               // of the cluster
	shared  bool              // the current address may stand for several members
	redials redials

	// The driver sets these. quiet means that no watch depends on regular questions. rotation is a
	// random number, which spreads the Stores of a fleet over the other members and over time.
	quiet    bool
	rotation int
	lineage  lineage // of the member in use
	// sessionless means that the Store belongs to a member of a group, and has no session to save.
	sessionless bool
	lastSign    time.Duration // when the member in use has last answered anything

	// suspects are the others whose last answer did not fit. Only a question to one of those reads its lineage,
	// which costs a request.
	suspects map[string]bool

	slowest time.Duration // of the recent answers; it fades with each new one
	timed   time.Duration // when slowest was last updated
	urged   bool          // a request has been late since the last question to the current one

	// silentFrom is when the silence of the current one began to count: with its question, or with the first
	// late request after a renewal has been answered.
	silentFrom time.Duration

	involved   int             // with doubt: how many of the others are asked
	involvedAt time.Duration   // when the last of those was added
	reached    map[uint64]bool // with doubt: the other members whose hosts have taken a connection
	refusals   int             // with doubt: how many questions to the others have failed
	sparesEnd  time.Duration   // until when connections to the others are kept

	doubt  bool
	failed bool                     // with doubt: the current one is not merely silent
	stale  bool                     // with doubt: the question to the current one predates a lost connection
	passed map[string]bool          // with doubt: others that have said that they can serve
	asked  map[string]time.Duration // questions under way, and since when
	next   map[string]time.Duration // when to ask again at the earliest
	fails  map[string]string        // why, of those that were asked last in vain
}

const (
	// askEvery is the pace of questions while there is no doubt. Where there is nobody else to
	// turn to, or the Store is quiet, regular questions are only to learn of new members.
	askEvery      = 500 * time.Millisecond
	askEveryAlone = 10 * time.Second
	// A quiet Store waits one to two times quietDelay longer. Its question also reveals a member that
	// still passes renewals on, but whose disk hangs.
	quietDelay = 25 * time.Second
	// vouchLimit is how old a question may get while answered renewals excuse its delay.
	vouchLimit = 5 * time.Second
	// silence of that length puts a member in doubt. With askEvery it is noticed
	// well before a session of 6 s is in danger, which has 5.4 s and renews at 2 s.
	silence = 700 * time.Millisecond
	// longestSilence applies instead while answers are slow. Such a session still survives.
	longestSilence = 2 * time.Second
	// sessionlessSilence applies to a Store without a session. Within it, a slow member has been
	// examined, and has answered that.
	sessionlessSilence = 10 * time.Second
	// prompt is the time of an answer which shows that the cluster itself is not slow.
	prompt = silence / 4
	// askAgain is the pause before one that cannot serve is asked again.
	askAgain = 200 * time.Millisecond
	// For a Store without a session that pause doubles, up to maxAskAgain.
	maxAskAgain = 3 * time.Second
	// keepSpares is how long connections to the others outlast a doubt. A busy cluster causes one
	// doubt after another, and should not pay for new handshakes each time.
	keepSpares = 20 * time.Second
)

// noAnswer is the err of a question that has timed out.
const noAnswer = "no answer"

// answer is what a member said to the question whether it can serve.
type answer struct {
	endpoint string // or the name of a redial
	err      string // why it cannot, or gave no answer; empty if it can
	learner  bool   // it is one, so the address leads to several members
	refused  bool   // it does not know the user, which says nothing of what it can
	cluster  uint64
	member   uint64
	term     uint64   // of its leader
	members  []member // the voters of its cluster
	learners int      // the other members, which cannot serve yet
	unlisted bool     // it does not name the members to this user
	// lineage has only the revision at which the connection began, unless the member is a suspect.
	lineage lineage
}

type member struct {
	id        uint64
	endpoints []string
}

type failoverInput struct {
	answer     *answer
	broken     string        // endpoint to which the connection was lost
	late       bool          // a renewal or call is overdue, or has failed
	renewed    time.Duration // how long an answered renewal has taken
	reached    string        // endpoint whose host has taken a connection
	greeted    greeting
	leaderless bool // the member in use has said that it has no leader
}

type failoverAction struct {
	ask  []string // each in a question of its own, to be answered even if in vain
	use  string   // turn to this one; empty: stay
	drop string   // close the connection of this redial
	// elected: the member in use has a new leader, and has caught up with it. What it
	// had sent to the former leader has an answer by now, or is lost.
	elected bool
	// slack is how much longer than usual the calls under way may take after a turn or an
	// election. It is zero unless answers are slow.
	slack time.Duration
	// dropSpares closes the connections to the others.
	dropSpares bool
	wake       time.Duration
}

// newFailover begins with a member that has just said that it can serve.
func newFailover(now time.Duration, given []string, a *answer) *failover {
	f := &failover{given: given, current: a.endpoint, cluster: a.cluster, term: a.term, reached: map[uint64]bool{}, suspects: map[string]bool{},
		asked: map[string]time.Duration{}, next: map[string]time.Duration{}, fails: map[string]string{}, passed: map[string]bool{}}
	f.redials.greeted = map[string]uint64{}
	f.settle(now, a)
	return f
}

// alone tells whether there is nobody else to turn to.
func (f *failover) alone() bool { return len(f.targets) < 2 && !f.shared }

// allowedSilence is how long the member in use may take for an answer.
func (f *failover) allowedSilence() time.Duration {
	if f.quiet { // it has fewer answers to go by
		return min(max(silence, 3*f.slowest), longestSilence)
	}
	return min(max(silence, 2*f.slowest), longestSilence)
}

// notePace takes the time of an answer. The slowest so far loses a fiftieth for each askEvery since the last.
func (f *failover) notePace(now, took time.Duration) {
	lost := min(max((now-took-f.timed)/askEvery, 1), 50)
	f.slowest = max(took, f.slowest-f.slowest*lost/50)
	f.timed = now
}

// noteRenewal takes an answered renewal of a quiet Store. It shows that the member in use is only slow,
// so the Store spares the cluster the handshakes of a doubt.
func (f *failover) noteRenewal(now, took time.Duration) {
	f.notePace(now, took)
	since, waiting := f.asked[f.current]
	if waiting && !f.failed && now < since+vouchLimit {
		f.silentFrom = since + vouchLimit
		f.trust()
	}
}

// lateAfter is the time after which a renewal counts as late.
func (f *failover) lateAfter() time.Duration { return f.allowedSilence() / 2 }

// doubtAfter is the age of a question that puts the member in use in doubt. The question of a quiet
// Store follows a late renewal, which has already used some of the session's time.
func (f *failover) doubtAfter() time.Duration {
	longest := longestSilence
	if f.quiet {
		longest = askEvery + longestSilence - f.lateAfter()
	}
	if f.shared {
		longest -= redialTime
	}
	return min(f.allowedSilence(), longest)
}

// doubtAt returns when an unanswered question puts the member in use in doubt.
func (f *failover) doubtAt() time.Duration {
	if f.sessionless {
		return max(f.silentFrom, f.lastSign) + sessionlessSilence
	}
	return f.silentFrom + f.doubtAfter()
}

// distrust begins a doubt, unless there is one.
func (f *failover) distrust(now time.Duration) {
	if !f.doubt {
		f.doubt, f.redials.last = true, now
	}
}

// due returns when to ask a member next.
func (f *failover) due(endpoint string) time.Duration {
	if f.quiet && !f.urged && !f.doubt {
		return f.next[endpoint] + quietDelay + quietDelay*time.Duration(f.rotation%1000)/1000
	}
	return f.next[endpoint]
}

// involveOthers returns the other members that a doubt asks by now. While the member in use is only silent, the
// whole cluster may be busy or electing, and each connection costs it a handshake. So the next member is
// asked only when the one before has failed, or is silent too.
func (f *failover) involveOthers(now time.Duration) []string {
	others := f.targets[1:]
	if len(others) == 0 {
		return nil
	}
	first := f.rotation % len(others)
	others = slices.Concat(others[first:], others[:first])
	switch {
	case f.failed:
		f.involved = len(others)
	case f.involved == 0, f.fails[others[f.involved-1]] != "", now >= f.involvedAt+silence && !f.awaitsMajority():
		f.involved = min(f.involved+1, len(others))
		f.involvedAt = now
	}
	return others[:f.involved]
}

// awaitsMajority reports whether a quiet Store's questions are pending at a majority of the members. The rest cannot
// serve without one of those, so a fleet spares them its handshakes.
func (f *failover) awaitsMajority() bool {
	others := slices.Compact(slices.Sorted(maps.Values(f.learned)))
	return f.quiet && len(f.reached) > 0 && 2*(len(f.reached)+1) > len(others)+1
}

// trust ends the doubt.
func (f *failover) trust() {
	f.doubt, f.failed, f.stale = false, false, false
	f.involved, f.refusals, f.redials.tried = 0, 0, 0
	clear(f.redials.greeted)
	clear(f.reached)
	clear(f.fails)
	clear(f.passed)
}

// settle makes the member that answered the one in use.
func (f *failover) settle(now time.Duration, a *answer) {
	if a.endpoint != f.current {
		f.redials.open = nil
	}
	f.current, f.member, f.voters, f.shared = a.endpoint, a.member, cmp.Or(len(a.members), usualVoters), mayBeShared(a)
	f.trust()
	clear(f.next)
	clear(f.suspects)
	f.learned = map[string]uint64{}
	for _, m := range a.members {
		if m.id == a.member {
			continue // other names of the same one
		}
		for _, e := range m.endpoints {
			if id, known := f.learned[e]; known && id != m.id {
				f.learned[e] = anyMember
			} else if trusted(f.given, e) {
				f.learned[e] = m.id
			}
		}
	}
	f.targets = []string{f.current}
	for _, e := range append(slices.Clone(f.given), slices.Sorted(maps.Keys(f.learned))...) {
		if !slices.Contains(f.targets, e) {
			f.targets = append(f.targets, e)
		}
	}
	f.next[f.current] = now + askEvery
	if f.alone() {
		f.next[f.current] = now + askEveryAlone
	}
}

// anyMember stands in failover.learned for an address that several members advertise.
const anyMember = 0

// trusted keeps a Store that was told to use TLS from sending a password without.
func trusted(given []string, endpoint string) bool {
	plain := func(e string) bool { return !strings.HasPrefix(e, "https://") && !strings.HasPrefix(e, "unixs:") }
	return !plain(endpoint) || slices.ContainsFunc(given, plain)
}

// step takes what happened up to now; without an input it is a tick.
func (f *failover) step(now time.Duration, in failoverInput) failoverAction {
	var act failoverAction
	if in.answer != nil {
		target := in.answer.endpoint
		act.use = f.heard(now, in.answer)
		inUse := target == f.current || target == act.use
		if inUse && f.term != in.answer.term && in.answer.err == "" {
			f.term, act.elected = in.answer.term, true
			if f.quiet { // this answer has not waited for a late renewal, which is now sent again
				f.next[f.current] = min(f.next[f.current], now+prompt)
			}
		}
		if _, redial := addressOf(target); redial && !inUse && !slices.Contains(f.redials.open, target) {
			act.drop = target
		}
	}
	if in.renewed > 0 && f.quiet {
		f.noteRenewal(now, in.renewed)
	}
	if in.late {
		f.silentFrom = min(f.silentFrom, now)
	}
	_, waiting := f.asked[f.current]
	broken := in.broken == f.current
	if _, pending := f.asked[in.greeted.target]; pending && f.doubt {
		f.redials.greeted[in.greeted.target] = in.greeted.member
	}
	if id, known := f.learned[in.reached]; known && f.doubt {
		f.reached[id] = true
	}
	if in.late && !waiting && !f.alone() {
		f.urged = true
	}
	overdue := waiting && now >= f.doubtAt()
	leaderless := waiting && in.leaderless
	suspect := broken || overdue || leaderless
	if !f.alone() && !f.doubt && suspect {
		f.distrust(now)
		f.fails[f.current] = noAnswer
	}
	f.failed = f.doubt && (f.failed || broken)
	f.stale = f.doubt && waiting && (f.stale || broken)
	act.slack = f.allowedSilence() - silence
	asks, wake := []string{f.current}, now+askEveryAlone
	if f.doubt {
		asks = append(asks, f.involveOthers(now)...)
		if len(asks) < len(f.targets) && !f.awaitsMajority() {
			wake = f.involvedAt + silence
		}
		asks = append(asks, f.involveRedials(now)...)
		if at, needed := f.nextRedial(); needed {
			wake = min(wake, at)
		}
		f.sparesEnd = now + keepSpares
	}
	act.dropSpares = now >= f.sparesEnd
	if act.dropSpares {
		f.redials.open = nil
	}
	for _, e := range asks {
		if _, waiting := f.asked[e]; waiting {
			if e == f.current && !f.doubt && !f.alone() { // a lone member is never doubted, so that time may be past
				wake = min(wake, f.doubtAt())
			}
			continue
		}
		if due := f.due(e); due > now {
			wake = min(wake, due)
			continue
		}
		f.asked[e] = now
		if e == f.current {
			f.urged = false
			f.silentFrom = now
		}
		act.ask = append(act.ask, e)
		wake = min(wake, now+f.doubtAfter())
	}
	act.wake = wake - now
	return act
}

// heard takes an answer and returns whom to turn to, if it is another.
func (f *failover) heard(now time.Duration, a *answer) (use string) {
	took := now - f.asked[a.endpoint]
	delete(f.asked, a.endpoint)
	delete(f.redials.greeted, a.endpoint)
	address, redial := addressOf(a.endpoint)
	if redial && !slices.Contains(f.redials.open, a.endpoint) {
		return "" // the Store has left its address, or has dropped its spares
	}
	f.next[a.endpoint] = now + askAgain
	switch {
	case a.refused && a.endpoint == f.current:
		f.next[f.current] = now + askEvery
		f.trust()
		return ""
	case a.err != "":
	case a.cluster != f.cluster && a.endpoint == f.current:
		f.cluster = a.cluster // it was rebuilt, as for a restore
	default:
		a.err = f.misfit(a)
		f.suspects[address] = a.err != "" || f.suspects[address]
	}
	if a.err != "" {
		f.noteFailure(now, took, a)
		return ""
	}
	if a.term == f.term && !redial { // an election says nothing of the pace, and neither does a balancer's detour
		f.notePace(now, took)
	}
	if a.endpoint == f.current && f.stale {
		f.next[f.current] = now // it may have answered on the connection that is lost
		return ""
	}
	if a.endpoint == f.current {
		f.settle(now, a)
		return ""
	}
	if !f.doubt {
		return ""
	}
	// An answer that was held up, or that follows a failure or the silence of a third member, may only mark
	// the end of a stall of the whole cluster. The current one then has until a second answer.
	afterStall := took > prompt || f.fails[a.endpoint] != "" || len(f.passed) > 0 || len(f.asked) > 1
	if redial {
		// Other questions are always pending beside a redial. One that has led to the doubted member
		// waits instead, because that member may answer questions and no renewals.
		afterStall = took > prompt || a.member == f.member
	}
	if !f.failed && !f.passed[a.endpoint] && afterStall {
		f.passed[a.endpoint] = true
		delete(f.fails, a.endpoint)
		if a.term != f.term {
			f.next[a.endpoint] = now // the election has used up the sessions' time to spare
		}
		return ""
	}
	f.cluster = a.cluster
	f.lineage.revision = max(f.lineage.revision, a.lineage.revision)
	f.turn(now, *a)
	return a.endpoint
}

// noteFailure takes the answer of a member that cannot serve.
func (f *failover) noteFailure(now, took time.Duration, a *answer) {
	if _, redial := addressOf(a.endpoint); redial {
		f.forgetRedial(a.endpoint) // a new one has a better chance
		return
	}
	if a.endpoint != f.current && !f.doubt {
		return
	}
	if a.endpoint == f.current && a.learner {
		f.shared = true
	}
	f.fails[a.endpoint] = a.err
	delete(f.passed, a.endpoint)
	delete(f.reached, f.learned[a.endpoint])
	switch {
	case a.endpoint != f.current && f.sessionless:
		f.next[a.endpoint] = now + min(askAgain<<min(f.refusals, 10), maxAskAgain)
		f.refusals++
	case a.endpoint == f.current && !f.alone():
		f.distrust(now)
		f.failed = f.failed || a.err != noAnswer
		if !f.failed {
			f.next[f.current] -= took // or another would answer first when a stall ends
		}
	}
}

// turn makes another member, or a redial, the one in use.
func (f *failover) turn(now time.Duration, a answer) {
	f.forgetRedial(a.endpoint)
	a.endpoint, _ = addressOf(a.endpoint)
	if _, pending := f.asked[a.endpoint]; pending { // the driver puts that question again, on the new connection
		f.asked[a.endpoint], f.silentFrom = now, now
	}
	f.settle(now, &a)
}

// misfit says why a member that can serve must not be turned to, or returns "".
func (f *failover) misfit(a *answer) string {
	id, isLearned := f.learned[a.endpoint]
	switch {
	case a.endpoint == f.current, a.lineage.continues(f.lineage):
	case a.cluster != f.cluster:
		// What an address means depends on where one stands: 127.0.0.1 is
		// somebody else here.
		return "it belongs to another cluster"
	case isLearned && id != anyMember && a.member != id:
		return "it is another member"
	case a.lineage.precedesRecovery(f.lineage):
		return "it has the data from before a recovery"
	}
	return ""
}

// why spells what the members said last that cannot serve.
func (f *failover) why() string {
	var list []string
	for _, e := range f.targets {
		if reason, failed := f.fails[e]; failed {
			list = append(list, e+": "+reason)
		}
	}
	return strings.Join(list, "; ")
}
