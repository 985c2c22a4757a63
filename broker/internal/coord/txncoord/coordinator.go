// Package txncoord is the daemon's transaction coordinator. It drives the txn.Machine of each
// partition of __consumer_offsets that this daemon leads, and delivers the markers. It also asks
// the coordinators on other daemons on behalf of this daemon's partitions.
package txncoord

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/host"
	"github.com/muster-io/muster/broker/internal/coord/txn"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/peers"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// Shards runs operations on the partitions of __consumer_offsets; see groupcoord.Manager.
type Shards interface {
	// SubmitTransaction and PostTransaction are Submit and Post of coordinator.Runtime.
	SubmitTransaction(p int32, op func(*txn.Machine, time.Time) coordinator.Result) *coordinator.Call
	PostTransaction(p int32, op func(*txn.Machine, time.Time) coordinator.Result)
	// EndOffsets applies a marker to the pending offsets of a partition.
	EndOffsets(p int32, m partition.Marker) (wait func(context.Context) error)
}

// Options configure a Coordinator. All fields are required.
type Options struct {
	BrokerID int32
	Dialer   client.Dialer
	Host     *host.Host
	Shards   Shards
	Cluster  host.Cluster
	Memory   *txn.Memory

	// ProducerID returns an id that no producer has had.
	ProducerID func(context.Context) (int64, error)
	// VerifyCluster fails if the registry has lost its keys.
	VerifyCluster func(context.Context) error

	Store   registry.Store
	Root    registry.Root
	Metrics prometheus.Registerer
	Logger  *slog.Logger
	// Failures gets the markers that keep failing.
	Failures *retrylog.Tracker
}

// Coordinator implements api.Transactions.
type Coordinator struct {
	opts     Options
	peers    peers.Client
	ended    *prometheus.CounterVec
	warnings *rate.Limiter // refused clients retry, and would flood the log

	senders    sync.WaitGroup
	mu         sync.Mutex
	deliveries map[string]chan struct{} // by transactional id; closed when its markers are delivered
}

// New returns a Coordinator. The caller must pass it the decisions of the Shards, and Close it after them.
func New(o Options) *Coordinator {
	c := &Coordinator{opts: o, peers: peers.Client{Dialer: o.Dialer, Timeout: attemptTimeout}, warnings: rate.NewLimiter(1, 20), deliveries: map[string]chan struct{}{}}
	c.ended = metric.CountersBy(o.Metrics, "transactions_total", "Transactions whose markers this daemon has delivered, by outcome.",
		"outcome", "committed", "aborted", "timed_out", "fenced")
	metric.GaugeFunc(o.Metrics, "transactions_preparing", "Transactions that are decided and wait for their markers.", func() int {
		c.mu.Lock()
		defer c.mu.Unlock()
		return len(c.deliveries)
	})
	metric.GaugeFunc(o.Metrics, "transactions_memory_bytes", "Estimated memory of the transactional ids and pending offsets that this daemon coordinates.", o.Memory.Used.Load)
	metric.GaugeFunc(o.Metrics, "transactions_memory_limit_bytes", "Limit of the memory of transactions. New transactional ids are refused from half of it.",
		func() int64 { return o.Memory.Limit })
	return c
}

// Close waits for the senders of markers, and closes the connections to other daemons.
func (c *Coordinator) Close() {
	c.senders.Wait()
	c.peers.Close()
}

func (c *Coordinator) warn(message, id string, args ...any) {
	if c.warnings.Allow() {
		c.opts.Logger.Warn(message, append([]any{"transactional_id", fmt.Sprintf("%.256s", id)}, args...)...)
	}
}

// submit hands a request to the machine of an id, and returns a function that waits for the reply.
func (c *Coordinator) submit(ctx context.Context, id string, op func(*txn.Machine, time.Time) (txn.Reply, coordinator.Result)) func(context.Context) txn.Reply {
	var p int32
	err := txn.CheckID(id)
	if err == nil {
		p, err = c.opts.Host.Local(ctx, id)
	}
	if err != nil {
		return func(context.Context) txn.Reply { return txn.Reply{Err: err} }
	}
	var reply txn.Reply
	call := c.opts.Shards.SubmitTransaction(p, func(m *txn.Machine, now time.Time) (result coordinator.Result) {
		reply, result = op(m, now)
		return result
	})
	return func(ctx context.Context) txn.Reply {
		if err := call.Wait(ctx); err != nil {
			return txn.Reply{Err: err}
		}
		if errors.Is(reply.Err, kerr.PolicyViolation) { // the response has no room for the reason
			c.warn("transactional request refused", id, "error", reply.Err)
		}
		return reply
	}
}

// submitUntilDone repeats a request once after the markers that it must wait for, and once with a
// new producer id if it needs one.
func (c *Coordinator) submitUntilDone(ctx context.Context, id string, op func(*txn.Machine, int64, time.Time) (txn.Reply, coordinator.Result)) txn.Reply {
	unusedID, waited := int64(txn.NoID), false
	for {
		reply := c.submit(ctx, id, func(m *txn.Machine, now time.Time) (txn.Reply, coordinator.Result) { return op(m, unusedID, now) })(ctx)
		switch {
		case reply.Err == kerr.ConcurrentTransactions && !waited:
			c.awaitMarkers(ctx, id)
			waited = true
		case reply.Err == txn.ErrNeedsID:
			if unusedID, reply.Err = c.newProducerID(ctx); reply.Err != nil {
				return reply
			}
		default:
			return reply
		}
	}
}

func (c *Coordinator) newProducerID(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	return c.opts.ProducerID(ctx)
}

// Init implements api.Transactions.
func (c *Coordinator) Init(ctx context.Context, req txn.InitRequest) txn.Reply {
	return c.submitUntilDone(ctx, req.ID, func(m *txn.Machine, unusedID int64, now time.Time) (txn.Reply, coordinator.Result) {
		return m.Init(req, unusedID, now)
	})
}

// Add implements api.Transactions.
func (c *Coordinator) Add(ctx context.Context, req txn.AddRequest) func(context.Context) txn.Reply {
	return c.submit(ctx, req.ID, func(m *txn.Machine, now time.Time) (txn.Reply, coordinator.Result) { return m.Add(req, now) })
}

// Verify implements api.Transactions.
func (c *Coordinator) Verify(ctx context.Context, req txn.AddRequest) txn.Reply {
	reply := c.Add(ctx, req)(ctx)
	if c.opts.Host.Elsewhere(reply.Err) {
		to, err := c.opts.Host.Coordinator(ctx, req.ID)
		if err != nil {
			return txn.Reply{Err: err}
		}
		if to.ID != c.opts.BrokerID {
			reply = c.addAt(ctx, to, req)
		}
		if errors.Is(reply.Err, errNoAnswer) && ctx.Err() == nil { // the producer is only told to retry
			c.warn("cannot verify a write with its transaction's coordinator", req.ID, "broker", to.ID, "error", reply.Err)
		}
	}
	return reply
}

// End implements api.Transactions.
func (c *Coordinator) End(ctx context.Context, req txn.EndRequest) txn.Reply {
	reply := c.submitUntilDone(ctx, req.ID, func(m *txn.Machine, unusedID int64, now time.Time) (txn.Reply, coordinator.Result) {
		return m.End(req, unusedID, now)
	})
	if reply.Err == nil {
		c.awaitMarkers(ctx, req.ID)
	}
	return reply
}

// PartitionOf implements api.Transactions.
func (c *Coordinator) PartitionOf(group string) (txn.Partition, error) {
	snap := c.opts.Cluster.Snapshot()
	p, exists := c.opts.Host.PartitionOf(&snap, group)
	if !exists {
		return txn.Partition{}, kerr.CoordinatorNotAvailable
	}
	return txn.Partition{Topic: c.opts.Host.Topic(), Number: p}, nil
}

// Describe implements api.Transactions.
func (c *Coordinator) Describe(ctx context.Context, id string) func(context.Context) (txn.Transaction, error) {
	var t txn.Transaction
	wait := c.submit(ctx, id, func(m *txn.Machine, _ time.Time) (reply txn.Reply, _ coordinator.Result) {
		var exists bool
		t, exists = m.Get(id)
		if !exists {
			reply.Err = kerr.TransactionalIDNotFound
		}
		return reply, coordinator.Result{Barrier: true}
	})
	return func(ctx context.Context) (txn.Transaction, error) {
		if err := wait(ctx).Err; err != nil {
			return txn.Transaction{}, err
		}
		return t, nil
	}
}

// List implements api.Transactions. It fails while a partition is vacant, because no daemon would
// list its ids.
func (c *Coordinator) List(ctx context.Context) ([]*txn.Transaction, error) {
	topic, _ := c.opts.Cluster.Snapshot().Topics.Get(c.opts.Host.Topic())
	if slices.ContainsFunc(topic.Partitions, c.opts.Host.Vacant) {
		return nil, kerr.CoordinatorLoadInProgress
	}
	var calls []*coordinator.Call
	found := make([][]*txn.Transaction, len(topic.Partitions))
	for i, info := range topic.Partitions {
		if info.Leader == c.opts.BrokerID {
			calls = append(calls, c.opts.Shards.SubmitTransaction(info.Number, func(m *txn.Machine, _ time.Time) coordinator.Result {
				found[i] = slices.Collect(m.All())
				return coordinator.Result{Barrier: true}
			}))
		}
	}
	for _, call := range calls {
		if err := call.Wait(ctx); err != nil {
			return nil, err
		}
	}
	return slices.Concat(found...), nil
}

var _ api.Transactions = (*Coordinator)(nil)
