// Package follower tells how registry groups change over time.
//
// A Follower follows registry groups and reports their state and their rebalances. It drives one
// groups.Tracker for each group from a registry.View. A big group that rebalances changes faster
// than it can be evaluated, so the Follower records changes with their time when they arrive,
// and evaluates them in batches. A Roster is a daemon's Follower of all groups.
package follower

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/offload"
	"github.com/muster-io/muster/registry"
)

const (
	// pauseRatio limits evaluation to about a tenth of a processor.
	pauseRatio = 10
	// maxRest bounds the pause of a group that is slow to evaluate, which holds up no other.
	maxRest = 10 * time.Second
	// ForgetAfter is how long a Follower of all groups remembers one without members.
	ForgetAfter = time.Hour
)

// Options are the settings of a Follower.
type Options struct {
	Root     registry.Root
	Group    string               // empty follows all groups
	View     registry.ViewOptions // without Keep, which the Follower sets
	MinPause time.Duration        // between two batches
	// Tick is how often to check for partitions that have long had no owner. Zero is never.
	Tick time.Duration
	// OnEvents, if not nil, gets every change after the initial state, before the Update
	// that results from it. It gets none ahead of the Update of an earlier state, unless the group
	// is slow to evaluate. It must not block.
	OnEvents func(registry.Snapshot, []registry.Event)
	Extra    []string // further prefixes of Group to watch for OnEvents
	// OnOffsetKey, if not nil, is called when a Follower of all groups finds an offset or a reset
	// of a group, or sees it change. It must not block.
	OnOffsetKey func(group string)
	// OnKey is like OnOffsetKey for topics, and for the other keys of groups but their history and
	// protocol key. The View may not show the change yet.
	OnKey func(registry.Location)
	// Guard, if not nil, contains a panic of the evaluation, which then starts again for all
	// groups. The View goes on meanwhile.
	Guard *contain.Guard

	slowRest time.Duration // the longest rest of a slow group; zero means maxRest
}

// Update is the state of a group and what has happened since its previous Update.
type Update struct {
	At            time.Time // when the newest change arrived
	Picture       *groups.Picture
	State         groups.State
	Ownerless     int           // subscribed partitions without an owner
	OwnerlessTime time.Duration // that partitions had no owner until At, added up
	Changes       []groups.GroupChange
	Claims        int  // owner keys created
	Forgotten     bool // the group has long been empty; if it returns, it starts from zero
}

// Follower follows one group or all groups.
type Follower struct {
	o    Options
	view *registry.View

	mu      sync.Mutex
	opened  bool // initial is set
	initial batch
	pending batch
	// While a batch is being evaluated, the calls of OnEvents wait in deferred.
	evaluating bool
	deferred   []func()

	// Only Open and Run use these.
	groups  map[string]*group
	topics  []registry.KV
	workers *offload.Workers
	waiting batch // of the groups whose worker is not free yet
	intact  bool  // no panic has left groups half changed
}

type group struct {
	painter *groups.Painter
	tracker groups.Tracker
	emptied time.Time // zero while it has members
	// restores is that of the snapshot last painted. The painter compares revisions, which a restore repeats.
	restores int
}

// mayRead reports whether a change of the topics can change the group's Picture.
func (g *group) mayRead(topics map[string]bool) bool {
	p := g.tracker.Picture()
	if p == nil {
		return true
	}
	for _, m := range p.Members {
		if m.Pattern != registry.PatternStatic || len(m.Subscription) == 0 { // a filter, or whatever it owns
			return true
		}
		for topic := range m.Subscription {
			if topics[topic] {
				return true
			}
		}
	}
	return false
}

// batch is the changes that have not been evaluated yet.
type batch struct {
	snapshot registry.Snapshot
	topics   period
	names    map[string]bool // of the topics that have changed
	groups   map[string]*changes
}

type changes struct {
	period
	owners  []ownerChange
	initial bool // the group was there before the Follower
}

type ownerChange struct {
	at              time.Time
	partition       registry.Partition
	exists, created bool
}

// period runs from the first of some changes to the last. It is zero if there are none.
type period struct{ from, to time.Time }

func (p *period) include(t time.Time) {
	if p.from.IsZero() || t.Before(p.from) {
		p.from = t
	}
	if t.After(p.to) {
		p.to = t
	}
}

func (b *batch) topicChanged(name string, at time.Time) {
	if b.names == nil {
		b.names = map[string]bool{}
	}
	b.names[name] = true
	b.topics.include(at)
}

func (b *batch) changed(name string, at time.Time) *changes {
	if b.groups == nil {
		b.groups = map[string]*changes{}
	}
	if b.groups[name] == nil {
		b.groups[name] = &changes{}
	}
	b.groups[name].include(at)
	return b.groups[name]
}

// Open reads the groups, bounded by ctx, and passes their initial state to report, that of
// Options.Group even if it has no keys. Of all groups, Run reports those that are slow to
// evaluate. The caller then calls Run, and finally Close.
func Open(ctx context.Context, st registry.Store, o Options, report func(Update)) (*Follower, error) {
	o.slowRest = cmp.Or(o.slowRest, maxRest)
	f := &Follower{o: o, groups: map[string]*group{}, workers: offload.New(o.slowRest)}
	prefixes := []string{o.Root.Topics(), o.Root.Groups()}
	if o.Group == "" {
		o.View.Keep = tellOffsetKeys(o.Root, o.OnOffsetKey, keepAndTell(o.Root, o.OnKey))
	} else {
		prefixes = slices.Concat(prefixes[:1], picturePrefixes(o.Root.Group(o.Group)), o.Extra)
	}
	var err error
	if f.view, err = keys.OpenViewWithSessions(ctx, st, o.Root, prefixes, o.View, f.record); err != nil {
		return nil, err
	}
	f.record(f.view.Snapshot(), nil) // a View without keys has not called it
	f.intact = o.Guard.Do(contain.Roster, func() {
		f.evaluate(f.initial, true, report)
		if f.workers.Busy(o.Group) {
			(<-f.workers.Done())()
		}
	})
	f.initial = batch{}
	return f, nil
}

// Close stops watching the registry.
func (f *Follower) Close() {
	f.view.Close()
	f.workers.Close()
}

func picturePrefixes(g registry.GroupPaths) []string {
	return []string{g.IDs(), g.Owners(), g.Target()}
}

// keepAndTell returns the filter of the keys that a Follower of all groups needs.
func keepAndTell(root registry.Root, tell func(registry.Location)) func(key string) bool {
	prefix, sessions := root.Groups(), keys.ZooKeeperSessionPrefix(root)
	return func(key string) bool {
		if path, ok := strings.CutPrefix(key, prefix); ok { // most keys end here, unparsed
			_, path, _ = strings.Cut(path, "/")
			if path == "protocol" || strings.HasPrefix(path, "history/") || strings.HasPrefix(path, "offsets/") || strings.HasPrefix(path, "epochs/") {
				return false
			}
		} else if strings.HasPrefix(key, sessions) {
			return true
		}
		at := root.Locate(key)
		if tell != nil && at.Problem == nil {
			tell(at)
		}
		// Roster.Keys needs the first. OnKey needs the others, because an embedded etcd filters by Roster.Keep.
		return inPicture(at) || at.Kind == registry.KindStorage || at.Kind == registry.KindJoining || at.Kind == registry.KindMixed
	}
}

// tellOffsetKeys adds the calls of OnOffsetKey to a filter. The View delivers no events for the
// keys that it does not keep, so only the filter sees them.
func tellOffsetKeys(root registry.Root, tell func(group string), keep func(key string) bool) func(string) bool {
	if tell == nil {
		return keep
	}
	prefix := root.Groups()
	return func(key string) bool {
		path, inGroup := strings.CutPrefix(key, prefix)
		name, path, _ := strings.Cut(path, "/")
		if inGroup && (strings.HasPrefix(path, "offsets/") || strings.HasPrefix(path, "resets/")) {
			if group, err := registry.UnescapeName(name); err == nil {
				tell(group)
			}
		}
		return keep(key)
	}
}

// inPicture reports whether a key affects a Picture. Offsets and history, which are many
// and change all the time, do not.
func inPicture(at registry.Location) bool {
	switch at.Kind {
	case registry.KindTopic, registry.KindMember, registry.KindOwner, registry.KindTarget, registry.KindPaused:
		return at.Problem == nil
	}
	return false
}

// record adds events of the View to a batch. Its first call gives the initial state.
func (f *Follower) record(s registry.Snapshot, events []registry.Event) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now, b := time.Now(), &f.pending
	switch {
	case !f.opened:
		f.opened, b = true, &f.initial
		if f.o.Group != "" {
			b.changed(f.o.Group, now)
		}
	case len(events) == 0:
		return
	case f.o.OnEvents != nil && f.evaluating:
		events := slices.Clone(events)
		f.deferred = append(f.deferred, func() { f.o.OnEvents(s, events) })
	case f.o.OnEvents != nil:
		f.o.OnEvents(s, events)
	}
	b.snapshot = s
	for _, e := range events {
		switch at := f.o.Root.Locate(e.Key); {
		case !inPicture(at):
		case at.Kind == registry.KindTopic:
			b.topicChanged(at.Topic, now)
		case at.Kind == registry.KindOwner && b == &f.pending:
			created := !e.Deleted && (e.Previous == nil || e.Previous.CreateRevision != e.CreateRevision)
			c := b.changed(at.Group, now)
			c.owners = append(c.owners, ownerChange{now, at.Partition, !e.Deleted, created})
		default:
			b.changed(at.Group, now)
		}
	}
}

// Run passes Updates to report until ctx ends.
func (f *Follower) Run(ctx context.Context, report func(Update)) {
	f.o.Guard.Run(ctx, contain.Roster, func() {
		if !f.intact {
			f.startOver(report)
		}
		f.intact = false
		f.follow(ctx, report)
		f.intact = true
	})
}

// startOver evaluates all groups as if for the first time, including those that have gone.
func (f *Follower) startOver(report func(Update)) {
	f.take()
	defer f.endEvaluation()
	f.workers.Close()
	f.workers, f.waiting = offload.New(f.o.slowRest), batch{}
	now, b := time.Now(), batch{snapshot: f.view.Snapshot()}
	b.topics.include(now)
	for name := range f.groups {
		b.changed(name, now)
		f.groups[name] = &group{painter: groups.NewPainter(f.o.Root, name)}
	}
	for kv := range b.snapshot.All(1) {
		if at := f.o.Root.Locate(kv.Key); inPicture(at) {
			b.changed(at.Group, now)
		}
	}
	f.evaluate(b, true, report)
}

// take returns the pending batch, and begins the next. The caller then calls endEvaluation.
func (f *Follower) take() batch {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.pending
	f.pending = batch{}
	f.evaluating = true
	return b
}

// endEvaluation passes on the events that have arrived since take.
func (f *Follower) endEvaluation() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, call := range f.deferred {
		call()
	}
	f.deferred = nil
	f.evaluating = false
}

func (f *Follower) follow(ctx context.Context, report func(Update)) {
	tick := time.Tick(f.o.Tick)
	changed := f.view.Changed() // nil during a pause
	var resume <-chan time.Time
	for {
		var retry <-chan time.Time
		if changed != nil && len(f.waiting.groups) > 0 {
			retry = time.After(offload.Patience)
		}
		select {
		case <-ctx.Done():
			return
		case now := <-tick:
			f.tick(now, report)
		case finish := <-f.workers.Done():
			finish()
		case <-changed:
			changed, resume = nil, time.After(f.evaluatePending(report))
		case <-retry:
			changed, resume = nil, time.After(f.evaluatePending(report))
		case <-resume:
			changed = f.view.Changed()
		}
	}
}

func (f *Follower) tick(now time.Time, report func(Update)) {
	for name, g := range f.groups {
		if f.workers.Busy(name) {
			continue
		}
		if found := g.tracker.Tick(now); len(found) > 0 {
			report(g.complete(Update{At: now, Changes: found}))
		}
	}
}

// evaluatePending returns the pause until the next batch.
func (f *Follower) evaluatePending(report func(Update)) time.Duration {
	began, waited := time.Now(), f.workers.Waited()
	defer f.endEvaluation()
	f.evaluate(f.take(), false, report)
	f.forgetEmpty(began, report)
	took := time.Since(began) - (f.workers.Waited() - waited) // a slow group has a pause of its own
	return max(f.o.MinPause, pauseRatio*took)
}

// evaluate reports an Update for each group that the batch affects, now or when its worker is free.
func (f *Follower) evaluate(b batch, initial bool, report func(Update)) {
	if !b.topics.from.IsZero() {
		f.topics = b.snapshot.Under(0)
		for name, g := range f.groups {
			if f.workers.Busy(name) || g.mayRead(b.names) {
				b.changed(name, b.topics.from).include(b.topics.to)
			}
		}
	}
	if b.snapshot.Revision > 0 {
		f.waiting.snapshot = b.snapshot
	}
	for name, c := range b.groups {
		all := f.waiting.changed(name, c.from)
		all.include(c.to)
		all.owners, all.initial = append(all.owners, c.owners...), all.initial || initial
	}
	for name, c := range f.waiting.groups {
		if f.workers.Free(name) {
			delete(f.waiting.groups, name)
			f.evaluateGroup(name, c, report)
		}
	}
}

// evaluateGroup leaves the group to its worker, which owns it while it is busy.
func (f *Follower) evaluateGroup(name string, c *changes, report func(Update)) {
	s, topics, g := f.waiting.snapshot, f.topics, f.groups[name]
	kvs, wasEmpty := s.WithPrefix(picturePrefixes(f.o.Root.Group(name))...), g == nil && !c.initial
	if wasEmpty && len(kvs) == 0 {
		return
	}
	if g == nil {
		g = &group{painter: groups.NewPainter(f.o.Root, name)}
		f.groups[name] = g
	}
	if g.restores != s.Restores {
		g.painter, g.restores = groups.NewPainter(f.o.Root, name), s.Restores
	}
	kvs = append(kvs, keys.ZooKeeperSessionsOf(s, f.o.Root, name)...)
	var u Update
	f.workers.Run(name, func() {
		if wasEmpty { // so that its first rebalance has a known cause
			empty, _ := g.painter.Paint(s.Revision, nil, topics)
			g.tracker.Step(c.from, c.from, empty)
		}
		p, _ := g.painter.Paint(s.Revision, kvs, topics) // the doctor reports unreadable keys
		u = g.advance(c, p)
	}, func() { report(u) })
}

// advance gives the tracker the changes and the Picture that they led to.
func (g *group) advance(c *changes, p *groups.Picture) Update {
	u := Update{At: c.to}
	for _, o := range c.owners {
		g.tracker.Owner(o.at, o.partition, o.exists)
		if o.created {
			u.Claims++
		}
	}
	u.Changes = g.tracker.Step(c.from, c.to, p)
	g.emptied = cmp.Or(g.emptied, c.to)
	if len(p.Members) > 0 {
		g.emptied = time.Time{}
	}
	return g.complete(u)
}

// complete adds the state of the group to u.
func (g *group) complete(u Update) Update {
	u.Picture, u.State = g.tracker.Picture(), g.tracker.State()
	u.Ownerless, u.OwnerlessTime = g.tracker.Ownerless(u.At)
	return u
}

func (f *Follower) forgetEmpty(now time.Time, report func(Update)) {
	for name, g := range f.groups {
		if name != f.o.Group && !f.workers.Busy(name) && !g.emptied.IsZero() && now.Sub(g.emptied) > ForgetAfter {
			delete(f.groups, name)
			report(g.complete(Update{At: now, Forgotten: true}))
		}
	}
}
