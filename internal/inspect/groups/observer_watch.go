package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/offload"
	"github.com/muster-io/muster/registry"
)

const (
	// registryLimit bounds a call to the registry, so that subscribers soon learn of an outage.
	registryLimit = 3 * time.Second
	// groupLimit bounds the read of one group, which may be large and holds up no other.
	groupLimit = 30 * time.Second
	// listLimit bounds a list of all keys.
	listLimit = 2 * time.Minute
	// readSlice is how long the watcher reads groups before it publishes what it has.
	readSlice = 250 * time.Millisecond
	// For subscribers, the watcher then pauses readRatio times as long, within these bounds.
	readRatio    = 10
	minReadPause = 50 * time.Millisecond
	maxReadPause = time.Second
	// maxSlowRest bounds the pause after the read of a slow group. It leaves time for the next read
	// before the Observer counts as behind.
	maxSlowRest = maxUnread / 2

	namesPage = 5000
)

// watcher is the driver of an Observer. It reads what its state asks for.
type watcher struct {
	out          *Observer
	log          *slog.Logger
	failures     *retrylog.Tracker
	store        registry.Store
	filtered     registry.Store
	root         registry.Root
	allOrNothing bool
	state        *observerState
	poller       poller
	muted        sync.Map // keys are the escaped names of the groups whose offsets the watch omits

	workers *offload.Workers // of one run
	inbox   *inbox           // likewise
	readErr error            // of a group, not reported yet

	// The View sets these when keys of the cluster, of the cut-over or of the clients have changed.
	clusterChanged, estateChanged atomic.Bool
	clientsChanged                atomic.Bool
	estateAt                      time.Time // when the cut-over's keys were last parsed
	clusterDue                    time.Time // when those of the cluster may be parsed again

	heard      time.Time // from the registry
	asked      time.Time // when the registry was first asked in vain; it is outdated unless it is after heard
	readAt     time.Time // when it last finished reading groups
	readTook   time.Duration
	publishDue time.Time // when it may plan and publish again
}

func newWatcher(o *Observer, opts ObserverOptions) *watcher {
	w := &watcher{out: o, store: opts.Store, filtered: opts.Store, root: opts.Root, allOrNothing: opts.AllOrNothing,
		poller: poller{store: opts.Store, root: opts.Root, connect: o.connect, dialer: opts.daemonDialer()}}
	w.state = newObserverState(func(group string, muted bool) {
		name := strings.TrimSuffix(strings.TrimPrefix(w.root.Group(group).Prefix(), w.root.Groups()), "/")
		w.muted.Delete(name)
		if muted {
			w.muted.Store(name, nil)
		}
	})
	w.state.ignore, w.state.recordsDeaths = opts.Ignore, opts.RecordDeaths
	w.log = cmp.Or(opts.Logger, slog.New(slog.DiscardHandler))
	w.failures = cmp.Or(opts.Failures, retrylog.NewTracker(w.log))
	if opts.Filter != nil {
		w.filtered = opts.Filter(w.keeper())
	}
	return w
}

// keeper returns the filter of the keys that matter. An offset does only while its group is
// not known to have keys, because it may be the only one.
func (w *watcher) keeper() func(key string) bool {
	prefix, estate := w.root.Groups(), cutover.In(w.root)
	return func(key string) bool {
		path, ok := strings.CutPrefix(key, prefix)
		if !ok {
			ofCutover := strings.HasPrefix(key, estate.Prefix()) && !estate.IsDetail(key)
			return ofCutover || strings.HasPrefix(key, estate.Clients()) || daemons.Needs(w.root, key)
		}
		if name, rest, _ := strings.Cut(path, "/"); strings.HasPrefix(rest, "offsets/") {
			_, muted := w.muted.Load(name)
			return !muted
		}
		return true
	}
}

// run observes until ctx ends or the watch fails.
func (w *watcher) run(ctx context.Context) error {
	var work contain.Group
	defer work.Wait()
	w.workers = offload.New(maxSlowRest)
	defer w.workers.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	keep := w.keeper()
	limited, cancelList := context.WithTimeout(ctx, listLimit)
	defer cancelList()
	prefixes := append(daemons.Prefixes(w.root), cutover.In(w.root).Prefix(), cutover.In(w.root).Clients())
	view, err := registry.OpenView(limited, w.filtered, prefixes, registry.ViewOptions{Keep: keep}, w.noteView)
	if errors.Is(err, registry.ErrPermission) {
		view, err = registry.OpenView(limited, w.filtered, daemons.Prefixes(w.root), registry.ViewOptions{Keep: keep}, w.noteView)
	}
	if err != nil {
		return err
	}
	defer view.Close()
	names, revision, err := w.listNames(ctx)
	if err != nil {
		return err
	}
	w.readCluster(view.Snapshot())
	w.state.restart(names)
	w.readEstate(view.Snapshot())
	w.readDrops(view.Snapshot())
	events := w.filtered.Watch(ctx, w.root.Groups(), revision+1, registry.WatchHints{Stream: registry.RandomStream()})
	in, ended := &inbox{filled: make(chan struct{}, 1)}, make(chan error, 1)
	w.inbox = in
	var filling contain.Group
	defer filling.Wait()
	defer cancel()
	filling.Go(func() {
		defer close(ended) // a panic continues in Wait
		ended <- in.fill(ctx, w.root, events, keep)
	})
	polled := make(chan *poll, 1)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		filled := in.filled
		if len(w.state.changed) > 0 { // the timer is set for the next read
			filled = nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case err := <-ended:
			return err
		case <-filled:
		case <-view.Changed():
		case p := <-polled:
			work.Wait() // resumes its panic
			w.state.apply(time.Now(), p)
		case finish := <-w.workers.Done():
			finish()
			w.readAt = time.Time{} // others may have waited for its worker
		case <-w.out.wake:
		case <-timer.C:
		}
		w.logLosses()
		w.takeInbox()
		if !time.Now().Before(w.clusterDue) && w.clusterChanged.Swap(false) {
			w.readCluster(view.Snapshot())
		}
		if time.Since(w.estateAt) >= heartbeat && w.estateChanged.Swap(false) { // thousands of groups may be moving
			w.readEstate(view.Snapshot())
		}
		if w.clientsChanged.Swap(false) {
			w.readDrops(view.Snapshot())
		}
		if w.allOrNothing && len(w.state.omitted) > 0 {
			return errTooMany
		}
		w.state.setOutage(time.Now(), w.out.outage())
		w.state.dateChanges(time.Now())
		wanted := w.out.wanted()
		err := w.read(ctx, len(wanted) > 0)
		began := time.Now()
		if err == nil && began.Before(w.publishDue) { // what follows visits all groups, and slow ones finish one by one
			timer.Reset(time.Until(w.publishDue))
			continue
		}
		p, next := w.state.plan(began, wanted)
		if p != nil {
			work.Go(func() { w.poll(ctx, p, polled) })
		}
		if err != nil {
			w.fail(err)
		} else {
			w.out.publish(w.state.observation(time.Now(), w.heard))
		}
		w.publishDue = time.Now().Add(min(readRatio*time.Since(began), readSlice))
		if due := w.nextRead(len(wanted) > 0); len(w.state.changed) > 0 && due.Before(next) {
			next = due
		}
		if w.clusterChanged.Load() && w.clusterDue.Before(next) {
			next = w.clusterDue
		}
		timer.Reset(time.Until(next))
	}
}

// poll answers p, and then sends it, even after a panic.
func (w *watcher) poll(ctx context.Context, p *poll, to chan<- *poll) {
	defer func() { to <- p }()
	if p.all && p.crowded { // deletions of groups that are not followed go unnoticed
		p.names, _, _ = w.listNames(ctx)
	}
	w.recordDeaths(ctx, p)
	w.poller.run(ctx, p)
}

// logLosses leaves a trace that outlasts the Observer's memory.
func (w *watcher) logLosses() {
	for _, l := range w.state.newLosses {
		w.log.Warn("a group may have lost records", "group", l.Group, "reason", l.Text())
	}
	w.state.newLosses = nil
}

// noteCall keeps the time of the first call since the registry's last answer, from which an outage counts.
func (w *watcher) noteCall(at time.Time) {
	if !w.asked.After(w.heard) {
		w.asked = at
	}
}

func (w *watcher) fail(err error) {
	if !w.heard.IsZero() {
		w.noteCall(time.Now()) // a watch or the read of a group can fail before the next check
	}
	latest := *w.out.Latest()
	latest.Err, latest.behind = err, w.state.backlog(time.Now())
	if w.asked.After(w.heard) {
		latest.unanswered = w.asked
	}
	w.state.interrupt()
	w.out.publish(&latest)
}

func (w *watcher) takeInbox() {
	groups, late := w.inbox.take()
	w.state.lateEvent = late
	for name, hasMembers := range groups {
		w.state.touch(name, hasMembers)
	}
}

func showsMembers(at registry.Location) bool {
	return at.Kind == registry.KindMember || at.Kind == registry.KindProtocol
}

// listNames returns the groups in the registry, and whether each has members. It may lack
// followed groups that have only offsets.
func (w *watcher) listNames(ctx context.Context) (names map[string]bool, revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, listLimit)
	defer cancel()
	names = map[string]bool{}
	for req := (registry.RangeRequest{Key: w.root.Groups(), Prefix: true, KeysOnly: true, Limit: namesPage}); ; {
		res, err := w.filtered.Range(ctx, req)
		if err != nil {
			return nil, 0, fmt.Errorf("list the groups: %w", err)
		}
		if req.Revision == 0 {
			req.Revision = res.Revision
		}
		for _, kv := range res.KVs {
			if at := w.root.Locate(kv.Key); at.Group != "" {
				names[at.Group] = names[at.Group] || showsMembers(at)
			}
			req.After = kv.Key
		}
		if w.allOrNothing && len(names) > MaxObserved {
			return nil, 0, errTooMany
		}
		if !res.More {
			return names, req.Revision, nil
		}
	}
}

// readCluster visits all topics, so it rests in proportion while thousands are being created.
func (w *watcher) readCluster(s registry.Snapshot) {
	began := time.Now()
	defer func() { w.clusterDue = time.Now().Add(min(readRatio*time.Since(began), maxReadPause)) }()
	m := daemons.Parse(w.root, slices.Concat(s.Under(0), s.Under(1), s.Under(2)), w.state.topics)
	w.state.setCluster(m)
	w.out.setDaemons(m)
}

func (w *watcher) noteView(_ registry.Snapshot, events []registry.Event) {
	paths := cutover.In(w.root)
	if len(events) == 0 { // the registry has been restored
		w.clusterChanged.Store(true)
		w.clientsChanged.Store(true)
	}
	for _, e := range events {
		switch {
		case strings.HasPrefix(e.Key, paths.Prefix()):
			w.estateChanged.Store(true)
		case strings.HasPrefix(e.Key, paths.Clients()):
			w.clientsChanged.Store(true)
		default:
			w.clusterChanged.Store(true)
		}
	}
}

func (w *watcher) readDrops(s registry.Snapshot) {
	paths := cutover.In(w.root)
	w.out.setDroppedClients(slices.DeleteFunc(paths.ParseClients(s.WithPrefix(paths.Clients())), func(c cutover.Client) bool { return len(c.Drops) == 0 }))
}

func (w *watcher) readEstate(s registry.Snapshot) {
	paths := cutover.In(w.root)
	estate := paths.Parse(s.WithPrefix(paths.Prefix()))
	w.estateAt = time.Now()
	w.state.setEstate(w.estateAt, estate)
	w.out.setZooKeeperOutage(estate.Standstill())
}

// read reads the groups that have changed, if it is time to. For subscribers it also makes
// sure that the registry still answers.
func (w *watcher) read(ctx context.Context, subscribed bool) error {
	began, patience := time.Now(), idlePoll
	if subscribed {
		patience = heartbeat / 2
	}
	if len(w.state.changed) > 0 && !began.Before(w.nextRead(subscribed)) && w.readChanged(ctx, began) {
		w.readAt, w.readTook = time.Now(), time.Since(began)
	}
	if err := w.readErr; err != nil {
		w.readErr, w.readAt = nil, time.Now()
		return err
	}
	if began.Sub(w.heard) >= patience {
		w.noteCall(began)
		ctx, cancel := context.WithTimeout(ctx, registryLimit)
		defer cancel()
		_, revision, err := registry.GetKey(ctx, w.store, w.root.ClusterID())
		if err != nil {
			return fmt.Errorf("read the registry: %w", err)
		}
		w.inbox.mark(revision)
		w.heard = began
	}
	return nil
}

func (w *watcher) nextRead(subscribed bool) time.Time {
	if !subscribed {
		return w.readAt.Add(maxReadPause)
	}
	return w.readAt.Add(min(max(readRatio*w.readTook, minReadPause), maxReadPause))
}

// readChanged reads the changed groups that need not wait for a worker, and reports whether it
// has come to all of them.
func (w *watcher) readChanged(ctx context.Context, began time.Time) bool {
	for name, g := range w.state.changed {
		if w.readErr != nil || time.Since(began) > readSlice {
			return false
		}
		if w.workers.Free(name) && w.state.admit(g) {
			w.readGroup(ctx, g)
		}
	}
	return true
}

func (w *watcher) readGroup(ctx context.Context, g *observed) {
	w.state.beginRead(g)
	began, topics, answer := time.Now(), w.state.topics, g.answer
	painter := newPlainPainter(w.root, g.name)
	painter.topics = &g.selection
	in := w.inbox
	var l *Layout
	var kvs []registry.KV
	var err error
	w.workers.Run(g.name, func() {
		ctx, cancel := context.WithTimeout(ctx, groupLimit)
		defer cancel()
		var revision int64
		if kvs, revision, err = readKeys(ctx, w.store, w.root, g.name); err == nil {
			in.mark(revision)
			l, _ = painter.read(revision, kvs, topics, answer) // the doctor reports unreadable records
		}
	}, func() {
		if err != nil {
			w.readErr = fmt.Errorf("read group %s: %w", g.name, err)
		} else if began.After(w.heard) {
			w.heard = began
		}
		w.state.endRead(time.Now(), g, l, len(kvs) > 0)
	})
}
