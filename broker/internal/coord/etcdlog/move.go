package etcdlog

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/registry"
)

// chunkBytes is how much of a log is read or written at a time.
const chunkBytes = 1 << 20

// ErrDeposed means that a partition's state has changed during a move.
var ErrDeposed = errors.New("the partition's state has changed")

// A Copy brings the live records of a log on disk to etcd. They count only after Finish.
type Copy struct {
	w    *Writer
	lead Lead
	log  partition.Partition
	next int64 // the first offset that is not copied
}

// BeginCopy removes what an earlier copy has left, and refuses its late transactions. lead has
// the state of a partition on disk.
func (w *Writer) BeginCopy(ctx context.Context, lead Lead, log partition.Partition) (*Copy, error) {
	c := &Copy{w: w, lead: lead, log: log, next: log.Start()}
	return c, c.write(ctx, &write{rewrite: true}, deleteAll(lead))
}

// DiscardCopy removes what a copy has left that is not going to be finished.
func (w *Writer) DiscardCopy(ctx context.Context, lead Lead) error {
	res, err := w.opts.Store.Range(ctx, registry.RangeRequest{Key: lead.Prefix, Prefix: true, KeysOnly: true, Limit: 1})
	if err != nil || len(res.KVs) == 0 {
		return err
	}
	return (&Copy{w: w, lead: lead}).write(ctx, &write{rewrite: true}, deleteAll(lead))
}

func deleteAll(lead Lead) registry.Op {
	return registry.Op{Kind: registry.OpDelete, Key: lead.Prefix, Prefix: true}
}

func (c *Copy) write(ctx context.Context, wr *write, ops ...registry.Op) error {
	p := &part{lead: &c.lead, ops: ops}
	wr.parts = []*part{p}
	if _, err := c.w.commit(ctx, c.w.opts.Store, wr); err != nil || !p.deposed {
		return err
	}
	return ErrDeposed
}

// CatchUp copies what has been appended to the log so far. After an error the Copy is useless.
func (c *Copy) CatchUp(ctx context.Context) error {
	records, err := c.readNewest(ctx)
	for most := len(records); err == nil && len(records) > 0; {
		room := newBudget()
		ops, n := room.take(c.lead.Prefix, records[:min(most, len(records))])
		wr := &write{}
		// An earlier attempt that may still be applied would undo the writes after it.
		if err = c.write(ctx, wr, ops...); errors.Is(err, registry.ErrTxnLimit) && n > 1 && !wr.rewrite {
			most, err = n/2, nil
			continue
		}
		records = records[n:]
	}
	return err
}

// readNewest returns the newest record of each key in the rest of the log, in order.
func (c *Copy) readNewest(ctx context.Context) ([]coordkeys.Record, error) {
	end, empty := c.log.End(), c.next == c.log.Start()
	if err := c.log.AwaitHighWatermark(ctx, end); err != nil {
		return nil, err
	}
	newest := map[string]coordkeys.Record{}
	for c.next < end && ctx.Err() == nil {
		records, err := c.readChunk()
		if err != nil {
			return nil, fmt.Errorf("read the log at offset %d: %w", c.next, err)
		}
		for _, r := range records {
			r.Key, r.Value = bytes.Clone(r.Key), bytes.Clone(r.Value) // so that the chunk can go
			if name := coordkeys.Name(r.Key); r.Value == nil && empty && r.Offset < end-1 {
				delete(newest, name)
			} else {
				newest[name] = r
			}
		}
	}
	for name, r := range newest {
		if size := len(r.Key) + len(r.Value); size > MaxRecordBytes || len(name) > maxNameBytes {
			return nil, fmt.Errorf("record %.200s has %d bytes, and etcd takes %d", name, size, MaxRecordBytes)
		}
	}
	return slices.SortedFunc(maps.Values(newest), byOffset), ctx.Err()
}

// maxNameBytes is above the name of any record that a coordinator writes.
const maxNameBytes = 200 << 10

// readChunk returns the next records of the log, and advances past their batches.
func (c *Copy) readChunk() ([]coordkeys.Record, error) {
	b, err := c.log.Read(c.next, chunkBytes)
	if err != nil {
		return nil, err
	}
	records, err := decode(b)
	if err != nil {
		return nil, err
	}
	if len(b) == 0 {
		return nil, errors.New("there is no batch")
	}
	for len(b) > 0 {
		var batch recordbatch.Batch
		batch, b, _ = recordbatch.Cut(b) // decode has checked it
		c.next = batch.Next()
	}
	return records, nil
}

// Finish makes the copy count: see Switch. Call CatchUp after the last append first.
func (c *Copy) Finish(ctx context.Context, state []byte, guard registry.Cond) (revision int64, err error) {
	return c.w.replaceState(ctx, c.lead, state, guard, putLast(c.lead.Prefix, c.next))
}

// Switch replaces the state of a partition that was exported and deletes its records, if the
// state is unchanged and guard holds. It tries until it knows that no attempt can still be
// applied, or ctx ends. The state at the returned revision says which store counts.
func (l *Log) Switch(ctx context.Context, state []byte, guard registry.Cond) (revision int64, err error) {
	lead := l.Lead()
	return l.w.replaceState(ctx, lead, state, guard, deleteAll(lead))
}

func (w *Writer) replaceState(ctx context.Context, lead Lead, state []byte, guard registry.Cond, op registry.Op) (revision int64, err error) {
	t := registry.Txn{
		If:   []registry.Cond{registry.ModifiedAt(lead.StateKey, lead.Revision), guard},
		Then: []registry.Op{registry.Put(lead.StateKey, state, 0), op},
		Else: []registry.Op{registry.Get(lead.StateKey)},
	}
	var refused error
	unclear := false
	err = w.repeat(ctx, func(ctx context.Context) (bool, error) {
		res, err := w.opts.Store.Txn(ctx, t)
		switch {
		case refusal.Final(err) && !unclear:
			refused = err
		case err != nil:
			unclear = true
			return false, err
		case res.Succeeded:
			revision = res.Revision
		case len(res.Items[0].KVs) > 0:
			revision = res.Items[0].KVs[0].ModRevision
		}
		return true, nil
	})
	return revision, cmp.Or(err, refused)
}
