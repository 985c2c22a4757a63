// Package batchexec joins the three parts of muster consume --exec: the consumer gathers the batches,
// the command line decides which may start, and package run starts their commands under its watchdog.
//
// A partition that waits for a free stream does not count as blocked, so only the log says "the handler is slow".
package batchexec

import (
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// LeaveMargin is how long killed processes may take to disappear after their grace. After that a stop
// reports the partitions as lost, but their next owners still wait for those processes.
const LeaveMargin = 20 * time.Second

// A Gate stands between a consumer's batches and its handler. The handler's work can outlive the
// process, so a consumer with a Gate is watched only together with its descendants.
type Gate interface {
	// Admit waits until the handler may take a batch, and returns how many of its records. The
	// consumer calls done after the handler. Admit returns 0 and nil if the ownership starts no more batches.
	Admit(o *membership.Ownership, records int) (admitted int, done func())
	// Isolates reports whether a record with that value must be a batch of its own.
	Isolates(value []byte) bool
	// StopLimit returns how long a stop may take before the consumer reports its partitions as lost.
	StopLimit() time.Duration
}

// ErrNotStarted means that a hand-over or a stop has come before a command's start. That is no failure.
var ErrNotStarted = errors.New("the command was not started")

// A Member is the consumer whose batches a Runner runs.
type Member interface {
	ID() string
	Run(ctx context.Context) error
}

// A Runner runs one command for each batch.
type Runner interface {
	// Run starts the watchdog, and then runs m. It returns when m has left and all commands have ended.
	Run(ctx context.Context, m Member) error
	// Registered must be the member's listener of that name.
	Registered(id string, lease registry.LeaseID)
	// Exec runs the command with input on its stdin, and returns when all its processes have ended. It
	// returns nil if the command has read its input and exited with 0 by itself.
	Exec(o *membership.Ownership, offset int64, input []byte) error
	// Hurry kills the commands, without their grace.
	Hurry()
}
