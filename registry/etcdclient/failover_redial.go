package etcdclient

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

// An address may stand for several members, as that of a load balancer or a DNS name does. Its members
// often have no other address that the Store can reach. So a doubt also opens further connections to the
// address in use, one after another, and treats each like another member. Such a connection is a redial.
//
// A redial may lead to the doubted member again, or to one that shares its fate. So the redials go on
// until questions are pending at a majority of the members, without one of which the rest cannot serve.

const (
	// quickRedials fit into the time that a session of 6 s has left when a doubt begins. If a third of the
	// connections lead to the lost member, all of them do so once in 6,561 doubts.
	quickRedials = 8
	// fewQuickRedials applies to a Store that has no session to save, or that reaches an advertised address.
	fewQuickRedials = 1
	// redialPause precedes the first redial, which a spare or an advertised address may make needless, and
	// follows one that was in vain. One without a greeting gets greetingPause, which doubles after four.
	redialPause, greetingPause = 50 * time.Millisecond, 100 * time.Millisecond
	// redialTime is how much earlier a patient Store begins a doubt that may need them.
	redialTime = 500 * time.Millisecond
	// After the quick redials, the pause doubles up to maxRedialPause.
	maxRedialPause = 10 * time.Second
	// usualVoters is assumed if etcd does not name its members.
	usualVoters = 3
)

// redials is the part of failover that has them.
type redials struct {
	open  []string // the names of those that have not failed; they outlast a doubt, as all spares do
	count int      // of all so far

	// These are reset when a doubt ends.
	tried   int               // how many this doubt has opened
	last    time.Duration     // when the last of those was opened, or else the doubt began
	greeted map[string]uint64 // the member that each pending question has reached, also for other targets
}

// A greeting tells which member a question has reached. A member says that without a quorum.
type greeting struct {
	target string
	member uint64
}

// redialMark separates a redial's address from its number. No URL has a space.
const redialMark = " #"

// addressOf returns the endpoint to dial for a target, and whether the target is a redial.
func addressOf(target string) (endpoint string, redial bool) {
	endpoint, _, redial = strings.Cut(target, redialMark)
	return endpoint, redial
}

// mayBeShared reports whether the address that has answered may lead to other members too. It does
// not if the answering member, and no other, advertises it.
func mayBeShared(a *answer) bool {
	if a.unlisted {
		return true
	}
	if len(a.members)+a.learners < 2 {
		return false
	}
	return slices.ContainsFunc(a.members, func(m member) bool {
		return slices.Contains(m.endpoints, a.endpoint) != (m.id == a.member)
	})
}

// nextRedial returns when a doubt opens the next redial, unless it needs none.
func (f *failover) nextRedial() (at time.Duration, needed bool) {
	r := &f.redials
	asked := map[uint64]bool{f.member: true}
	for _, member := range r.greeted {
		asked[member] = true
	}
	awaitsMajority := len(asked) > 1 && 2*len(asked) > f.voters
	if !f.shared || awaitsMajority {
		return 0, false
	}
	quick := quickRedials
	if f.sessionless || len(f.reached) > 0 {
		quick = fewQuickRedials
	}
	latest := f.redialName()
	switch {
	case r.tried >= quick:
		return r.last + min(silence<<min(r.tried-quick, 10), maxRedialPause), true
	case r.tried > 0 && slices.Contains(r.open, latest) && r.greeted[latest] == 0: // its member is slow, or stands still
		return r.last + greetingPause<<(r.tried/4), true
	}
	return r.last + redialPause, true
}

// redialName returns the name of the latest redial.
func (f *failover) redialName() string { return f.current + redialMark + strconv.Itoa(f.redials.count) }

// involveRedials opens a redial if that is due, and returns all that a doubt asks.
func (f *failover) involveRedials(now time.Duration) []string {
	r := &f.redials
	if at, needed := f.nextRedial(); needed && at <= now {
		r.count++
		r.tried++
		r.last = now
		r.open = append(r.open, f.redialName())
	}
	return r.open
}

// forgetRedial removes a redial, if name is one.
func (f *failover) forgetRedial(name string) {
	f.redials.open = slices.DeleteFunc(f.redials.open, func(open string) bool { return open == name })
	delete(f.next, name)
	delete(f.passed, name)
}
