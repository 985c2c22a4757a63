package consumer

import (
	"cmp"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/rebalance/internal/retry"
)

// With Config.Retry, a failure stops the partition's fetch, and a timer starts it again at the
// failed record. Everything fetched so far is dropped, so a failing partition keeps none of the
// memory that the others need. A seek starts a fetch of its own, and so ends the delay at once.

// retrying is the state of a delivery from a failure until its position has passed that failure.
type retrying struct {
	streak      retry.Streak
	first, last int64  // the offsets of the record or batch that has failed
	parked      uint64 // progress.floor while the delay lasts
	unlist      func() // takes the partition off the list of those that keep failing
}

// Failing implements membership.RetryingWork.
func (d *driver) Failing() *retry.Board { return d.failing }

// retryLater arranges that the records from t on are delivered again after a delay.
func (d *driver) retryLater(t *ticket, failure *HandlerError) {
	o := t.o
	o.mu.Lock()
	defer o.mu.Unlock()
	if !t.listed || t.ended || !o.Alive() {
		return // a seek, a commit or an earlier failure has already dealt with the record
	}
	o.rewindTo(t)
	r := cmp.Or(o.retrying, &retrying{unlist: func() { d.failing.Set(o.Partition, "") }})
	delayed := o.retrying != nil && r.parked == o.floor
	o.retrying, r.first, r.last = r, t.offset, t.last
	if delayed {
		return // held records that fail together count as one failure
	}
	o.floor = max(o.floor, d.fetch.park(o))
	parked := o.floor
	r.parked = parked
	r.streak.Count(0, failure.describe())
	d.failing.Set(o.Partition, r.streak.Failure())
	delay := r.streak.NextDelay(0)
	d.work.Go(func() {
		where := []any{"topic", o.Partition.Topic, "partition", o.Partition.Name(), "offset", failure.Offset}
		select {
		case <-o.Revoked():
			d.warnings.Happened("handler failed; the partition's next owner gets the records again", append(where, "error", failure.cause())...)
		default:
			d.warnings.Happened("handler failed, trying again", append(where, "in", delay, "error", failure.cause())...)
		}
		if !pause.Sleep(o.Context(), delay) {
			return
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.floor == parked {
			o.fetchOn()
		}
	})
}

// rewindTo makes the first record of t the next one to deliver; mu must be held. Older records stay
// with the application. The results of t and of newer records no longer count.
func (p *progress) rewindTo(t *ticket) {
	for t.listed {
		p.newest.dropped = true
		p.unlink(p.newest)
	}
	p.position, p.passed = t.offset, min(p.passed, t.offset)
}

// noteRecovery ends the retries once the failed record is finished; mu must be held.
func (p *progress) noteRecovery() {
	if p.retrying != nil && p.next.Load() > p.retrying.first {
		p.endRetries()
	}
}

// endRetries forgets the failures so far; mu must be held.
func (p *progress) endRetries() {
	if p.retrying != nil {
		p.retrying.unlist()
		p.retrying = nil
	}
}

// completesRetry reports whether a batch that begins at first now has all records of the batch that
// has failed; mu must be held. Ending it there repeats the same batch, which lets a receiver
// recognize it.
func (p *progress) completesRetry(first int64) bool {
	r := p.retrying
	return r != nil && first <= r.last && p.position > r.last
}
