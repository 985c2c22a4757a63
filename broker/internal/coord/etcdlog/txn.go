package etcdlog

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/registry"
)

const (
	// MaxRecordBytes leaves room for the longest etcd key within etcd's limit of 1.5 MiB.
	MaxRecordBytes = 1280 << 10

	// Limits of a transaction. etcd adds up the lengths of the nested lists of operations, and
	// applies nothing else meanwhile. The client needs one to have etcd check its quota.
	maxParts      = 60
	maxNestedOps  = registry.MaxTxnOps - maxParts - 1
	maxTxnRecords = 2000
	maxTxnBytes   = 1 << 20 // unless it has only one record
)

// A Lead is the right to write a partition. It lasts while the partition's state has this value.
type Lead struct {
	Partition int32
	Epoch     int32
	StateKey  string
	State     []byte
	Revision  int64  // of the state
	Prefix    string // of the records
}

// Holds returns the condition that the lead still lasts.
func (l Lead) Holds() registry.Cond {
	return registry.Cond{Key: l.StateKey, Field: registry.FieldValue, Value: l.State}
}

// heldIn reports whether a Get of the state has found the lead's value.
func (l *Lead) heldIn(state registry.TxnItem) bool {
	return len(state.KVs) > 0 && bytes.Equal(state.KVs[0].Value, l.State)
}

// budget is what still fits into a transaction.
type budget struct{ records, bytes int }

func newBudget() budget { return budget{maxTxnRecords, maxTxnBytes} }

// take returns the operations that store as many of the leading records as fit, and the number
// of those records.
func (b *budget) take(prefix string, records []coordkeys.Record) (ops []registry.Op, n int) {
	var at map[string]int // etcd refuses two operations on one key
	if len(records) > 1 {
		at = make(map[string]int, min(len(records), b.records))
	}
	for ; n < len(records) && b.records > 0; n++ {
		r := &records[n]
		op := registry.Delete(prefix + coordkeys.Name(r.Key))
		size := len(op.Key) + r.Size() // of a tombstone too, which may be the last
		if size > b.bytes && b.records < maxTxnRecords {
			break
		}
		b.records, b.bytes = b.records-1, b.bytes-size
		if r.Value != nil {
			op = registry.Put(op.Key, r.Encode(), 0)
		}
		if i, repeated := at[op.Key]; repeated {
			ops[i] = op
			continue
		}
		if at != nil {
			at[op.Key] = len(ops)
		}
		ops = append(ops, op)
	}
	if n > 0 && records[n-1].Value == nil {
		ops = append(ops, putLast(prefix, records[n-1].Offset+1), registry.Put(prefix+coordkeys.Tombstone, records[n-1].Encode(), 0))
	}
	return ops, n
}

// putLast records the end of a partition.
func putLast(prefix string, end int64) registry.Op {
	return registry.Put(prefix+coordkeys.Last, strconv.AppendInt(nil, end, 10), 0)
}

// part is one partition's share of a write.
type part struct {
	lead    *Lead
	ops     []registry.Op
	deposed bool // the lead has ended; the operations may or may not have been applied
}

// write is the state machine of a transaction and its repetitions.
type write struct {
	parts   []*part // that have no result yet
	rewrite bool    // an earlier attempt may still be applied
	refused error   // why etcd will not take the parts
}

// txn returns the next attempt.
func (w *write) txn() (t registry.Txn) {
	for _, p := range w.parts {
		t.If = append(t.If, registry.ModifiedAt(p.lead.StateKey, p.lead.Revision))
		t.Then = append(t.Then, p.ops...)
		if w.rewrite {
			t.Then = append(t.Then, registry.Put(p.lead.StateKey, p.lead.State, 0))
		}
		t.Else = append(t.Else, registry.Get(p.lead.StateKey))
	}
	if flat := t.Then; len(flat) > registry.MaxTxnOps {
		t.Then = nil
		for ops := range slices.Chunk(flat, maxNestedOps) {
			t.Then = append(t.Then, registry.Nested(registry.Txn{Then: ops}))
		}
	}
	return t
}

// result takes in the outcome of the latest attempt, and reports whether the write is over.
func (w *write) result(res registry.TxnResult, err error) (over bool) {
	switch {
	case refusal.Final(err):
		w.refused = err
		return true
	case err != nil:
		w.rewrite = true
		return false
	case res.Succeeded:
		for _, p := range w.parts {
			if w.rewrite {
				p.lead.Revision = res.Revision
			}
		}
		return true
	}
	var left []*part
	for i, p := range w.parts {
		p.deposed = !p.lead.heldIn(res.Items[i])
		if !p.deposed {
			p.lead.Revision = res.Items[i].KVs[0].ModRevision // an earlier attempt may have rewritten it
			left = append(left, p)
		}
	}
	w.parts = left
	return len(left) == 0
}
