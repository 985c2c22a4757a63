package login

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// fetchPause is the least time between two requests for one credential. Without it, each connection
// would ask a KDC that is down.
const fetchPause = 2 * time.Second

// A renewal keeps a credential that expires. It asks for the next one when half of the lifetime has
// passed, and goes on with the old one meanwhile, so an issuer that is slow or down stops nobody
// until nine tenths have passed. It does nothing while nobody logs in.
type renewal[T any] struct {
	// fetch must end by itself, because it outlasts a caller that gives up.
	fetch func() (credential T, expires time.Time, err error)

	mu                   sync.Mutex
	credential           T
	renewAt, usableUntil time.Time
	err                  error         // of the last fetch
	fetched              time.Time     // when that ended
	fetching             chan struct{} // closed when the running fetch ends; nil without one
}

func (r *renewal[T]) get(ctx context.Context) (credential T, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if r.fetching == nil && !now.Before(r.renewAt) && now.Sub(r.fetched) >= fetchPause {
		r.fetching = make(chan struct{})
		go r.renew()
	}
	if now.Before(r.usableUntil) {
		return r.credential, nil
	}
	if fetching := r.fetching; fetching != nil {
		r.mu.Unlock()
		select {
		case <-fetching:
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		r.mu.Lock()
	}
	if err != nil {
		return credential, err
	}
	return r.credential, r.err
}

func (r *renewal[T]) renew() {
	var credential T
	var expires time.Time
	err := survive(func() (err error) {
		credential, expires, err = r.fetch()
		return err
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err, r.fetched = err, time.Now()
	if err == nil {
		lifetime := expires.Sub(r.fetched)
		r.credential = credential
		r.renewAt = r.fetched.Add(lifetime / 2)
		r.usableUntil = r.fetched.Add(lifetime / 10 * 9)
	}
	close(r.fetching)
	r.fetching = nil
}

// drop makes the next login wait for a new credential.
func (r *renewal[T]) drop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.renewAt, r.usableUntil = time.Time{}, time.Time{}
}

// lastGood returns a function that calls read, and returns the last good result if that fails. So a
// wrong file stops no login; the daemon reports it.
func lastGood[T any](first T, read func() (T, error)) func() T {
	var last atomic.Pointer[T]
	last.Store(&first)
	return func() T {
		if now, err := read(); err == nil {
			last.Store(&now)
		}
		return *last.Load()
	}
}

// survive returns a panic as an error. The library for Kerberos has no bounds checks in its parsers.
func survive(f func() error) (err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("malformed data: %v", cause)
		}
	}()
	return f()
}
