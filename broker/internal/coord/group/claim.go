package group

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// A group shares its name with the registry's groups. It claims the name before it admits
// anybody. It releases the name only when the log says that it is empty, because a restart
// could otherwise bring members back. One claim or release runs at a time.

type claimState uint8

const (
	unclaimed claimState = iota
	claiming
	claimed
	releasing
	claimUnknown // the key may exist
)

// closeTimeout limits how long a leave or a deletion waits for the release. It is below the
// 5 s for which librdkafka waits.
const closeTimeout = 4 * time.Second

// queuedJoin is a request of any protocol that waits for the claim.
type queuedJoin interface {
	size() int
	// resume handles the request, or refuses it if the claim has failed with err.
	resume(s *step, err error)
}

// waiters are the calls that wait for the registry.
type waiters struct {
	joins    []queuedJoin // for the claim
	closers  []*Call      // for the group to be settled
	deadline instant      // of the closers
}

func (g *group) waiters() *waiters {
	if g.waiting == nil {
		g.waiting = &waiters{}
	}
	return g.waiting
}

func (g *group) hasQueuedJoins() bool { return g.waiting != nil && len(g.waiting.joins) > 0 }

func (s *step) queueJoin(r queuedJoin) {
	if s.g == nil {
		s.g = s.addGroup(s.out.Group)
	}
	w := s.g.waiters()
	w.joins = append(w.joins, r)
	s.charge(s.g, r.size())
}

// advanceClaim starts the claim or release that the group needs.
func (s *step) advanceClaim() {
	switch g := s.g; {
	case g.claim == claiming || g.claim == releasing || g.mixed != nil:
	case g.hasQueuedJoins():
		g.claim, s.out.Claim = claiming, true
	case g.claim != unclaimed && g.idle() && g.write == written && g.retry == never:
		g.claim, s.out.Release = releasing, true
	}
}

// Claimed handles the end of a claim. An error that wraps kerr.InconsistentGroupProtocol means
// that the group has members in the registry, and ErrMixed that it may join them.
func (m *Machine) Claimed(name string, err error, now time.Time) Output {
	s := m.begin(name, now)
	g := s.g
	g.claim = claimed
	refused := errors.Is(err, kerr.InconsistentGroupProtocol)
	if err == ErrMixed {
		err = s.mix()
		refused = err != nil
	}
	if refused {
		s.evict()
	} else if err != nil {
		err = fmt.Errorf("%w: %w", kerr.CoordinatorNotAvailable, err)
	}
	if err != nil && !g.occupied() {
		g.claim = claimUnknown
	}
	joins := g.waiters().joins
	g.waiting.joins = nil
	for _, r := range joins {
		s.charge(g, -r.size())
		s.bumped = false
		r.resume(&s, err)
	}
	return s.finish()
}

// claimRefusal returns the error of a claim for any request but JoinGroup. A name that is taken has
// the same code as a classic group that cannot be converted.
func claimRefusal(err error) error {
	if errors.Is(err, kerr.InconsistentGroupProtocol) {
		return refusal(kerr.GroupIDNotFound, "%v", err)
	}
	return err
}

// evict empties a group that has lost its key to registry consumers.
func (s *step) evict() {
	event := removed("the group has members in the registry")
	if c := s.g.consumer; c != nil && len(c.members) > 0 {
		for _, mb := range slices.Clone(c.members) {
			s.removeConsumer(mb, CauseCoordinator, event)
		}
		s.afterRemoval()
	}
	if s.g.share != nil {
		s.removeSharers(CauseCoordinator, event, func(*sharer) bool { return true })
	}
	for id := range s.g.pending {
		s.dropPending(id)
	}
	for _, mb := range slices.Clone(s.g.members) {
		s.remove(mb, CauseCoordinator, event)
	}
	if s.g.state != Empty {
		s.completeJoin()
	}
}

// Released handles the end of a release.
func (m *Machine) Released(name string, err error, now time.Time) Output {
	s := m.begin(name, now)
	s.g.claim = unclaimed
	if err != nil {
		s.g.claim, s.g.retry = claimUnknown, s.after(retryDelay)
	}
	return s.finish()
}

// Audit compares a group with whether its key was recently seen in the registry. A crash can
// leave a key behind, and a restore can lose one. Stale input only causes a needless claim or
// release.
func (m *Machine) Audit(name string, hasKey bool, now time.Time) Output {
	s := m.begin(name, now)
	if s.g == nil && hasKey {
		s.g = m.addGroup(name)
	}
	switch g := s.g; {
	case g == nil || g.mixed != nil:
	case hasKey && g.claim == unclaimed:
		g.claim = claimUnknown
	case !hasKey && g.claim == claimed && g.occupied():
		g.claim, s.out.Claim = claiming, true
	case !hasKey && g.claim == claimed: // just emptied; the next join must claim again
		g.claim = claimUnknown
	}
	return s.finish()
}

// addCloser parks a leave, which has its response, or a deletion.
func (s *step) addCloser(call *Call) {
	w := s.g.waiters()
	w.closers = append(w.closers, call)
	if len(w.closers) == 1 {
		w.deadline = s.after(closeTimeout)
	}
}

var errNotDeleted = fmt.Errorf("the deletion of the group is not durable yet: %w", kerr.CoordinatorNotAvailable)

// answerClosers answers the closers once the group is settled, or will not be soon.
func (s *step) answerClosers() {
	g, w := s.g, s.g.waiting
	if w == nil || len(w.closers) > 0 && g.idle() && !g.settled() && g.retry == never && !s.due(w.deadline) {
		return
	}
	for _, call := range w.closers {
		if call.Response == nil && g.write != written {
			call.Err = errNotDeleted
		}
		s.answer(call, call.Response)
	}
	w.closers = nil
	if len(w.joins) == 0 {
		g.waiting = nil
	}
}
