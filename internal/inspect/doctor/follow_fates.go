package doctor

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

const (
	// recordDelay is how long a line waits for a daemon's record of a death. The record
	// follows the takeover, and never comes if the lease has expired.
	recordDelay = time.Second
	// maxFates bounds the members and partitions that a follower remembers.
	maxFates = 50_000
)

// fates remembers how members went, so that lines give the causes in the words of the history.
type fates struct {
	mu      sync.Mutex
	members map[memberOf]*fate // the latest of each id
	names   history.Names

	// Only the goroutine that delivers lines uses these.
	freed      map[string][]history.Cause // why an owner key went, by path
	released   []history.Cause            // of the latest release in this rebalance
	releasedAt int64                      // its revision
}

type memberOf struct{ group, id string }

// keyOf gives an id the same key whether it comes from a path or from an entry.
func keyOf(group, id string) memberOf { return memberOf{group, history.Valid(id)} }

type fate struct {
	history.Evidence
	since    int64         // revision
	previous *fate         // for lines that are still queued
	closed   bool          // a ZooKeeper member has closed its session
	returned int64         // revision at which the id has registered again, or 0
	awaited  chan struct{} // closed by the record; nil if none is expected
}

// learn takes note of events before their lines are queued.
func (f *fates) learn(root registry.Root, events []registry.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	ended := sync.OnceValue(func() map[registry.LeaseID]bool { return leasesEnded(root, events) })
	for _, e := range events {
		switch at := root.Locate(e.Key); {
		case at.Kind == registry.KindHistory && !e.Deleted:
			if rec, err := registry.ParseHistory(e.KV); err == nil && rec.Generation == 0 && rec.Order == nil {
				f.learnEntry(at.Group, rec, e.ModRevision)
			}
		case at.Kind != registry.KindMember:
		case !e.Deleted && isReserved(e.KV): // the member has not returned
		case !e.Deleted:
			f.addName(at.Member)
			if m := f.members[keyOf(at.Group, at.Member)]; m != nil {
				m.returned = cmp.Or(m.returned, e.ModRevision)
			}
		case e.Previous != nil:
			f.addName(at.Member)
			m := f.current(at.Group, at.Member, e.ModRevision)
			if isReserved(*e.Previous) { // the follower may have missed the entry
				m.Departure = history.Reserved
			}
			if m.Departure != "" {
				continue
			}
			m.LostKeys = m.LostKeys || ended()[e.Previous.Lease]
			if rec, _ := registry.ParseConsumer(*e.Previous); rec.Notice != "" && m.Fate() != history.Left {
				m.awaited = make(chan struct{})
			}
		}
	}
}

func leasesEnded(root registry.Root, events []registry.Event) map[registry.LeaseID]bool {
	all := map[registry.LeaseID]bool{}
	for revision := range revisions(events) {
		for lease := range sessionsEnded(root, revision) {
			all[lease] = true
		}
	}
	return all
}

func (f *fates) learnEntry(group string, rec registry.HistoryRecord, revision int64) {
	f.addName(rec.Member)
	if rec.Departure == "" && !history.Says(history.Read(rec, f.names), rec.Member, history.Left) {
		return
	}
	m := f.current(group, rec.Member, revision)
	m.Leaving, m.closed = true, rec.ZooKeeper
	if rec.Departure != "" {
		if m.awaited != nil {
			close(m.awaited)
		}
		m.Departure, m.awaited = rec.Departure, nil
	}
}

func (f *fates) addName(id string) {
	if f.names == nil || len(f.names) > maxFates {
		f.names = history.Names{}
	}
	f.names.Add(id)
}

// read returns the causes of an entry.
func (f *fates) read(rec registry.HistoryRecord) []history.Cause {
	f.mu.Lock()
	defer f.mu.Unlock()
	return history.Read(rec, f.names)
}

// current returns the fate of the member that has the id now.
func (f *fates) current(group, id string, revision int64) *fate {
	if f.members == nil || len(f.members) > maxFates {
		f.members = map[memberOf]*fate{}
	}
	key := keyOf(group, id)
	if m := f.members[key]; m == nil || m.returned != 0 {
		if m != nil {
			m.previous = nil
		}
		f.members[key] = &fate{since: revision, previous: m}
	}
	return f.members[key]
}

// complete words a queued line, with all that is known of its causes by now.
func (f *fates) complete(ctx context.Context, q queued) Line {
	l := q.line
	over := l.Kind == "group-"+string(groups.ChangeStable) || l.Kind == "group-"+string(groups.ChangeEmpty)
	if over && l.Revision >= f.releasedAt {
		f.released, f.releasedAt = nil, 0
	}
	if l.draft == nil {
		return l
	}
	written := l.draft.causes
	switch {
	case len(written) == 0 && l.Kind == KindReleased && l.Member != nil && f.hasClosed(l):
		// A ZooKeeper member's entry precedes the revocation that deletes its owner keys.
		written = history.Of(*l.Member, history.Left)
	case len(written) == 0:
		return l.worded()
	case written[0].Event == history.OwnersChanged && f.released != nil:
		written = f.withReturns(f.released, l) // a Tracker sees releases, but not their entries
	}
	causes := slices.Clone(written)
	for i, c := range causes {
		if c.Member != "" && (c.Event == history.Gone || c.Event == history.Died) {
			causes[i].Event = f.await(ctx, q, c)
		} else if c.Event == history.Joined && f.lostSession(*l.Group, c.Member, l.Revision) {
			causes[i].Event = history.Rejoined
		}
	}
	switch l.Kind {
	case KindClaimed:
		causes = history.OfClaim(f.freed[l.Path], causes)
		delete(f.freed, l.Path)
	case KindReleased, kindLost:
		if f.freed == nil || len(f.freed) > maxFates {
			f.freed = map[string][]history.Cause{}
		}
		f.freed[l.Path], f.released, f.releasedAt = causes, written, l.Revision
	case kindLeft:
		if slices.ContainsFunc(causes, history.IsDeath) {
			l.Kind = kindSessionEnded
		} else if history.IsDrain(causes[0].Event) {
			l.Kind = causes[0].Event
		}
	}
	l.draft.causes = causes
	return l.worded()
}

// withReturns replaces the end of each lost session by the member's join, if that precedes l. A Tracker
// that gets both in one batch sees no change of members.
func (f *fates) withReturns(causes []history.Cause, l Line) []history.Cause {
	f.mu.Lock()
	defer f.mu.Unlock()
	causes = slices.Clone(causes)
	for i, c := range causes {
		m := f.at(*l.Group, c.Member, l.Revision)
		if m != nil && m.Departure == history.LostSession && m.returned != 0 && m.returned <= l.Revision && history.IsDeath(c) {
			causes[i].Event = history.Joined
		}
	}
	return causes
}

// hasDeparted reports whether the history says how the member with that registration went.
func (f *fates) hasDeparted(at registry.Location) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[keyOf(at.Group, at.Member)]
	return m != nil && m.Departure != ""
}

func (f *fates) hasClosed(l Line) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[keyOf(*l.Group, *l.Member)]
	return m != nil && m.returned == 0 && m.since < l.Revision && m.closed
}

// at returns how the id's latest session up to a revision ended, or nil. The caller holds f.mu.
func (f *fates) at(group, id string, revision int64) *fate {
	m := f.members[keyOf(group, id)]
	for m != nil && m.since > revision {
		m = m.previous
	}
	return m
}

// lostSession reports whether a member that joins at a revision is back from a lost session.
func (f *fates) lostSession(group, id string, revision int64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.at(group, id, revision)
	return m != nil && m.Departure == history.LostSession
}

// await returns the event that ended the session of a member that is gone or has died. It
// waits for the daemon's record if one is expected.
func (f *fates) await(ctx context.Context, q queued, c history.Cause) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.at(*q.line.Group, c.Member, q.line.Revision)
	if m != nil && m.awaited != nil {
		recorded := m.awaited
		f.mu.Unlock()
		select {
		case <-recorded:
		case <-time.After(time.Until(q.at.Add(recordDelay))):
		case <-ctx.Done():
		}
		f.mu.Lock()
	}
	if m == nil || m.Fate() == history.Gone || c.Event == history.Died && m.Fate() == history.Left {
		return c.Event
	}
	return history.AfterGone(m.Fate())
}
