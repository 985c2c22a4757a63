package etcdlog

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/base/linger"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/registry"
)

const (
	// minAttempt is the time for an attempt while etcd is prompt.
	minAttempt = time.Second
	// The pause after an attempt doubles within these bounds.
	minPause, maxPause = 5 * time.Millisecond, 500 * time.Millisecond

	// directRest is how long Run avoids its direct store after an error, because the local
	// member may be cut off.
	directRest = 10 * time.Second

	// maxLinger is about the time of a transaction on a busy cluster. Each costs every member a sync.
	maxLinger = 10 * time.Millisecond

	warnInterval = time.Minute
)

// Options configure a Writer. All fields but Piggyback are required.
type Options struct {
	Store registry.Store
	// Patience is how long a Log accepts records while none of them gets stored.
	Patience time.Duration
	// Deposed is called when a Log finds that its lead has ended. It must not block.
	Deposed   func()
	Piggyback Piggyback
	Metrics   prometheus.Registerer
	Logger    *slog.Logger
}

// A Writer stores the records of all Logs of a daemon, one transaction at a time, and confirms
// their leads. What is appended meanwhile goes into the next transaction.
type Writer struct {
	opts                   Options
	done, refused, unclear prometheus.Counter
	limit, confirmLimit    pause.Limit

	rounds   atomic.Uint64 // transactions sent; see Log.Ticket
	appended *linger.Signal
	asked    chan struct{} // wakes confirmLoop
	tooLarge atomic.Pointer[refusedSize]

	// Only Run uses these.
	work         sync.WaitGroup
	direct       registry.Store
	directFailed time.Time

	mu      sync.Mutex
	logs    map[*Log]bool        // the open ones; true if a confirmation is asked for
	dirty   []*Log               // with records to store, in order of arrival
	warned  map[string]time.Time // by message
	trouble error                // of a write that has taken longer than Patience
}

// NewWriter returns a Writer. Its Logs make progress only during Run.
func NewWriter(o Options) *Writer {
	writes := metric.Counters(o.Metrics, "coordinator_etcd_writes_total", "Transactions that carried records of coordinators to etcd, by outcome.", "outcome")
	return &Writer{opts: o, appended: linger.NewWithLimit(maxLinger), asked: make(chan struct{}, 1), logs: map[*Log]bool{}, warned: map[string]time.Time{},
		done: writes.WithLabelValues("done"), refused: writes.WithLabelValues("refused"), unclear: writes.WithLabelValues("unclear")}
}

// Run works until ctx ends. direct, if not nil, is a faster way to the same etcd.
func (w *Writer) Run(ctx context.Context, direct registry.Store) {
	defer w.work.Wait()
	w.work.Go(func() { w.confirmLoop(ctx) })
	w.direct = direct
	for ctx.Err() == nil {
		shares := w.gather()
		if len(shares) == 0 {
			w.appended.Wait(ctx)
			continue
		}
		began := time.Now()
		w.store(ctx, shares)
		if ctx.Err() != nil {
			return
		}
		w.appended.Answer(len(shares), time.Since(began), func() {
			for _, s := range shares {
				w.finish(ctx, s)
			}
		})
	}
}

// share is the part of a write that comes from a Log.
type share struct {
	part
	log     *Log
	records []coordkeys.Record
	sent    round // the attempt that has stored them
	denied  error // why they are not stored
}

// store writes shares and notes the outcomes in them, unless ctx ends. What etcd refuses for good
// is divided, so that the rest is stored.
func (w *Writer) store(ctx context.Context, shares []*share) {
	wr, first := &write{}, w.opts.Store
	for _, s := range shares {
		wr.parts = append(wr.parts, &s.part)
	}
	if w.direct != nil && time.Since(w.directFailed) > directRest {
		first = w.direct
	}
	sent, _ := w.commit(ctx, first, wr) // the error is wr.refused, or that of ctx
	if wr.rewrite {
		w.directFailed = time.Now()
	}
	for _, s := range shares {
		s.sent = sent
	}
	if wr.refused != nil {
		w.divide(ctx, shares, wr)
	}
}

func (w *Writer) finish(ctx context.Context, s *share) {
	if s.deposed {
		s.log.depose()
		return
	}
	s.log.deny(s.denied)
	if s.denied != nil {
		w.postpone(ctx, s)
		return
	}
	s.log.stored(s.records[len(s.records)-1].Offset+1, s.lead.Revision, s.sent)
}

// schedule notes that a Log has records to store.
func (w *Writer) schedule(l *Log) {
	w.mu.Lock()
	w.dirty = append(w.dirty, l)
	w.mu.Unlock()
	w.appended.Arrived()
}

// gather returns the content of the next transaction. A Log that has more comes back last.
func (w *Writer) gather() (shares []*share) {
	for room := newBudget(); len(shares) < maxParts; {
		w.mu.Lock()
		if len(w.dirty) == 0 {
			w.mu.Unlock()
			break
		}
		l := w.dirty[0] // only this goroutine removes entries
		w.mu.Unlock()
		lead, records := l.unstored()
		ops, n := room.take(lead.Prefix, records)
		if n == 0 && len(records) > 0 {
			break
		}
		w.mu.Lock()
		w.dirty = w.dirty[1:]
		w.mu.Unlock()
		if n > 0 {
			shares = append(shares, &share{part: part{lead: &lead, ops: ops}, log: l, records: records[:n]})
		}
	}
	return shares
}

// round identifies a transaction that was sent, and its time by Store.Now.
type round struct {
	number uint64
	at     time.Duration
}

func (w *Writer) nextRound() round { return round{w.rounds.Add(1), w.opts.Store.Now()} }

// commit repeats a write until it is over, and returns the last attempt. It fails only when
// ctx ends, or etcd refuses the write for good.
func (w *Writer) commit(ctx context.Context, first registry.Store, wr *write) (sent round, err error) {
	err = w.repeat(ctx, func(ctx context.Context) (bool, error) {
		sent = w.nextRound()
		res, err := w.send(ctx, first, wr)
		switch {
		case refusal.Final(err):
			w.refused.Inc()
		case err != nil:
			first = w.opts.Store
			w.unclear.Inc()
		case res.Succeeded:
			w.done.Inc()
		default:
			w.refused.Inc()
		}
		return wr.result(res, err), err
	})
	return sent, cmp.Or(err, wr.refused)
}

// repeat calls attempt until it reports that it is over, or ctx ends.
func (w *Writer) repeat(ctx context.Context, attempt func(context.Context) (over bool, err error)) error {
	began, troubled := time.Now(), false
	defer func() {
		if troubled {
			w.report(nil)
		}
	}()
	backoff := pause.Backoff{Min: minPause, Max: maxPause}
	for {
		limited, done := w.limit.Attempt(ctx, minAttempt)
		over, err := attempt(limited)
		done()
		switch {
		case over:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil:
			if time.Since(began) > w.opts.Patience {
				troubled = true
				w.report(err)
			}
			backoff.Wait(ctx)
		}
	}
}

// report sets the result of Trouble.
func (w *Writer) report(err error) {
	w.mu.Lock()
	w.trouble = err
	w.mu.Unlock()
	if err != nil {
		w.warn("cannot write the records of groups to etcd; retrying", "error", err)
	}
}

// warn logs at most once in warnInterval.
func (w *Writer) warn(message string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.warned[message]) > warnInterval {
		w.warned[message] = time.Now()
		w.opts.Logger.Warn(message, args...)
	}
}

// Trouble returns why a write has been failing for longer than Options.Patience, or nil.
func (w *Writer) Trouble() error {
	w.mu.Lock()
	err, logs := w.trouble, slices.Collect(maps.Keys(w.logs))
	w.mu.Unlock()
	for _, l := range logs {
		err = cmp.Or(err, l.denial())
	}
	return err
}
