package etcdlog

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/internal/linger"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/registry"
)

const (
	// The time for an attempt doubles within these bounds, and so does the pause after one.
	minAttempt, maxAttempt = time.Second, 8 * time.Second
	minPause, maxPause     = 5 * time.Millisecond, 500 * time.Millisecond

	// directRest is how long Run avoids its direct store after an error, because the local
	// member may be cut off.
	directRest = 10 * time.Second

	// maxLinger is about the time of a transaction on a busy cluster. Each costs every member a sync.
	maxLinger = 10 * time.Millisecond

	warnInterval = time.Minute
)

// Options configure a Writer. All fields are required.
type Options struct {
	Store registry.Store
	// Patience is how long a Log accepts records while none of them gets stored.
	Patience time.Duration
	// Deposed is called when a Log finds that its lead has ended. It must not block.
	Deposed func()
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// A Writer stores the records of all Logs of a daemon, one transaction at a time, and confirms
// their leads. What is appended meanwhile goes into the next transaction.
type Writer struct {
	opts                   Options
	done, refused, unclear prometheus.Counter

	rounds   atomic.Uint64 // transactions sent; see Log.Ticket
	appended *linger.Signal
	asked    chan struct{} // wakes confirmLoop

	mu      sync.Mutex
	logs    map[*Log]bool // the open ones; true if a confirmation is asked for
	dirty   []*Log        // with records to store, in order of arrival
	warned  time.Time
	trouble error // of a write that has taken longer than Patience
}

// NewWriter returns a Writer. Its Logs make progress only during Run.
func NewWriter(o Options) *Writer {
	writes := metric.Counters(o.Metrics, "coordinator_etcd_writes_total", "Transactions that carried records of coordinators to etcd, by outcome.", "outcome")
	return &Writer{opts: o, appended: linger.NewWithLimit(maxLinger), asked: make(chan struct{}, 1), logs: map[*Log]bool{},
		done: writes.WithLabelValues("done"), refused: writes.WithLabelValues("refused"), unclear: writes.WithLabelValues("unclear")}
}

// Run works until ctx ends. direct, if not nil, is a faster way to the same etcd.
func (w *Writer) Run(ctx context.Context, direct registry.Store) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { w.confirmLoop(ctx) })
	var failed time.Time
	for ctx.Err() == nil {
		shares := w.gather()
		if len(shares) == 0 {
			w.appended.Wait(ctx)
			continue
		}
		wr, first, began := &write{}, w.opts.Store, time.Now()
		for i := range shares {
			wr.parts = append(wr.parts, &shares[i].part)
		}
		if direct != nil && began.Sub(failed) > directRest {
			first = direct
		}
		sent, err := w.commit(ctx, first, wr)
		if err != nil {
			return
		}
		if wr.rewrite {
			failed = time.Now()
		}
		w.appended.Answer(len(shares), time.Since(began), func() {
			for i := range shares {
				shares[i].finish(sent)
			}
		})
	}
}

// share is the part of a write that comes from a Log.
type share struct {
	part
	log *Log
	end int64 // of its records
}

func (s *share) finish(sent round) {
	if s.deposed {
		s.log.depose()
	} else {
		s.log.stored(s.end, s.lead.Revision, sent)
	}
}

// schedule notes that a Log has records to store.
func (w *Writer) schedule(l *Log) {
	w.mu.Lock()
	w.dirty = append(w.dirty, l)
	w.mu.Unlock()
	w.appended.Arrived()
}

// gather returns the content of the next transaction. A Log that has more comes back last.
func (w *Writer) gather() (shares []share) {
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
			shares = append(shares, share{part{lead: &lead, ops: ops}, l, records[n-1].Offset + 1})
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
// ctx ends.
func (w *Writer) commit(ctx context.Context, first registry.Store, wr *write) (sent round, err error) {
	err = w.repeat(ctx, func(ctx context.Context) (bool, error) {
		sent = w.nextRound()
		res, err := first.Txn(ctx, wr.txn())
		switch {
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
	return sent, err
}

// repeat calls attempt until it reports that it is over, or ctx ends.
func (w *Writer) repeat(ctx context.Context, attempt func(context.Context) (over bool, err error)) error {
	began, troubled := time.Now(), false
	defer func() {
		if troubled {
			w.report(nil)
		}
	}()
	for limit, delay := minAttempt, minPause; ; {
		limited, cancel := context.WithTimeout(ctx, limit)
		over, err := attempt(limited)
		if limited.Err() != nil {
			limit = min(2*limit, maxAttempt)
		}
		cancel()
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
			pause.Sleep(ctx, delay)
			delay = min(2*delay, maxPause)
		}
	}
}

// report sets the result of Trouble.
func (w *Writer) report(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.trouble = err; err != nil && time.Since(w.warned) > warnInterval {
		w.warned = time.Now()
		w.opts.Logger.Warn("cannot write the records of groups to etcd; retrying", "error", err)
	}
}

// Trouble returns why a write has been failing for longer than Options.Patience, or nil.
func (w *Writer) Trouble() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.trouble
}
