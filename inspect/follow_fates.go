package inspect

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

const (
	// recordDelay is how long a line waits for a daemon's record of a death. The record
	// follows the takeover, and never comes if the lease has expired.
	recordDelay = time.Second
	// maxFates bounds the members and partitions that a follower remembers.
	maxFates = 50_000
)

// ownersChanged is what a Tracker says when it has seen only releases.
const ownersChanged = "owner keys changed"

// fates remembers how members went, so that lines give the causes in the words of the history.
type fates struct {
	mu      sync.Mutex
	members map[memberOf]*fate // the latest of each id
	names   history.Names

	// Only the goroutine that delivers lines uses these.
	freed    map[string][]history.Clause // why an owner key went, by path
	released Line                        // the latest release in this rebalance
}

type memberOf struct{ group, id string }

type fate struct {
	text     string
	since    int64 // revision
	previous *fate // for lines that are still queued
	recorded bool
	closed   bool          // a ZooKeeper member has closed its session
	past     bool          // the id has registered again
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
			if rec, err := registry.ParseHistory(e.KV); err == nil && rec.Generation == 0 {
				f.learnEntry(at.Group, rec, e.ModRevision)
			}
		case at.Kind != registry.KindMember:
		case !e.Deleted:
			if m := f.members[memberOf{at.Group, at.Member}]; m != nil {
				m.past = true
			}
		case e.Previous != nil:
			m := f.current(at.Group, at.Member, e.ModRevision)
			if m.recorded {
				continue
			}
			if ended()[e.Previous.Lease] {
				m.text = history.Died
			}
			if rec, _ := registry.ParseConsumer(*e.Previous); rec.Notice != "" && m.text != history.Left {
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
	if rec.Departure == "" && rec.Reason != history.Leaving {
		return
	}
	m := f.current(group, rec.Member, revision)
	m.text, m.closed = history.Left, rec.ZooKeeper
	if rec.Departure != "" {
		if m.awaited != nil {
			close(m.awaited)
		}
		m.text, m.recorded, m.awaited = rec.Departure, true, nil
	}
}

// current returns the fate of the member that has the id now.
func (f *fates) current(group, id string, revision int64) *fate {
	if f.members == nil || len(f.members) > maxFates {
		f.members, f.names = map[memberOf]*fate{}, history.Names{}
	}
	key := memberOf{group, id}
	if m := f.members[key]; m == nil || m.past {
		if m != nil {
			m.previous = nil
		}
		f.members[key] = &fate{text: history.Gone, since: revision, previous: m}
		f.names.Add(id)
	}
	return f.members[key]
}

// complete returns a queued line with all that is known of its cause.
func (f *fates) complete(ctx context.Context, q queued) Line {
	l := q.line
	over := l.Kind == "group-"+string(groups.ChangeStable) || l.Kind == "group-"+string(groups.ChangeEmpty)
	if over && l.Revision >= f.released.Revision {
		f.released = Line{}
	}
	if l.Kind == KindReleased && l.Reason == nil && l.Member != nil && f.hasClosed(l) {
		// A ZooKeeper member's entry precedes the revocation that deletes its owner keys.
		l.Reason = new(history.Clause{Member: *l.Member, Text: history.Left}.String())
		l.Text += ": " + *l.Reason
	}
	if l.Reason == nil || l.Group == nil || l.Kind == "rebalanced" {
		return l
	}
	reason := *l.Reason
	if reason == ownersChanged && f.released.Reason != nil {
		reason = *f.released.Reason
	}
	f.mu.Lock()
	clauses := f.names.Parse(reason, "")
	f.mu.Unlock()
	for i, c := range clauses {
		if c.Text == history.Gone || c.Text == history.Died {
			clauses[i].Text = f.await(ctx, q, c)
		}
	}
	switch l.Kind {
	case KindClaimed:
		clauses = history.OfClaim(f.freed[l.Path], clauses)
		delete(f.freed, l.Path)
	case KindReleased, "lost":
		if f.freed == nil || len(f.freed) > maxFates {
			f.freed = map[string][]history.Clause{}
		}
		f.freed[l.Path], f.released = clauses, l
	case "left":
		if slices.ContainsFunc(clauses, history.Clause.IsDeath) {
			l.Kind = "session-ended"
		}
	}
	if i := strings.LastIndex(l.Text, *l.Reason); i >= 0 {
		reason = history.Format(clauses)
		l.Text, l.Reason = l.Text[:i]+reason+l.Text[i+len(*l.Reason):], &reason
	}
	return l
}

func (f *fates) hasClosed(l Line) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[memberOf{*l.Group, *l.Member}]
	return m != nil && !m.past && m.since < l.Revision && m.closed
}

// await returns how the member went of which a line says that it is gone or has died.
func (f *fates) await(ctx context.Context, q queued, c history.Clause) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	m := f.members[memberOf{*q.line.Group, c.Member}]
	for m != nil && m.since > q.line.Revision {
		m = m.previous
	}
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
	if m == nil || m.text == history.Gone || c.Text == history.Died && m.text == history.Left {
		return c.Text
	}
	return m.text
}
