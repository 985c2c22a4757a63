package membership

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/rebalance/internal/retry"
	"github.com/muster-io/muster/registry"
)

// This file has what Muster's own kinds of Work tell their membership. It is not for users. Users implement
// Work, so these methods cannot be part of it.

// ErrNotStarted means that a hand-over or a stop has come before the command of a batch could start. That is no failure.
var ErrNotStarted = errors.New("the command was not started")

// WarnAfter is how long a member waits for the application before it logs a warning.
const WarnAfter = 5 * time.Second

// FallibleWork is not for users. It is a Work that leaves the group after an error of the application.
type FallibleWork interface {
	// Failed reports whether an error has made the Work leave.
	Failed() bool
	// Failure returns that error for the group's history, or nil if the history is not to have one.
	Failure() []history.Cause
}

// RetryingWork is not for users. It is a Work that keeps a partition after an error of the application, and tries again.
type RetryingWork interface {
	// Failing returns the Board on which the Work lists the partitions that keep failing, or nil
	// if it does not retry. It is called once, before the member registers.
	Failing() *retry.Board
}

// ParentWork is not for users. It is a Work that may run in descendants of the process, which can outlive it.
type ParentWork interface {
	// Tree returns nil if all work runs in the process itself.
	Tree() *deathwatch.Tree
	// StopLimit returns how long a stop may take before its ownerships end, or 0 for the default.
	StopLimit() time.Duration
}

// OutlastingWork is not for users. It is a Work whose Drain returns when the ownership ends, even if the application's code still runs.
type OutlastingWork interface {
	// FollowWork returns the wait for the end of all that runs for an owned partition. The member's loop calls it.
	FollowWork(p registry.Partition) Wait
}

// ProducingWork is not for users. It is a Work whose checkpoints stand for output that can be lost.
type ProducingWork interface {
	// AllowsCheckpoints is called before checkpoints are stored. They are dropped if it returns false, and the Work must then end the run.
	AllowsCheckpoints() bool
}

// A Wait returns true when something is over, or false if ctx ends first. It may be called again after false.
type Wait func(ctx context.Context) bool

// NoWait is the Wait for something that is over already.
func NoWait(context.Context) bool { return true }

// WaitFor returns the Wait that is over when done yields a value, or is closed.
func WaitFor[T any](done <-chan T) Wait {
	return func(ctx context.Context) bool {
		select {
		case <-done:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// PreparingWork is not for users. It is a Work with keys that others must find together with its registration.
type PreparingWork interface {
	// Prepare is Config.Prepare. It sends the one transaction that writes its keys to st, which may add the registration to it.
	Prepare(ctx context.Context, st registry.Store, lease registry.LeaseID) error
}

// RequestingWork is not for users. It is a Work with requests of its own, which it ends while the member has no session.
type RequestingWork interface {
	// SessionLost is called after all ownerships of a session have ended.
	SessionLost()
}

// ReadingWork is not for users. It is a Work that reads records. Any goroutine may call its methods.
type ReadingWork interface {
	// Unfinished returns the offset of the partition's first unfinished record, if the application has any.
	Unfinished(p registry.Partition) (offset int64, ok bool)
	// LastCommit reports whether only the partition's last commit is left to do, and why its latest attempt has failed.
	LastCommit(p registry.Partition) (due bool, _ error)
	// Denial returns an error if only a missing right keeps the partition's last commit from being stored.
	Denial(p registry.Partition) error
	// Count is called before the first ownership, if the member has metrics. The label of
	// records is the topic, and that of commits the outcome.
	Count(records, commits *prometheus.CounterVec)
	// Lags iterates over the owned partitions whose lag is known.
	Lags(yield func(registry.Partition, int64) bool)
}
