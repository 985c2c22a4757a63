package registry

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pause"
)

// The reasons why a [Session] ends, besides [ErrStoreClosed].
var (
	// ErrSessionExpired means that no renewal was answered before the session's deadline.
	ErrSessionExpired = errors.New("session passed its deadline")
	// ErrLeaseGone means that the store no longer has the lease.
	ErrLeaseGone = errors.New("session lease is gone")
	// ErrSessionClosed means that Close was called.
	ErrSessionClosed = errors.New("session closed")
)

// SessionOptions are the settings of a session.
type SessionOptions struct {
	// TTL is how long the store keeps the session's keys after the last renewal.
	// Zero means 6 s, ZooKeeper's default.
	TTL time.Duration
	// Listener, if not nil, receives the session's events. OpenSession delivers the first
	// event before it returns; later ones come from the goroutine that renews the lease.
	// Listener must not block or call Close.
	Listener func(SessionEvent)
	// Logger gets the session's log; nil sends warnings and errors to slog.Default(). No renewal waits for its handler.
	Logger *slog.Logger
}

// SessionEventKind is the kind of a [SessionEvent].
type SessionEventKind int

const (
	// SessionOpened reports that the store has granted a lease for TTL.
	SessionOpened SessionEventKind = iota
	// SessionStalled reports that half of the time to live has passed without a renewal. The
	// session ends after Left unless a renewal is answered first.
	SessionStalled
	// SessionResumed reports that the overdue renewal was answered.
	SessionResumed
	// SessionLost reports that the session has ended, for the reason in Err. It is the last
	// event.
	SessionLost
	// SessionClosed reports that Close has ended a live session. It is the last event.
	SessionClosed
)

// A SessionEvent reports a change of a [Session] to SessionOptions.Listener. Ordinary
// renewals are not reported; see [Session.Renewed] and [Session.Left].
type SessionEvent struct {
	Kind  SessionEventKind
	Lease LeaseID
	TTL   time.Duration // as granted
	Left  time.Duration // until the session's own deadline
	Err   error         // with SessionLost
}

func (e SessionEvent) String() string {
	lease := LeaseText(e.Lease)
	switch e.Kind {
	case SessionOpened:
		return fmt.Sprintf("session opened (lease %s, time to live %s)", lease, e.TTL)
	case SessionStalled:
		return fmt.Sprintf("session is not renewed (lease %s, %.1f s left)", lease, e.Left.Seconds())
	case SessionResumed:
		return fmt.Sprintf("session is renewed again (lease %s, %.1f s left)", lease, e.Left.Seconds())
	case SessionLost:
		return fmt.Sprintf("session lost (lease %s): %v", lease, e.Err)
	}
	return fmt.Sprintf("session closed (lease %s)", lease)
}

// The default and the limits of SessionOptions.TTL, which corresponds to Kafka's
// zookeeper.session.timeout.ms.
const (
	DefaultTTL = 6 * time.Second
	MinTTL     = 2 * time.Second
	MaxTTL     = 60 * time.Second
)

// A Session is a lease that is renewed until it is closed or lost. The session has its own
// deadline, which is earlier than the lease's expiry in the store. After the deadline the
// session is permanently dead, even if the store still has its keys. Call [Session.Alive]
// before each action that relies on those keys.
type Session struct {
	store    Store
	lease    LeaseID
	log      *slog.Logger
	flushLog func()
	listener func(SessionEvent)
	ttl      atomic.Int64 // as the store granted it last
	renewed  atomic.Int64 // when the last answered renewal was sent
	deadline atomic.Int64 // on the store's clock; 0 once dead
	ctx      context.Context
	end      context.CancelCauseFunc
	checks   chan struct{} // signaled by Check when a renewal is wanted at once
	stopped  chan struct{} // closed when the goroutine of the session has ended

	mu     sync.Mutex
	owns   map[string]*Ownership // current and pending ownerships, by key
	closed bool
	work   sync.WaitGroup // goroutines of its Ownerships
}

// OpenSession obtains a lease and starts a goroutine that renews it until the session is
// closed or lost. ctx bounds only the opening. The caller must call [Session.Close].
func OpenSession(ctx context.Context, st Store, o SessionOptions) (*Session, error) {
	if o.TTL == 0 {
		o.TTL = DefaultTTL
	}
	if o.TTL < MinTTL || o.TTL > MaxTTL {
		return nil, fmt.Errorf("session timeout %s: want %s to %s", o.TTL, MinTTL, MaxTTL)
	}
	asked := st.Now()
	lease, err := st.Grant(ctx, o.TTL)
	if err != nil {
		return nil, fmt.Errorf("grant a lease of %s: %w", o.TTL, err)
	}
	s := &Session{store: st, lease: lease.ID, listener: o.Listener, checks: make(chan struct{}, 1),
		stopped: make(chan struct{}), owns: map[string]*Ownership{}}
	s.log, s.flushLog = logqueue.Unblocked(o.Logger)
	s.log = s.log.With("lease", LeaseText(lease.ID))
	s.ctx, s.end = context.WithCancelCause(context.Background())
	m := newRenewal(asked, lease.TTL)
	s.note(m)
	s.deadline.Store(int64(m.deadline))
	s.log.Debug("session opened", "ttl", lease.TTL)
	s.tell(SessionOpened, nil)
	go s.keepAlive(m)
	return s, nil
}

// LeaseText formats a lease id in hexadecimal, as etcdctl does.
func LeaseText(id LeaseID) string { return fmt.Sprintf("%x", int64(id)) }

// Lease returns the id of the session's lease.
func (s *Session) Lease() LeaseID { return s.lease }

// TTL returns the time to live that the store granted, which may be longer than requested.
func (s *Session) TTL() time.Duration { return time.Duration(s.ttl.Load()) }

// Renewed returns how long ago the last answered renewal was sent.
func (s *Session) Renewed() time.Duration { return s.store.Now() - time.Duration(s.renewed.Load()) }

// Check makes the session renew its lease now, on a new stream. Call it when there is reason
// to doubt the connection, for example when a [View] reports trouble. Check does not wait. If
// the lease is gone, Done is closed when the store answers.
func (s *Session) Check() { pause.Signal(s.checks) }

// note copies the lease's time to live and the time of its last renewal from m to the atomic
// fields that other goroutines read.
func (s *Session) note(m *renewal) {
	s.ttl.Store(int64(m.ttl))
	s.renewed.Store(int64(m.renewed))
}

// tell logs an event and passes it to the listener.
func (s *Session) tell(kind SessionEventKind, reason error) {
	left := s.Left()
	switch kind {
	case SessionStalled:
		s.log.Warn("session is not renewed", "left", left)
	case SessionResumed:
		s.log.Info("session is renewed again", "left", left)
	case SessionLost:
		s.log.Warn("session lost", "reason", reason)
	}
	if s.listener != nil {
		s.listener(SessionEvent{Kind: kind, Lease: s.lease, TTL: s.TTL(), Left: left, Err: reason})
	}
}

// Alive reports whether the session is before its deadline. Once false, it stays false.
func (s *Session) Alive() bool { return s.Left() > 0 }

// Left returns the time until the deadline, or 0 if the session is dead.
func (s *Session) Left() time.Duration {
	for {
		d := s.deadline.Load()
		if d == 0 {
			return 0
		}
		if left := time.Duration(d) - s.store.Now(); left > 0 {
			return left
		}
		// Mark the session dead here, without waiting for its goroutine. Otherwise, after the
		// process was suspended, an answer waiting in a socket could revive a session that a
		// caller has already seen dead.
		if s.deadline.CompareAndSwap(d, 0) {
			s.end(ErrSessionExpired)
			return 0
		}
	}
}

// extend moves the deadline unless the session is dead.
func (s *Session) extend(to time.Duration) {
	for {
		d := s.deadline.Load()
		if d == 0 || int64(to) <= d || s.deadline.CompareAndSwap(d, int64(to)) {
			return
		}
	}
}

// Done returns a channel that is closed when the session ends. Err then returns the reason.
func (s *Session) Done() <-chan struct{} { return s.ctx.Done() }

// Err returns nil while the session is alive, and afterwards the reason why it ended.
func (s *Session) Err() error {
	if s.deadline.Load() == 0 {
		<-s.ctx.Done() // the session has ended, and the reason is about to be set
	}
	return context.Cause(s.ctx)
}

// Context returns a context that ends with the session or with parent. If the session ends
// first, the cause is Err.
func (s *Session) Context(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(parent)
	if err := s.Err(); err != nil {
		cancel(err) // AfterFunc would cancel it only after this call returns
	}
	stop := context.AfterFunc(s.ctx, func() { cancel(s.Err()) })
	return ctx, func() { stop(); cancel(context.Canceled) }
}

// Abandon ends the session now with the given reason. Use it on learning from another call
// that the lease is gone. The caller must still call Close.
func (s *Session) Abandon(reason error) {
	s.deadline.Store(0)
	s.end(reason)
}

// Close ends the session and revokes its lease, which deletes its keys at once. It does so
// for a lost session too. ctx bounds the revocation; if that fails, the keys stay until the
// lease expires.
func (s *Session) Close(ctx context.Context) error {
	defer s.flushLog()
	s.deadline.Store(0)
	s.end(ErrSessionClosed)
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	<-s.stopped
	s.work.Wait()
	err := s.store.Revoke(ctx, s.lease)
	if err != nil && !errors.Is(err, ErrLeaseNotFound) {
		return fmt.Errorf("revoke lease %s: %w", LeaseText(s.lease), err)
	}
	return nil
}

// keepAlive renews the lease, at the times that m decides, until the session ends. It reports
// the end to the listener before it waits for the goroutines of the keep-alive streams, which
// may take long.
func (s *Session) keepAlive(m *renewal) {
	defer close(s.stopped)
	d := streamDriver{store: s.store, lease: s.lease, answers: make(chan streamAnswer)}
	defer d.streams.Wait() // they end with s.ctx
	s.end(s.renew(m, &d))  // an earlier reason takes precedence
	s.deadline.Store(0)
	if reason := s.Err(); errors.Is(reason, ErrSessionClosed) {
		s.tell(SessionClosed, nil)
	} else {
		s.tell(SessionLost, reason)
	}
}

// renew is the session's event loop. It passes timer ticks and the store's answers to m, and
// opens keep-alive streams and sends renewals as m decides. It returns why the session is
// over.
func (s *Session) renew(m *renewal, d *streamDriver) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var in renewalInput
		select {
		case <-s.ctx.Done():
			return s.Err()
		case <-timer.C:
		case <-s.checks:
			in = renewalInput{check: true}
		case a := <-d.answers:
			if errors.Is(a.err, ErrStoreClosed) {
				return a.err
			}
			late := a.stream != d.current
			if late {
				a.stream.cancel()
			}
			if late && a.err != nil {
				continue
			}
			a.stream.pending = false
			in = renewalInput{answered: a.err == nil, ttl: a.ttl, sentAt: a.stream.sentAt, wall: time.Now(), late: late, broken: a.err != nil, jitter: rand.Float64()}
			if a.err != nil {
				s.log.Debug("keep-alive stream broke", "error", a.err)
			}
		}
		act := m.step(s.store.Now(), in)
		if act.lost != nil {
			s.deadline.Store(0)
			return act.lost
		}
		s.extend(m.deadline)
		s.note(m)
		if act.reopen {
			d.open(s.ctx, m.ttl)
		}
		if act.send {
			d.send(m.sentAt)
		}
		timer.Reset(act.wake)
		switch {
		case act.resumed:
			s.tell(SessionResumed, nil)
		case act.stalled:
			s.tell(SessionStalled, nil)
		}
	}
}

// streamDriver holds the current keep-alive stream. Opening, sending and receiving block, so
// each stream has a goroutine, which ends with the stream's context. They are awaited only
// after the session's end, so that a stream that is slow to end cannot delay the session's timer.
type streamDriver struct {
	store   Store
	lease   LeaseID
	answers chan streamAnswer
	current *keepAliveStream
	streams sync.WaitGroup
}

type keepAliveStream struct {
	cancel  context.CancelFunc
	sends   chan struct{}
	sentAt  time.Duration // of its latest renewal
	pending bool          // that renewal awaits its answer
}

type streamAnswer struct {
	stream *keepAliveStream
	ttl    time.Duration
	err    error
}

// open replaces the current stream. If that one awaits an answer, it stays open for ttl, after
// which the answer would prove nothing.
func (d *streamDriver) open(parent context.Context, ttl time.Duration) {
	if former := d.current; former != nil {
		if former.pending {
			time.AfterFunc(ttl, former.cancel)
		} else {
			former.cancel()
		}
	}
	ctx, cancel := context.WithCancel(parent)
	st := &keepAliveStream{cancel: cancel, sends: make(chan struct{}, maxUnanswered)}
	d.current = st
	d.streams.Go(func() {
		report := func(ttl time.Duration, err error) bool {
			select {
			case d.answers <- streamAnswer{st, ttl, err}:
				return err == nil
			case <-ctx.Done():
				return false
			}
		}
		ka, err := d.store.KeepAlive(ctx, d.lease)
		if err != nil {
			report(0, err)
			return
		}
		for {
			select {
			case <-ctx.Done():
				return
			case <-st.sends:
			}
			if err := ka.Send(); err != nil {
				report(0, err)
				return
			}
			ttl, err := ka.Recv()
			if !report(ttl, err) {
				return
			}
		}
	})
}

func (d *streamDriver) send(now time.Duration) {
	d.current.sentAt, d.current.pending = now, true
	// This does not block: the channel has room for maxUnanswered renewals, and the session
	// never has more than that awaiting an answer on one stream.
	d.current.sends <- struct{}{}
}
