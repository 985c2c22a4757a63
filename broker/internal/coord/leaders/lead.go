package leaders

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/catalog"
	"github.com/muster-io/muster/broker/internal/coord/etcdlog"
	"github.com/muster-io/muster/broker/internal/refusal"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/registry"
)

const (
	// The lead loop looks at the clock this often: while partitions are vacant, and otherwise.
	vacantInterval, idleInterval = turn / 8, balanceInterval
	// failurePause follows a take that has failed, or has lost to a change that the view lacks.
	failurePause = 20 * time.Millisecond

	// swapTimeout bounds a change of states. One that lands later is repaired by the next.
	swapTimeout = 2 * time.Second
	// drainTimeout bounds the wait for the writes of a partition that is given up.
	drainTimeout = 500 * time.Millisecond
	leaveTimeout = 4 * time.Second

	maxOpening = 8
	openRetry  = 200 * time.Millisecond

	warnInterval = time.Minute
)

func (l *Leaders) leadLoop(ctx context.Context) {
	for backoff := failurePause; ctx.Err() == nil; {
		interval, failed := l.step(ctx)
		wake := l.wakeLeads
		if failed {
			interval, wake, backoff = backoff, nil, min(backoff+failurePause, idleInterval)
		} else {
			backoff = failurePause
		}
		var timer <-chan time.Time
		if interval > 0 {
			timer = time.After(interval)
		}
		select {
		case <-ctx.Done():
		case <-wake:
		case <-timer:
		case left := <-l.leave:
			l.giveUpAll(ctx)
			close(left)
		}
	}
}

// step carries out one plan. It returns the time until the next, or 0 to wait for an event.
func (l *Leaders) step(ctx context.Context) (interval time.Duration, failed bool) {
	view, next, vacancies := l.nextPlan()
	l.syncProbes(ctx, &view)
	if len(next.drop) > 0 {
		l.drop(next.drop)
		l.events.WithLabelValues("lost").Add(float64(len(next.drop)))
		l.opts.Logger.Info("partitions in etcd are no longer led here", "partitions", next.drop)
	}
	var err error
	for states := range slices.Chunk(next.take, registry.MaxNested) {
		won := 0
		if err == nil {
			refusal.Split(states, func(some []catalog.State) error {
				n, err := l.take(ctx, &view, some)
				won += n
				return err
			}, func(_ []catalog.State, cause error) { err = cause })
		}
		failed = failed || won < len(states)
	}
	if err == nil && len(next.giveUp) > 0 {
		err = l.giveUp(ctx, next.giveUp)
	}
	if err != nil && ctx.Err() == nil && time.Since(l.warned) > warnInterval {
		l.warned = time.Now()
		l.opts.Logger.Warn("cannot change the leaders of partitions in etcd; retrying", "error", err)
	}
	switch {
	case vacancies:
		interval = vacantInterval
	case view.AnyInEtcd():
		interval = idleInterval
	}
	return interval, failed || err != nil
}

// nextPlan feeds the planner.
func (l *Leaders) nextPlan() (view catalog.Coordination, next plan, vacancies bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, view := time.Now(), l.planner.view
	maps.DeleteFunc(l.handovers, func(_ int32, h handover) bool { return now.After(h.until) })
	var deposed []int32
	for p, ld := range l.leads {
		if ld.log != nil && ld.log.Closed() {
			deposed = append(deposed, p)
			l.planner.released(p)
		}
	}
	_, registered := l.registration(&view)
	next = l.planner.plan(session{registered, l.opts.SessionTimeout}, now)
	next.drop = append(next.drop, deposed...)
	if l.opts.Unfit != nil && l.opts.Unfit() && l.planner.othersLive(now) {
		next.take, next.giveUp = nil, slices.Sorted(maps.Keys(l.planner.taken))
	}
	next.take = slices.DeleteFunc(next.take, func(s catalog.State) bool { return l.leaving || l.withheld[s.Partition] })
	withheld := func(p int32) bool { return l.withheld[p] } // its move ends the lead
	next.drop, next.giveUp = slices.DeleteFunc(next.drop, withheld), slices.DeleteFunc(next.giveUp, withheld)
	return view, next, len(l.planner.vacant) > 0
}

// registration returns the condition that this daemon's registration stands, if it does.
func (l *Leaders) registration(view *catalog.Coordination) (registry.Cond, bool) {
	d, ok := view.Daemon(l.opts.BrokerID)
	return registry.CreatedAt(l.opts.Root.Broker(d.ID), d.Created), ok && d.Lease == l.opts.Session.Lease() && l.opts.Session.CheckSession() == nil
}

// successor returns the encoded state after s. leader may be -1.
func (l *Leaders) successor(s catalog.State, leader, epoch int32, store string) ([]byte, error) {
	next := s.PartitionState
	next.Leader, next.LeaderEpoch, next.ISR, next.Store = leader, epoch, []int32{l.opts.BrokerID}, store
	next.MovedToDisk = !next.InEtcd()
	return next.EncodeOver(s.Value)
}

func (l *Leaders) newLead(p, epoch int32, state []byte, revision int64) etcdlog.Lead {
	root, topic := l.opts.Root, l.opts.Topic
	return etcdlog.Lead{Partition: p, Epoch: epoch, StateKey: root.PartitionState(topic, p), State: state, Revision: revision, Prefix: coordkeys.Prefix(root, topic, p)}
}

// take names this daemon in the states that are unchanged, and returns their number. After an
// error the view may still show them as taken, and they are then taken anew.
func (l *Leaders) take(ctx context.Context, view *catalog.Coordination, states []catalog.State) (int, error) {
	registered, _ := l.registration(view)
	t := registry.Txn{If: []registry.Cond{registered, registry.CreatedAt(l.opts.Root.Topic(l.opts.Topic), view.Created)}}
	leads := make([]etcdlog.Lead, len(states))
	for i, s := range states {
		value, err := l.successor(s, l.opts.BrokerID, s.LeaderEpoch+1, registry.StoreEtcd)
		if err != nil {
			return 0, err
		}
		leads[i] = l.newLead(s.Partition, s.LeaderEpoch+1, value, 0)
		t.Then = append(t.Then, registry.Nested(registry.Txn{
			If: []registry.Cond{registry.ModifiedAt(leads[i].StateKey, s.Revision)}, Then: []registry.Op{registry.Put(leads[i].StateKey, value, 0)}}))
	}
	l.mu.Lock()
	for _, s := range states {
		l.beginHandover(s.Partition, false)
		l.planner.taking(s)
	}
	l.mu.Unlock()
	limited, done := l.takeLimit.Attempt(ctx, swapTimeout)
	res, err := l.opts.Store.Txn(limited, t)
	done()

	var won []int32
	l.mu.Lock()
	for i, ld := range leads {
		if err == nil && res.Succeeded && res.Items[i].Txn.Succeeded {
			ld.Revision, won = res.Revision, append(won, ld.Partition)
			l.begin(ctx, ld)
		} else {
			delete(l.handovers, ld.Partition) // or repeated attempts would hold requests for ever
		}
	}
	l.planner.took(won, res.Revision, time.Now())
	l.mu.Unlock()
	if err != nil {
		return 0, fmt.Errorf("take %d partitions: %w", len(states), err)
	}
	if len(won) > 0 {
		l.events.WithLabelValues("taken").Add(float64(len(won)))
		l.opts.Logger.Info("became leader of partitions in etcd", "partitions", won, "rev", res.Revision)
	}
	return len(won), nil
}

// begin starts a lead that was taken. The caller holds l.mu.
func (l *Leaders) begin(ctx context.Context, taken etcdlog.Lead) {
	ctx, cancel := context.WithCancel(ctx)
	ld := &lead{Lead: taken, cancel: cancel}
	l.leads[ld.Partition] = ld
	l.beginHandover(ld.Partition, false)
	l.work.Go(func() {
		for ; ctx.Err() == nil; pause.Sleep(ctx, openRetry) {
			err := l.open(ctx, ld)
			l.noteAttempt(ctx, "opening", ld.Partition, err)
			if err == nil {
				l.hand()
				pause.Signal(l.wakeLeads) // it may be deposed already
				pause.Signal(l.wakeMoves)
				return
			}
		}
	})
}

// noteAttempt passes the outcome of work on a partition to package retrylog.
func (l *Leaders) noteAttempt(ctx context.Context, work string, number int32, err error) {
	if subject := retrylog.Partition(work, l.opts.Topic, number); ctx.Err() != nil {
		l.opts.Failures.Forget(subject)
	} else {
		l.opts.Failures.Note(subject, err, time.Now())
	}
}

// open reads a partition that was taken, unless ctx ends because it is dropped.
func (l *Leaders) open(ctx context.Context, ld *lead) error {
	select {
	case l.opening <- struct{}{}:
		defer func() { <-l.opening }()
	case <-ctx.Done():
		return ctx.Err()
	}
	log, err := l.writer.Open(ctx, ld.Lead) // each of its calls has a time limit
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if ctx.Err() != nil {
		return log.Close()
	}
	log.SetMaxBatchBytes(l.maxBatchBytes)
	ld.log = log
	return nil
}

// drop ends leads, and returns them.
func (l *Leaders) drop(partitions []int32) (dropped []*lead) {
	l.mu.Lock()
	for _, p := range partitions {
		if ld := l.leads[p]; ld != nil {
			ld.cancel()
			dropped = append(dropped, ld)
			delete(l.leads, p)
			l.planner.released(p)
		}
	}
	l.mu.Unlock()
	l.hand()
	for _, ld := range dropped {
		if ld.log != nil {
			_ = ld.log.Close() // never fails
		}
	}
	return dropped
}

// drain makes new requests for partitions wait, and lets the writes under way finish.
func (l *Leaders) drain(ctx context.Context, partitions ...int32) {
	var logs []*etcdlog.Log
	l.mu.Lock()
	for _, p := range partitions {
		l.beginHandover(p, true)
		if ld := l.leads[p]; ld != nil && ld.log != nil {
			logs = append(logs, ld.log)
		}
	}
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	pause.Sleep(ctx, handoverPoll) // for the requests that the coordinator has yet to append or answer
	for _, log := range logs {
		_ = log.AwaitHighWatermark(ctx, log.End()) // otherwise their clients are told NOT_COORDINATOR
	}
}

// giveUp ends leads and marks their partitions as vacant. If that fails, they are taken anew.
func (l *Leaders) giveUp(ctx context.Context, partitions []int32) error {
	l.drain(ctx, partitions...)
	dropped := l.drop(partitions)
	l.events.WithLabelValues("given_up").Add(float64(len(dropped)))
	l.opts.Logger.Info("resigned as leader of partitions in etcd", "partitions", partitions)
	ctx, cancel := context.WithTimeout(ctx, swapTimeout)
	defer cancel()
	for some := range slices.Chunk(dropped, registry.MaxNested) {
		var t registry.Txn
		for _, ld := range some {
			_, _, state, _, _ := l.opts.Root.ParsePartitionState(registry.KV{Key: ld.StateKey, Value: ld.State}) // written by take
			value, err := l.successor(catalog.State{PartitionState: state, Value: ld.State}, -1, ld.Epoch+1, registry.StoreEtcd)
			if err != nil {
				return err
			}
			t.Then = append(t.Then, registry.Nested(registry.Txn{If: []registry.Cond{ld.Holds()}, Then: []registry.Op{registry.Put(ld.StateKey, value, 0)}}))
		}
		res, err := l.opts.Store.Txn(ctx, t)
		if err != nil {
			return fmt.Errorf("give up %d partitions: %w", len(some), err)
		}
		l.mu.Lock()
		for i, ld := range some {
			if res.Items[i].Txn.Succeeded {
				l.planner.gaveUp(ld.Partition, res.Revision)
			}
		}
		l.mu.Unlock()
	}
	return nil
}

// Leave hands the partitions in etcd to other daemons, and takes no more. It returns when they
// have new leaders, or after leaveTimeout.
func (l *Leaders) Leave(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	left := make(chan struct{})
	select {
	case l.leave <- left:
	case <-ctx.Done():
	}
	select {
	case <-left:
	case <-ctx.Done():
	}
}

func (l *Leaders) giveUpAll(ctx context.Context) {
	l.mu.Lock()
	l.leaving = true
	partitions, others := slices.Sorted(maps.Keys(l.leads)), l.planner.othersLive(time.Now())
	l.mu.Unlock()
	if len(partitions) == 0 || !others {
		return
	}
	if err := l.giveUp(ctx, partitions); err != nil {
		l.opts.Logger.Warn("cannot give up partitions in etcd; the other daemons will take them over", "error", err)
		return
	}
	for _, p := range partitions {
		l.Await(ctx, p)
	}
}
