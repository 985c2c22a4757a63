package holds

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
)

// A group that a cut-over has taken is also held in phase registry, so that a client at Kafka waits although the
// operator has forgotten "muster offsets migrate". The members do not need that hold, so it is called optional:
//
//   - It begins only while the group in Kafka is empty, and has copies and no other offsets. Any other offset is
//     from a client whose commits Kafka would refuse beside the holder. Without copies, a client that has
//     waited would start at the end of the log.
//   - Its failure stops no member, and fails no command. It is reported as work that keeps failing.
//   - It becomes an ordinary hold when a member asks for offsets in Kafka, or commits there.
//   - It ends as soon as the last member has left, and the copier has copied the members' last commits. If that
//     fails, the hold stays for as long as a client waits, which could otherwise start without an offset.

const (
	// The pause between two attempts to begin an optional hold doubles between these bounds.
	minOptionalPause, maxOptionalPause = 500 * time.Millisecond, 30 * time.Second
	// copyLasts is how long the outcome of a copyLast counts. After a failure, it is the pause before the next one.
	copyLasts = 5 * time.Second
)

// optionalHold is the state that only this file's rules need.
type optionalHold struct {
	tryAt    time.Time // no attempt to begin the hold is made before
	tryPause time.Duration
	// asked means that a request has needed the hold since the group last had no members.
	asked bool

	copyDue  time.Time // when the survey began that has called for a copyLast; zero if none is due
	copying  bool      // one is under way
	lastCopy struct {
		asOf, ended time.Time
		failed      bool
	}
}

// OnlyCopies reports whether a group's offsets in Kafka allow an optional hold. If such a group is held, no client has committed under the hold.
func OnlyCopies(list []Offset) bool {
	return len(list) > 0 && !slices.ContainsFunc(list, func(o Offset) bool { return !o.Copy })
}

// holdsOptionally reports whether the daemon holds the group, although no client at Muster is known to need that.
func (m *machine) holdsOptionally() bool {
	return m.held() && m.onlyCopies && !m.asked && m.local != kafkaMembers
}

// isOptional reports whether the hold, or the attempt to begin it, is for members that do not need it.
func (m *machine) isOptional() bool { return m.local == takenMembers && !m.asked }

// mayTryOptional reports whether an attempt to begin an optional hold is due.
func (m *machine) mayTryOptional(now time.Time) bool {
	return m.isOptional() && !now.Before(m.tryAt)
}

// tryOptional returns the look with which such an attempt begins.
func (m *machine) tryOptional(now time.Time) action {
	m.tryPause = pause.Backoff{Min: minOptionalPause, Max: maxOptionalPause}.After(m.tryPause)
	m.tryAt = now.Add(m.tryPause)
	return action{step: look, withCopies: true}
}

// awaitsLastCopy reports whether a release must wait for the copier, and then asks for a copy. asOf is the
// start of the survey that has found no members.
func (m *machine) awaitsLastCopy(asOf, now time.Time) bool {
	tried := m.lastCopy.asOf.After(m.memberAt) && now.Sub(m.lastCopy.ended) < copyLasts
	mustRetry := m.lastCopy.failed && len(m.others) > 0 && m.hasCopies
	settled := tried && !mustRetry
	hasWork := m.hasCopies || m.lacksOffsets()
	if settled || !hasWork {
		return false
	}
	if !m.awaitsCopier(now) {
		m.copyDue = asOf
	}
	return true
}

// lacksOffsets reports whether the group has offsets in only some partitions of a topic. The copier may give the others the start of
// their logs, but only while the group has no members. A client that waits at Kafka would start at the end of those logs.
func (m *machine) lacksOffsets() bool {
	counts := map[string]int32{}
	for p, s := range m.offsets {
		if s.offset >= 0 {
			counts[p.Topic]++
		}
	}
	for topic, n := range counts {
		if n < m.partitions(topic) {
			return true
		}
	}
	return false
}

// awaitsCopier reports whether a copyLast is under way, or has just failed.
func (m *machine) awaitsCopier(now time.Time) bool {
	justFailed := m.lastCopy.failed && now.Sub(m.lastCopy.ended) < copyLasts
	return m.copying || justFailed
}

// beginCopy returns a copyLast. It runs beside the other actions, because the copier's commits are among those.
func (m *machine) beginCopy() action {
	a := action{step: copyLast, limit: joinTimeout, asOf: m.copyDue}
	m.copying = true
	m.copyDue = time.Time{}
	return a
}

func (m *machine) finishCopy(a action, err error, now time.Time) {
	m.copying = false
	m.lastCopy.asOf = a.asOf
	m.lastCopy.ended = now
	m.lastCopy.failed = err != nil
}

// noteCopies brings hasCopies up to date, after the offsets have changed.
func (m *machine) noteCopies() {
	if m.offsets == nil {
		return
	}
	m.hasCopies = false
	for _, s := range m.offsets {
		m.hasCopies = m.hasCopies || s.isCopy
	}
}

// copiedTopics returns the topics of an empty group's copies, or nil if it may not be held optionally.
func (h *Holds) copiedTopics(ctx context.Context, name string, v view) (topics []string, _ error) {
	if !v.known || v.own != "" || len(v.others) > 0 {
		return nil, nil
	}
	u := h.inspect(ctx, []string{name}, []view{v}, []error{nil}, func(view) bool { return true })[0]
	if u.Err != nil || !OnlyCopies(u.Offsets) {
		return nil, u.Err
	}
	for _, o := range u.Offsets {
		topics = append(topics, o.Topic)
	}
	return slices.Compact(slices.Sorted(slices.Values(topics))), nil
}

// noteOptional reports the failures of an optional hold, which no client sees. A look that leads to a join
// proves nothing yet. The copier reports the failures of a look, because it asks the same.
func (h *Holds) noteOptional(g *group, a action, res result) {
	subject := retrylog.Group("holding, in Kafka,", g.name)
	switch {
	case h.ctx.Err() != nil:
	case a.step == copyLast:
		h.opts.Kafka.NoteAttempt(retrylog.Group("copying the last commits for the clients that wait at Kafka for", g.name), res.err)
	case a.withCopies && res.err == nil && res.view.copied == nil:
		h.opts.Kafka.NoteAttempt(subject, nil)
	case a.optional && res.err != nil:
		h.opts.Kafka.NoteAttempt(subject, fmt.Errorf("%w; its consumers here go on, but a client at Kafka would read beside them", res.err))
	case a.optional:
		h.opts.Kafka.NoteAttempt(subject, nil)
	}
}

// Needed reports whether this daemon holds a group for clients that use its offsets in Kafka. It does not ask Kafka.
func (h *Holds) Needed(name string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.groups[name]
	return g != nil && g.held() && !g.holdsOptionally()
}
