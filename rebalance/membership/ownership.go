package membership

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// An Ownership is a member's hold on one partition, from the claim to the release or loss.
// Each new claim has a new Ownership. It is safe for concurrent use.
//
// For a test, a literal is an ownership that never ends. [NewOwnership] returns one that the test can end.
type Ownership struct {
	Partition registry.Partition
	Stream    int32
	// Token is the fencing token. Each later owner of the partition, in any process, has a
	// higher one.
	Token int64

	session *registry.Session
	ctx     context.Context
	cancel  context.CancelFunc
	revoked chan struct{}
	revokes sync.Once
	fenced  func()
	// The loop sets these at the revocation. drained is closed when Work.Drain has returned.
	revokedAt time.Time
	drained   chan struct{}

	partitions atomic.Int32
	checkpoint *checkpoint // nil without Config.Checkpoints
	// withheld is set while the Work does not know of the ownership, because the checkpoint is not read yet.
	// The loop changes it, but never after the revocation.
	withheld bool
}

// NewOwnership returns an ownership for the test of a worker. revoke closes its Revoked channel, end
// cancels its context, and its Fenced method calls fenced. Its checkpoint is kept only in memory.
//
// If s is nil, the ownership depends on no session. If fenced is nil, Fenced ends the ownership.
func NewOwnership(s *registry.Session, w rebalance.Want, token int64, fenced func()) (o *Ownership, revoke, end func()) {
	o = newOwnership(context.Background(), s, w, token)
	o.fenced = fenced
	if fenced == nil {
		o.fenced = o.cancel
	}
	o.checkpoint = newCheckpoint(func() {})
	return o, o.revoke, o.cancel
}

func newOwnership(ctx context.Context, s *registry.Session, w rebalance.Want, token int64) *Ownership {
	o := &Ownership{Partition: w.Partition, Stream: w.Stream, Token: token, session: s, revoked: make(chan struct{})}
	if s == nil {
		o.ctx, o.cancel = context.WithCancel(ctx)
	} else {
		o.ctx, o.cancel = s.Context(ctx)
	}
	return o
}

// Context returns a context that ends with the ownership. In an orderly release it ends only
// after Work.Drain has returned. It has the values of Run's context.
func (o *Ownership) Context() context.Context {
	if o.ctx == nil {
		return context.Background()
	}
	return o.ctx
}

// Alive reports whether the member owns the partition now, as far as it can know. It checks the session's clock, so
// a process that was suspended past its deadline gets false even before the context has
// ended. docs/limits.md#guarantees lists the cases that no clock shows, such as a paused virtual machine.
func (o *Ownership) Alive() bool {
	return o.Context().Err() == nil && (o.session == nil || o.session.Alive())
}

// Left returns how long the ownership lasts if the session is not renewed again, or 0 if it
// has ended. It uses the session's deadline, which precedes the expiry of the lease. A test's ownership
// without a session always has an hour left.
func (o *Ownership) Left() time.Duration {
	switch {
	case o.Context().Err() != nil:
		return 0
	case o.session == nil:
		return time.Hour
	}
	return o.session.Left()
}

// Partitions returns the number of partitions that the topic has now, for work that is divided by
// hash. muster topics alter ends all ownerships of a topic without a log before the number grows.
// Otherwise the number can grow during an ownership, and the owners do not learn that at the same
// moment, so pause the topic first. An ownership from [NewOwnership] has 0.
func (o *Ownership) Partitions() int { return int(o.partitions.Load()) }

// Revoked returns a channel that is closed when the member wants to release the partition.
func (o *Ownership) Revoked() <-chan struct{} { return o.revoked }

// Fenced tells the member that a write with Token was refused, which means that the owner key
// is lost. Work.Lost follows. Fenced waits for the member's loop, so it must not be called
// from a method of Work other than Drain.
func (o *Ownership) Fenced() {
	if o.fenced != nil {
		o.fenced()
	}
}

func (o *Ownership) revoke() { o.revokes.Do(func() { close(o.revoked) }) }

// ending reports whether the partition is being released or is lost.
func (o *Ownership) ending() bool {
	select {
	case <-o.revoked:
		return true
	default:
		return !o.Alive()
	}
}
