package txncoord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/partition"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
	"github.com/muster-io/muster/internal/pause"
)

const (
	// markerWait is how long a request waits for markers. Usually a commit is thus visible when it
	// returns, and the next transaction need not back off after CONCURRENT_TRANSACTIONS.
	markerWait = time.Second
	// attemptTimeout bounds one request to another daemon or to the registry.
	attemptTimeout = 5 * time.Second
	// slowMarkers is the delay from which markers are reported in the log.
	slowMarkers = 10 * time.Second

	minRetry, maxRetry = 10 * time.Millisecond, 500 * time.Millisecond
)

// Decided starts to deliver the markers of a transaction in partition p of __consumer_offsets, and
// goes on until they are durable or ctx ends. It does not block.
func (c *Coordinator) Decided(ctx context.Context, p int32, t txn.Transaction) {
	done := make(chan struct{})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.deliveries[t.ID] = done
	c.senders.Go(func() {
		c.deliver(ctx, p, t)
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.deliveries[t.ID] == done {
			delete(c.deliveries, t.ID)
		}
		close(done)
	})
}

// awaitMarkers waits up to markerWait while markers of an id are on their way.
func (c *Coordinator) awaitMarkers(ctx context.Context, id string) {
	c.mu.Lock()
	done := c.deliveries[id]
	c.mu.Unlock()
	if done != nil {
		select {
		case <-done:
		case <-ctx.Done():
		case <-time.After(markerWait):
		}
	}
}

func (c *Coordinator) deliver(ctx context.Context, p int32, t txn.Transaction) {
	if t.Cause == txnrecord.ByTimeout {
		c.warn("transaction aborted after its timeout", t.ID, "producer", t.Producer.ID, "timeout", time.Duration(t.TimeoutMs)*time.Millisecond)
	}
	backoff, began, warned := pause.Backoff{Min: minRetry, Max: maxRetry}, time.Now(), false
	for {
		left, err := c.sendMarker(ctx, txn.MarkerOf(&t), t.Partitions)
		t.Partitions = left
		rest := t
		c.opts.Shards.PostTransaction(p, func(m *txn.Machine, now time.Time) coordinator.Result { return m.Delivered(rest, now) })
		if len(left) == 0 {
			c.ended.WithLabelValues(outcome(&t)).Inc()
			return
		}
		if !backoff.Wait(ctx) {
			return
		}
		if !warned && time.Since(began) > slowMarkers {
			warned = true
			c.warn("a transaction waits for its markers; retrying", t.ID, "partitions", len(left), "error", err)
		}
	}
}

func outcome(t *txn.Transaction) string {
	switch {
	case t.State.Commits():
		return "committed"
	case t.Cause == txnrecord.ByTimeout:
		return "timed_out"
	case t.Cause == txnrecord.ByInit:
		return "fenced"
	}
	return "aborted"
}

// unlisted stands for the leader of a partition that this daemon does not know.
const unlisted = -2

// sendMarker tries each partition once, all leaders at the same time. It returns the partitions that
// still need the marker, sorted, and the reason for one of them.
func (c *Coordinator) sendMarker(ctx context.Context, m partition.Marker, list []txn.Partition) (left []txn.Partition, reason error) {
	snap, byLeader := c.opts.Cluster.Snapshot(), map[int32][]txn.Partition{}
	for _, p := range list {
		topic, _ := snap.Topics.Get(p.Topic)
		info, exists := topic.Partition(p.Number)
		if !exists {
			info.Leader = unlisted
		}
		byLeader[info.Leader] = append(byLeader[info.Leader], p)
	}
	var mu sync.Mutex
	var others sync.WaitGroup
	collect := func(sent []txn.Partition, errs []error) {
		mu.Lock()
		defer mu.Unlock()
		for i, p := range sent {
			if errs[i] != nil {
				left, reason = append(left, p), fmt.Errorf("marker for %s/%d: %w", p.Topic, p.Number, errs[i])
			}
		}
	}
	for leader, sent := range byLeader {
		if leader != c.opts.BrokerID {
			others.Go(func() { collect(sent, c.sendElsewhere(ctx, snap.Brokers, leader, m, sent)) })
		}
	}
	own := byLeader[c.opts.BrokerID]
	collect(own, c.WriteMarker(m, own)(ctx))
	others.Wait()
	slices.SortFunc(left, txn.Partition.Compare)
	return left, reason
}

// sendElsewhere returns nil for each partition that needs the marker no longer.
func (c *Coordinator) sendElsewhere(ctx context.Context, live []api.Broker, leader int32, m partition.Marker, list []txn.Partition) []error {
	if leader == unlisted {
		return c.confirmDeleted(ctx, list)
	}
	for _, b := range live {
		if b.ID == leader {
			return c.peers.writeMarker(ctx, b, m, list)
		}
	}
	return slices.Repeat([]error{errors.New("its daemon is not running")}, len(list))
}

// confirmDeleted returns nil for each partition that the registry does not have. This daemon's
// snapshot may merely be behind.
func (c *Coordinator) confirmDeleted(ctx context.Context, list []txn.Partition) []error {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	names := txnrecord.ByTopic(list, func(name string, _ []int32) string { return name })
	exists, err := offsetstore.ReadPartitions(ctx, c.opts.Store, c.opts.Root, names)
	if err == nil {
		err = c.opts.VerifyCluster(ctx)
	}
	errs := slices.Repeat([]error{err}, len(list))
	for i, p := range list {
		if exists[p.Topic][p.Number] {
			errs[i] = kerr.LeaderNotAvailable
		}
	}
	return errs
}

// WriteMarker implements api.Transactions.
func (c *Coordinator) WriteMarker(m partition.Marker, list []txn.Partition) func(context.Context) []error {
	errs, waits := make([]error, len(list)), make([]func(context.Context) error, len(list))
	for i, p := range list {
		waits[i], errs[i] = c.appendMarker(m, p)
	}
	return func(ctx context.Context) []error {
		for i, wait := range waits {
			if errs[i] == nil {
				errs[i] = wait(ctx)
			}
		}
		return errs
	}
}

func (c *Coordinator) appendMarker(m partition.Marker, to txn.Partition) (wait func(context.Context) error, err error) {
	p, err := c.opts.Cluster.Partition(to.Topic, to.Number)
	if err != nil {
		return nil, err
	}
	if to.Topic == c.opts.Host.Topic() {
		return c.opts.Shards.EndOffsets(to.Number, m), nil
	}
	log, ok := partition.TransactionsOf(p)
	if !ok {
		return nil, kerr.UnsupportedForMessageFormat
	}
	if err := c.markDirectory(); err != nil {
		return nil, err
	}
	next, err := log.AppendMarker(m)
	return func(ctx context.Context) error { return log.AwaitSynced(ctx, next) }, err
}
