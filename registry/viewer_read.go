package registry

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// readPatience is how long a View waits for one read, as a multiple of ViewOptions.Stall. It is
// long because a read that is given up and repeated only adds to the load of a slow store.
const readPatience = 4

var (
	errOtherHistory = errors.New("the store's history is not the one that the view knows")
	errReload       = errors.New("a reload was asked for")
)

// repair brings the View into a state from which it can watch.
func (v *View) repair(ctx context.Context, need remedy) error {
	if need == verify && v.o.Keep != nil {
		need = relist // the check would read the keys that Keep drops, and without pages
	}
	var err error
	switch need {
	case verify:
		err = v.verify(ctx)
	case relist:
		err = v.list(ctx)
	}
	if err == nil {
		err = v.widen(ctx)
	}
	if err != nil || need != relist {
		return err
	}
	if v.tick != nil {
		v.tell(ViewEvent{Kind: ViewRelisted, Silent: v.Heard(), Err: cmp.Or(v.failure, errReload)})
	}
	v.noteHeard(v.store.Now())
	return nil
}

// read is Store.Range within awaitRead.
func (v *View) read(ctx context.Context, req RangeRequest) (res RangeResult, err error) {
	v.awaitRead(ctx, func(ctx context.Context) { res, err = v.store.Range(ctx, req) })
	return res, err
}

// awaitRead runs and times a read, during which the View keeps reporting trouble.
func (v *View) awaitRead(ctx context.Context, read func(context.Context)) {
	sent := v.store.Now()
	defer func() { v.took = v.store.Now() - sent }()
	if v.tick == nil {
		read(ctx) // the caller of OpenView decides how long to wait
		return
	}
	ctx, cancel := v.limitRead(ctx)
	defer cancel()
	done := make(chan struct{})
	go func() {
		defer close(done)
		read(ctx)
	}()
	for {
		select {
		case <-done:
			return
		case <-v.tick:
			v.checkSilence()
		}
	}
}

func (v *View) limitRead(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, readPatience*v.o.Stall)
}

// probe returns the cheapest read that the View is surely permitted to make.
func (v *View) probe() RangeRequest {
	return RangeRequest{Key: cmp.Or(v.prefixes[0], "/"), KeysOnly: true}
}

// list loads all prefixes at one revision.
func (v *View) list(ctx context.Context) error {
	if spans := v.spans(); v.o.Quiet && len(spans) <= MaxTxnOps && !slices.ContainsFunc(spans, span.sparse) {
		// After another failure, the single reads name the prefix that is at fault.
		if err := v.listAtOnce(ctx, spans); err == nil || errors.Is(err, ErrSlow) {
			return err
		}
	}
	var revision int64
	lists := make([][]KV, len(v.prefixes))
	for i, prefix := range v.prefixes {
		if v.narrows(i) {
			continue
		}
		kvs, at, err := listPages(ctx, v.read, RangeRequest{Key: prefix, Revision: revision}, v.o.Keep)
		if err != nil {
			return fmt.Errorf("list %s: %w", prefix, err)
		}
		lists[i], revision = kvs, at
	}
	if n := v.o.Narrow; n != nil {
		// The selection stays as it was. A newly selected key would look like a write that the
		// View has missed, and so like a restore.
		var err error
		if lists[n.Prefix], err = v.readSelection(ctx, v.selected, Snapshot{Revision: revision}); err != nil {
			return err
		}
	}
	v.apply(func() []Event { return v.machine.load(revision, lists) })
	return nil
}

// listAtOnce is list in one transaction.
func (v *View) listAtOnce(ctx context.Context, spans []span) error {
	var t Txn
	for _, s := range spans {
		t.Then = append(t.Then, Op{Kind: OpGet, Key: s.key, Prefix: !s.exact})
	}
	var res TxnResult
	var err error
	v.awaitRead(ctx, func(ctx context.Context) { res, err = v.store.Txn(ctx, t) })
	if err != nil {
		return fmt.Errorf("list %s: %w", strings.Join(v.prefixes, ", "), err)
	}
	lists := make([][]KV, len(v.prefixes))
	for i, s := range spans {
		lists[s.prefix] = append(lists[s.prefix], res.Items[i].KVs...)
	}
	v.apply(func() []Event { return v.machine.load(res.Revision, lists) })
	return nil
}

// verify checks that the store's keys at the View's revision are the View's. A store that was
// restored from a backup uses revisions again for other writes, which a resumed watch would miss.
//
// If both agree on the View's newest write, their histories agree up to there. So the store
// sends only that write and later ones, and counts the other keys, which shows deletions.
func (v *View) verify(ctx context.Context) error {
	known := v.known()
	var newest int64
	for i := range v.prefixes {
		for kv := range known.All(i) {
			newest = max(newest, kv.ModRevision)
		}
	}
	for _, s := range v.spans() {
		res, err := v.read(ctx, RangeRequest{Key: s.key, Prefix: !s.exact, Revision: known.Revision, Since: newest, KeysOnly: s.sparse()})
		if err != nil {
			// A store has no error of its own for a revision that it has not reached.
			if now, failed := v.read(ctx, v.probe()); failed == nil && now.Revision < known.Revision {
				err = errOtherHistory
			}
			return fmt.Errorf("check %s at revision %d: %w", s.key, known.Revision, err)
		}
		if !s.agrees(known, res, newest) {
			return fmt.Errorf("check %s at revision %d: %w", s.key, known.Revision, errOtherHistory)
		}
	}
	return nil
}

// A span is the keys of one watch.
type span struct {
	prefix int // the index of the View's prefix
	key    string
	exact  bool                  // only key itself, and not all that begin with it
	keep   func(key string) bool // nil keeps all
}

// spans returns what the View must watch.
func (v *View) spans() []span {
	var spans []span
	for i, prefix := range v.prefixes {
		if v.narrows(i) {
			spans = append(spans, v.selectedSpans()...)
		} else {
			spans = append(spans, span{prefix: i, key: prefix, keep: v.o.Keep})
		}
	}
	return spans
}

// share returns r with only the events that the View keeps of this span.
func (s span) share(r WatchResponse) WatchResponse {
	foreign := func(e Event) bool {
		dropped := s.keep != nil && !s.keep(e.Key)
		return dropped || !under(e.Key, s.key, !s.exact)
	}
	if slices.ContainsFunc(r.Events, foreign) {
		r.Events = slices.DeleteFunc(slices.Clone(r.Events), foreign)
	}
	return r
}

// sparse reports whether the span may have keys that the View does not keep.
func (s span) sparse() bool { return s.keep != nil && !s.exact }

// agrees reports whether res, the span's keys that were written since a revision, matches the
// keys that the View has. The keys of a sparse span are compared without their number and values.
func (s span) agrees(known Snapshot, res RangeResult, since int64) bool {
	var mine []KV
	for kv := range known.All(s.prefix) {
		if under(kv.Key, s.key, !s.exact) {
			mine = append(mine, kv)
		}
	}
	if !s.sparse() && int64(len(mine)) != int64(len(res.KVs))+res.Older {
		return false
	}
	irrelevant := func(kv KV) bool { return kv.ModRevision < since || s.keep != nil && !s.keep(kv.Key) }
	return slices.EqualFunc(slices.DeleteFunc(mine, irrelevant), slices.DeleteFunc(res.KVs, irrelevant), func(a, b KV) bool {
		sameWrite := a.Key == b.Key && a.CreateRevision == b.CreateRevision && a.ModRevision == b.ModRevision
		return sameWrite && (s.sparse() || a.Lease == b.Lease && bytes.Equal(a.Value, b.Value))
	})
}

func byKey(a, b KV) int { return strings.Compare(a.Key, b.Key) }
