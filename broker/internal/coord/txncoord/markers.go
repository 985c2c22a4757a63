package txncoord

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/txnrecord"
)

const (
	// markerWait is how long a request waits for markers. Usually a commit is thus visible when it
	// returns, and the next transaction need not back off after CONCURRENT_TRANSACTIONS.
	markerWait = time.Second
	// attemptTimeout bounds one request to another daemon or to the registry.
	attemptTimeout = 5 * time.Second
	// syncWait bounds the wait for a log, so that the sender learns the results of the other partitions
	// within its attempt. The repeated marker waits again.
	syncWait = attemptTimeout - time.Second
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

// A delivery takes a transaction's marker to its partitions. Each leader is served at its own pace,
// so that one that does not answer delays no other.
type delivery struct {
	c      *Coordinator
	shard  int32
	id     string
	marker partition.Marker
	began  time.Time
	warned sync.Once
	others sync.WaitGroup

	mu   sync.Mutex
	rest txn.Transaction // with the partitions that still need the marker
}

func (c *Coordinator) deliver(ctx context.Context, p int32, t txn.Transaction) {
	if t.Cause == txnrecord.ByTimeout {
		c.warn("transaction aborted after its timeout", t.ID, "producer", t.Producer.ID, "timeout", time.Duration(t.TimeoutMs)*time.Millisecond)
	}
	d := &delivery{c: c, shard: p, id: t.ID, marker: txn.MarkerOf(&t), began: time.Now(), rest: t}
	d.sendUntilDone(ctx, t.Partitions)
	d.others.Wait()
	if len(d.rest.Partitions) == 0 {
		c.ended.WithLabelValues(outcome(&t)).Inc()
	}
}

// sendUntilDone serves the partitions of one leader in a sorted list, and hands the others to another
// goroutine. It looks for the leaders before each attempt, because they may change.
func (d *delivery) sendUntilDone(ctx context.Context, list []txn.Partition) {
	backoff := pause.Backoff{Min: minRetry, Max: maxRetry}
	for {
		snap := d.c.opts.Cluster.Snapshot()
		leader, led, others := splitByLeader(snap.Topics, list)
		if len(others) > 0 {
			d.others.Go(func() { d.sendUntilDone(ctx, others) })
		}
		list = d.report(led, d.c.sendMarker(ctx, snap.Brokers, leader, d.marker, led))
		if len(list) == 0 || !backoff.Wait(ctx) {
			return
		}
	}
}

// report tells the machine the result of an attempt, and returns the partitions that have failed.
func (d *delivery) report(sent []txn.Partition, errs []error) (failed []txn.Partition) {
	for i, p := range sent {
		if subject := retrylog.Partition("writing transaction markers to", p.Topic, p.Number); errs[i] == errDaemonDown {
			d.c.opts.Failures.Forget(subject) // that is a problem of its own
		} else {
			d.c.opts.Failures.Note(subject, errs[i], time.Now())
		}
		if errs[i] == nil {
			continue
		}
		failed = append(failed, p)
		if time.Since(d.began) > slowMarkers {
			d.warned.Do(func() {
				d.c.warn("a transaction waits for its markers; retrying", d.id, "topic", p.Topic, "partition", p.Number, "error", errs[i])
			})
		}
	}
	d.mu.Lock() // also keeps the reports in order
	defer d.mu.Unlock()
	d.rest.Partitions = slices.DeleteFunc(slices.Clone(d.rest.Partitions), func(p txn.Partition) bool {
		i, found := slices.BinarySearchFunc(sent, p, txn.Partition.Compare)
		return found && errs[i] == nil
	})
	rest := d.rest
	d.c.opts.Shards.PostTransaction(d.shard, func(m *txn.Machine, now time.Time) coordinator.Result { return m.Delivered(rest, now) })
	return failed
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

// splitByLeader separates the partitions that have the first one's leader from the others.
func splitByLeader(topics api.TopicSet, list []txn.Partition) (leader int32, led, others []txn.Partition) {
	for i, p := range list {
		topic, _ := topics.Get(p.Topic)
		info, exists := topic.Partition(p.Number)
		if !exists {
			info.Leader = unlisted
		}
		if i == 0 || info.Leader == leader {
			leader, led = info.Leader, append(led, p)
		} else {
			others = append(others, p)
		}
	}
	return leader, led, others
}

var errDaemonDown = errors.New("its daemon is not running")

// sendMarker tries once, and returns nil for each partition that needs the marker no longer.
func (c *Coordinator) sendMarker(ctx context.Context, live []api.Broker, leader int32, m partition.Marker, list []txn.Partition) []error {
	switch leader {
	case c.opts.BrokerID:
		return c.WriteMarker(m, list)(ctx)
	case unlisted:
		return c.confirmDeleted(ctx, list)
	}
	for _, b := range live {
		if b.ID == leader {
			return c.writeMarkerAt(ctx, b, m, list)
		}
	}
	return slices.Repeat([]error{errDaemonDown}, len(list))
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
	next, err := log.AppendMarker(m)
	deadline := time.Now().Add(syncWait)
	return func(ctx context.Context) error {
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		return log.AwaitSynced(ctx, next)
	}, err
}
