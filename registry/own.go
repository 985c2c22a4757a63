package registry

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// An Ownership is a key that this process owns exclusively. Token is the key's create
// revision, and is higher for each new owner. It serves as a fencing token: a system that
// receives it with each request can reject the requests of earlier owners.
type Ownership struct {
	Key   string
	Token int64

	session  *Session
	ctx      context.Context
	end      context.CancelCauseFunc
	stop     context.CancelFunc // releases the resources of Session.Context
	watching sync.WaitGroup
}

// Errors that end or prevent an [Ownership].
var (
	// ErrReleased means that Release was called.
	ErrReleased = errors.New("ownership was released")
	// ErrAlreadyOwned means that Own was called twice for one key in one session.
	ErrAlreadyOwned = errors.New("this session owns the key already, or waits for it")
)

const (
	// ownCallLimit bounds the wait for the reply to the transaction that creates the key. Own
	// waits even if its caller has given up, because the key could otherwise be created
	// unnoticed.
	ownCallLimit = 3 * time.Second
	// ownPatience is how long Own retries after consecutive failures. giveBackLimit is how
	// long it then tries to delete a key that a failed call may have created.
	ownPatience   = 2 * time.Second
	giveBackLimit = 2 * time.Second
	minOwnPause   = 20 * time.Millisecond
	maxOwnPause   = 500 * time.Millisecond
)

// Own waits until the key is free, and creates it under the session's lease. value must not
// be empty. When a key becomes free, all waiting processes try to create it, and one
// succeeds. Own stops waiting when ctx ends, or with the session's error when the session
// ends. Like [Register], it can refuse a member's key with [ErrGroupProtocol].
//
// The ownership ends with the session at the latest, and the owner may learn that too late,
// however often it checks. Every write that depends on the ownership must therefore have
// [Ownership.Fence] as a condition, or pass the Token to a system that checks it.
func Own(ctx context.Context, s *Session, key string, value []byte) (*Ownership, error) {
	if key == "" || len(value) == 0 {
		return nil, fmt.Errorf("own %q: a key and a value are needed", key)
	}
	o := &Ownership{Key: key, session: s}
	if err := s.beginOwn(o); err != nil {
		return nil, fmt.Errorf("own %s: %w", key, err)
	}
	var err error
	if o.Token, err = s.claimOne(ctx, key, value); err != nil {
		s.endOwn(o)
		s.work.Done()
		return nil, fmt.Errorf("own %s: %w", key, err)
	}
	session, stop := s.Context(context.Background())
	o.ctx, o.end = context.WithCancelCause(session)
	o.stop = stop
	o.watching.Add(1)
	go func() {
		defer s.work.Done()
		defer o.watching.Done()
		o.watch()
	}()
	return o, nil
}

// beginOwn records a pending ownership in the session, so that Close waits for it.
func (s *Session) beginOwn(o *Ownership) error {
	if !s.Alive() {
		return s.Err()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closed:
		return s.Err()
	case s.owns[o.Key] != nil:
		return ErrAlreadyOwned
	}
	s.owns[o.Key] = o
	s.work.Add(1)
	return nil
}

func (s *Session) endOwn(o *Ownership) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.owns[o.Key] == o {
		delete(s.owns, o.Key)
	}
}

// claimOne waits until key is free, and creates it under the session's lease. It returns the
// key's create revision, which is the fencing token.
func (s *Session) claimOne(ctx context.Context, key string, value []byte) (int64, error) {
	waiting, cancel := s.Context(ctx)
	defer cancel()
	began, backoff := s.store.Now(), pause.Backoff{Min: minOwnPause, Max: maxOwnPause}
	for waiting.Err() == nil {
		kv, mine, err := s.tryOwn(key, value)
		switch {
		case errors.Is(err, ErrLeaseNotFound):
			s.Abandon(ErrLeaseGone)
			return 0, ErrLeaseGone
		case errors.Is(err, ErrGroupProtocol), errors.Is(err, ErrStoreClosed):
			return 0, err
		case err != nil:
			if waiting.Err() == nil && s.store.Now()-began < ownPatience {
				backoff.Wait(waiting)
			}
			if waiting.Err() != nil || s.store.Now()-began >= ownPatience {
				s.giveBack(key, 0) // the claim may have succeeded, with only its reply lost
				if cause := context.Cause(waiting); cause != nil {
					return 0, cause
				}
				return 0, err
			}
			continue
		case mine && (waiting.Err() != nil || !s.Alive()):
			s.giveBack(key, kv.CreateRevision)
		case mine:
			return kv.CreateRevision, nil
		default:
			waitFree(waiting, s.store, kv)
		}
		began = s.store.Now()
		backoff.Reset()
	}
	return 0, context.Cause(waiting)
}

func (s *Session) tryOwn(key string, value []byte) (kv KV, mine bool, err error) {
	session, cancel := s.Context(context.Background())
	defer cancel()
	ctx, cancelLimit := context.WithTimeout(session, ownCallLimit)
	defer cancelLimit()
	return createOwned(ctx, s.store, key, value, s.lease)
}

// giveBack deletes a key that Own has created, or may have created, but will not return to its
// caller. token is the key's create revision, or 0 if that is unknown.
func (s *Session) giveBack(key string, token int64) {
	if !s.Alive() {
		return // the key disappears with the lease
	}
	session, cancel := s.Context(context.Background())
	defer cancel()
	ctx, cancelLimit := context.WithTimeout(session, giveBackLimit)
	defer cancelLimit()
	backoff := pause.Backoff{Min: minOwnPause, Max: maxOwnPause}
	for {
		_, err := Release(ctx, s.store, s.lease, []OwnerRelease{{Key: key, Token: token}}, nil)
		if err == nil {
			return
		}
		if errors.Is(err, ErrStoreClosed) || !backoff.Wait(ctx) {
			s.log.Warn("cannot delete an abandoned claim; it may stay until the session ends", "key", key, "error", err)
			return
		}
	}
}

// watch ends the ownership when someone else deletes or replaces the key, or binds it to
// another lease.
func (o *Ownership) watch() {
	err := watchHeld(o.ctx, o.session.store, o.Key, o.Token, o.session.lease)
	if errors.Is(err, ErrStoreClosed) {
		o.session.Abandon(err)
	}
	if !errors.Is(err, ErrTakenAway) {
		return
	}
	o.end(err)
	o.stop()
	o.session.endOwn(o)
	o.session.Check() // the key may be gone because the lease was revoked
}

// Context returns a context that ends with the ownership, with Err as its cause. Use it for
// work that depends on the ownership.
func (o *Ownership) Context() context.Context { return o.ctx }

// Done returns a channel that is closed when the ownership ends. Err then returns the reason.
func (o *Ownership) Done() <-chan struct{} { return o.ctx.Done() }

// Err returns nil while the ownership lasts. Afterwards it returns [ErrTakenAway],
// [ErrReleased] or the error that ended the session.
func (o *Ownership) Err() error { return context.Cause(o.ctx) }

// Alive reports whether the key is owned and the session is alive. Once false, it stays
// false.
func (o *Ownership) Alive() bool { return o.session.Alive() && o.ctx.Err() == nil }

// Fence returns a condition that holds only while this ownership's key exists. A transaction
// with this condition writes nothing after the key is lost, even if the process has not
// noticed the loss yet.
func (o *Ownership) Fence() Cond { return CreatedAt(o.Key, o.Token) }

// Release ends the ownership and deletes the key, unless another owner has created it since.
// ctx bounds the deletion. If Release fails, the key stays until the session ends, and
// Release may be called again.
func (o *Ownership) Release(ctx context.Context) error {
	o.end(ErrReleased)
	o.stop()
	o.watching.Wait()
	if _, err := Release(ctx, o.session.store, o.session.lease, []OwnerRelease{{Key: o.Key, Token: o.Token}}, nil); err != nil {
		return fmt.Errorf("release %s: %w", o.Key, err)
	}
	o.session.endOwn(o)
	return nil
}
