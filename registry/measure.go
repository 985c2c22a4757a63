package registry

import (
	"context"
	"time"
)

// CallKind names a method of Store.
type CallKind int

const (
	CallTxn CallKind = iota
	CallRange
	CallWatch // Watch and WatchKey
	CallProgress
	CallGrant
	CallRevoke
	CallKeepAlive
	CallRemaining

	// CallKinds is how many kinds there are.
	CallKinds
)

func (k CallKind) String() string {
	return [CallKinds]string{"txn", "range", "watch", "progress", "grant", "revoke", "keepalive", "remaining"}[k]
}

// A Call describes a finished call of a [Store]. A watch is finished when its channel closes;
// Err is then the watch's error, or its context's.
type Call struct {
	Kind     CallKind
	Duration time.Duration // on the store's clock
	Err      error
	Refused  bool // a transaction ran its Else branch: a condition did not hold
}

// Measured returns a Store that forwards each call to st and then calls observe. observe runs
// on the caller's goroutine, or on a separate one for a watch, so it must be quick and safe
// for concurrent use. For a keep-alive stream, only the opening is reported.
func Measured(st Store, observe func(Call)) Store { return &measured{store: st, observe: observe} }

// measured is the Store that Measured returns. It does not embed the inner Store, so that a
// method added to Store fails to compile until it is measured too.
type measured struct {
	store   Store
	observe func(Call)
}

func (m *measured) Now() time.Duration { return m.store.Now() }

func (m *measured) RoundTrip() time.Duration { return m.store.RoundTrip() }

func (m *measured) AwaitTurn(ctx context.Context, group string) (end func(), _ error) {
	return m.store.AwaitTurn(ctx, group)
}

func (m *measured) ChecksLeases(ctx context.Context, keys int) bool {
	return m.store.ChecksLeases(ctx, keys)
}

// measure runs one call and reports it.
func measure[T any](m *measured, kind CallKind, call func() (T, error)) (T, error) {
	began := m.Now()
	res, err := call()
	m.observe(Call{Kind: kind, Duration: m.Now() - began, Err: err})
	return res, err
}

// measureError is like measure, for a call that returns only an error.
func measureError(m *measured, kind CallKind, call func() error) error {
	_, err := measure(m, kind, func() (struct{}, error) { return struct{}{}, call() })
	return err
}

func (m *measured) Txn(ctx context.Context, t Txn) (TxnResult, error) {
	began := m.Now()
	res, err := m.store.Txn(ctx, t)
	m.observe(Call{Kind: CallTxn, Duration: m.Now() - began, Err: err, Refused: err == nil && !res.Succeeded})
	return res, err
}

func (m *measured) Range(ctx context.Context, r RangeRequest) (RangeResult, error) {
	return measure(m, CallRange, func() (RangeResult, error) { return m.store.Range(ctx, r) })
}

func (m *measured) Watch(ctx context.Context, prefix string, from int64, hints ...WatchHints) <-chan WatchResponse {
	return m.watch(ctx, m.store.Watch(ctx, prefix, from, hints...))
}

func (m *measured) WatchKey(ctx context.Context, key string, from int64, hints ...WatchHints) <-chan WatchResponse {
	return m.watch(ctx, m.store.WatchKey(ctx, key, from, hints...))
}

// watch forwards the responses of a watch, and reports the call when the watch ends.
func (m *measured) watch(ctx context.Context, in <-chan WatchResponse) <-chan WatchResponse {
	out := make(chan WatchResponse)
	go func() {
		defer close(out)
		began := m.Now()
		var err error
		for r := range in {
			if r.Err != nil {
				err = r.Err
			}
			select {
			case out <- r:
			case <-ctx.Done(): // the reader may be gone; keep draining until the Store closes the input
			}
		}
		if err == nil {
			err = ctx.Err()
		}
		m.observe(Call{Kind: CallWatch, Duration: m.Now() - began, Err: err})
	}()
	return out
}

func (m *measured) RequestProgress(ctx context.Context, streams ...WatchStream) error {
	return measureError(m, CallProgress, func() error { return m.store.RequestProgress(ctx, streams...) })
}

func (m *measured) Grant(ctx context.Context, ttl time.Duration) (Lease, error) {
	return measure(m, CallGrant, func() (Lease, error) { return m.store.Grant(ctx, ttl) })
}

func (m *measured) Revoke(ctx context.Context, id LeaseID) error {
	return measureError(m, CallRevoke, func() error { return m.store.Revoke(ctx, id) })
}

func (m *measured) KeepAlive(ctx context.Context, id LeaseID, hints ...KeepAliveHints) (KeepAliver, error) {
	return measure(m, CallKeepAlive, func() (KeepAliver, error) { return m.store.KeepAlive(ctx, id, hints...) })
}

func (m *measured) Remaining(ctx context.Context, id LeaseID) (time.Duration, error) {
	return measure(m, CallRemaining, func() (time.Duration, error) { return m.store.Remaining(ctx, id) })
}
