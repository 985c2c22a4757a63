package groupregistry

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/registry"
)

const (
	// Every pruneEvery generations, the coordinator makes room for as many more entries. The
	// generation serves as the counter because it survives restarts.
	pruneEvery = 100

	// maxQueuedBytes bounds the entries that wait for the registry. Deletions may use as
	// much again, because a dropped one leaves keys behind.
	maxQueuedBytes = 16 << 20

	// These bound the text from clients in an entry.
	maxNameBytes   = 256
	maxReasonBytes = 1024

	// maxMovesBytes bounds the moves and transfers in an entry, and so a group's history to about 10 MB.
	maxMovesBytes = 8 << 10

	retryPause   = time.Second
	warningPause = time.Minute

	// entryMark starts the names of the coordinator's entries. Those of registry members
	// start with a digit.
	entryMark = "c"
)

// historyQueue has its own goroutine and transactions, so that no claim waits behind it.
type historyQueue struct {
	queue   *queue[change]
	bytes   atomic.Int64 // in the queue
	dropped atomic.Int64 // changes, since the last warning
	warned  time.Time
}

// change writes an entry. Without a value, it deletes all entries that start with key.
type change struct {
	group string
	key   string
	value []byte
	prune bool // the history afterwards
}

func (c change) deletes() bool { return c.value == nil }

func (c change) size() int64 {
	const overhead = 64
	return int64(len(c.group) + len(c.key) + len(c.value) + overhead)
}

// Record adds a rebalance, a consumer group's new target or a static member's restart to the
// group's history, or replaces its entry. It drops the entry if etcd or the queue is full.
func (w *Writer) Record(r group.Rebalance) {
	w.opts.Guard.Do(contain.History, func() { w.record(r) })
}

func (w *Writer) record(r group.Rebalance) {
	ms := unixMillis(r.Ended)
	moves, room := fit(handovers(r.Moves), maxMovesBytes)
	rec := registry.HistoryRecord{
		Action:     registry.ActionClaimed,
		Member:     cmp.Or(safetext.Abridge(r.Member, maxNameBytes), "coordinator"),
		Reason:     safetext.Abridge(r.Reason, maxReasonBytes),
		Strategy:   safetext.Abridge(r.Protocol, maxNameBytes),
		Generation: r.Generation, Members: int32(r.Members),
		Consumer: r.Kind == groupkind.Consumer, Share: r.Kind == groupkind.Share, Moved: r.Moved, Moves: moves,
	}
	rec.Started, rec.Continues, rec.Restart = unixMillis(r.Started), r.Continues, r.Restart
	if r.Transfers != nil {
		all := transfers(r.Transfers)
		rec.Transfers, _ = fit(all, room)
		rec.Partial = len(rec.Transfers) < len(all)
	}
	rec.Partial = rec.Partial || r.Partial
	if r.Members == 0 {
		rec.Action = registry.ActionReleased
	}
	// Readers order the entries of one transaction by key.
	key := fmt.Sprintf("%s%s%013d-%06d", w.opts.Root.Group(r.Group).History(), entryMark, ms, r.Generation)
	previous := r.Generation - 1
	if r.Kind == groupkind.Consumer || rec.Share { // its epochs skip numbers
		previous = r.Previous
	}
	prune := r.Generation/pruneEvery != previous/pruneEvery
	if r.Restart { // restarts share their generation, which therefore cannot count them
		key, prune = fmt.Sprintf("%s-%08x", key, crc32.ChecksumIEEE([]byte(r.Member))), true
	}
	w.history.offer(change{group: r.Group, key: key, value: history.Encode(rec, ms), prune: prune && !r.Again}, maxQueuedBytes)
}

// Forget deletes the entries of all earlier calls of Record for a group. Later entries
// stay, as do the keys of registry members. The protocol key is left to Release.
//
// Forget also deletes an automatic migration record, unless the registry has members,
// offsets or resets of the group. That happens in order with claims and releases.
func (w *Writer) Forget(group string) {
	w.enqueue(&operation{group: group, step: stepReadRecord, done: func(err error) {
		if err != nil {
			w.opts.Logger.Debug("a deleted group may keep its migration record", "group", group, "error", err)
		}
	}})
	w.history.offer(change{group: group, key: w.opts.Root.Group(group).History() + entryMark}, 2*maxQueuedBytes)
}

func (h *historyQueue) offer(c change, limit int64) {
	if h.bytes.Add(c.size()) > limit {
		h.bytes.Add(-c.size())
		h.dropped.Add(1)
		return
	}
	h.queue.push(c)
}

func (w *Writer) historyLoop(ctx context.Context) {
	h, f := &w.history, &fence{opts: &w.opts}
	for {
		batch := h.queue.pop(ctx, countChanges)
		if batch == nil {
			return
		}
		err := h.commit(ctx, f, batch)
		pruned := map[string]bool{}
		for _, c := range batch {
			if c.prune && !pruned[c.group] {
				pruned[c.group] = true
				w.pruneHistory(ctx, w.opts.Root.Group(c.group))
			}
		}
		if h.dropped.Load() > 0 && time.Since(h.warned) >= warningPause {
			h.warned = time.Now()
			w.opts.Logger.Warn("changes to the history of groups were dropped", "count", h.dropped.Swap(0), "error", cmp.Or(err, errBusy))
		}
	}
}

// commit writes a batch, and gives its room back even after a panic.
func (h *historyQueue) commit(ctx context.Context, f *fence, batch []change) (err error) {
	defer func() {
		for _, c := range batch {
			h.bytes.Add(-c.size())
		}
	}()
	refusal.Split(batch, func(some []change) error { return commitChanges(ctx, f, some) }, func(failed []change, cause error) {
		err = cause
		if refused(cause) {
			h.dropped.Add(int64(len(failed)))
		}
	})
	return err
}

// countChanges returns how many changes fit into a transaction. Puts and deletes do not mix:
// etcd refuses to do both to one key, and refuses all puts while it is full.
func countChanges(list []change) int {
	var size int64
	for n, c := range list {
		repeated := slices.ContainsFunc(list[:n], func(earlier change) bool { return earlier.key == c.key })
		if n == registry.MaxTxnOps || size >= maxTxnBytes || c.deletes() != list[0].deletes() || repeated {
			return n
		}
		size += c.size()
	}
	return len(list)
}

// commitChanges retries until the store answers or ctx ends. Changes are idempotent.
func commitChanges(ctx context.Context, f *fence, batch []change) error {
	ops := make([]registry.Op, len(batch))
	for i, c := range batch {
		ops[i] = registry.Put(c.key, c.value, 0)
		if c.deletes() {
			ops[i] = registry.Op{Kind: registry.OpDelete, Key: c.key, Prefix: true}
		}
	}
	for {
		if _, err := f.commit(ctx, ops); err == nil || refused(err) || !pause.Sleep(ctx, retryPause) {
			return err
		}
	}
}

func (w *Writer) pruneHistory(ctx context.Context, paths registry.GroupPaths) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := history.Prune(ctx, w.opts.Store, paths, pruneEvery); err != nil {
		w.opts.Logger.Debug("history is left for the next pruning", "key", paths.History(), "error", err)
	}
}
