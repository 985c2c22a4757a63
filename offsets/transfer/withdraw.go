package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// withdrawLimit bounds each call of a withdrawal, with its retries.
const withdrawLimit = 10 * time.Second

var errRequestsRemain = errors.New("requests may remain, and the partitions' owners will still apply them")

// withdraw takes back the requests that nobody has obeyed, even if ctx has ended.
func (e *execution) withdraw(ctx context.Context) error {
	if err := insist(ctx, func(ctx context.Context, _ bool) error { return e.findDoubtful(ctx) }); err != nil {
		return remaining(err)
	}
	for batch := range slices.Chunk(slices.Collect(maps.Keys(e.asked)), registry.MaxNested) {
		if err := insist(ctx, func(ctx context.Context, again bool) error { return e.withdrawBatch(ctx, batch, again) }); err != nil {
			return remaining(err)
		}
	}
	return nil
}

func remaining(err error) error {
	return fmt.Errorf("%w: withdraw them: %w; to see them, run: muster registry doctor", errRequestsRemain, err)
}

// insist repeats a call that fails, for up to withdrawLimit. It tells the call whether it is a repeat.
func insist(ctx context.Context, call func(ctx context.Context, again bool) error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawLimit)
	defer cancel()
	err := call(ctx, false)
	for err != nil && !errors.Is(err, registry.ErrPermission) && pause.Sleep(ctx, pollEvery) {
		err = call(ctx, true)
	}
	return err
}

// findDoubtful counts as asked whose request is there though the reply was lost.
func (e *execution) findDoubtful(ctx context.Context) error {
	if len(e.doubtful) == 0 {
		return nil
	}
	kvs, _, err := registry.List(ctx, e.Registry, e.plan.paths.Resets(), 0)
	if err != nil {
		return err
	}
	for _, r := range e.doubtful {
		key := e.plan.paths.Reset(r.place)
		i := slices.IndexFunc(kvs, func(kv registry.KV) bool { return kv.Key == key })
		if r.How != HowAsk || i < 0 {
			continue
		}
		value, err := e.request(r)
		if err != nil {
			return err
		}
		if bytes.Equal(kvs[i].Value, value) {
			e.asked[r] = kvs[i].ModRevision
		}
	}
	return nil
}

// withdrawBatch cannot tell who has deleted a request if it runs again, because the first try may have.
func (e *execution) withdrawBatch(ctx context.Context, rows []*PlanRow, again bool) error {
	var txn registry.Txn
	for _, r := range rows {
		key := e.plan.paths.Reset(r.place)
		txn.Then = append(txn.Then, registry.Nested(registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, e.asked[r])},
			Then: []registry.Op{registry.Delete(key)}, Else: []registry.Op{registry.Get(key)}}))
	}
	res, err := e.Registry.Txn(ctx, txn)
	if err != nil {
		return err
	}
	for i, r := range rows {
		delete(e.asked, r)
		switch one := res.Items[i].Txn; {
		case !one.Succeeded && len(one.Items[0].KVs) > 0:
			r.fail(errors.New("another reset has replaced this one"))
		case one.Succeeded || again:
			r.outcome(OutcomeUnanswered)
			r.note(fmt.Sprintf("%s did not answer in time; the request is withdrawn, but the owner may still have applied it: see offsets show", *r.Owner))
		default:
			r.outcome(OutcomeObeyed)
			e.obeyed = append(e.obeyed, r)
		}
	}
	return nil
}
