package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/retry"
	"github.com/muster-io/muster/registry"
)

// Run joins the group and calls work in a new goroutine for each partition that it owns.
//
// The context of work has the values of ctx. It is canceled when work must return:
//
//   - The partition moves to another member, or ctx has ended. The partition stays owned
//     until work returns, so work can save its state under [Ownership.Context]. In a stop, that
//     context ends after 30 s, but the next owner still waits until work returns. It starts earlier
//     only if you set [Config.ReleaseTimeout] or [Config.LeaveTimeout].
//   - The partition is lost, for example with the session. [Ownership.Alive] is then false,
//     and another member may own it already. [Ownership.Token] can fence late writes.
//
// If work returns nil earlier, the partition stays owned and idle; its next owner calls work
// again. If work returns an error, Run leaves the group and returns the first one. With
// [Config.Retry], Run instead calls work again after a delay, with the same Ownership. Once work's
// context has ended, an error is only logged, because many libraries report a cancellation with
// an error of their own. With Retry, a panic of work counts as an error. Without, it ends the process,
// and names the partition.
//
// Two calls for one partition never overlap within a Run, and Run returns only after all
// calls have. It returns nil if ctx has ended and the member has left cleanly. If that takes
// longer than 30 s, or [Config.LeaveTimeout], the partitions are lost and it returns [ErrLeftBehind].
// If the store is closed, they are lost at once, and it returns [registry.ErrStoreClosed].
func Run(ctx context.Context, cfg Config, work func(ctx context.Context, o *Ownership) error) error {
	var flushLog func()
	cfg.Logger, flushLog = logqueue.OrDefault(cfg.Logger)
	defer flushLog() // work may log after the member has left
	m, err := New(cfg)
	if err != nil {
		return err
	}
	ctx, leave := context.WithCancel(ctx)
	defer leave()
	w := &workers{ctx: ctx, leave: leave, work: work, log: m.log, warnings: m.warnings}
	if cfg.Retry {
		w.failing = retry.NewBoard()
	}
	err = m.Run(ctx, w)
	w.running.Wait()
	f := w.failure.Load()
	if f == nil {
		return err
	}
	return errors.Join(fmt.Errorf("work on %s: %w", safetext.Partition(f.partition.Topic, f.partition.Number), f.err), err)
}

// workers is the Work of Run.
type workers struct {
	ctx   context.Context
	leave context.CancelFunc
	work  func(context.Context, *Ownership) error
	log   *slog.Logger

	warnings *logqueue.Warnings
	failing  *retry.Board // nil without Config.Retry

	running sync.WaitGroup
	latest  sync.Map                // registry.Partition -> *worker, until it is done
	failure atomic.Pointer[failure] // the first
}

type failure struct {
	partition registry.Partition
	err       error
}

var (
	_ FallibleWork   = (*workers)(nil)
	_ RetryingWork   = (*workers)(nil)
	_ OutlastingWork = (*workers)(nil)
)

func (w *workers) Failing() *retry.Board { return w.failing }

func (w *workers) Failed() bool { return w.failure.Load() != nil }

func (w *workers) Failure() []history.Cause {
	if f := w.failure.Load(); f != nil {
		return history.OfFailure(f.partition, -1, f.err)
	}
	return nil
}

type worker struct {
	o      *Ownership
	cancel context.CancelFunc
	done   chan struct{}
}

func (w *workers) Begin(list []*Ownership) {
	for _, o := range list {
		ctx, cancel := context.WithCancel(w.ctx)
		context.AfterFunc(o.Context(), cancel)
		next := &worker{o, cancel, make(chan struct{})}
		previous, busy := w.latest.Swap(o.Partition, next)
		w.running.Go(func() {
			defer w.latest.CompareAndDelete(o.Partition, next)
			defer close(next.done)
			defer cancel()
			if busy {
				<-previous.(*worker).done
			}
			if w.failing != nil {
				w.retryWork(ctx, o)
			} else if err := w.callWork(ctx, o); err != nil {
				w.failure.CompareAndSwap(nil, &failure{o.Partition, err})
				w.leave()
			}
		})
	}
}

// retryWork calls the work function until it returns nil or ctx ends.
func (w *workers) retryWork(ctx context.Context, o *Ownership) {
	defer w.failing.Set(o.Partition, "")
	var streak retry.Streak
	for {
		began := time.Now()
		err := w.failing.Attempt(o.Partition, &streak, func() error { return w.callWork(ctx, o) })
		if err == nil {
			return
		}
		delay := streak.NextDelay(time.Since(began))
		w.warnings.Happened("work failed, trying again", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "in", delay, "error", err)
		if !pause.Sleep(ctx, delay) {
			return
		}
	}
}

// callWork calls the work function once. It returns the function's error, unless the function had
// been told to stop.
func (w *workers) callWork(ctx context.Context, o *Ownership) error {
	if ctx.Err() != nil || !o.Alive() {
		return nil
	}
	switch err := w.catchPanic(ctx, o); {
	case err == nil, ctx.Err() != nil && (errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx))):
	case !o.Alive():
		w.log.Warn("work failed after its partition was lost", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "error", err)
	case ctx.Err() != nil:
		w.log.Warn("work returned an error after it was canceled", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "error", err)
	default:
		return err
	}
	return nil
}

// catchPanic calls the work function. With Config.Retry, it turns a panic into an error. Otherwise it panics
// again with the partition's name, which the operator needs for a pause. The trace still has the first panic.
func (w *workers) catchPanic(ctx context.Context, o *Ownership) (err error) {
	defer func() {
		value := recover()
		if value == nil {
			return
		}
		if w.failing == nil {
			panic(fmt.Sprintf("work on %s: %v", safetext.Partition(o.Partition.Topic, o.Partition.Number), value))
		}
		err = fmt.Errorf("panic: %v", value)
		w.log.Error("work panicked", "topic", o.Partition.Topic, "partition", o.Partition.Name(), "error", err, "stack", string(debug.Stack()))
	}()
	return w.work(ctx, o)
}

func (w *workers) Drain(o *Ownership) bool {
	latest, _ := w.latest.Load(o.Partition)
	if current, ok := latest.(*worker); ok && current.o == o {
		current.cancel()
		select {
		case <-current.done:
		case <-o.Context().Done():
		}
	}
	return o.Alive()
}

func (w *workers) FollowWork(p registry.Partition) Wait {
	if latest, runs := w.latest.Load(p); runs {
		return WaitFor(latest.(*worker).done)
	}
	return NoWait
}

func (*workers) Narrow() {}

func (*workers) Snapshot(rebalance.Snapshot, registry.Snapshot) {}
func (*workers) Revoked(*Ownership)                             {}
func (*workers) Lost(*Ownership, string)                        {}
