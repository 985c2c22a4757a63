package registry

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/internal/watchstream"
)

// ViewOptions are the settings of a View.
type ViewOptions struct {
	// Stall is how long the store may be silent before the View reports trouble. The View asks
	// for a progress report every quarter of that time, and lists its prefixes again after half
	// of it in silence. If you call [Session.Check] on trouble, set Stall to half of the
	// session's time to live. Zero means 3 s.
	Stall time.Duration
	// Listener, if not nil, receives the View's events on the View's goroutine. It must not
	// block or call Close.
	Listener func(ViewEvent)
	// Keep, if not nil, selects the keys to keep. The store still sends the others, but the
	// View drops them. Keep must always give the same answer for a key.
	Keep   func(key string) bool
	Logger *slog.Logger // nil discards
}

// ViewEventKind is the kind of a [ViewEvent].
type ViewEventKind int

const (
	// ViewTrouble reports that the store has been silent for ViewOptions.Stall, so the View
	// may be out of date. It is sent once, and ViewRecovered follows when the trouble ends. A
	// session on the same store is probably affected too; see [Session.Check].
	ViewTrouble ViewEventKind = iota
	// ViewRecovered reports that the View is up to date again.
	ViewRecovered
	// ViewRelisted reports that a watch ended or was silent. The View has listed its prefixes
	// again and delivered the difference.
	ViewRelisted
)

// A ViewEvent reports the health of a [View] to ViewOptions.Listener.
type ViewEvent struct {
	Kind     ViewEventKind
	Revision int64         // the View's revision
	Silent   time.Duration // how long the store has been, or was, silent
	Err      error         // the latest failure, or why the prefixes were listed again
}

func (e ViewEvent) String() string {
	switch e.Kind {
	case ViewTrouble:
		return fmt.Sprintf("view is stale: the registry has been silent for %.1f s: %v", e.Silent.Seconds(), e.Err)
	case ViewRecovered:
		return fmt.Sprintf("view has recovered at revision %d after %.1f s", e.Revision, e.Silent.Seconds())
	}
	return fmt.Sprintf("view was listed again at revision %d: %v", e.Revision, e.Err)
}

// A View keeps a live copy of the keys under some prefixes. It lists them at one revision and
// watches from the next. If a watch ends, for example after a compaction, the View lists
// again and delivers the difference. Create one with [OpenView].
type View struct {
	store    Store
	prefixes []string
	o        ViewOptions
	cancel   context.CancelFunc
	stopped  chan struct{}
	changed  chan struct{} // signaled after a change; holds the signal until someone receives it
	trouble  chan struct{} // signaled while the store has been silent for o.Stall
	heard    atomic.Int64  // when every watch had last received a response
	watching chan struct{} // closed when every watch has caught up
	troubled bool          // between ViewTrouble and ViewRecovered; owned by run

	reloads chan chan struct{} // from Reload; each is closed once the prefixes are listed again
	waiting []chan struct{}    // received from reloads; owned by run

	mu       sync.Mutex
	machine  viewMachine
	onChange func(Snapshot, []Event)
}

// OpenView lists the prefixes and then follows them until the caller calls [View.Close]. ctx
// bounds only the first list.
//
// onChange, if not nil, receives every change in order. OpenView calls it with the existing
// keys before it returns; later calls come from the View's goroutine. onChange must not block
// or call the View. After a gap in a watch it receives the difference, in which a key that
// was deleted and recreated is a single event whose Previous has another create revision.
// When Snapshot.Restores rises, onChange is called even if there is no difference.
func OpenView(ctx context.Context, st Store, prefixes []string, o ViewOptions, onChange func(Snapshot, []Event)) (*View, error) {
	if o.Stall == 0 {
		o.Stall = DefaultTTL / 2
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	v := &View{store: st, prefixes: prefixes, o: o, onChange: onChange, reloads: make(chan chan struct{}),
		stopped: make(chan struct{}), changed: make(chan struct{}, 1), trouble: make(chan struct{}, 1), watching: make(chan struct{})}
	if err := v.list(ctx, 0); err != nil {
		return nil, err
	}
	run, cancel := context.WithCancel(watchstream.Choose(context.Background()))
	v.cancel = cancel
	go v.run(run)
	return v, nil
}

// Snapshot returns the newest consistent state.
func (v *View) Snapshot() Snapshot {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.machine.snapshot()
}

// Revision returns the revision that Snapshot would have.
func (v *View) Revision() int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.machine.revision
}

// Heard returns how long ago the quietest of the View's watches received a change or a
// progress report. In a healthy View it stays below about a quarter of ViewOptions.Stall.
func (v *View) Heard() time.Duration { return v.store.Now() - time.Duration(v.heard.Load()) }

// Watching returns a channel that is closed when all watches of the View have caught up for
// the first time. etcd brings new watches up to date every 100 ms. Until then a write can
// take that long to appear in the View; afterwards it appears at once.
func (v *View) Watching() <-chan struct{} { return v.watching }

// Changed returns a channel that receives after one or more changes. Call Snapshot to see
// them.
func (v *View) Changed() <-chan struct{} { return v.changed }

// Trouble returns a channel that receives repeatedly while the store has been silent for
// ViewOptions.Stall, which means that the View may be out of date. To get one event at the
// start and one at the end, use ViewOptions.Listener.
func (v *View) Trouble() <-chan struct{} { return v.trouble }

// Reload lists the prefixes again, and returns when the View shows that list. Call it after
// the loss of a session: the store may have been restored from a backup, and a watch would
// then go on without an error.
func (v *View) Reload(ctx context.Context) error {
	done := make(chan struct{})
	for ask := v.reloads; ; ask = nil {
		select {
		case ask <- done:
		case <-done:
			return nil
		case <-v.stopped:
			return errors.New("list again: the view is closed")
		case <-ctx.Done():
			return fmt.Errorf("list again: %w", context.Cause(ctx))
		}
	}
}

// gatherReloads moves all waiting calls of Reload to v.waiting, so that one listing of the
// prefixes serves them all.
func (v *View) gatherReloads() {
	for {
		select {
		case done := <-v.reloads:
			v.waiting = append(v.waiting, done)
		default:
			return
		}
	}
}

// Close ends the View and waits for its goroutines.
func (v *View) Close() {
	v.cancel()
	<-v.stopped
}

// list loads all prefixes at one revision. ctx bounds the whole list, and limit, unless it is
// 0, bounds each call of the store. A large list may thus take long, provided that the store
// keeps answering.
func (v *View) list(ctx context.Context, limit time.Duration) error {
	var revision int64
	lists := make([][]KV, len(v.prefixes))
	for i, prefix := range v.prefixes {
		kvs, at, err := listPages(ctx, v.store, prefix, revision, limit, v.o.Keep)
		if err != nil {
			return fmt.Errorf("list %s: %w", prefix, err)
		}
		lists[i], revision = kvs, at
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	restores := v.machine.restores
	if events := v.machine.load(revision, lists); len(events) > 0 || v.machine.restores != restores {
		v.publish(events)
	}
	v.heard.Store(int64(v.store.Now()))
	return nil
}

// publish passes the events to onChange and signals v.changed. The caller holds v.mu.
func (v *View) publish(events []Event) {
	if v.onChange != nil {
		v.onChange(v.machine.snapshot(), events)
	}
	pause.Signal(v.changed)
}

const (
	minRelistPause = 20 * time.Millisecond
	maxRelistPause = 2 * time.Second
	// progressRetry is the pause before an unanswered request for progress is repeated. The
	// store ignores such requests until a new watch has caught up, which in etcd can take 100
	// ms.
	progressRetry = 50 * time.Millisecond
	// The first request for progress is repeated sooner, because its answer shows that all
	// watches have caught up, and a caller of View.Watching may be waiting for that.
	firstProgressRetry = 10 * time.Millisecond
)

// run follows the prefixes, and lists again whenever a watch ends.
func (v *View) run(ctx context.Context) {
	defer close(v.stopped)
	longest := min(maxRelistPause, v.o.Stall/4)
	backoff := pause.Backoff{Min: minRelistPause, Max: longest}
	for {
		began := v.store.Now()
		why := v.follow(ctx)
		if v.store.Now()-began > maxRelistPause {
			backoff.Reset()
		}
		limit := v.o.Stall / 4
		for listed, asked := false, len(v.waiting) > 0; !listed; asked = false {
			if !asked { // no pause before a reload: nothing has failed, and a caller waits
				if !backoff.Wait(ctx) {
					return
				}
			}
			heard := time.Duration(v.heard.Load())
			v.gatherReloads()
			err := v.list(ctx, limit)
			if ctx.Err() != nil {
				return
			}
			listed = err == nil
			if listed {
				v.relisted(v.store.Now()-heard, why)
			} else {
				v.notListed(err)
			}
			if v.troubled {
				// The store may stay slow, so double the timeout of each read: listing the
				// prefixes late is better than never.
				limit = min(2*limit, 4*v.o.Stall)
			}
		}
	}
}

func (v *View) tell(e ViewEvent) {
	e.Revision = v.Revision()
	message := map[ViewEventKind]string{ViewTrouble: "view gets no response from the store",
		ViewRecovered: "view gets responses from the store again", ViewRelisted: "view was listed again"}[e.Kind]
	v.o.Logger.Debug(message, "rev", e.Revision, "silent", e.Silent, "error", e.Err)
	if v.o.Listener != nil {
		v.o.Listener(e)
	}
}

func (v *View) relisted(silent time.Duration, why error) {
	for _, done := range v.waiting {
		close(done)
	}
	v.waiting = nil
	v.tell(ViewEvent{Kind: ViewRelisted, Silent: silent, Err: why})
	if v.troubled {
		v.troubled = false
		v.tell(ViewEvent{Kind: ViewRecovered, Silent: silent})
	}
}

func (v *View) notListed(err error) {
	silent := v.Heard()
	if silent < v.o.Stall {
		return
	}
	if !v.troubled {
		v.troubled = true
		v.tell(ViewEvent{Kind: ViewTrouble, Silent: silent, Err: err})
	}
	pause.Signal(v.trouble)
}

type partResponse struct {
	part int
	WatchResponse
	closed bool
}

// errSilent ends a watch that has sent neither events nor progress reports, so that the View
// lists its prefixes again. The store may be healthy: etcd ignores requests for progress while
// a watch on the stream starts at a future revision, as it does when the stream is reopened and
// nobody writes.
var errSilent = errors.New("watch is silent")

// follow watches all prefixes from the revision after the View's, until one of the watches
// ends, or nothing has been heard for half of ViewOptions.Stall.
func (v *View) follow(parent context.Context) error {
	ctx, cancel := context.WithCancel(parent)
	var readers sync.WaitGroup
	defer readers.Wait()
	defer cancel()
	responses := make(chan partResponse)
	heard := slices.Repeat([]int64{v.heard.Load()}, len(v.prefixes))
	from := v.Revision() + 1
	for i, prefix := range v.prefixes {
		ch := v.store.Watch(ctx, prefix, from)
		readers.Go(func() { pass(ctx, i, ch, responses) })
	}
	tick := time.NewTicker(v.o.Stall / 4)
	defer tick.Stop()
	retry := time.NewTimer(0)
	defer retry.Stop()
	spoke := map[int]bool{} // watches that have sent a response
	// Keep at most one progress request pending. The store answers each request on every
	// watch of the process, so one for each event would be costly.
	var asked int64
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case done := <-v.reloads:
			v.waiting = append(v.waiting, done)
			return errors.New("a reload was asked for")
		case r := <-responses:
			if err := v.ends(r, from); err != nil {
				return err
			}
			heard[r.part] = int64(v.store.Now())
			v.heard.Store(slices.Min(heard)) // one watch that hangs must not hide behind the others
			spoke[r.part] = true
			if len(spoke) == len(v.prefixes) {
				v.upToDate()
			}
			wanted, reached := v.take(r)
			if reached >= asked {
				asked = 0
			}
			if wanted == 0 || asked != 0 {
				continue
			}
			asked = wanted
		case <-retry.C:
			if asked == 0 && len(spoke) == len(v.prefixes) {
				continue
			}
		case <-tick.C:
			if v.Heard() >= v.o.Stall/2 {
				return errSilent
			}
		}
		if len(spoke) < len(v.prefixes) {
			retry.Reset(firstProgressRetry)
		} else {
			retry.Reset(progressRetry)
		}
		limited, cancelAsk := context.WithTimeout(ctx, v.o.Stall/4)
		if err := v.store.RequestProgress(limited); err != nil && ctx.Err() == nil {
			v.o.Logger.Debug("progress request failed", "error", err)
		}
		cancelAsk()
	}
}

// ends returns an error if the response r means that the View must stop its watches, which
// started at the revision from, and list its prefixes again. Otherwise it returns nil.
func (v *View) ends(r partResponse, from int64) error {
	switch {
	case r.closed:
		return errors.New("watch closed")
	case r.Err != nil:
		return r.Err
	case r.Progress && r.Revision < from-1:
		return fmt.Errorf("the store is back at revision %d", r.Revision)
	case v.Heard() >= v.o.Stall/2: // the process was suspended, and another store may be answering now
		return errSilent
	}
	return nil
}

// upToDate closes v.watching, if it is still open, to signal that all watches have caught up.
// Only the View's goroutine calls it.
func (v *View) upToDate() {
	select {
	case <-v.watching:
	default:
		close(v.watching)
	}
}

// pass forwards the responses of one watch, and then reports its end.
func pass(ctx context.Context, part int, from <-chan WatchResponse, to chan<- partResponse) {
	for r := range from {
		select {
		case to <- partResponse{part: part, WatchResponse: r}:
		case <-ctx.Done():
		}
	}
	select {
	case to <- partResponse{part: part, closed: true}:
	case <-ctx.Done():
	}
}

// take applies a watch response to the View, and publishes the events that all watches have
// now reached. wanted is the newest revision of the events still held back, or 0 if there are
// none; reached is the View's revision.
func (v *View) take(r partResponse) (wanted, reached int64) {
	if v.o.Keep != nil {
		r.Events = v.kept(r.Events)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if events := v.machine.step(r.part, r.WatchResponse); len(events) > 0 {
		v.publish(events)
	}
	return v.machine.wanted(), v.machine.revision
}

// kept returns the events that ViewOptions.Keep selects. It copies them because it does not
// own the slice.
func (v *View) kept(events []Event) (kept []Event) {
	for i := range events {
		if v.o.Keep(events[i].Key) {
			kept = append(kept, events[i])
		}
	}
	return kept
}
