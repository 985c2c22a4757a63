package registry

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	// progressRetry is the pause before an unanswered request for progress is repeated. The
	// store ignores such requests until a new watch has caught up, which in etcd can take 100
	// ms. The pause doubles from then on, because the store may only be slow.
	progressRetry = 50 * time.Millisecond
	// The first request for progress is repeated sooner, because its answer shows that all
	// watches have caught up, and a caller of View.Watching may be waiting for that.
	firstProgressRetry = 10 * time.Millisecond
	// A quiet View leaves etcd the whole time to catch up before it takes a request for ignored.
	quietProgressRetry = 110 * time.Millisecond
)

// errSilent describes a watch that sends neither events nor progress reports.
var errSilent = errors.New("watch is silent")

// A follower runs a View's watches, from their start until one of them ends.
type follower struct {
	*View
	spans   []span
	began   time.Duration
	from    int64 // the revision at which the watches started
	heardAt []time.Duration
	silent  map[int]bool // the watches that have not sent a response yet
	work    sync.WaitGroup

	// At most one request for progress is pending. The store answers each on every watch of the
	// stream, so one for each event would be costly.
	asked   int64 // the revision that the pending request is to reach, or 0
	askedAt time.Duration
	retry   *time.Timer
	// unanswered is set from a request for progress until the next progress report.
	unanswered bool

	probing bool
	probed  chan probeResult
	verdict <-chan time.Time // when watches that are still silent after a probe count as hung
}

type partResponse struct {
	parts []int // the spans that the watch serves
	WatchResponse
	closed bool
}

type probeResult struct {
	took time.Duration
	err  error
}

// follow watches from the revision after the View's, until the View needs a repair. The error
// is nil if nothing has failed.
func (v *View) follow(parent context.Context) (remedy, error) {
	f := &follower{View: v, spans: v.spans(), began: v.store.Now(), silent: map[int]bool{},
		retry: time.NewTimer(0), probed: make(chan probeResult, 1)}
	ctx, cancel := context.WithCancel(parent)
	defer f.work.Wait()
	defer cancel()
	defer f.retry.Stop()
	f.askedAt = f.began
	responses := f.watch(ctx)
	if v.o.Quiet && f.wanted() == 0 {
		// etcd mostly ignores a request now, so only a prompt store gets one, and only the tick repeats it.
		f.retry.Stop()
		if v.took < firstProgressRetry {
			f.requestProgress(ctx)
		}
	}
	for {
		select {
		case <-ctx.Done():
			return verify, ctx.Err()
		case r := <-v.requests:
			if v.accept(r) {
				return widen, nil
			}
		case r := <-responses:
			if need, err := f.ends(r); err != nil {
				return need, err
			}
			if lacking := f.take(r); lacking {
				return widen, nil
			}
			f.askIfBehind(ctx)
		case <-v.urged:
			f.askIfBehind(ctx)
		case <-f.retry.C:
			f.asked = f.wanted()
			if f.asked != 0 || len(f.silent) > 0 {
				f.ask(ctx)
			}
		case <-v.tick:
			v.checkSilence()
			f.askAtTick(ctx)
			if f.overdue() {
				f.startProbe(ctx)
			}
		case r := <-f.probed:
			f.probing, v.failure = false, r.err
			if r.err == nil && f.overdue() {
				f.verdict = time.After(max(2*r.took, v.o.Stall/8))
				f.ask(ctx)
			}
		case <-f.verdict:
			return relist, errSilent
		}
	}
}

// watch starts the watches, and returns the channel with their responses.
func (f *follower) watch(ctx context.Context) <-chan partResponse {
	f.mu.Lock()
	f.machine.restart(f.spans)
	f.from = f.machine.revision + 1
	f.mu.Unlock()
	responses := make(chan partResponse)
	start := func(parts []int, prefix string, hints WatchHints) {
		hints.Stream, hints.Quiet = f.stream, f.o.Quiet
		ch := f.store.Watch(ctx, prefix, f.from, hints)
		f.work.Go(func() { pass(ctx, parts, ch, responses) })
	}
	var neighbours []int
	var keys []string
	for i, s := range f.spans {
		f.heardAt, f.silent[i] = append(f.heardAt, time.Duration(f.heard.Load())), true
		if slices.Contains(f.o.Neighbours, s.prefix) {
			neighbours, keys = append(neighbours, i), append(keys, s.key)
		} else {
			start([]int{i}, s.key, WatchHints{Exact: s.exact})
		}
	}
	if len(keys) > 0 {
		slices.Sort(keys)
		start(neighbours, commonPrefix(keys), WatchHints{First: keys[0], End: PrefixEnd(keys[len(keys)-1])})
	}
	return responses
}

// pass forwards the responses of one watch, and then reports its end.
func pass(ctx context.Context, parts []int, from <-chan WatchResponse, to chan<- partResponse) {
	for r := range from {
		select {
		case to <- partResponse{parts: parts, WatchResponse: r}:
		case <-ctx.Done():
		}
	}
	select {
	case to <- partResponse{parts: parts, closed: true}:
	case <-ctx.Done():
	}
}

// ends returns an error and its remedy if r means that the watches cannot go on.
func (f *follower) ends(r partResponse) (remedy, error) {
	switch {
	case r.closed:
		return verify, errors.New("watch closed")
	case errors.Is(r.Err, ErrCompacted):
		return relist, r.Err
	case r.Progress && r.Revision < f.from-1:
		return relist, fmt.Errorf("the store is back at revision %d", r.Revision)
	}
	return verify, r.Err
}

// take applies a response to the View. It reports whether keys of the narrowed prefix are missing.
func (f *follower) take(r partResponse) (lacking bool) {
	f.apply(func() (events []Event) {
		for _, part := range r.parts {
			events = append(events, f.machine.step(part, f.spans[part].share(r.WatchResponse))...)
		}
		return events
	})
	f.unanswered = f.unanswered && !r.Progress
	f.failure = nil
	for _, part := range r.parts {
		f.heardAt[part] = f.store.Now()
		delete(f.silent, part)
	}
	f.noteHeard(slices.Min(f.heardAt)) // one watch that hangs must not hide behind the others
	if !f.overdue() {
		f.verdict = nil
	}
	if len(f.silent) == 0 {
		select {
		case <-f.watching:
		default:
			close(f.watching)
		}
	}
	return f.lacking // only this goroutine writes it
}

// wanted returns the revision that held-back events or a call of CatchUp wait for, or 0. A write
// outside a watch's keys causes no event, so only a progress report brings the watch there.
func (f *follower) wanted() int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	wanted := f.machine.wanted()
	for _, revision := range f.awaited {
		if wanted == 0 || revision < wanted {
			wanted = revision
		}
	}
	return wanted
}

// askIfBehind asks for progress if something waits for it, unless a pending request will do.
func (f *follower) askIfBehind(ctx context.Context) {
	if f.asked != 0 && f.Revision() >= f.asked {
		f.asked = 0
		f.took = f.store.Now() - f.askedAt
	}
	if wanted := f.wanted(); wanted != 0 && (f.asked == 0 || wanted < f.asked) {
		f.asked, f.askedAt = wanted, f.store.Now()
		f.ask(ctx)
	}
}

// ask requests a progress report, unless the store has yet to answer a probe.
func (f *follower) ask(ctx context.Context) {
	if f.probing {
		return
	}
	f.unanswered = true
	f.expectResponse()
	// Repeat the request after a growing pause. From Stall/4 on, the View's own tick takes over.
	if wait := f.retryPause(); wait < f.o.Stall/4 && (f.asked != 0 || len(f.silent) > 0) {
		f.retry.Reset(wait)
	}
	f.requestProgress(ctx)
}

func (f *follower) requestProgress(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, f.o.Stall/4)
	defer cancel()
	if err := f.store.RequestProgress(limited, f.stream); err != nil && ctx.Err() == nil {
		f.o.Logger.Debug("progress request failed", "error", err)
	}
}

// retryPause returns after how long a request for progress counts as ignored.
func (f *follower) retryPause() time.Duration {
	waited := f.store.Now() - f.askedAt
	switch {
	case f.o.Quiet:
		return max(quietProgressRetry+2*f.took, 3*waited)
	case len(f.silent) > 0:
		return max(firstProgressRetry, waited)
	}
	return max(progressRetry, waited)
}

// askAtTick makes the periodic request for progress. A quiet View repeats a request that has been
// unanswered for so long only when a probe has shown that the store is not merely slow.
func (f *follower) askAtTick(ctx context.Context) {
	if f.asked != 0 || len(f.silent) > 0 {
		f.expectResponse()
	}
	due := f.silence() >= 0 && !f.unanswered
	if due || !f.o.Quiet {
		f.ask(ctx)
	}
}

// overdue reports whether a watch has been silent for half of ViewOptions.Stall.
func (f *follower) overdue() bool { return min(f.silence(), f.store.Now()-f.began) >= f.o.Stall/2 }

// startProbe reads one key, to learn why the watches are silent. A slow store answers the probe
// and the requests for progress at about the same time, and the View then has cost it nothing
// more. If only the probe is answered, the watches hang.
func (f *follower) startProbe(ctx context.Context) {
	if f.probing || f.verdict != nil {
		return
	}
	f.probing = true
	f.work.Go(func() {
		sent := f.store.Now()
		limited, cancel := f.limitRead(ctx)
		defer cancel()
		_, err := f.store.Range(limited, f.probe())
		f.probed <- probeResult{took: f.store.Now() - sent, err: err}
	})
}
