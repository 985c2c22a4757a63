package etcdlog

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// A leader may have been replaced without knowing it. A confirmation is a transaction that
// finds its state unchanged: either a write, or a linearizable read.

const (
	// Freshness is how long after a confirmation was sent the leader may answer requests that
	// change nothing. Its successor must allow for that.
	Freshness = 3 * time.Second

	// confirmInterval keeps leads fresh through an election in etcd.
	confirmInterval = 500 * time.Millisecond
	// confirmWait is how long a request waits for a confirmation.
	confirmWait  = 2 * time.Second
	confirmTicks = 8
	// confirmRetry is the pause after a read that has failed.
	confirmRetry = 20 * time.Millisecond
)

// errUnconfirmed is a timeout, because the lead usually outlasts a slow etcd.
var errUnconfirmed = fmt.Errorf("etcd does not confirm that this daemon still leads the partition: %w", kerr.RequestTimedOut)

// Ticket marks the present for Confirm.
func (l *Log) Ticket() uint64 { return l.w.rounds.Load() }

// Fresh reports whether the lead was confirmed within Freshness.
func (l *Log) Fresh() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err == nil && l.confirmed.number > 0 && l.w.opts.Store.Now()-l.confirmed.at < Freshness
}

// Confirm waits for a confirmation that was sent after the ticket was taken.
func (l *Log) Confirm(ctx context.Context, ticket uint64) error {
	var tick <-chan time.Time
	// Counting ticks keeps a stalled machine from using up the time.
	for left := confirmTicks; left > 0; {
		l.mu.Lock()
		if l.confirmation == nil {
			l.confirmation = make(chan struct{})
		}
		confirmed, err, confirmation := l.confirmed.number > ticket, l.err, l.confirmation
		l.mu.Unlock()
		if confirmed {
			return nil
		}
		if err != nil {
			return err
		}
		if tick == nil {
			tick = time.Tick(confirmWait / confirmTicks)
			l.w.ask(l)
		}
		select {
		case <-confirmation:
		case <-tick:
			left--
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return errUnconfirmed
}

// confirm takes in a confirmation. The caller holds l.mu.
func (l *Log) confirm(sent round) {
	if sent.number > l.confirmed.number {
		l.confirmed = sent
	}
	if l.confirmation != nil {
		close(l.confirmation)
		l.confirmation = nil
	}
}

// ask has the next read confirm some logs.
func (w *Writer) ask(logs ...*Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range logs {
		if _, open := w.logs[l]; open {
			w.logs[l] = true
		}
	}
	pause.Signal(w.asked)
}

// takeAsked returns the logs that are to be confirmed, or all.
func (w *Writer) takeAsked(all bool) (logs []*Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for l, asked := range w.logs {
		if asked || all {
			w.logs[l], logs = false, append(logs, l)
		}
	}
	return logs
}

// confirmLoop reads the states until ctx ends. It is apart from the writes, which a full etcd
// refuses.
func (w *Writer) confirmLoop(ctx context.Context) {
	tick := time.NewTicker(confirmInterval)
	defer tick.Stop()
	for {
		var logs []*Log
		select {
		case <-ctx.Done():
			return
		case <-w.asked:
			logs = w.takeAsked(false)
		case <-tick.C:
			logs = w.takeAsked(true)
			for _, l := range logs {
				l.dropIdleListing()
			}
		}
		for some := range slices.Chunk(logs, registry.MaxTxnOps) {
			refusal.Split(some, func(some []*Log) error { return w.readStates(ctx, some) }, func(failed []*Log, _ error) {
				pause.Sleep(ctx, confirmRetry) // the daemon's session reports such trouble
				w.ask(failed...)
			})
		}
	}
}

// readStates confirms or deposes logs.
func (w *Writer) readStates(ctx context.Context, logs []*Log) error {
	ctx, done := w.confirmLimit.Attempt(ctx, confirmWait)
	defer done()
	var t registry.Txn
	for _, l := range logs {
		t.Then = append(t.Then, registry.Get(l.lead.StateKey))
	}
	sent := w.nextRound()
	res, err := w.opts.Store.Txn(ctx, t)
	if err != nil {
		return err
	}
	for i, l := range logs {
		if !l.lead.heldIn(res.Items[i]) {
			l.depose()
			continue
		}
		l.mu.Lock()
		l.confirm(sent)
		l.mu.Unlock()
	}
	return nil
}
