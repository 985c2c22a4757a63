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
	"github.com/muster-io/muster/rebalance/membership"
)

// A reader may fill its buffer with all that a pipe has, and die at the first record. So the records of a group go into
// a pipe in rounds, each when the reader has taken the one before. A reader that comes back for a round has finished
// the one before. The last record at hand always has a round of its own, because only time can finish that round.

const (
	// lastRoundWait is how long the reader must outlive a round that no other follows.
	lastRoundWait = 500 * time.Millisecond
	// readerLook is how often a wait checks that the reader is still there.
	readerLook = lastRoundWait / 10
	// A round ends at this many bytes of output, which fill a pipe four times, so that few reads are short. It ends at
	// this many records too, because each takes memory beyond its bytes.
	maxRoundBytes, maxRoundRecords = 256 << 10, 32 << 10
	// heldBytes lets the consumer hold three rounds of one partition: the reader's, the pipe's and the queue's.
	heldBytes = 16 << 20
	// maxFillWait is the longest that a round waits for further records while the reader is at work.
	maxFillWait = 50 * time.Millisecond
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

func sizeOf(list []heldRecord) (bytes int) {
	for _, h := range list {
		bytes += h.size()
	}
	return bytes
}

// A pipeFeeder prints records to a pipe, and finishes each when the reader has. Only feed uses the printer's fields.
type pipeFeeder struct {
	*recordPrinter
	pipe     *outflow.Pipe
	stopping <-chan struct{} // closed when the consumer is to leave
	queued   chan struct{}   // has a token after the queue has got its first record, or has become full

	queueMu    sync.Mutex
	room       sync.Cond // tells the handlers that the queue has shrunk, or is closed
	queue      []heldRecord
	queueBytes int
	roundSize  int // in records
	roundBytes int // of keys and values, which make maxRoundBytes of output
	closed     bool

	// Only feed uses these.
	pace       pace
	taken      []heldRecord // the last round that the reader has taken, unless that is finished
	takenSize  int          // that round's size; taken may also have later records without any text
	takenAt    time.Time
	takenAfter time.Duration // the time since the take before
	idled      bool          // the queue has been empty since the last take
	warning    *time.Timer   // runs while a round waits for the reader
	unfinished int           // records that were printed to a reader that has left without finishing them
}

func newPipeFeeder(ctx context.Context, p *recordPrinter, pipe *outflow.Pipe, log *slog.Logger) *pipeFeeder {
	f := &pipeFeeder{recordPrinter: p, pipe: pipe, stopping: ctx.Done(), queued: make(chan struct{}, 1), roundSize: 1, roundBytes: maxRoundBytes}
	f.room.L = &f.queueMu
	f.warning = time.AfterFunc(readerPatience, func() {
		log.Warn("the reader of stdout takes no records; the member waits for it, and keeps its partitions", "for", readerPatience)
	})
	f.warning.Stop()
	return f
}

// isFull reports whether the queue has a round and one more record. queueMu must be held.
func (f *pipeFeeder) isFull() bool {
	n := len(f.queue)
	hasBytes := n > 1 && f.queueBytes-f.queue[n-1].size() >= f.roundBytes
	return n > f.roundSize || hasBytes
}

// enqueue is the consumer's handler. It waits while the queue is full.
func (f *pipeFeeder) enqueue(_ context.Context, r *consumer.Record) error {
	f.queueMu.Lock()
	defer f.queueMu.Unlock()
	for !f.closed && f.isFull() {
		f.room.Wait()
	}
	if f.closed {
		return consumer.ErrStop
	}
	h := heldRecord{r, r.Hold()}
	f.queue = append(f.queue, h)
	f.queueBytes += h.size()
	if len(f.queue) == 1 || f.isFull() {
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
	// A stop finds no record for the proof if that record's partition is lost.
	lacksProof := f.left > 0 && f.awaitsProof()
	if err == nil && !lacksProof {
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
		f.awaitRound()
		stops := f.isStopping()
		round := f.nextRound(stops)
		f.idled = f.idled || len(round) == 0
		switch {
		case len(round) > 0:
			if err := f.printRound(ctx, round); err != nil {
				return err
			}
		case stops:
			return nil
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

func (f *pipeFeeder) isStopping() bool {
	select {
	case <-f.stopping:
		return true
	default:
		return false
	}
}

// awaitsProof reports whether the reader has taken several records, which only its return for a further one may finish.
func (f *pipeFeeder) awaitsProof() bool { return len(f.taken) > 0 && f.takenSize > 1 }

// awaitRound waits until the next round is due. While the reader is probably still at work, it also lets the
// handlers fill a queue whose limit has just grown.
func (f *pipeFeeder) awaitRound() {
	size, delay := f.pace.nextRound()
	for !f.isStopping() {
		f.queueMu.Lock()
		f.roundSize = size
		wait := delay
		if !f.isFull() {
			wait = max(delay, min(f.takenAfter/4, maxFillWait))
			f.room.Broadcast()
		}
		isEmpty := len(f.queue) == 0
		f.queueMu.Unlock()
		if wait -= time.Since(f.takenAt); wait <= 0 || isEmpty {
			return
		}
		f.awaitMore(f.queued, min(wait, readerLook))
		if outflow.ReaderLeft(f.out) {
			return
		}
	}
}

// nextRound takes records from the queue. It leaves the last one, unless that is the only one. At a stop or a
// handoff, the reader gets only the one record that finishes a round of several, and the next owner gets the others.
func (f *pipeFeeder) nextRound(stops bool) []heldRecord {
	f.queueMu.Lock()
	defer f.queueMu.Unlock()
	defer f.room.Broadcast()
	stay := make([]heldRecord, 0, cap(f.queue))
	var leave []heldRecord
	for _, h := range f.queue {
		if stops || h.Releasing() {
			leave = append(leave, h)
		} else {
			stay = append(stay, h)
		}
	}
	switch {
	case len(stay) == 0 && len(leave) > 0 && f.awaitsProof():
		return f.dequeue(1)
	case stops:
		return nil
	}
	f.queue = stay
	f.queueBytes -= sizeOf(leave)
	endRecords(leave, membership.ErrNotStarted)
	atHand := int(min(int64(len(f.queue)), f.left))
	most := min(atHand, max(atHand-1, 1), f.roundSize)
	n := 0
	for bytes := 0; n < most && (n == 0 || bytes < f.roundBytes); n++ {
		bytes += f.queue[n].size()
	}
	return f.dequeue(n)
}

// dequeue removes the first n records from the queue. queueMu must be held.
func (f *pipeFeeder) dequeue(n int) []heldRecord {
	round := slices.Clone(f.queue[:n])
	f.queue = slices.Delete(f.queue, 0, n)
	f.queueBytes -= sizeOf(round)
	return round
}

// printRound writes a round, and waits until the reader has taken it. After an error, the round's records are ended.
func (f *pipeFeeder) printRound(ctx context.Context, round []heldRecord) error {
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
	f.noteTake(printed, bytes)
	return nil
}

// putBack returns the rest of a round to the front of the queue.
func (f *pipeFeeder) putBack(rest []heldRecord) {
	f.queueMu.Lock()
	defer f.queueMu.Unlock()
	f.queue = slices.Concat(rest, f.queue)
	f.queueBytes += sizeOf(rest)
}

// writeRound writes the records whose partitions are still owned, and ends the others. A stop or a handoff cuts the
// round short, so that a reader that has slowed down need not finish more than the pipe holds.
func (f *pipeFeeder) writeRound(round []heldRecord) (printed []heldRecord, bytes int, err error) {
	text := f.line[:0]
	write := func(n int) {
		_, err = f.out.Write(text[:n])
		bytes += n
		text = slices.Delete(text, 0, n)
	}
	printed = make([]heldRecord, 0, len(round))
	for i, h := range round {
		if i > 0 && (f.isStopping() || h.Releasing()) {
			f.putBack(round[i:])
			break
		}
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

// noteTake records that the reader has taken a round with that many bytes of output.
func (f *pipeFeeder) noteTake(round []heldRecord, bytes int) {
	if f.takenSize > 0 {
		f.takenAfter = time.Since(f.takenAt)
		f.pace.observe(f.takenSize, len(round), f.takenAfter, f.idled)
	}
	f.taken, f.takenSize = round, len(round)
	f.takenAt = time.Now()
	f.idled = false

	// A format may print much more than the keys and values, or much less.
	held := sizeOf(round)
	f.queueMu.Lock()
	defer f.queueMu.Unlock()
	f.roundBytes = int(min(maxRoundBytes*float64(max(held, len(round)))/float64(bytes), heldBytes/4))
}

// awaitOutlived finishes the taken round when the reader has outlived it, unless more has a token before that.
// It returns false if the reader has left.
func (f *pipeFeeder) awaitOutlived(more <-chan struct{}) bool {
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
		if f.awaitMore(more, min(rest, readerLook)) {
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
