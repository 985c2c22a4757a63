package coordinator

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
)

// Runtime runs the machines of the partitions of one topic that are led here. It is
// safe for concurrent use.
type Runtime[M Machine] struct {
	opts Options[M]

	mu      sync.RWMutex
	leaders map[int32]*leader[M]
	closed  bool
}

// Options of a Runtime. New is required; zero values of the others mean their defaults.
type Options[M Machine] struct {
	// New makes the empty machine of a partition.
	New func(partition int32) M

	// CommitTimeout (offsets.commit.timeout.ms) is how long a call waits for the high
	// watermark once its records are appended. After that it ends with ErrTimedOut; the
	// records stay. 5 s by default.
	CommitTimeout time.Duration

	// MaxBatchBytes is the largest batch that is appended, where the log takes it. 1 MiB
	// by default, like max.message.bytes.
	MaxBatchBytes int

	// MaxQueued is how many calls of a partition may be unanswered. More end with
	// ErrOverloaded. 10,000 by default.
	MaxQueued int

	// OnTimer makes records of a timer whose time has come. It is required where timers
	// are set. If its records cannot be appended it is called again a second later,
	// unless the timer was set or canceled in the meantime.
	OnTimer func(m M, key string, now time.Time) Result

	// Loaded is called when the log has been read, before anything else is run.
	Loaded func(m M, now time.Time) Result

	// Now is nil for the machine's clock.
	Now func() time.Time

	// Logger is nil for none. Metrics hang on the Listener.
	Logger   *slog.Logger
	Listener Listener
}

const (
	defaultCommitTimeout = 5 * time.Second
	defaultMaxQueued     = 10_000
)

// New returns a runtime that leads nothing yet.
func New[M Machine](opts Options[M]) *Runtime[M] {
	if opts.CommitTimeout == 0 {
		opts.CommitTimeout = defaultCommitTimeout
	}
	if opts.MaxBatchBytes == 0 {
		opts.MaxBatchBytes = storage.DefaultMaxBatchBytes
	}
	if opts.MaxQueued == 0 {
		opts.MaxQueued = defaultMaxQueued
	}
	if opts.OnTimer == nil {
		opts.OnTimer = func(M, string, time.Time) Result { return Result{} }
	}
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	return &Runtime[M]{opts: opts, leaders: map[int32]*leader[M]{}}
}

// Lead begins to lead a partition: its log is read in the background, and until then
// calls end with ErrLoading. A partition that is led already is resigned first, unless
// the epoch of the log is older than the one it is led with. The log is the caller's
// to close, after Resign.
func (r *Runtime[M]) Lead(p int32, log partition.Partition) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return
	}
	old := r.leaders[p]
	if old != nil && log.LeaderEpoch() < old.log.LeaderEpoch() {
		r.opts.Logger.Warn("ignoring an older leader epoch of a coordinator's partition",
			"partition", p, "epoch", log.LeaderEpoch(), "led", old.log.LeaderEpoch())
		return
	}
	l := newLeader(&r.opts, p, log)
	r.leaders[p] = l
	var before <-chan struct{}
	if old != nil {
		old.resign()
		before = old.ended
	}
	go l.run(before)
}

// Resign stops to lead a partition. All calls that wait end with ErrNotCoordinator.
// When it returns, the log is not used any more.
func (r *Runtime[M]) Resign(p int32) {
	r.mu.Lock()
	l := r.leaders[p]
	delete(r.leaders, p)
	r.mu.Unlock()
	if l != nil {
		l.resign()
		<-l.ended
	}
}

// Close resigns all partitions and leads no more.
func (r *Runtime[M]) Close() {
	r.mu.Lock()
	r.closed = true
	leaders := r.leaders
	r.leaders = nil
	r.mu.Unlock()
	for _, l := range leaders {
		l.resign()
	}
	for _, l := range leaders {
		<-l.ended
	}
}

// Leads tells whether a partition is led, be it that its log is still being read.
func (r *Runtime[M]) Leads(p int32) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.leaders[p] != nil
}

// Queued is how many calls are unanswered, over all partitions.
func (r *Runtime[M]) Queued() int {
	r.mu.RLock()
	defer r.mu.RUnlock()
	n := int64(0)
	for _, l := range r.leaders {
		n += l.unanswered.Load()
	}
	return int(n)
}

// Submit has op run on the machine of a partition, in the order of submission. It does
// not block. op may be run several times, if what an earlier run saw could not be
// appended: what it changes by other means than records must bear being done again, and
// it must not rely on what an earlier run has written into its variables. Its records
// belong to the runtime.
func (r *Runtime[M]) Submit(p int32, op func(m M, now time.Time) Result) *Call {
	return r.submit(p, &operation[M]{run: op})
}

// Run is like Submit, but may run op and append its records on the caller's goroutine, which is
// cheaper. It then blocks for as long as the append does. The caller must hold no lock that
// an operation or a timer takes.
func (r *Runtime[M]) Run(p int32, op func(m M, now time.Time) Result) *Call {
	return r.submit(p, &operation[M]{run: op, inline: true})
}

// Try runs op on the caller's goroutine if the partition is served and has run everything
// submitted so far, and reports whether it did. That is much cheaper than Submit. op must be
// brief and must not call the Runtime. On a partition in etcd whose lead was not confirmed
// recently, Try reports false although op has run.
func (r *Runtime[M]) Try(p int32, op func(m M, now time.Time)) bool {
	r.mu.RLock()
	l := r.leaders[p]
	r.mu.RUnlock()
	return l != nil && l.try(op)
}

func (r *Runtime[M]) submit(p int32, op *operation[M]) *Call {
	r.mu.RLock()
	l := r.leaders[p]
	r.mu.RUnlock()
	if l == nil {
		return ended(ErrNotCoordinator)
	}
	return l.submit(op)
}

// Call is an operation that was submitted.
type Call struct {
	done    chan struct{}
	err     error
	waiting *atomic.Int64 // of its partition; nil if it does not count

	// written is set if a Result waits for the call, instead of a caller.
	written func(error, time.Time) Result

	lead   confirmer // nil if its partition needs no confirmations
	ticket uint64    // taken when the call was submitted
	needs  proof
}

// alreadyDone is the channel of calls that were never queued.
var alreadyDone = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

func ended(err error) *Call { return &Call{done: alreadyDone, err: err} }

func (c *Call) end(err error) {
	c.err = err
	c.dequeue()
	close(c.done)
}

// dequeue stops counting the call towards MaxQueued.
func (c *Call) dequeue() {
	if c.waiting != nil {
		c.waiting.Add(-1)
		c.waiting = nil
	}
}

// Wait returns nil when the records of the operation are committed, and, for a barrier,
// those of all before it. Only then may be read what the operation wrote into its
// variables: if ctx ends first, it is still going to be run.
//
// On a partition in etcd, an operation without records also waits until etcd confirms that
// no other daemon has taken over.
func (c *Call) Wait(ctx context.Context) error {
	select {
	case <-c.done:
	case <-ctx.Done():
		select {
		case <-c.done: // both, and what is known is of more use
		default:
			return ctx.Err()
		}
	}
	if c.err != nil {
		return c.err
	}
	return c.confirm(ctx)
}

// Done is closed when Wait would return, or would wait only for a confirmation.
func (c *Call) Done() <-chan struct{} { return c.done }
