package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// An Observer that cannot keep up knows only how its groups once were. It must neither blame a
// group for a state that has ended, nor call a cluster healthy whose groups have failed since.

const (
	// maxUnread is how long a change may wait to be read. It is shorter than the grace of the
	// troubles that every rebalance shows for a moment.
	maxUnread = 6 * time.Second
	// maxMarks bounds the revisions by which the watcher dates late events. They are a second apart.
	maxMarks = 64
)

// backlog is the groups of which an Observer knows that its facts are outdated.
type backlog struct {
	groups int
	since  time.Time // of the oldest change that has not been read

	// These also cover the changes that are too young to make a group outdated.
	noted        time.Time // when the watcher last looked for changes
	oldestUnread time.Time // when it noted the oldest that it has not read; zero if there is none
	undecided    bool      // some group awaits its first poll, or the read that confirms its end
}

func (b backlog) report() Report {
	why := "the state of " + safetext.Count(b.groups, "group") + " is unknown until it has read their latest changes; " +
		"if that lasts, check the processors and the disks of that daemon and of etcd"
	return Report{Subject: subjectObserver, Trouble: Trouble{Kind: TroubleBehind, What: "is behind", Why: why, Since: b.since}}
}

// unreadSince returns when the oldest change happened that the group's layout may lack, if that
// is long ago. While the watch is late, every group may have changed.
func (s *observerState) unreadSince(now time.Time, g *observed) (since time.Time, behind bool) {
	if now.Sub(s.lateEvent.arrived) < maxUnread {
		return s.lateEvent.happened, true
	}
	since = g.unreadChange()
	return since, !since.IsZero() && now.Sub(since) >= maxUnread
}

// unreadChange returns when the oldest change was noted that the group's layout lacks, or zero.
func (g *observed) unreadChange() time.Time {
	if g.reading {
		return g.readingSince
	}
	return g.changedAt
}

func (s *observerState) backlog(now time.Time) (b backlog) {
	b.noted = s.changesNoted
	for _, g := range s.groups {
		mayBeGone := !g.hasKeys && s.outdated(g)
		b.undecided = b.undecided || g.facts == nil || mayBeGone
		at := g.unreadChange()
		isOldest := b.oldestUnread.IsZero() || at.Before(b.oldestUnread)
		if !at.IsZero() && isOldest {
			b.oldestUnread = at
		}
		if since, behind := s.unreadSince(now, g); behind {
			b.groups++
			if b.since.IsZero() || since.Before(b.since) {
				b.since = since
			}
		}
	}
	return b
}

// dateChanges gives the groups that have just become changed their time.
func (s *observerState) dateChanges(now time.Time) {
	s.changesNoted = now
	for _, g := range s.changed {
		if g.changedAt.IsZero() {
			g.changedAt = now
		}
	}
}

// lateEvent is an event that the watch has delivered long after it happened.
type lateEvent struct{ happened, arrived time.Time }

// An inbox collects the events of the groups' watch. It has a goroutine of its own, so that the watch
// keeps up while the watcher reads groups.
type inbox struct {
	filled chan struct{}

	mu     sync.Mutex
	groups map[string]bool // that have changed; true if a change shows members
	marks  []mark
	late   lateEvent
}

// A mark says that the registry had reached a revision at a time.
type mark struct {
	revision int64
	at       time.Time
}

var errWatchEnded = errors.New("the watch has ended")

// fill collects the events of the keys that keep accepts, until the watch ends.
func (in *inbox) fill(ctx context.Context, root registry.Root, events <-chan registry.WatchResponse, keep func(string) bool) error {
	for r := range events {
		if r.Err != nil {
			return fmt.Errorf("watch the groups: %w", errors.Join(r.Err, errWatchEnded))
		}
		for _, e := range r.Events {
			if !keep(e.Key) {
				continue
			}
			if at := root.Locate(e.Key); at.Group != "" {
				in.add(at.Group, !e.Deleted && showsMembers(at), e.ModRevision)
			}
		}
	}
	return fmt.Errorf("watch the groups: %w", errors.Join(ctx.Err(), errWatchEnded))
}

func (in *inbox) add(group string, hasMembers bool, revision int64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.groups == nil {
		in.groups = map[string]bool{}
		pause.Signal(in.filled)
	}
	in.groups[group] = in.groups[group] || hasMembers
	in.marks = slices.DeleteFunc(in.marks, func(m mark) bool { return m.revision < revision })
	if len(in.marks) > 0 && time.Since(in.marks[0].at) >= maxUnread {
		in.late = lateEvent{in.marks[0].at, time.Now()}
	}
}

// mark notes a revision that a read has just returned.
func (in *inbox) mark(revision int64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if n := len(in.marks); n > 0 && (in.marks[n-1].revision >= revision || time.Since(in.marks[n-1].at) < time.Second) {
		return
	}
	in.marks = append(in.marks[max(len(in.marks)-maxMarks, 0):], mark{revision, time.Now()})
}

func (in *inbox) take() (map[string]bool, lateEvent) {
	in.mu.Lock()
	defer in.mu.Unlock()
	groups := in.groups
	in.groups = nil
	return groups, in.late
}
