package cutovercoord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

const (
	maxTurns    = 32 // at a time
	callTimeout = 10 * time.Second
	// A step that fails is repeated after a pause that doubles between these bounds.
	minRetry, maxRetry = 50 * time.Millisecond, 2 * time.Second
	// reportAfter is how long a step may fail before the group counts as blocked.
	reportAfter = 3 * time.Second
	maxReason   = 1024
)

// The prefixes of a term's view.
const (
	viewCutover = iota
	viewGroups
	viewTopics
)

// Keep returns the filter of the keys that the coordinator needs.
func Keep(root registry.Root) func(key string) bool {
	own, moves, groups := cutover.In(root).Prefix(), cutover.In(root).Dir(cutover.DirMoves), root.Groups()
	return func(key string) bool {
		if path, ok := strings.CutPrefix(key, groups); ok {
			_, path, _ = strings.Cut(path, "/")
			dir, _, _ := strings.Cut(path, "/")
			return dir == "ids" || dir == "owners" || path == "protocol" || path == "mixed" || path == "migration"
		}
		if strings.HasPrefix(key, own) {
			return !strings.HasPrefix(key, moves)
		}
		return root.Locate(key).Kind == registry.KindTopic
	}
}

// A term lasts while this daemon is the coordinator.
type term struct {
	*Coordinator
	own   *registry.Ownership
	lease registry.LeaseID
	view  *registry.View
	ready chan struct{} // has a token while queue may have groups

	mu        sync.Mutex
	groups    map[string]*group
	queue     []*group
	session   ZooKeeper // nil during an outage
	outage    error
	topicsDue bool // topics is out of date

	indexing sync.Mutex
	topics   *keys.Topics
}

// A group is what a term remembers between turns.
type group struct {
	name string
	// The term's lock covers these.
	queued, running bool
	here            bool      // its last turn has left it in state Here
	found           bool      // by findBlockers, and not looked at since
	watchedOn       ZooKeeper // the session whose watch on the registrations has not fired yet

	// Only the running turn uses these.
	consumers   []string
	strays      []registry.KV // their registrations
	blocker     bool
	inert       bool // "ids" has nodes without a session, beside the blocker
	permitted   bool // checkTake has passed since the consumers last changed
	strategy    strategy
	blockerName string        // the value of "ids"
	wroteBack   int64         // the Copies.Seen of the last write-back
	covered     *subscription // by the blocker, when it was last found complete
	written     int64         // the revision of the last write of the record or the report
	record      seen
	wanted      seen
	used        time.Time // when the group last ran here
	failing     time.Time // since when its steps have failed, or zero
	retry       time.Duration
	timer       *time.Timer
}

// seen notes when a revision of a key was first seen.
type seen struct {
	revision int64
	at       time.Time
}

func (s *seen) age(revision int64) time.Duration {
	if s.revision != revision || s.at.IsZero() {
		*s = seen{revision, time.Now()}
	}
	return time.Since(s.at)
}

// runTerm moves groups until ctx ends.
func (c *Coordinator) runTerm(ctx context.Context, own *registry.Ownership, lease registry.LeaseID) (err error) {
	t := &term{Coordinator: c, own: own, lease: lease, ready: make(chan struct{}, 1), groups: map[string]*group{}, topicsDue: true}
	root := c.opts.Root
	prefixes := []string{viewCutover: c.paths.Prefix(), viewGroups: root.Groups(), viewTopics: root.Topics()}
	if t.view, err = registry.OpenView(ctx, c.opts.ViewStore, prefixes, registry.ViewOptions{Keep: Keep(root), Logger: c.log}, t.noteChanges); err != nil {
		return fmt.Errorf("read the groups: %w", err)
	}
	defer t.view.Close()
	c.noteAttempt(ctx, starting, nil)
	var work sync.WaitGroup
	for range maxTurns {
		work.Go(func() { t.work(ctx) })
	}
	t.keepSession(ctx)
	work.Wait()
	for _, g := range t.groups {
		g.wakeAfter(t, 0)
	}
	return nil
}

func (t *term) noteChanges(s registry.Snapshot, events []registry.Event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	topicsChanged := false
	for _, e := range events {
		if dir, name, ok := t.paths.Locate(e.Key); dir == cutover.DirPending || dir == cutover.DirWaived {
			continue
		} else if ok {
			t.wakeLocked(name)
		} else if at := t.opts.Root.Locate(e.Key); at.Kind == registry.KindTopic {
			topicsChanged = true
		} else if at.Problem == nil && strings.HasPrefix(e.Key, t.opts.Root.Groups()) && (at.Kind != registry.KindOwner || !t.restsHere(at.Group)) {
			t.wakeLocked(at.Group)
		}
	}
	if topicsChanged || len(events) == 0 {
		t.topicsDue = true
		t.wakeAllLocked()
	}
}

// restsHere reports whether a group needs no turn when its owners change.
func (t *term) restsHere(name string) bool {
	g := t.groups[name]
	return g != nil && g.here && !g.running
}

func (t *term) wakeAllLocked() {
	for name := range t.groups {
		t.wakeLocked(name)
	}
}

func (t *term) wakeLocked(name string) *group {
	g := t.groups[name]
	if g == nil {
		g = &group{name: name, used: time.Now()}
		t.groups[name] = g
	}
	if !g.queued && !g.running {
		t.queue = append(t.queue, g)
		pause.Signal(t.ready)
	}
	g.queued = true
	return g
}

// wakeAfter replaces the group's timer. Zero only stops it.
func (g *group) wakeAfter(t *term, d time.Duration) {
	if g.timer != nil {
		g.timer.Stop()
	}
	if d > 0 {
		g.timer = time.AfterFunc(d, func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			t.wakeLocked(g.name)
		})
	}
}

func (t *term) work(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.ready:
		}
		if g := t.nextGroup(); g != nil {
			u, err := t.newTurn(ctx, g)
			t.endTurn(u, t.takeTurn(u, err))
		}
	}
}

func (t *term) nextGroup() *group {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.queue) == 0 {
		return nil
	}
	g := t.queue[0]
	if t.queue = t.queue[1:]; len(t.queue) > 0 {
		pause.Signal(t.ready)
	}
	g.queued, g.running = false, true
	return g
}

func (t *term) endTurn(u *turn, follow bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	g := u.group
	g.running, g.here = false, u.record.State == cutover.Here && len(u.Members) > 0 && u.revision >= g.written
	if g.queued {
		t.queue = append(t.queue, g)
		pause.Signal(t.ready)
	} else if !follow {
		delete(t.groups, g.name)
	}
}

// takeTurn takes the group's next step, unless err says why it cannot. It returns false if the term
// can forget the group.
func (t *term) takeTurn(u *turn, err error) (follow bool) {
	g := u.group
	if u.revision < g.written {
		g.wakeAfter(t, maxRetry) // usually the view wakes it first
		return true
	}
	next, refusal := stepNone, ""
	if u.relevant() && err == nil {
		err = u.readConsumers()
		var errReaders error
		next, refusal, errReaders = u.nextStep()
		err = cmp.Or(err, errReaders)
		if next != stepNone {
			err = u.run(next, refusal)
		}
	}
	if u.wantedAt != 0 && !u.Wanted {
		err = errors.Join(err, u.commitAll(nil, []registry.Op{cutover.IfUnchanged(registry.Delete(t.paths.Wanted(g.name)), u.wantedAt)}))
	}
	if next == stepForgetGroup && err == errChanged {
		err = nil // the group still has keys
	}
	if err == nil {
		g.failing, g.retry = time.Time{}, 0
	} else if g.failing.IsZero() {
		g.failing = time.Now()
	}
	errReport := u.report(err)
	t.noteAttempt(u.ctx, retrylog.Group("writing the cut-over's report on", g.name), errReport)
	if err != nil || errReport != nil {
		g.retry = pause.Backoff{Min: minRetry, Max: maxRetry}.After(g.retry)
		g.wakeAfter(t, g.retry)
		return true
	}
	g.wakeAfter(t, u.nextDeadline())
	return u.relevant()
}

// nextDeadline returns how soon time alone can change the decision, or 0.
func (t *turn) nextDeadline() time.Duration {
	switch {
	case t.Wanted, t.awaitsOwners, t.awaitsKafka, t.Reader != "", t.record.State == cutover.Taking, t.record.State == cutover.Returning:
		return maxRetry
	case t.mayRestart && t.OldConsumers > 0: // a stray waits for the end of restartLimit
		return maxRetry
	case t.record.New && !t.runsHere():
		return unusedLimit
	}
	return 0
}
