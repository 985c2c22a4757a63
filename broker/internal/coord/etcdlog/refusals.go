package etcdlog

import (
	"context"
	"errors"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/registry"
)

// An operator may lower etcd's limits, or withdraw a permission, while the daemon runs.

const (
	// deniedPause is the time between the attempts of a Log that lacks a permission.
	deniedPause = time.Second
	// refusalMemory is how long records are not accepted after etcd has refused one of their size.
	refusalMemory = time.Minute
)

// divide goes on with the shares of a write that etcd has refused for good.
func (w *Writer) divide(ctx context.Context, shares []*share, wr *write) {
	var left []*share
	for _, s := range shares {
		if !s.deposed {
			left = append(left, s)
		}
	}
	w.warn("etcd refuses a transaction with the records of groups; dividing it", "error", wr.refused)
	switch s := left[0]; {
	case wr.rewrite:
		// An earlier attempt may have been applied, or may still be. A new lead bars it, and
		// reads what is there.
		for _, s := range left {
			s.deposed = true
		}
	case len(left) > 1:
		w.store(ctx, left[:len(left)/2])
		w.store(ctx, left[len(left)/2:])
	case errors.Is(wr.refused, registry.ErrPermission):
		s.denied = wr.refused
	case len(s.records) > 1: // the Log comes back with the rest
		room := newBudget()
		s.records = s.records[:len(s.records)/2]
		s.ops, _ = room.take(s.lead.Prefix, s.records)
		w.store(ctx, left)
	default:
		// Later records may depend on this one, so only a new lead can drop it.
		size := len(s.records[0].Key) + len(s.records[0].Value)
		w.tooLarge.Store(&refusedSize{size, time.Now()})
		w.warn("etcd refuses a record of a group; reloading its partition", "partition", s.lead.Partition,
			"key", coordkeys.Name(s.records[0].Key), "bytes", size, "error", wr.refused)
		s.deposed = true
	}
}

// refusedSize is that of the latest record that etcd has refused on its own.
type refusedSize struct {
	bytes int
	at    time.Time
}

// maxRecordBytes lets a client that tries a refused record again fail alone.
func (w *Writer) maxRecordBytes() int {
	if refused := w.tooLarge.Load(); refused != nil && time.Since(refused.at) < refusalMemory {
		return min(refused.bytes, MaxRecordBytes)
	}
	return MaxRecordBytes
}

// postpone tries a share that was denied again later, and lets the other Logs go on.
func (w *Writer) postpone(ctx context.Context, s *share) {
	w.work.Go(func() {
		if pause.Sleep(ctx, deniedPause) {
			w.schedule(s.log)
		}
	})
}

// deny notes why etcd has denied the latest write, or nil.
func (l *Log) deny(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.denied = err
}

// denial returns why etcd has denied the writes for longer than Options.Patience, or nil.
func (l *Log) denial() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.progress) <= l.w.opts.Patience {
		return nil
	}
	return l.denied
}
