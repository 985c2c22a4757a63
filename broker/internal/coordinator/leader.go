package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/base/pause"
)

// loadChunkBytes is how much of the log is read at a time.
const loadChunkBytes = 1 << 20

// leader drives the core of one partition: it is the loop between those who submit,
// the log and the clock. Its goroutine sleeps when there is nothing to do, and a caller
// of Runtime.Run may then take a turn in its place.
type leader[M Machine] struct {
	opts       *Options[M]
	partition  int32
	log        partition.Partition
	confirmer  confirmer       // the same, or nil
	ctx        context.Context // ends when the partition is resigned
	resign     context.CancelFunc
	ended      chan struct{}
	unanswered atomic.Int64
	wakeup     chan struct{} // a turn is due
	rang       atomic.Bool   // the alarm is no longer set

	turning chan struct{} // holds a token during a turn, and guards the next fields
	alarm   *time.Timer
	alarmAt time.Time
	refusal string // of the latest append, which was logged; "" after a success

	mu       sync.Mutex
	refuse   error // why nothing is submitted now
	incoming []*operation[M]
	spare    []*operation[M]
	resting  *core[M] // set between turns, while try may use its machine
}

func newLeader[M Machine](opts *Options[M], p int32, log partition.Partition) *leader[M] {
	l := &leader[M]{
		opts: opts, partition: p, log: log, refuse: ErrLoading,
		ended: make(chan struct{}), wakeup: make(chan struct{}, 1), turning: make(chan struct{}, 1),
	}
	l.confirmer, _ = log.(confirmer)
	l.ctx, l.resign = context.WithCancel(context.Background())
	return l
}

func (l *leader[M]) submit(op *operation[M]) *Call {
	l.mu.Lock()
	if err := l.refuse; err != nil {
		l.mu.Unlock()
		return ended(err)
	}
	if !op.unlimited && l.unanswered.Load() >= int64(l.opts.MaxQueued) {
		l.mu.Unlock()
		return ended(ErrOverloaded)
	}
	op.call = &Call{done: make(chan struct{}), lead: l.confirmer}
	if l.confirmer != nil {
		op.call.ticket = l.confirmer.Ticket()
	}
	if !op.unlimited {
		l.unanswered.Add(1)
		op.call.waiting = &l.unanswered
	}
	l.incoming = append(l.incoming, op)
	l.mu.Unlock()
	if !op.inline || !l.turnInline() {
		pause.Signal(l.wakeup)
	}
	return op.call
}

// try runs op at once, unless a turn is running or due. It reports whether op may be answered.
func (l *leader[M]) try(op func(m M, now time.Time)) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.resting == nil || len(l.incoming) > 0 {
		return false
	}
	op(l.resting.machine, l.opts.Now())
	return l.confirmer == nil || l.confirmer.Fresh()
}

// rest lends the machine of c to try. nil takes it back.
func (l *leader[M]) rest(c *core[M]) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resting = c
}

// take returns what was submitted since the last time, and ends the rest.
func (l *leader[M]) take() []*operation[M] {
	l.mu.Lock()
	defer l.mu.Unlock()
	taken := l.incoming
	l.incoming = l.spare[:0]
	l.spare, l.resting = taken, nil
	return taken
}

// admit opens or closes the door for submissions.
func (l *leader[M]) admit(refuse error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refuse = refuse
}

// run leads the partition until it is resigned, once the leader before it has ended. A
// log that cannot be read is read again later; one that takes no more is not.
func (l *leader[M]) run(before <-chan struct{}) {
	defer close(l.ended)
	if before != nil {
		<-before
	}
	backoff := pause.Backoff{Min: reloadPause, Max: maxReloadPause}
	for l.ctx.Err() == nil {
		c := l.newCore()
		err := l.lead(c)
		resigned := l.ctx.Err() != nil
		if resigned {
			err = ErrNotCoordinator
		}
		c.fail(err)
		l.admit(c.failed)
		c.begin(l.opts.Now(), l.take())
		unread := errors.Is(err, errUnread)
		deposed := l.confirmer != nil && errors.Is(err, kerr.NotLeaderForPartition)
		if !resigned && !deposed && !(unread && backoff.Last() > 0) {
			l.tellFailed(c.failed) // before anybody is answered
		}
		l.answer(c)
		switch {
		case errors.Is(c.failed, errForeign):
			backoff.Reset()
		case unread:
			tell(l.opts.Listener.Unread, Failed{Partition: l.partition, Err: err})
			backoff.Wait(l.ctx)
		default:
			<-l.ctx.Done() // only the next Lead can help
		}
	}
	l.admit(ErrNotCoordinator)
}

// reloadPause is how long a log is left alone that cannot be read, at first;
// maxReloadPause in the end.
const (
	reloadPause    = time.Second
	maxReloadPause = time.Minute
)

// lead loads and serves until it is resigned or the log fails, and returns why.
func (l *leader[M]) lead(c *core[M]) error {
	if err := l.load(c); err != nil {
		return err
	}
	l.admit(nil)
	return l.serve(c)
}

func (l *leader[M]) newCore() *core[M] {
	return &core[M]{
		machine:       l.opts.New(l.partition),
		commitTimeout: l.opts.CommitTimeout,
		onTimer:       l.opts.OnTimer,
		onLoaded:      l.opts.Loaded,
	}
}

// serve takes turns until it is resigned or the log fails, and returns why.
func (l *leader[M]) serve(c *core[M]) error {
	wake := func() { pause.Signal(l.wakeup) }
	defer context.AfterFunc(l.ctx, wake)()
	l.turning <- struct{}{}
	defer func() { <-l.turning }()
	l.alarm = time.AfterFunc(0, func() {
		l.rang.Store(true)
		wake()
	})
	l.alarmAt = time.Time{}
	defer l.alarm.Stop()
	defer l.rest(nil)
	for {
		l.turn(c)
		if c.failed != nil {
			return c.failed
		}
		committed := c.committed
		<-l.turning
		err := l.sleep(committed)
		l.turning <- struct{}{}
		if err = cmp.Or(c.failed, err); err != nil {
			return err
		}
	}
}

// sleep returns when a turn may be due.
func (l *leader[M]) sleep(committed int64) error {
	select {
	case <-l.wakeup:
		runtime.Gosched() // others that are about to submit then share the batch
		return l.ctx.Err()
	case <-l.log.Grown(committed):
		// The log has grown, or grows no more: this tells which.
		return cmp.Or(l.ctx.Err(), l.log.AwaitHighWatermark(l.ctx, committed+1))
	}
}

// maxInlineCalls is the number of unanswered calls above which sharing a batch saves more than
// waking the partition's goroutine costs.
const maxInlineCalls = 4

// turnInline takes a turn on the caller's goroutine, if the partition has little to do. It reports
// whether the partition's goroutine may sleep on.
func (l *leader[M]) turnInline() bool {
	if l.unanswered.Load() > maxInlineCalls {
		return false
	}
	select {
	case l.turning <- struct{}{}:
	default:
		return false
	}
	defer func() { <-l.turning }()
	l.mu.Lock()
	c, alone := l.resting, len(l.incoming) == 1 // the operations of others may take long
	l.mu.Unlock()
	if c == nil || !alone || l.ctx.Err() != nil {
		return false
	}
	l.turn(c)
	return c.failed == nil
}

// setAlarm asks for a turn at a time. An earlier alarm stays, which spares each call a timer.
func (l *leader[M]) setAlarm(at time.Time) {
	if !at.IsZero() && (at.Before(l.alarmAt) || l.rang.Swap(false)) {
		l.alarmAt = at
		l.alarm.Reset(at.Sub(l.opts.Now()))
	}
}

// turn runs all that waits, and answers what is done. The caller holds l.turning.
func (l *leader[M]) turn(c *core[M]) {
	submitted := l.take()
	now := l.opts.Now()
	c.highWatermark(l.log.HighWatermark())
	c.expire(now)
	c.begin(now, submitted)
	clear(submitted)                                                   // the slice is reused, and would retain the requests
	c.maxBatchBytes = min(l.opts.MaxBatchBytes, l.log.MaxBatchBytes()) // the topic's setting may change
	for {
		batch := c.nextBatch()
		if batch == nil {
			break
		}
		at, err := l.log.Append(batch)
		c.now = l.opts.Now() // from which its calls wait: one that begins a segment takes long
		if err != nil {
			c.appendFailed(err)
			l.tellAppendFailed(err)
		} else {
			l.refusal = ""
			c.appended(at.Base, at.Next)
			tell(l.opts.Listener.Appended, Appended{
				Partition: l.partition, Records: int(at.Next - at.Base), Bytes: len(batch), Queued: int(l.unanswered.Load()),
			})
			c.highWatermark(l.log.HighWatermark())
		}
		l.answer(c)
	}
	l.answer(c)
	if c.failed == nil {
		l.setAlarm(c.wake())
		l.rest(c)
	}
}

func (l *leader[M]) answer(c *core[M]) {
	done := c.takeDone()
	for _, d := range done {
		d.call.end(d.err)
	}
	clear(done) // the slice is reused
}

// load reads the log up to the high watermark. What was appended before, though it is
// not committed yet, is waited for: the machine must have seen all that lies before
// what it appends itself.
func (l *leader[M]) load(c *core[M]) error {
	began := time.Now() // its monotonic clock never steps back
	c.load.bad = func(offset int64, why error) { l.tellBad(c.load.Bad, offset, why) }
	c.startLoad(l.log.Start())
	for end := l.log.End(); ; {
		if l.ctx.Err() != nil {
			return l.ctx.Err()
		}
		committed := l.log.HighWatermark()
		more, err := l.loadNext(c, committed)
		switch {
		case err != nil:
			return err
		case more:
		case c.next < committed:
			// Nothing is there, though it should be. That is the end of what can be read.
			c.skipTo(committed, errMissing)
		case c.next < end:
			if err := l.log.AwaitHighWatermark(l.ctx, c.next+1); err != nil {
				return err
			}
		default:
			c.loaded(l.opts.Now())
			l.tellLoaded(c, time.Since(began))
			return nil
		}
	}
}

// loadNext reads a chunk; false if there was nothing in it.
func (l *leader[M]) loadNext(c *core[M], committed int64) (bool, error) {
	b, err := l.log.Read(c.next, loadChunkBytes)
	switch {
	case errors.Is(err, kerr.OffsetOutOfRange) && l.log.Start() > c.next:
		c.skipTo(l.log.Start(), nil) // the beginning was deleted meanwhile
		return true, nil
	case errors.Is(err, kerr.CorruptMessage):
		c.skipTo(l.afterDamage(c.next, committed), err)
		return true, nil
	case err != nil:
		return false, fmt.Errorf("%w: %w", errUnread, err)
	}
	return c.loadChunk(b), nil
}

// afterDamage returns the first offset that can be read after one that cannot: one bad
// batch must not keep from the others what is theirs. Where batches begin is not known
// beyond the damage, so it is looked for, in steps that double.
func (l *leader[M]) afterDamage(bad, end int64) int64 {
	good := end
	for step := int64(1); bad+step < end; step *= 2 {
		if l.readable(bad + step) {
			good = bad + step
			break
		}
		bad += step
	}
	return bad + 1 + int64(sort.Search(int(good-bad-1), func(i int) bool { return l.readable(bad + 1 + int64(i)) }))
}

func (l *leader[M]) readable(offset int64) bool {
	_, err := l.log.Read(offset, 1)
	return !errors.Is(err, kerr.CorruptMessage)
}

func (l *leader[M]) tellLoaded(c *core[M], took time.Duration) {
	info := Loaded{
		Partition: l.partition, Epoch: l.log.LeaderEpoch(), Next: c.next, Took: took,
		Records: c.load.Records, Bad: c.load.Bad, Skipped: c.load.Skipped, Bytes: c.load.Bytes,
	}
	level := slog.LevelDebug
	if info.Records >= minLoggedLoad || info.Bad > 0 {
		level = slog.LevelInfo
	}
	l.opts.Logger.Log(context.Background(), level, "coordinator's partition loaded", "partition", info.Partition, "epoch", info.Epoch, "next", info.Next,
		"records", info.Records, "bad", info.Bad, "skipped", info.Skipped, "bytes", info.Bytes, "took", took)
	tell(l.opts.Listener.Loaded, info)
}

// minLoggedLoad is the number of records from which a load is worth a line. A daemon loads 50
// partitions at its start, which would bury the rest of its log.
const minLoggedLoad = 100_000

// maxLoggedBad is how many bad records a load logs. Its last line has the total.
const maxLoggedBad = 10

// tellBad reports the nth bad record of a load.
func (l *leader[M]) tellBad(n, offset int64, why error) {
	if n <= maxLoggedBad {
		l.opts.Logger.Warn("skipping a record in a coordinator's log", "partition", l.partition, "offset", offset, "err", why)
	}
	tell(l.opts.Listener.BadRecord, BadRecord{Partition: l.partition, Offset: offset, Err: why})
}

func (l *leader[M]) tellAppendFailed(err error) {
	if l.refusal != err.Error() {
		l.refusal = err.Error()
		l.opts.Logger.Warn("a coordinator's records cannot be appended", "partition", l.partition, "err", err)
	}
	tell(l.opts.Listener.Failed, Failed{Partition: l.partition, Err: err, Append: true})
}

func (l *leader[M]) tellFailed(err error) {
	l.opts.Logger.Error("a coordinator's partition has failed", "partition", l.partition, "err", err)
	tell(l.opts.Listener.Failed, Failed{Partition: l.partition, Err: err})
}
