package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/registration"
	"github.com/muster-io/muster/registry"
)

// The prefixes of a View, in order.
const (
	ViewIDs     = iota // the group's registrations
	ViewBrokers        // the live brokers
	ViewTopics         // the records of the topics that are needed; see [View]
	ViewTarget         // the group's target record, and its pauses and drains

	// Only the View of a consumer, and a shared one, have these.
	ViewMigration // the group's migration record
	ViewResets    // its requests for resets
	ViewLostLogs  // its marks of lost logs
)

// A View follows the keys that a group's members need: registrations, brokers, their topics and
// the target record. A member opens its own View unless Config.View is set. Members of one group
// in the same process can share a View, so that the process watches and parses the keys only
// once.
//
// If all its members have a [NarrowWork], a View has only the topics that they subscribe to. It
// adds those of every other member that supports sticky or roundrobin, because these strategies
// divide all topics together.
type View struct {
	view  *registry.View
	root  registry.Root
	group registry.GroupPaths

	flushLog func()

	mu     sync.Mutex
	seats  map[*seat]struct{}
	reader *rebalance.Reader
	last   rebalance.Snapshot // the latest snapshot
	bad    []error            // the records in it that could not be parsed
	// restores is Snapshot.Restores of the keys that reader has seen. A restore invalidates
	// the reader, which caches by revision.
	restores int

	// parsed is the record of the pauses and drains that was written at parsedAt.
	parsed   placement.Record
	parsedAt int64

	notices notices

	denial   atomic.Pointer[error] // set while the registry refuses the view
	troubled atomic.Bool           // set while the registry is silent or refuses the view
	// storeClosed is set for good when the view has ended with its store.
	storeClosed atomic.Bool
}

// seat connects one membership to a View. Its channels hold a token after a change or
// trouble, until the membership receives it.
type seat struct {
	*View
	id      string
	changed chan struct{}
	trouble chan struct{}
}

// OpenView opens a View of the group, which the caller must close. ctx bounds only the first
// list of the keys. o.Listener, o.Narrow and o.Neighbours are ignored, and a nil o.Logger means the same as in [Config].
func OpenView(ctx context.Context, st registry.Store, root registry.Root, group string, o registry.ViewOptions) (*View, error) {
	if err := root.Check(ctx, st, o.Logger); err != nil {
		return nil, err
	}
	return openView(ctx, st, root, group, o, registry.Selection{}, true)
}

// everyTopic is the name of the filter that selects all topics.
const everyTopic = "all"

// openView is OpenView for a member that is yet to register for the given topics, and that may be a consumer.
func openView(ctx context.Context, st registry.Store, root registry.Root, group string, o registry.ViewOptions, topics registry.Selection, consumes bool) (*View, error) {
	v := &View{root: root, group: root.Group(group), seats: map[*seat]struct{}{}}
	o.Logger, v.flushLog = logqueue.OrDefault(o.Logger)
	v.reader = rebalance.NewReader(root, v.group, "")
	o.Listener = func(e registry.ViewEvent) {
		if e.Kind == registry.ViewTrouble && errors.Is(e.Err, registry.ErrPermission) {
			v.denial.Store(&e.Err)
		} else {
			v.denial.Store(nil)
		}
		v.storeClosed.Store(errors.Is(e.Err, registry.ErrStoreClosed))
		v.troubled.Store(e.Kind == registry.ViewTrouble)
		if e.Kind == registry.ViewTrouble {
			v.tell(func(s *seat) chan struct{} { return s.trouble })
		}
	}
	o.Narrow = &registry.Narrowing{Prefix: ViewTopics, Always: topics, Needs: func(kv registry.KV) registry.Selection {
		if !strings.HasPrefix(kv.Key, v.group.IDs()) {
			return registry.Selection{}
		}
		rec, _ := registry.ParseConsumer(kv) // the reader reports a bad record
		if !rebalance.AnySpansTopics(rec.Strategy) {
			return registry.Selection{} // the group divides each topic by itself, so only its subscribers need it
		}
		return topicsOf(root, rec)
	}}
	if topics.Filters[everyTopic] != nil {
		o.Narrow = nil // one list is cheaper
	}
	prefixes := []string{ViewIDs: v.group.IDs(), ViewBrokers: root.Brokers(), ViewTopics: root.Topics(), ViewTarget: v.group.Target()}
	o.Neighbours = nil
	if consumes {
		prefixes = append(prefixes, v.group.Migration(), v.group.Resets(), v.group.LostLogs())
		// The offsets and owners, which change all the time, lie before the resets, and each join writes behind them.
		o.Neighbours = []int{ViewIDs, ViewLostLogs, ViewMigration}
	}
	var err error
	v.view, err = registry.OpenView(ctx, st, prefixes, o, func(registry.Snapshot, []registry.Event) {
		v.tell(func(s *seat) chan struct{} { return s.changed })
	})
	if err != nil {
		return nil, fmt.Errorf("view of group %s: %w", group, err)
	}
	return v, nil
}

// takeSeat watches the group, the brokers and the topics (steps 1 to 3 of the registration in
// package rebalance), and returns the group's registrations. Topics are watched even without a filter,
// because they grow, appear and disappear. The watches start before the member registers, so that
// it sees what its registration causes.
func (m *Membership) takeSeat(ctx context.Context) ([]registry.KV, error) {
	began := m.store.Now()
	view, err := m.findView(ctx)
	listed := m.store.Now() - began
	if err != nil {
		return nil, err
	}
	s := view.sit(m.cfg.ID)
	if err := m.admissible(s); err != nil {
		m.leaveSeat(s)
		return nil, err
	}
	view.notices.learnCluster(m.probedCluster)
	watcher := view.watcher(ctx, m)
	seated := m.post(func() {
		m.seat, m.deathwatch = s, watcher
		m.takeSnapshot()
	})
	if !seated {
		m.leaveSeat(s)
	}
	s.await(ctx, listed)
	return s.view.Snapshot().Under(ViewIDs), nil
}

// findView opens the member's own view, or adds the member's topics to the shared one.
func (m *Membership) findView(ctx context.Context) (*View, error) {
	limited, cancel := context.WithTimeout(ctx, m.patience())
	defer cancel()
	if err := m.cfg.Root.Check(limited, m.store, m.log); err != nil {
		return nil, err
	}
	topics := topicsOf(m.cfg.Root, m.cfg.Subscription.record())
	if _, narrow := m.work.(NarrowWork); !narrow {
		topics = registry.Selection{Filters: map[string]func(string) bool{everyTopic: func(string) bool { return true }}}
	}
	if shared := m.cfg.View; shared != nil {
		return shared, shared.view.Include(ctx, topics)
	}
	_, consumes := m.work.(ReadingWork)
	return openView(ctx, m.store, m.cfg.Root, m.cfg.Group, registry.ViewOptions{Stall: m.cfg.SessionTimeout, Quiet: true, Logger: m.log}, topics, consumes)
}

func (m *Membership) leaveSeat(s *seat) {
	s.rise()
	if m.cfg.View == nil {
		s.Close()
	}
}

// admissible returns an error if the group could not be divided with this member in it. The
// check comes before the registration, so that the other members release nothing in vain.
func (m *Membership) admissible(s *seat) error {
	if !rebalance.AnyMayRefuse(m.cfg.Strategies) {
		return nil // the group will use another strategy, and those can divide any group
	}
	value, err := registry.Encode(m.record(registration.Request{Drained: m.drainIn(s.View, s.view.Snapshot()) != nil}, ""))
	if err != nil {
		return err
	}
	if _, err := rebalance.Assign(s.with(value)); err != nil {
		return fmt.Errorf("not joining group %s, which could not be assigned with member %s in it: %w", m.cfg.Group, m.cfg.ID, err)
	}
	return nil
}

// reload makes the view check whether the registry was restored, and returns the group's registrations.
func (m *Membership) reload(ctx context.Context) []registry.KV {
	if err := m.seat.view.Reload(ctx); err != nil {
		m.log.Debug("view is not reloaded yet", "error", err)
	}
	m.post(func() {
		select {
		case <-m.seat.changed:
			m.takeSnapshot()
		default:
		}
	})
	return m.seat.view.Snapshot().Under(ViewIDs)
}

// drainIn returns the operator's drain of this member in keys of v, or nil. Any goroutine may call it.
func (m *Membership) drainIn(v *View, keys registry.Snapshot) *placement.Drain {
	host := placement.HostOf(m.cfg.ID, registry.ConsumerRecord{Host: m.host})
	return v.orders(keys).DrainOf(m.cfg.ID, host)
}

// topicsOf returns the records of the topics that a registration subscribes to.
func topicsOf(root registry.Root, rec registry.ConsumerRecord) registry.Selection {
	s := registry.Selection{Keys: map[string]bool{}, Filters: map[string]func(string) bool{}}
	for text := range rec.Subscription {
		if rec.Pattern == registry.PatternWhiteList || rec.Pattern == registry.PatternBlackList {
			s.Filters[rec.Pattern+" "+text] = selectorOf(root, rec.Pattern, text)
		} else {
			s.Keys[root.Topic(text)] = true
		}
	}
	return s
}

// selectorOf returns a function that accepts at least the records of the topics that a filter
// selects. It compiles the filter on first use, because most members repeat a known one.
func selectorOf(root registry.Root, pattern, text string) func(key string) bool {
	parse := sync.OnceValues(func() (*rebalance.Filter, error) { return rebalance.ParseFilter(pattern, text, false) })
	return func(key string) bool {
		filter, err := parse()
		topic := strings.TrimPrefix(key, root.Topics()) // a valid name is not escaped
		if err != nil || strings.Contains(topic, "/") {
			return false
		}
		if filter.Backtracks() {
			return true // a match may time out, which only the reader can deal with
		}
		allowed, _ := filter.Allows(topic)
		return allowed
	}
}

// Close closes the View. All members that use it must have stopped.
func (v *View) Close() {
	v.view.Close()
	v.notices.close()
	v.flushLog()
}

func (v *View) tell(channel func(*seat) chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for s := range v.seats {
		pause.Signal(channel(s))
	}
}

func (v *View) sit(id string) *seat {
	s := &seat{View: v, id: id, changed: make(chan struct{}, 1), trouble: make(chan struct{}, 1)}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.seats[s] = struct{}{}
	if v.storeClosed.Load() { // the view will not say so again
		pause.Signal(s.trouble)
	}
	return s
}

// watchPatience bounds how long a member waits for its view before it registers. By then etcd
// has brought a new watch up to date, even if it has not reported that. The view creates its four or five
// watches in turn, so the member adds the time of its list for each, up to maxWatchPatience in all.
const watchPatience, maxWatchPatience = 110 * time.Millisecond, 750 * time.Millisecond

// await waits until the view sees new writes without delay. The other members release
// partitions as soon as a member registers. If its view lagged, those partitions would have
// no owner for that time. Nobody releases anything for a successor. The first member waits too: if a
// whole group is starting, it would claim all partitions just before the others register.
func (s *seat) await(ctx context.Context, listed time.Duration) {
	if _, succeeds := s.view.Snapshot().Get(ViewIDs, s.group.ID(s.id)); succeeds {
		return
	}
	select {
	case <-s.view.Watching():
		return
	default:
	}
	patience := time.NewTimer(min(watchPatience+4*listed, maxWatchPatience))
	defer patience.Stop()
	select {
	case <-s.view.Watching():
	case <-patience.C:
	case <-ctx.Done():
	}
}

func (s *seat) rise() {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.seats, s)
}

// read returns the newest snapshot, both as keys and parsed for this member, and the errors
// of bad records.
func (s *seat) read() (registry.Snapshot, rebalance.Snapshot, []error) {
	keys := s.view.Snapshot()
	s.mu.Lock()
	defer s.mu.Unlock()
	if keys.Restores != s.restores {
		s.restores, s.reader, s.last = keys.Restores, rebalance.NewReader(s.root, s.group, ""), rebalance.Snapshot{}
		s.parsed, s.parsedAt = placement.Record{}, 0
	}
	if keys.Revision != s.last.Revision {
		s.last, s.bad = read(s.reader, s.group, keys, keys.Under(ViewIDs))
	}
	mine := s.last
	kv, _ := keys.Get(ViewIDs, s.group.ID(s.id))
	mine.Registered = kv.ModRevision
	return keys, mine, s.bad
}

func read(r *rebalance.Reader, group registry.GroupPaths, keys registry.Snapshot, ids []registry.KV) (rebalance.Snapshot, []error) {
	s, bad := r.Read(keys.Revision, ids, keys.Under(ViewTopics), targetKey(keys, group.Target()))
	if err := r.ReadPauses(&s, targetKey(keys, group.Paused())); err != nil {
		bad = append(bad, err)
	}
	return s, bad
}

// targetKey returns a key of the prefix ViewTarget, or nil if it does not exist.
func targetKey(keys registry.Snapshot, key string) *registry.KV {
	if kv, ok := keys.Get(ViewTarget, key); ok {
		return &kv
	}
	return nil
}

// orders returns the group's pauses and drains in keys.
func (v *View) orders(keys registry.Snapshot) placement.Record {
	kv := targetKey(keys, v.group.Paused())
	if kv == nil {
		return placement.Record{}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if kv.ModRevision != v.parsedAt {
		v.parsed, _ = placement.Parse(kv) // the reader reports a bad record
		v.parsedAt = kv.ModRevision
	}
	return v.parsed
}

// with returns the snapshot that there would be if the member were registered.
func (s *seat) with(registration []byte) rebalance.Snapshot {
	keys := s.view.Snapshot()
	mine := registry.KV{Key: s.group.ID(s.id), Value: registration, CreateRevision: keys.Revision, ModRevision: keys.Revision, Lease: -1}
	ids := []registry.KV{mine}
	for kv := range keys.All(ViewIDs) {
		if kv.Key != mine.Key {
			ids = append(ids, kv)
		}
	}
	slices.SortFunc(ids, func(a, b registry.KV) int { return strings.Compare(a.Key, b.Key) })
	snapshot, _ := read(rebalance.NewReader(s.root, s.group, s.id), s.group, keys, ids)
	return snapshot
}
