package registry

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pause"
)

// AnnounceOptions configures [Announce].
type AnnounceOptions struct {
	// Key is the key to register. It is required.
	Key string
	// Value is the key's value. If ValueFunc is set, it computes the value just before each
	// registration, given the lease that the key will have. An error from ValueFunc fails
	// that attempt.
	Value     []byte
	ValueFunc func(lease LeaseID) ([]byte, error)
	// TTL is the session's time to live; see [SessionOptions].
	TTL time.Duration
	// Former, if not 0, is the lease of an earlier run of this program. That run must have
	// ended. If the key still has that lease, Announce revokes the lease instead of waiting for
	// it to expire.
	Former LeaseID
	// Listener, if not nil, receives the announcement's events. Announce delivers the first
	// event before it returns; later ones come from another goroutine. Listener must not call
	// Close.
	Listener func(AnnounceEvent)
	// SessionListener, if not nil, receives the events of each session that the announcement
	// opens; see [SessionOptions].
	SessionListener func(SessionEvent)
	Logger          *slog.Logger // nil sends warnings and errors to slog.Default()
}

// AnnounceEventKind is the kind of an [AnnounceEvent].
type AnnounceEventKind int

const (
	// AnnounceRegistered reports that the key was created under Lease, at
	// Registration.Revision.
	AnnounceRegistered AnnounceEventKind = iota
	// AnnounceLost reports that the registration has ended, for the reason in Err. The
	// announcement tries to register again until it succeeds or is closed, unless Err is
	// [ErrStoreClosed].
	AnnounceLost
	// AnnounceHeld reports that another process has taken the key. The announcement waits
	// until the key is free.
	AnnounceHeld
	// AnnounceFailed reports that an attempt failed with Err. The next one follows after
	// Pause, unless Err is [ErrStoreClosed].
	AnnounceFailed
	// AnnounceClosed reports that Close has deleted the key. It is the last event.
	AnnounceClosed
)

// An AnnounceEvent reports a change of an [Announcement] to AnnounceOptions.Listener.
type AnnounceEvent struct {
	Kind         AnnounceEventKind
	Registration Registration // the new registration (AnnounceRegistered) or the lost one (AnnounceLost)
	Lease        LeaseID      // the lease of Registration
	TTL          time.Duration
	Held         *HeldError // for AnnounceHeld: the holder, and the time left on its lease
	Pause        time.Duration
	Err          error
}

func (e AnnounceEvent) String() string {
	switch e.Kind {
	case AnnounceRegistered:
		return fmt.Sprintf("registered %s at revision %d (lease %s)", e.Registration.Key, e.Registration.Revision, LeaseText(e.Lease))
	case AnnounceLost:
		return fmt.Sprintf("registration %s of revision %d is lost (lease %s): %v", e.Registration.Key, e.Registration.Revision, LeaseText(e.Lease), e.Err)
	case AnnounceHeld:
		return "cannot register: " + e.Held.Error()
	case AnnounceFailed:
		if errors.Is(e.Err, ErrStoreClosed) {
			return fmt.Sprintf("cannot register: %v", e.Err)
		}
		return fmt.Sprintf("cannot register, trying again in %s: %v", e.Pause, e.Err)
	}
	return "registration closed"
}

// An Announcement keeps one key registered. If the session expires, or someone revokes the
// lease or deletes the key, the Announcement revokes the old lease, opens a new session and
// creates the key again. It retries until it succeeds, or until it or its store is closed.
type Announcement struct {
	store   Store
	o       AnnounceOptions
	ctx     context.Context // canceled by Close
	cancel  context.CancelFunc
	stopped chan struct{}
	last    *Session // the session for Close to close; run owns it until stopped is closed
	closed  sync.Once

	flushLog func() // waits for the queued log records

	mu           sync.Mutex
	session      *Session     // of the newest registration; it may be dead
	registration Registration // Key is empty while the key is not registered
}

const (
	announceCallLimit = 5 * time.Second
	minAnnouncePause  = 50 * time.Millisecond
	maxAnnouncePause  = 2 * time.Second
	// heldRecheck is how often a key that another process holds is read again, in case the
	// watch has missed its deletion.
	heldRecheck = 30 * time.Second
)

// Announce opens a session and registers a key under it. A goroutine then keeps the key
// registered until the caller calls [Announcement.Close].
//
// ctx bounds only the first attempt, and Announce does not retry that attempt. If the key
// exists under another lease, the error wraps a [*HeldError], even if an earlier run of this
// program created the key; see AnnounceOptions.Former.
func Announce(ctx context.Context, st Store, o AnnounceOptions) (*Announcement, error) {
	if o.Key == "" {
		return nil, errors.New("announce: no key")
	}
	a := &Announcement{store: st, o: o, stopped: make(chan struct{})}
	a.o.Logger, a.flushLog = logqueue.OrDefault(o.Logger)
	if err := a.revokeFormer(ctx); err != nil {
		return nil, fmt.Errorf("announce %s: %w", o.Key, err)
	}
	s, reg, err := a.attempt(ctx, nil)
	if err != nil {
		if s != nil {
			err = errors.Join(err, closeWithin(s))
		}
		return nil, fmt.Errorf("announce: %w", err)
	}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.registered(s, reg)
	go a.run(s, reg)
	return a, nil
}

// closeWithin closes s, and waits at most announceCallLimit for the store.
func closeWithin(s *Session) error {
	ctx, cancel := context.WithTimeout(context.Background(), announceCallLimit)
	defer cancel()
	return s.Close(ctx)
}

// Registration returns the current registration, and reports whether it is in force.
func (a *Announcement) Registration() (Registration, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.registration, a.registration.Key != "" && a.session.Alive()
}

// Session returns the session of the newest registration. The caller may create more keys
// under it; they disappear when it ends. If the session is dead, the next AnnounceRegistered
// event signals a new one.
func (a *Announcement) Session() *Session {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.session
}

// Alive reports whether the key is registered and its session is alive.
func (a *Announcement) Alive() bool {
	_, ok := a.Registration()
	return ok
}

// Close ends the announcement and deletes the key. ctx bounds the deletion. If Close fails,
// the key stays until its lease expires, and Close may be called again.
func (a *Announcement) Close(ctx context.Context) error {
	defer a.flushLog()
	a.cancel()
	<-a.stopped
	a.set(nil, Registration{})
	if a.last != nil {
		if err := a.last.Close(ctx); err != nil {
			return fmt.Errorf("delete registration %s: %w", a.o.Key, err)
		}
	}
	a.closed.Do(func() { a.notifyListener(AnnounceEvent{Kind: AnnounceClosed}) })
	return nil
}

func (a *Announcement) notifyListener(e AnnounceEvent) {
	switch e.Kind {
	case AnnounceRegistered:
		a.o.Logger.Info("registered", "key", e.Registration.Key, "rev", e.Registration.Revision, "lease", LeaseText(e.Lease), "ttl", e.TTL)
	case AnnounceHeld:
		a.o.Logger.Warn("cannot register, waiting for the key", "error", e.Held)
	case AnnounceFailed:
		if errors.Is(e.Err, ErrStoreClosed) {
			a.o.Logger.Warn("cannot register", "error", e.Err)
		} else {
			a.o.Logger.Warn("cannot register, trying again", "pause", e.Pause, "error", e.Err)
		}
	}
	if a.o.Listener != nil {
		a.o.Listener(e)
	}
}

// set stores the values that Registration and Session return. A nil s keeps the current
// session.
func (a *Announcement) set(s *Session, reg Registration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.registration = reg
	if s != nil {
		a.session = s
	}
}

func (a *Announcement) registered(s *Session, reg Registration) {
	a.set(s, reg)
	a.notifyListener(AnnounceEvent{Kind: AnnounceRegistered, Registration: reg, Lease: s.Lease(), TTL: s.TTL()})
}

func (a *Announcement) revokeFormer(ctx context.Context) error {
	if a.o.Former == 0 {
		return nil
	}
	kv, _, err := GetKey(ctx, a.store, a.o.Key)
	if err != nil {
		return fmt.Errorf("look for the former registration: %w", err)
	}
	if kv == nil || kv.Lease != a.o.Former {
		return nil
	}
	if err := a.store.Revoke(ctx, a.o.Former); err != nil && !errors.Is(err, ErrLeaseNotFound) {
		return fmt.Errorf("revoke the former lease %s: %w", LeaseText(a.o.Former), err)
	}
	return nil
}

// attempt tries once to register the key. s is the session that the previous attempt left, or
// nil. attempt returns the session that is now open, even with an error.
func (a *Announcement) attempt(ctx context.Context, s *Session) (*Session, Registration, error) {
	if s != nil && !s.Alive() {
		// Revoke the dead session first: its key would block the new one. Even a failed
		// attempt may have created the key, if only the reply was lost.
		if err := s.Close(ctx); err != nil {
			return s, Registration{}, err
		}
		s = nil
	}
	if s == nil {
		var err error
		s, err = OpenSession(ctx, a.store, SessionOptions{TTL: a.o.TTL, Listener: a.o.SessionListener, Logger: a.o.Logger})
		if err != nil {
			return nil, Registration{}, err
		}
	}
	value := a.o.Value
	if a.o.ValueFunc != nil {
		var err error
		if value, err = a.o.ValueFunc(s.Lease()); err != nil {
			return s, Registration{}, fmt.Errorf("value of %s: %w", a.o.Key, err)
		}
	}
	reg, err := Register(ctx, a.store, s, a.o.Key, value)
	if errors.Is(err, ErrLeaseNotFound) {
		s.Abandon(ErrLeaseGone)
	}
	return s, reg, err
}

func (a *Announcement) run(s *Session, reg Registration) {
	defer close(a.stopped)
	for {
		err := a.awaitLoss(s, reg)
		if a.ctx.Err() != nil {
			a.last = s
			return
		}
		a.set(nil, Registration{})
		a.notifyListener(AnnounceEvent{Kind: AnnounceLost, Registration: reg, Lease: s.Lease(), TTL: s.TTL(), Err: err})
		if errors.Is(err, ErrStoreClosed) {
			a.last = s
			return
		}
		var ok bool
		if s, reg, ok = a.registerAgain(s); !ok {
			a.last = s
			return
		}
		a.registered(s, reg)
	}
}

// awaitLoss waits until the registration is over, and returns why.
func (a *Announcement) awaitLoss(s *Session, reg Registration) error {
	ctx, cancel := s.Context(a.ctx)
	defer cancel()
	err := watchHeld(ctx, a.store, reg.Key, reg.Revision, s.Lease())
	if errors.Is(err, ErrStoreClosed) {
		s.Abandon(err)
	}
	if a.ctx.Err() == nil && errors.Is(err, ErrTakenAway) {
		// The key may have vanished because its lease was revoked, which the session would
		// notice only at its next renewal. Check the lease, to report the real reason.
		if _, gone := a.store.Remaining(ctx, s.Lease()); errors.Is(gone, ErrLeaseNotFound) {
			err = ErrLeaseGone
		}
		s.Abandon(err)
		return s.Err() // an earlier reason, if the session had already ended
	}
	return err
}

// registerAgain retries the registration until it succeeds, or returns false once the
// Announcement or its store is closed. In both cases it returns the session that is still open, if any.
func (a *Announcement) registerAgain(s *Session) (*Session, Registration, bool) {
	backoff := pause.Backoff{Min: minAnnouncePause, Max: maxAnnouncePause, Jitter: true}
	var limit pause.Limit
	for {
		ctx, done := limit.Attempt(a.ctx, announceCallLimit)
		var reg Registration
		var err error
		s, reg, err = a.attempt(ctx, s)
		done()
		held, isHeld := errors.AsType[*HeldError](err)
		switch {
		case a.ctx.Err() != nil:
			return s, reg, false
		case err == nil:
			return s, reg, true
		case errors.Is(err, ErrStoreClosed):
			a.notifyListener(AnnounceEvent{Kind: AnnounceFailed, Err: err})
			return s, reg, false
		case isHeld:
			a.notifyListener(AnnounceEvent{Kind: AnnounceHeld, Held: held})
			a.waitHeld(s, held)
		default:
			delay := backoff.Next()
			a.notifyListener(AnnounceEvent{Kind: AnnounceFailed, Err: err, Pause: delay})
			pause.Sleep(a.ctx, delay)
		}
	}
}

func (a *Announcement) waitHeld(s *Session, held *HeldError) {
	ctx, cancel := s.Context(a.ctx)
	defer cancel()
	limited, cancel := context.WithTimeout(ctx, heldRecheck)
	defer cancel()
	waitFree(limited, a.store, held.KV)
}
