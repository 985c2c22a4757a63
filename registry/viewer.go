package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// ViewOptions are the settings of a View.
type ViewOptions struct {
	// Stall is how long the store may be silent before the View reports trouble. The View asks
	// for a progress report every quarter of that time. After half of it in silence, it reads
	// one key to tell a slow store from a watch that hangs. If you call [Session.Check] on trouble, set Stall to half of the
	// session's time to live. Zero means 3 s.
	Stall time.Duration
	// Listener, if not nil, receives the View's events on the View's goroutine. It must not
	// block or call Close.
	Listener func(ViewEvent)
	// Keep, if not nil, selects the keys to keep. The store still sends the others, but the
	// View drops them. Keep must always give the same answer for a key.
	Keep func(key string) bool
	// Narrow, if not nil, limits one prefix to the keys that are needed. Unlike with Keep, the
	// store does not send the others.
	Narrow *Narrowing
	Logger *slog.Logger // nil discards
	// Quiet suits a small View that each of thousands of processes holds beside a [Session]. Such a
	// View lists its keys in one request, without pages. While nothing changes, it asks for a progress
	// report only after 12 s, and Stall counts from then on. Changes arrive as soon as in any View.
	Quiet bool
	// Neighbours has the indexes of prefixes that share one watch, which saves the store the others. It also
	// sends the keys that lie between them, so those should seldom change. The narrowed prefix cannot be one.
	Neighbours []int
}

// quietPause is how long a View with ViewOptions.Quiet asks nothing after it has heard from the store.
const quietPause = 12 * time.Second

// ViewEventKind is the kind of a [ViewEvent].
type ViewEventKind int

const (
	// ViewTrouble reports that the store has been silent for ViewOptions.Stall, so the View
	// may be out of date. It is sent once, and ViewRecovered follows when the trouble ends. A
	// session on the same store is probably affected too; see [Session.Check].
	//
	// If the store is closed, ViewTrouble comes at once with [ErrStoreClosed], and is the last event.
	ViewTrouble ViewEventKind = iota
	// ViewRecovered reports that the View is up to date again.
	ViewRecovered
	// ViewRelisted reports that the View could not resume its watches, or was told to reload.
	// It has listed its prefixes again and delivered the difference.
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
		if errors.Is(e.Err, ErrStoreClosed) {
			return fmt.Sprintf("view has ended: %v", e.Err)
		}
		return fmt.Sprintf("view is stale: the registry has been silent for %.1f s: %v", e.Silent.Seconds(), e.Err)
	case ViewRecovered:
		return fmt.Sprintf("view has recovered at revision %d after %.1f s", e.Revision, e.Silent.Seconds())
	}
	return fmt.Sprintf("view was listed again at revision %d: %v", e.Revision, e.Err)
}

// A View keeps a live copy of the keys under some prefixes. It lists them at one revision and
// watches from the next. If a watch ends, the View checks that the store still has the history
// that it knows, and resumes the watch. Only if that is impossible, as after a compaction or a
// restore, does it list again and deliver the difference. Create one with [OpenView].
type View struct {
	store    Store
	stream   WatchStream
	prefixes []string
	o        ViewOptions
	cancel   context.CancelFunc
	stopped  chan struct{}
	ended    error         // why calls fail once stopped is closed
	changed  chan struct{} // signaled after a change; holds the signal until someone receives it
	trouble  chan struct{} // signaled while the store has been silent for o.Stall
	heard    atomic.Int64  // when every watch had last received a response
	watching chan struct{} // closed when every watch has caught up
	requests chan viewRequest
	urged    chan struct{} // signaled when awaited has grown

	// The View's goroutine owns these.
	tick     <-chan time.Time // every quarter of o.Stall; nil during the first list
	troubled bool             // between ViewTrouble and ViewRecovered
	failure  error            // why the store was last not heard
	expected time.Duration    // from when on the lack of a response counts as silence
	took     time.Duration    // by the latest read or request for progress
	waiting  []viewRequest    // received from requests
	always   Selection        // from o.Narrow and Include
	selected Selection        // what the View has of the narrowed prefix

	mu       sync.Mutex
	suspend  context.CancelFunc // ends the watches and reads that are running
	machine  viewMachine
	onChange func(Snapshot, []Event)
	// While lacking is set, the machine lacks keys of the narrowed prefix that its other keys need.
	// The View then shows the snapshot from before, and keeps the events since.
	lacking  bool
	before   Snapshot
	unshown  []Event
	restores int                     // as last published
	awaited  map[chan struct{}]int64 // calls of CatchUp, and the revision that ends each
}

// A viewRequest is a call of Reload or Include. done is closed when it has had its effect.
type viewRequest struct {
	reload  bool
	include Selection
	done    chan struct{}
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
	v := &View{store: st, stream: RandomViewStream(), prefixes: prefixes, o: o, onChange: onChange, requests: make(chan viewRequest), ended: errViewClosed,
		urged: make(chan struct{}, 1), awaited: map[chan struct{}]int64{},
		stopped: make(chan struct{}), changed: make(chan struct{}, 1), trouble: make(chan struct{}, 1), watching: make(chan struct{})}
	if slices.ContainsFunc(o.Neighbours, func(i int) bool { return i < 0 || i >= len(prefixes) || v.narrows(i) }) {
		return nil, errors.New("open view: Neighbours needs the indexes of prefixes that are not narrowed")
	}
	if n := o.Narrow; n != nil {
		if n.Prefix < 0 || n.Prefix >= len(prefixes) || len(prefixes) < 2 || n.Needs == nil {
			return nil, errors.New("open view: Narrow needs a function, and the index of one of several prefixes")
		}
		v.always.add(n.Always)
		v.selected.add(n.Always)
	}
	if err := v.repair(ctx, relist); err != nil {
		return nil, err
	}
	run, cancel := context.WithCancel(context.Background())
	v.cancel = cancel
	go v.run(run, v.untilSuspended(run))
	return v, nil
}

// Snapshot returns the newest consistent state.
func (v *View) Snapshot() Snapshot {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.lacking {
		return v.before
	}
	return v.machine.snapshot()
}

// Revision returns the revision that Snapshot would have.
func (v *View) Revision() int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.lacking {
		return v.before.Revision
	}
	return v.machine.revision
}

// Heard returns how long ago the quietest of the View's watches received a change or a
// progress report. In a healthy View it stays below about a quarter of ViewOptions.Stall, or
// 12 s more with ViewOptions.Quiet.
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
// the loss of a session: the store may have been restored from a backup, and a list shows
// that more surely than the check before a watch is resumed.
func (v *View) Reload(ctx context.Context) error {
	if err := v.request(ctx, viewRequest{reload: true}); err != nil {
		return fmt.Errorf("list again: %w", err)
	}
	return nil
}

// Suspend ends the View's watches and reads until the next Reload, and does not wait. The View keeps
// its snapshot, and reports no trouble meanwhile. Call it after the loss of a session, so that a
// process which owns nothing costs a recovering store nothing.
func (v *View) Suspend() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.suspend()
}

// untilSuspended returns a context that the next call of Suspend ends.
func (v *View) untilSuspended(parent context.Context) (ctx context.Context) {
	v.mu.Lock()
	defer v.mu.Unlock()
	ctx, v.suspend = context.WithCancel(parent)
	return ctx
}

// Include adds s to [Narrowing].Always, and returns when the View shows those keys.
func (v *View) Include(ctx context.Context, s Selection) error {
	if v.o.Narrow == nil {
		return nil
	}
	if err := v.request(ctx, viewRequest{include: s}); err != nil {
		return fmt.Errorf("read more keys: %w", err)
	}
	return nil
}

var errViewClosed = errors.New("the view is closed")

// request passes r to the View's goroutine and waits for its effect.
func (v *View) request(ctx context.Context, r viewRequest) error {
	r.done = make(chan struct{})
	for ask := v.requests; ; ask = nil {
		select {
		case ask <- r:
		case <-r.done:
			return nil
		case <-v.stopped:
			return v.ended
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// CatchUp waits until the View shows the given revision or a later one, and fails if ctx ends
// first. To see every write so far, pass the revision that a read of the store has just returned.
func (v *View) CatchUp(ctx context.Context, revision int64) error {
	reached := make(chan struct{})
	v.mu.Lock()
	v.awaited[reached] = revision
	v.endAwaited()
	_, waits := v.awaited[reached]
	v.mu.Unlock()
	if !waits {
		return nil
	}
	pause.Signal(v.urged)
	// The View repeats its request ever more seldom, so ask once more before giving up.
	var lastTry <-chan time.Time
	if deadline, ok := ctx.Deadline(); ok {
		lastTry = time.After(time.Until(deadline) - lastTryBefore)
	}
	var err error
	for err == nil {
		select {
		case <-reached:
			return nil
		case <-lastTry:
			_ = v.store.RequestProgress(ctx, v.stream) // ctx is about to end anyway
		case <-v.stopped:
			err = v.ended
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	v.mu.Lock()
	delete(v.awaited, reached)
	v.mu.Unlock()
	return fmt.Errorf("at revision %d of %d: %w", v.Revision(), revision, err)
}

// lastTryBefore is how long before its deadline CatchUp makes its last request for progress.
const lastTryBefore = 100 * time.Millisecond

// endAwaited ends the calls of CatchUp whose revision the View shows. The caller holds v.mu.
func (v *View) endAwaited() {
	for reached, revision := range v.awaited {
		if !v.lacking && revision <= v.machine.revision {
			close(reached)
			delete(v.awaited, reached)
		}
	}
}

// Close ends the View and waits for its goroutines.
func (v *View) Close() {
	v.cancel()
	<-v.stopped
}

// apply changes the machine, and publishes the events that change returns as soon as no keys of
// the narrowed prefix are missing.
func (v *View) apply(change func() []Event) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.o.Narrow != nil && !v.lacking {
		v.before = v.machine.snapshot()
	}
	events := change()
	v.lacking = v.lacking || v.needMore(events)
	if v.unshown != nil {
		events = append(v.unshown, events...)
	}
	if v.lacking {
		v.unshown = events
		return
	}
	v.before, v.unshown = Snapshot{}, nil
	if len(events) > 0 || v.machine.restores != v.restores {
		v.restores = v.machine.restores
		if v.onChange != nil {
			v.onChange(v.machine.snapshot(), events)
		}
		pause.Signal(v.changed)
	}
	v.endAwaited()
}

// known returns the machine's state, which may be ahead of what the View shows.
func (v *View) known() Snapshot {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.machine.snapshot()
}

// A remedy is what a View must do before it watches again. Each includes the ones before it,
// or does more.
type remedy int

const (
	widen  remedy = iota // read the keys of the narrowed prefix that are missing
	verify               // check that the store has the history that the View knows
	relist               // list all prefixes
)

const (
	minRepairPause = 20 * time.Millisecond
	maxRepairPause = 2 * time.Second
	// maxFruitless is how often in a row a View resumes watches that end without a response.
	// After that it lists, which keeps it up to date even if watches do not work at all.
	maxFruitless = 2
)

// run keeps the View up to date until ctx ends. active is the part of ctx until the first suspension.
func (v *View) run(ctx, active context.Context) {
	defer close(v.stopped)
	tick := time.NewTicker(v.o.Stall / 4)
	defer tick.Stop()
	v.tick = tick.C
	backoff := pause.Backoff{Min: minRepairPause, Max: min(maxRepairPause, v.o.Stall/4), Jitter: true}
	for {
		v.followAndRepair(active, &backoff)
		if !v.awaitRequest(ctx) {
			return
		}
		active = v.untilSuspended(ctx)
		v.failure = nil
		v.expected = v.store.Now()
		v.repairUntilDone(active, relist, &backoff)
	}
}

// awaitRequest waits until a call needs the store. It returns false if ctx has ended.
func (v *View) awaitRequest(ctx context.Context) bool {
	for len(v.waiting) == 0 && ctx.Err() == nil {
		select {
		case r := <-v.requests:
			v.accept(r)
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// followAndRepair follows the prefixes, and repairs the View whenever its watches end.
func (v *View) followAndRepair(ctx context.Context, backoff *pause.Backoff) {
	for fruitless := 0; ctx.Err() == nil; {
		began, heard := v.store.Now(), v.heard.Load()
		need, why := v.follow(ctx)
		if v.store.Now()-began > maxRepairPause {
			backoff.Reset()
		}
		switch {
		case v.heard.Load() != heard:
			fruitless = 0
		case need == verify:
			fruitless++
		}
		if fruitless > maxFruitless {
			need = relist
		}
		v.failure = why
		v.expectResponse()
		v.repairUntilDone(ctx, need, backoff)
	}
}

// repairUntilDone repeats repair until it succeeds or ctx ends. A success answers the waiting calls.
func (v *View) repairUntilDone(ctx context.Context, need remedy, backoff *pause.Backoff) {
	for {
		if errors.Is(v.failure, ErrStoreClosed) {
			v.endWithStore()
			return
		}
		if v.failure != nil && !backoff.Wait(ctx) {
			return
		}
		need = max(need, v.gatherRequests())
		err := v.repair(ctx, need)
		if ctx.Err() != nil {
			return
		}
		if err == nil {
			break
		}
		need, v.failure = max(need, verify), err
		if errors.Is(err, ErrCompacted) || errors.Is(err, errOtherHistory) {
			need = relist
		}
		v.checkSilence()
	}
	for _, r := range v.waiting {
		close(r.done)
	}
	v.waiting = nil
}

// endWithStore ends a View whose store is closed. The View keeps its snapshot.
func (v *View) endWithStore() {
	v.ended = v.failure
	v.tell(ViewEvent{Kind: ViewTrouble, Silent: v.Heard(), Err: v.failure})
	pause.Signal(v.trouble)
	v.cancel()
}

// accept takes a call of Reload or Include. It reports whether that needs a repair; if not, the
// call is answered.
func (v *View) accept(r viewRequest) bool {
	v.always.add(r.include)
	if !r.reload && v.selected.covers(r.include) {
		close(r.done)
		return false
	}
	v.waiting = append(v.waiting, r)
	return true
}

// gatherRequests accepts all waiting calls, so that one repair serves them all. It returns the
// remedy that they need.
func (v *View) gatherRequests() remedy {
	for {
		select {
		case r := <-v.requests:
			v.accept(r)
		default:
			if slices.ContainsFunc(v.waiting, func(r viewRequest) bool { return r.reload }) {
				return relist
			}
			return widen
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

// noteHeard records that the View was up to date at that time, and ends the trouble if that is
// recent.
func (v *View) noteHeard(at time.Duration) {
	silent, advanced := v.Heard(), int64(at) > v.heard.Load()
	v.heard.Store(int64(at))
	if !v.o.Quiet {
		v.expected = at
	} else if advanced {
		v.expected = at + quietPause
	}
	if v.troubled && v.Heard() < v.o.Stall {
		v.troubled = false
		v.tell(ViewEvent{Kind: ViewRecovered, Silent: silent})
	}
}

// expectResponse ends the pause of a quiet View.
func (v *View) expectResponse() { v.expected = min(v.expected, v.store.Now()) }

// silence returns for how long a response has been expected. It is negative during a pause.
func (v *View) silence() time.Duration { return v.store.Now() - v.expected }

// checkSilence reports trouble if the store has been silent for o.Stall.
func (v *View) checkSilence() {
	if v.silence() < v.o.Stall {
		return
	}
	if !v.troubled && !errors.Is(v.failure, ErrStoreClosed) { // endWithStore reports that
		v.troubled = true
		v.tell(ViewEvent{Kind: ViewTrouble, Silent: v.Heard(), Err: cmp.Or(v.failure, errSilent)})
	}
	pause.Signal(v.trouble)
}
