package zookeeper

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/linger"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/internal/watchstream"
	"github.com/muster-io/muster/registry"
)

const (
	// A replica ends after maxSilentTicks without a confirmation from etcd, which is well
	// within the shortest session. Counting ticks lets it survive a pause of the process.
	probeEvery     = 500 * time.Millisecond
	silenceTick    = 250 * time.Millisecond
	maxSilentTicks = 10
	// etcd ignores requests for progress while a watch catches up.
	progressRetry = 20 * time.Millisecond
)

// A replica keeps a tree up to date, and holds the connections that rely on it. At any gap
// in its watch it ends, together with them. Clients then learn from setWatches what they
// have missed, as after the failure of a ZooKeeper server.
type replica struct {
	opts   *Options
	ctx    context.Context
	cancel context.CancelCauseFunc
	queued *linger.Signal // wakes writeLoop

	shares usage // of the limit of the tree

	mu         sync.Mutex
	tree       *tree
	advanced   chan struct{} // closed at the next revision; nil if nobody waits
	conns      map[registry.LeaseID]*conn
	watches    map[watchKey]map[watcher]struct{}
	watchBytes int
	queue      []*queuedWrite
	written    usage // see room
	traffic    traffic
}

func loadReplica(ctx context.Context, o *Options) (*replica, error) {
	limited, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// The list may come from this member alone, but a single key needs a quorum.
	_, revision, err := registry.GetKey(limited, o.Store, o.Root.ClusterID())
	if err != nil {
		return nil, fmt.Errorf("read the registry: %w", err)
	}
	kvs, revision, err := registry.List(ctx, coordkeys.Skip(o.Store, o.Root), o.Root.Prefix(), revision)
	if err != nil {
		return nil, fmt.Errorf("list the registry: %w", err)
	}
	r := &replica{opts: o, queued: linger.New(), shares: o.shares(), tree: newTree(o.Root, o.BrokerID, kvs, revision, time.Now().UnixMilli()),
		conns: map[registry.LeaseID]*conn{}, watches: map[watchKey]map[watcher]struct{}{}}
	r.ctx, r.cancel = context.WithCancelCause(watchstream.Choose(ctx))
	return r, nil
}

// run returns why the replica has ended.
func (r *replica) run() error {
	var work sync.WaitGroup
	var silent atomic.Int32
	work.Go(func() { r.cancel(r.follow()) })
	work.Go(r.writeLoop)
	work.Go(r.sweepLoop)
	work.Go(r.periodLoop)
	work.Go(func() {
		for pause.Sleep(r.ctx, probeEvery) {
			if r.catchUp(r.ctx) == nil {
				silent.Store(0)
			}
		}
	})
	for pause.Sleep(r.ctx, silenceTick) {
		if silent.Add(1) > maxSilentTicks {
			r.cancel(fmt.Errorf("the registry has not answered for %v", maxSilentTicks*silenceTick))
		}
	}
	work.Wait()
	return context.Cause(r.ctx)
}

func (r *replica) follow() error {
	for res := range coordkeys.Skip(r.opts.Store, r.opts.Root).Watch(r.ctx, r.opts.Root.Prefix(), r.tree.base+1) {
		if res.Err != nil {
			return fmt.Errorf("watch the registry: %w", res.Err)
		}
		r.apply(res)
	}
	return errors.New("the watch of the registry has ended")
}

func (r *replica) apply(res registry.WatchResponse) {
	nowMs := time.Now().UnixMilli()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, change := range res.Events {
		for _, e := range r.tree.apply(change, nowMs) {
			if e.kind != sessionChanged {
				r.fire(e)
			} else if c := r.conns[e.session]; c != nil {
				c.cancel(r.tree.checkFence(&c.session))
			}
		}
	}
	r.tree.revision = max(r.tree.revision, res.Revision)
	if r.advanced != nil {
		close(r.advanced)
		r.advanced = nil
	}
}

func (r *replica) revision() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tree.revision
}

// catchUp waits until the tree has everything that was written before the call.
func (r *replica) catchUp(ctx context.Context) error {
	before := r.revision()
	res, err := r.commit(ctx, registry.Txn{})
	if err == nil && res.Revision < before {
		err = fmt.Errorf("the registry went back from revision %d to %d", before, res.Revision)
		r.cancel(err)
	}
	return err
}

// commit runs a transaction, and waits until the tree has reached its revision.
func (r *replica) commit(ctx context.Context, txn registry.Txn) (registry.TxnResult, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	writes := len(txn.Then) > 0
	if !writes { // without any operation, etcd would not ask its leader
		txn.Then = []registry.Op{registry.Get(r.opts.Root.ClusterID())}
	}
	res, err := r.opts.Store.Txn(ctx, txn)
	if err != nil {
		return res, err
	}
	return res, r.await(ctx, res.Revision, !writes || !res.Succeeded)
}

// await waits for a revision. If that may bring no event, ask must be set.
func (r *replica) await(ctx context.Context, revision int64, ask bool) error {
	for {
		r.mu.Lock()
		reached := r.tree.revision >= revision
		if !reached && r.advanced == nil {
			r.advanced = make(chan struct{})
		}
		advanced := r.advanced
		r.mu.Unlock()
		if reached {
			return nil
		}
		if ask {
			_ = r.opts.Store.RequestProgress(ctx) // it is repeated
		}
		select {
		case <-advanced:
			ask = false
		case <-time.After(progressRetry):
			ask = true
		case <-ctx.Done():
			return fmt.Errorf("wait for revision %d: %w", revision, context.Cause(ctx))
		}
	}
}
