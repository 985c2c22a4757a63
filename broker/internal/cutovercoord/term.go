package cutovercoord

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	maxTurns    = 32 // at a time
	callTimeout = 10 * time.Second
	// A step that fails is repeated after a pause that doubles between these bounds.
	minRetry, maxRetry = 50 * time.Millisecond, 2 * time.Second
	// reportAfter is how long a step may fail before the group counts as blocked.
	reportAfter = 3 * time.Second
	// wantedFor is how long a client is thought to wait after it has last asked.
	wantedFor = 15 * time.Second
	maxReason = 1024
)

// The prefixes of a term's view.
const (
	viewCutover = iota
	viewGroups
	viewTopics
)

// Keep returns the filter of the keys that the coordinator needs.
func Keep(root registry.Root) func(key string) bool {
	own, groups := cutover.In(root).Prefix(), root.Groups()
	return func(key string) bool {
		if path, ok := strings.CutPrefix(key, groups); ok {
			_, path, _ = strings.Cut(path, "/")
			dir, _, _ := strings.Cut(path, "/")
			return dir == "ids" || dir == "owners" || path == "protocol" || path == "migration"
		}
		return strings.HasPrefix(key, own) || root.Locate(key).Kind == registry.KindTopic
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
	consumers []string
	blocker   bool
	covered   *subscription // by the blocker, when it was last found complete
	written   int64         // the revision of the last write of the record or the report
	record    seen
	wanted    seen
	used      time.Time // when the group last ran here
	failing   time.Time // since when its steps have failed, or zero
	retry     time.Duration
	timer     *time.Timer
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
		if _, name, ok := t.paths.Locate(e.Key); ok {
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
	g.running, g.here = false, u.record.State == cutover.Here && u.members > 0 && u.revision >= g.written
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
		if next, refusal = decide(u.facts); next != stepNone {
			err = u.run(next, refusal)
		}
	}
	if u.wantedAt != 0 && !u.wanted {
		_, errExpire := u.commit(registry.Txn{Then: []registry.Op{ifUnchanged(registry.Delete(t.paths.Wanted(g.name)), u.wantedAt)}})
		err = errors.Join(err, errExpire)
	}
	if next == stepDrop && err == errChanged {
		err = nil // the group still has keys
	}
	if err == nil {
		g.failing, g.retry = time.Time{}, 0
	} else if g.failing.IsZero() {
		g.failing = time.Now()
	}
	if errReport := u.report(err); err != nil || errReport != nil {
		g.retry = min(max(2*g.retry, minRetry), maxRetry)
		g.wakeAfter(t, g.retry)
		return true
	}
	g.wakeAfter(t, u.nextDeadline())
	return u.relevant()
}

// nextDeadline returns how soon time alone can change the decision, or 0.
func (t *turn) nextDeadline() time.Duration {
	switch {
	case t.wanted, t.record.State == cutover.Taking, t.record.State == cutover.Returning:
		return maxRetry
	case t.record.New && !t.runsHere():
		return unusedLimit
	}
	return 0
}

// newTurn gathers the facts of a group at Muster. The error is about its record.
func (t *term) newTurn(ctx context.Context, g *group) (*turn, error) {
	u := &turn{term: t, ctx: ctx, name: g.name, keys: t.opts.Root.Group(g.name), group: g}
	u.old, u.topics = t.current()
	t.mu.Lock()
	if g.found && g.watchedOn == nil {
		g.blocker = true
	}
	g.found = false
	t.mu.Unlock()
	s := t.view.Snapshot()
	u.revision, u.blocker = s.Revision, g.blocker

	kv, _ := s.Get(viewCutover, t.paths.Record(g.name))
	record, errRecord := cutover.ParseRecord(kv)
	u.record, u.recordAt, u.inState = record, kv.ModRevision, g.record.age(kv.ModRevision)
	if kv, exists := s.Get(viewCutover, t.paths.Wanted(g.name)); exists {
		u.wantedAt, u.wanted = kv.ModRevision, g.wanted.age(kv.ModRevision) < wantedFor
	}
	var request cutover.Request
	kv, _ = s.Get(viewCutover, t.paths.Request(g.name))
	if json.Unmarshal(kv.Value, &request) == nil && request.Refused == "" && (request.Action == cutover.ActionTake || request.Action == cutover.ActionReturn) {
		u.request, u.requestAt, u.requestLease = request.Action, kv.ModRevision, kv.Lease
	}

	u.reported, _ = s.Get(viewCutover, t.paths.Report(g.name))

	u.registrations = s.WithPrefix(u.keys.IDs())
	u.members, u.owners = len(u.registrations), len(s.WithPrefix(u.keys.Owners())) > 0
	u.allJVM = u.request != cutover.ActionReturn || !slices.ContainsFunc(u.registrations, func(kv registry.KV) bool {
		rec, client := keys.ParseZooKeeperMember(kv)
		return client != keys.ClientJVM || len(rec.Strategy) > 0 // only Muster's members name strategies
	})
	_, u.kafkaClients = s.Get(viewGroups, u.keys.Protocol())
	if kv, exists := s.Get(viewGroups, u.keys.Migration()); exists {
		migration, err := registry.ParseMigration(kv)
		u.migrating = err != nil || migration.Phase != registry.StorageRegistry
		u.migratedMs, _ = strconv.ParseInt(migration.Time, 10, 64)
	}
	if u.runsHere() || u.wanted {
		g.used = time.Time{}
	} else if g.used.IsZero() {
		g.used = time.Now()
	} else {
		u.idle = time.Since(g.used)
	}
	var err error
	u.path, err = oldzk.GroupPath(g.name)
	u.impossible = err != nil
	if errRecord != nil {
		return u, fmt.Errorf("%w; delete the key, so that the group is taken again", errRecord)
	}
	return u, nil
}

// current returns the session and the topics. It indexes these without the term's lock, because
// the view calls noteChanges under its own.
func (t *term) current() (ZooKeeper, *keys.Topics) {
	t.indexing.Lock()
	defer t.indexing.Unlock()
	t.mu.Lock()
	session, due := t.session, t.topicsDue
	t.topicsDue = false
	t.mu.Unlock()
	if due {
		t.topics = keys.IndexTopics(t.opts.Root, t.view.Snapshot().Under(viewTopics), t.topics)
	}
	return session, t.topics
}

// readConsumers adds the facts of the old ZooKeeper. It asks only after the group's watch has fired.
func (t *turn) readConsumers() error {
	if t.impossible {
		return nil
	}
	g := t.group
	t.mu.Lock()
	watched, outage := g.watchedOn == t.old, t.outage
	g.watchedOn = t.old
	t.mu.Unlock()
	if t.old == nil {
		if outage != nil && t.request != "" {
			return t.answer(outage.Error())
		}
		return nil
	}
	if !watched {
		unwatch := func(wake bool) {
			t.mu.Lock()
			defer t.mu.Unlock()
			if g.watchedOn == t.old {
				g.watchedOn = nil
			}
			if wake && t.groups[g.name] == g {
				t.wakeLocked(g.name)
			}
		}
		names, err := t.old.Watch(t.idsPath(), func() { unwatch(true) })
		if err != nil {
			unwatch(false)
			return err
		}
		g.blocker = slices.Contains(names, cutover.BlockerID(g.name))
		g.consumers = slices.DeleteFunc(names, func(id string) bool { return id == cutover.BlockerID(g.name) })
		slices.Sort(g.consumers)
		g.covered = nil // a consumer that has lost its session deletes the owner nodes that it had
	}
	t.known, t.consumers, t.blocker = true, len(g.consumers), g.blocker
	return nil
}

// report publishes what keeps the group from running on one side alone. failure is the error of its step.
func (t *turn) report(failure error) error {
	g := t.group
	var r cutover.Report
	if t.known && t.consumers > 0 && t.relevant() {
		r.Members, r.IDs = t.consumers, g.consumers[:min(t.consumers, cutover.MaxReported)]
	}
	var ops []registry.Op
	if failure != nil && failure != errChanged && time.Since(g.failing) >= reportAfter {
		r.Blocked = safetext.Abridge(failure.Error(), maxReason)
		if errors.Is(failure, zk.ErrNoAuth) {
			r.Blocked += "; let everybody read and write that node"
		}
		// A move that waits for an owner has a limit of its own.
		if _, waits := errors.AsType[ownedError](failure); !waits || t.consumers == 0 {
			ops = t.refuse(r.Blocked)
		}
	}
	var was cutover.Report
	_ = json.Unmarshal(t.reported.Value, &was)                                               // an unreadable one is replaced
	if t.record.State == cutover.Here && was.Since != "" && was.Since < t.record.Timestamp { // both have 13 digits
		was.Since = t.record.Timestamp // those who were left behind are strays only from then on
	}
	r.Version, r.Since = 1, cmp.Or(was.Since, strconv.FormatInt(time.Now().UnixMilli(), 10))
	value, _ := registry.Encode(r) // it holds only text and numbers
	switch empty := r.Members == 0 && r.Blocked == ""; {
	case empty && t.reported.Key != "":
		ops = append(ops, registry.Delete(t.reported.Key))
	case !empty && (string(value) != string(t.reported.Value) || t.reported.Lease != t.lease):
		ops = append(ops, registry.Put(t.paths.Report(g.name), value, t.lease))
	case len(ops) == 0:
		return nil
	}
	revision, err := t.commit(registry.Txn{Then: ops})
	if err != nil {
		return err
	}
	if t.reported.Key == "" {
		g.written = revision // or the next turn would date the report again
	}
	if r.Blocked != "" && r.Blocked != was.Blocked {
		t.log.Warn("cut-over of a group is blocked", "group", g.name, "error", r.Blocked)
	}
	if r.Members > 0 && was.Members == 0 {
		t.log.Info("group has consumers in ZooKeeper", "group", g.name, "consumers", r.Members, "members_here", t.members, "state", t.record.State)
	}
	return nil
}
