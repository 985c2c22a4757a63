package etcdlog

import (
	"bytes"
	"context"
	"slices"

	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/registry"
)

// A Piggyback offers other writes for a transaction that is about to go to a store. That saves them
// a transaction of their own. t is flat, and has at most maxOps conditions and as many operations.
//
// done is nil if there is nothing to write. Otherwise it is called once, before the transaction's
// records count as stored, with the revision of t. With 0, t may or may not have been applied.
// Neither function may block.
type Piggyback func(to registry.Store, maxOps int) (t registry.Txn, done func(revision int64))

// And returns a Piggyback that offers the writes of p, and those of q in the room that is left.
// They are stored together or not at all.
func (p Piggyback) And(q Piggyback) Piggyback {
	return func(to registry.Store, maxOps int) (registry.Txn, func(int64)) {
		first, firstDone := p(to, maxOps)
		second, secondDone := q(to, maxOps-max(len(first.If), len(first.Then)))
		switch {
		case secondDone == nil:
			return first, firstDone
		case firstDone == nil:
			return second, secondDone
		}
		return registry.Txn{If: slices.Concat(first.If, second.If), Then: slices.Concat(first.Then, second.Then)}, func(revision int64) {
			firstDone(revision)
			secondDone(revision)
		}
	}
}

// send runs the next attempt of a write. Its outcome does not depend on the piggyback.
func (w *Writer) send(ctx context.Context, to registry.Store, wr *write) (registry.TxnResult, error) {
	own := wr.txn()
	if w.opts.Piggyback == nil || wr.rewrite {
		return to.Txn(ctx, own)
	}
	const added = 2 // the nested transaction, and the client's operation for the quota
	room := registry.MaxTxnOps - max(len(own.If), len(own.Then)) - added
	other, done := w.opts.Piggyback(to, room)
	if done == nil {
		return to.Txn(ctx, own)
	}
	other.If = slices.DeleteFunc(other.If, wr.implies)
	both := own
	both.Then = append(slices.Clip(own.Then), registry.Nested(other))
	res, err := to.Txn(ctx, both)
	if err == nil && res.Succeeded && res.Items[len(own.Then)].Txn.Succeeded {
		done(res.Revision)
		return res, nil
	}
	done(0)
	if refusal.Final(err) {
		return to.Txn(ctx, own)
	}
	return res, err
}

// implies reports whether c is the Holds of a lead that the write compares anyway.
func (w *write) implies(c registry.Cond) bool {
	return c.Field == registry.FieldValue && c.Relation == registry.Equal &&
		slices.ContainsFunc(w.parts, func(p *part) bool { return p.lead.StateKey == c.Key && bytes.Equal(p.lead.State, c.Value) })
}
