package proxymember_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// link is a process's way to the registry.
type link struct {
	registry.Store
	*process
}

func (p *process) store() registry.Store { return link{p.w.etcd, p} }

func (l link) ChecksLeases(context.Context, int) bool { return l.w.limited.Load() != nil }

var errLink = errors.New("the connection to etcd was lost")

func (l link) pass(ctx context.Context) error {
	if l.w.travel(ctx, &l.stalled, &l.cut) && l.ctx.Err() != nil {
		return errLink
	}
	return ctx.Err()
}

// A pattern selects transactions.
type pattern func([]registry.Op) bool

// has selects those with an operation on a key that has one of the prefixes.
func has(kind registry.OpKind, prefixes ...string) pattern {
	return func(ops []registry.Op) bool {
		return slices.ContainsFunc(ops, func(op registry.Op) bool {
			if op.Kind == registry.OpTxn {
				return has(kind, prefixes...)(op.Txn.Then)
			}
			return op.Kind == kind && slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(op.Key, prefix) })
		})
	}
}

// What can happen to a message or a transaction.
const (
	lost           = "lost"
	slow           = "slow"
	late           = "late" // its sender gets an error first
	unanswered     = "unanswered"
	answeredSlowly = "answered slowly"
)

// A trap disturbs the next transaction of a daemon that fits all patterns, until it is opened.
type trap struct {
	fault    string
	patterns []pattern
	opened   chan struct{}
}

func (t *trap) fits(ops []registry.Op) bool {
	return t != nil && !slices.ContainsFunc(t.patterns, func(fits pattern) bool { return !fits(ops) })
}

func (t *trap) wait(ctx context.Context) bool {
	select {
	case <-t.opened:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// decisiveKeys are rarely written, so their transactions get more faults.
var decisiveKeys = []string{paths.Mixed(), paths.Protocol(), paths.Migration()}

// faultOf returns what happens to a transaction, and a function that takes the time of its delay.
func (l link) faultOf(t registry.Txn) (fault string, delay func(context.Context) bool) {
	w, weight := l.w, 1
	if set := w.trap.Load(); set.fits(t.Then) && strings.HasPrefix(l.name, "daemon") && w.trap.CompareAndSwap(set, nil) {
		return set.fault, set.wait
	}
	if has(registry.OpPut, decisiveKeys...)(t.Then) || has(registry.OpDelete, decisiveKeys...)(t.Then) {
		weight = 12
	}
	if !l.faulty(weight) {
		return "", nil
	}
	return pick(w, lost, slow, late, late, unanswered, answeredSlowly), func(ctx context.Context) bool { return pause.Sleep(ctx, w.while()) }
}

// arriveLate looks for a moment at which a transaction takes effect. A failed try leaves no trace.
func (l link) arriveLate(t registry.Txn, delay func(context.Context) bool) {
	for tries := 0; tries < 30 && delay(l.w.ctx); tries++ {
		if res, _ := l.Store.Txn(l.w.ctx, t); res.Succeeded || len(t.Else) > 0 {
			l.log.Info("late transaction arrives", "succeeded", res.Succeeded, "rev", res.Revision)
			return
		}
	}
}

func (l link) Txn(ctx context.Context, t registry.Txn) (res registry.TxnResult, err error) {
	if err := l.pass(ctx); err != nil {
		return res, err
	}
	fault, delay := l.faultOf(t)
	if fault != "" {
		l.log.Info("transaction is " + fault)
	}
	switch fault {
	case lost:
		return res, errLink
	case late:
		go l.arriveLate(t, delay)
		return res, errLink
	case slow:
		delay(ctx)
	}
	st := l.Store
	if limited := l.w.limited.Load(); limited != nil && writesMixed(t.Then) {
		st = limited
	}
	res, err = st.Txn(ctx, t)
	switch fault {
	case unanswered:
		return registry.TxnResult{}, errLink
	case answeredSlowly:
		delay(ctx)
	}
	if err := l.pass(ctx); err != nil {
		return registry.TxnResult{}, err
	}
	return res, err
}

func (l link) Range(ctx context.Context, r registry.RangeRequest) (res registry.RangeResult, err error) {
	if err := l.pass(ctx); err != nil {
		return res, err
	}
	if l.faulty(1) {
		return res, errLink
	}
	res, err = l.Store.Range(ctx, r)
	if l.faulty(1) {
		pause.Sleep(ctx, l.w.while())
	}
	return res, errors.Join(err, l.pass(ctx))
}

func (l link) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	return l.relay(ctx, l.Store.Watch(ctx, prefix, from, hints...))
}

func (l link) WatchKey(ctx context.Context, key string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	return l.relay(ctx, l.Store.WatchKey(ctx, key, from, hints...))
}

func (l link) relay(ctx context.Context, in <-chan registry.WatchResponse) <-chan registry.WatchResponse {
	out := make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for r := range in {
			if l.w.travel(ctx, &l.stalled, &l.cut, &l.deaf) {
				select {
				case out <- r:
				case <-ctx.Done():
				}
			}
		}
	}()
	return out
}

func (l link) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	if err := l.pass(ctx); err != nil {
		return registry.Lease{}, err
	}
	return l.Store.Grant(ctx, ttl)
}

func (l link) Revoke(ctx context.Context, id registry.LeaseID) error {
	if err := l.pass(ctx); err != nil {
		return err
	}
	if l.faulty(12) {
		time.AfterFunc(l.w.while(), func() { l.Store.Revoke(l.w.ctx, id) })
		return errLink
	}
	return l.Store.Revoke(ctx, id)
}

func (l link) KeepAlive(ctx context.Context, id registry.LeaseID, hints ...registry.KeepAliveHints) (registry.KeepAliver, error) {
	k, err := l.Store.KeepAlive(ctx, id, hints...)
	return keepAliver{k, l.process}, err
}

type keepAliver struct {
	registry.KeepAliver
	*process
}

func (k keepAliver) Send() error {
	if k.stalled.left() > 0 || k.cut.left() > 0 || k.ctx.Err() != nil {
		return errLink
	}
	return k.KeepAliver.Send()
}
