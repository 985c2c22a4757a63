package consume

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/base/outflow"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/rebalance/consumer"
)

// A reader may fill its buffer with all that a pipe has, and die at the first record. So the records of a group go into
// a pipe in rounds, each when the reader has taken the one before. A reader that comes back for a round has finished
// the one before. The last record at hand always has a round of its own, because only time can finish that round.

const (
	// lastRoundWait is how long the reader must outlive a round that no other follows.
	lastRoundWait = 500 * time.Millisecond
	// promptRound is how long the reader should need for a round. Rounds begin with one record, and grow while the reader
	// is faster than that. So a slow reader delays a hand-over by a few records, and its death repeats as few.
	promptRound = 5 * time.Millisecond
	// A round ends at this many records, or at this many bytes of keys and values.
	maxRoundRecords, maxRoundBytes = 1024, 256 << 10
	// readerPatience is how long a round waits for the reader before the log says so.
	readerPatience = 30 * time.Second
	// atomicWrite is PIPE_BUF. Up to that size, no other writer's text, such as the log's, can land within a write.
	atomicWrite = 4096
)

// A heldRecord waits until the pipe's reader has finished it.
type heldRecord struct {
	*consumer.Record
	done func(error)
}

func (h heldRecord) size() int { return len(h.Key) + len(h.Value) }

// A pipeFeeder prints records to a pipe, and finishes each when the reader has. Only feed uses the printer's fields.
type pipeFeeder struct {
	*recordPrinter
	pipe     *outflow.Pipe
	stopping <-chan struct{} // closed when the consumer is to leave
	queued   chan struct{}   // has a token after a record has entered the queue

	queueMu    sync.Mutex
	room       sync.Cond // tells the handlers that the queue has shrunk, or is closed
	queue      []heldRecord
	queueBytes int
	roundSize  int // in records
	closed     bool

	// Only feed uses these.
	taken      []heldRecord // the last round that the reader has taken, unless that is finished
	takenAt    time.Time
	warning    *time.Timer // runs while a round waits for the reader
	unfinished int         // records that were printed to a reader that has left without finishing them
}

func newPipeFeeder(ctx context.Context, p *recordPrinter, pipe *outflow.Pipe, log *slog.Logger) *pipeFeeder {
	f := &pipeFeeder{recordPrinter: p, pipe: pipe, stopping: ctx.Done(), queued: make(chan struct{}, 1), roundSize: 1}
	f.room.L = &f.queueMu
	f.warning = time.AfterFunc(readerPatience, func() {
		log.Warn("the reader of stdout takes no records; the member waits for it, and keeps its partitions", "for", readerPatience)
	})
	f.warning.Stop()
	return f
}

// enqueue is the consumer's handler. It waits while the queue has a round and one more record.
func (f *pipeFeeder) enqueue(_ context.Context, r *consumer.Record) error {
	f.queueMu.Lock()
	defer f.queueMu.Unlock()
	for !f.closed && len(f.queue) > 1 && (len(f.queue) > f.roundSize || f.queueBytes > maxRoundBytes) {
		f.room.Wait()
	}
	if f.closed {
		return consumer.ErrStop
	}
	h := heldRecord{r, r.Hold()}
	f.queue = append(f.queue, h)
	f.queueBytes += h.size()
	if len(f.queue) == 1 {
		pause.Signal(f.queued)
	}
	return nil
}

// feed prints the queue's records until the consumer stops or the reader leaves. It has ended all records when it returns.
func (f *pipeFeeder) feed(ctx context.Context) {
	err := f.printRounds(ctx)
	f.queueMu.Lock()
	f.closed = true
	rest := f.queue
	f.queue = nil
	f.room.Broadcast()
	f.queueMu.Unlock()
	f.stop()
	endRecords(rest, consumer.ErrStop)
	if err == nil {
		f.awaitOutlived(nil)
	}
	f.unfinished += len(f.taken)
	endRecords(f.taken, consumer.ErrStop)
}

// errReaderLeft ends the command without a failure, as after head.
var errReaderLeft = consumer.ErrStop

// printRounds returns nil at a stop, or when -c allows no more.
func (f *pipeFeeder) printRounds(ctx context.Context) error {
	for f.left > 0 {
		select {
		case <-f.stopping:
			return nil
		default:
		}
		round := f.nextRound()
		switch {
		case len(round) > 0:
			if err := f.printRound(ctx, round); err != nil {
				return err
			}
		case len(f.taken) > 0:
			if !f.awaitOutlived(f.queued) {
				return errReaderLeft
			}
		default:
			select {
			case <-f.queued:
			case <-f.stopping:
			}
		}
	}
	return nil
}

// nextRound takes records from the queue. It leaves the last one, unless that is the only one.
func (f *pipeFeeder) nextRound() []heldRecord {
	f.queueMu.Lock()
	defer f.queueMu.Unlock()
	atHand := int(min(int64(len(f.queue)), f.left))
	n := min(atHand, max(atHand-1, 1), f.roundSize)
	round := slices.Clone(f.queue[:n])
	f.queue = slices.Delete(f.queue, 0, n)
	for _, h := range round {
		f.queueBytes -= h.size()
	}
	f.room.Broadcast()
	return round
}

// printRound writes a round, and waits until the reader has taken it. After an error, the round's records are ended.
func (f *pipeFeeder) printRound(ctx context.Context, round []heldRecord) error {
	began := time.Now()
	f.Writing.Store(true)
	f.warning.Reset(readerPatience)
	printed, bytes, err := f.writeRound(round)
	unread := bytes
	if err == nil && bytes > 0 {
		unread = f.pipe.AwaitTaken(ctx)
	}
	f.warning.Stop()
	f.Writing.Store(false)
	switch {
	case err != nil:
	case bytes == 0: // the reader has no reason to come back
		f.taken = append(f.taken, printed...)
		return nil
	case unread > 0:
		err = errReaderLeft
	default:
		f.resizeRounds(time.Since(began))
	}
	if cameBack := unread < bytes; cameBack {
		endRecords(f.taken, nil)
		f.taken = nil
	}
	if err != nil {
		f.unfinished += len(printed)
		endRecords(round, err)
		return err
	}
	f.taken, f.takenAt = printed, time.Now()
	return nil
}

// writeRound writes the records whose partitions are still owned, and ends the others.
func (f *pipeFeeder) writeRound(round []heldRecord) (printed []heldRecord, bytes int, err error) {
	text := f.line[:0]
	write := func(n int) {
		_, err = f.out.Write(text[:n])
		bytes += n
		text = slices.Delete(text, 0, n)
	}
	printed = make([]heldRecord, 0, len(round))
	for _, h := range round {
		earlier := len(text)
		text = f.format.Print(text, h.Record)
		if len(text) > atomicWrite && earlier > 0 {
			write(earlier)
			earlier = 0
		}
		if err != nil {
			break
		}
		// Checked last, to leave the least time in which the partition can be lost.
		if !h.Owned() {
			text = text[:earlier]
			h.done(consumer.ErrNotOwned)
			continue
		}
		printed = append(printed, h)
		if len(text) >= atomicWrite {
			write(len(text))
		}
		if err != nil {
			break
		}
	}
	if err == nil && len(text) > 0 {
		write(len(text))
	}
	if cap(text) <= maxKeptLine {
		f.line = text
	}
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		err = errReaderLeft
	}
	f.left -= int64(len(printed))
	f.Printed.Add(int64(len(printed)))
	return printed, bytes, err
}

// resizeRounds follows the reader's pace. A round has waited while the reader was at work on the round before.
func (f *pipeFeeder) resizeRounds(waited time.Duration) {
	f.queueMu.Lock()
	defer f.queueMu.Unlock()
	switch worked := len(f.taken); {
	case waited > promptRound:
		f.roundSize = max(min(f.roundSize, int(time.Duration(worked)*promptRound/waited)), 1)
	case time.Since(f.takenAt) < promptRound:
		f.roundSize = min(max(f.roundSize, 2*worked), maxRoundRecords)
	}
}

// awaitOutlived finishes the taken round when the reader has outlived it, unless more has a token before that.
// It returns false if the reader has left.
func (f *pipeFeeder) awaitOutlived(more <-chan struct{}) bool {
	const look = lastRoundWait / 10
	for len(f.taken) > 0 {
		rest := lastRoundWait - time.Since(f.takenAt)
		switch {
		case outflow.ReaderLeft(f.out):
			return false
		case rest <= 0:
			endRecords(f.taken, nil)
			f.taken = nil
			return true
		}
		if f.awaitMore(more, min(rest, look)) {
			return true
		}
	}
	return true
}

// awaitMore reports whether more has a token within a limit. That wait is for the reader, so it does not count for --timeout.
func (f *pipeFeeder) awaitMore(more <-chan struct{}, limit time.Duration) bool {
	f.Writing.Store(true)
	defer f.Writing.Store(false)
	select {
	case <-more:
		return true
	case <-time.After(limit):
		return false
	}
}

// endRecords gives the consumer the result for some records. Only a record's first result counts.
func endRecords(list []heldRecord, err error) {
	for _, h := range list {
		h.done(err)
	}
}
