package produce

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// maxHeldBytes bounds the memory of all batches. The limits of a connection do not, because
	// its batches outlive it. The last quarter is for requests of up to smallRequestBytes.
	maxHeldBytes      = 256 << 20
	smallRequestBytes = 32 << 10

	// partBytes is about what a part takes beside its batch.
	partBytes = 512

	// tickInterval is the precision of a lane's timeouts and delays. An idle lane has no ticks.
	tickInterval = 20 * time.Millisecond
)

var errStopped = fmt.Errorf("the daemon has stopped, and Kafka may have stored the records: %w", kerr.RequestTimedOut)

// Options configure Lanes. All fields are required.
type Options struct {
	Kafka   *upstream.Cluster
	Count   int // of lanes
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Lanes are the lanes of a daemon. They are safe for concurrent use.
type Lanes struct {
	kafka *upstream.Cluster
	log   *slog.Logger
	lanes []*lane

	ctx    context.Context // of all requests to Kafka
	cancel context.CancelFunc
	work   sync.WaitGroup

	memory   memory
	held     atomic.Int64 // bytes of the requests that are not done
	warnedID atomic.Bool
	denials  upstream.Denials
	unsplit  upstream.Denials // of the right that a split needs

	converted prometheus.Counter
	resent    *prometheus.CounterVec
	waits     prometheus.Observer

	mu      sync.RWMutex
	senders map[Connection]*sender
}

// Connection identifies the connection of a client.
type Connection struct {
	Remote string // host:port
	Since  time.Time
}

// sender is a connection that has produced.
type sender struct {
	host, clientID string
	gone           <-chan struct{}
	lane           int
	open           atomic.Int32 // requests that are not done
}

func (s *sender) ended() bool {
	select {
	case <-s.gone:
		return true
	default:
		return false
	}
}

// New returns lanes that work until ctx ends. They connect when they are first used. The caller
// must call Close.
func New(ctx context.Context, o Options) *Lanes {
	l := &Lanes{kafka: o.Kafka, log: o.Logger, senders: map[Connection]*sender{}, converted: o.Kafka.Converted("produce")}
	l.ctx, l.cancel = context.WithCancel(ctx)
	l.resent = metric.CountersBy(o.Metrics, "kafka_resent_total", "Batches that the daemon has resent to Kafka.", "reason",
		reasonUnreachable, reasonNoAnswer, reasonLeader, reasonReplicas, reasonSequence, reasonRefused)
	l.waits = metric.Histogram(o.Metrics, "kafka_lane_wait_seconds",
		"Time from the arrival of a batch until the daemon first sends it, for the oldest new batch in each request to Kafka.", metric.RequestBuckets).WithLabelValues()
	for range o.Count {
		l.lanes = append(l.lanes, newLane(l))
	}
	return l
}

// Send queues a request, which must have parts, behind the earlier ones of its connection. It
// waits only while memory is short. connected must end when the connection does; the request
// goes on after that, because a client need not wait for its answer.
func (l *Lanes) Send(connected context.Context, from Connection, clientID string, r *Request) {
	limit := int64(maxHeldBytes)
	if r.bytes > smallRequestBytes {
		limit = maxHeldBytes / 4 * 3
	}
	for l.held.Load() > limit && l.ctx.Err() == nil {
		pause.Sleep(l.ctx, tickInterval)
	}
	l.held.Add(r.bytes)
	r.sender, r.done = l.senderOf(connected, from, clientID), make(chan struct{})
	l.lanes[r.sender.lane].submit(r)
}

// senderOf returns the sender of a connection, and counts a request of it.
func (l *Lanes) senderOf(connected context.Context, from Connection, clientID string) *sender {
	l.mu.RLock()
	s := l.senders[from]
	if s != nil {
		s.open.Add(1)
	}
	l.mu.RUnlock()
	if s != nil {
		return s
	}
	host, _, _ := net.SplitHostPort(from.Remote)
	s = &sender{host: host, clientID: clientID, gone: connected.Done()}
	s.open.Add(1)
	l.mu.Lock()
	defer l.mu.Unlock()
	s.lane = l.choose(s)
	l.senders[from] = s
	return s
}

// choose returns the lane for a new sender, and forgets those that are over. A client that has
// reconnected must not overtake its earlier batches, so it follows them into their lane.
func (l *Lanes) choose(s *sender) int {
	users, former := make([]int, len(l.lanes)), -1
	for from, other := range l.senders {
		ended := other.ended()
		if ended && other.open.Load() == 0 {
			delete(l.senders, from)
			continue
		}
		if ended && other.host == s.host && other.clientID == s.clientID {
			former = other.lane
		}
		users[other.lane]++
	}
	if former >= 0 {
		return former
	}
	return slices.Index(users, slices.Min(users))
}

// finish hands a request back to its owner.
func (l *Lanes) finish(r *Request) {
	for i := range r.Parts {
		if part := &r.Parts[i]; r.OnLoss != nil && part.Result.Err != nil {
			r.OnLoss(part.Topic, part.Result.Err)
		}
	}
	r.sender.open.Add(-1)
	l.held.Add(-r.bytes)
	close(r.done)
}

// Drain waits until every request is done. If ctx ends first, it logs an error, because clients
// with acks=0 do not learn of the loss.
func (l *Lanes) Drain(ctx context.Context) {
	for l.held.Load() > 0 && ctx.Err() == nil {
		pause.Sleep(ctx, tickInterval)
	}
	if left := l.held.Load(); left > 0 {
		l.log.Error("stopping before Kafka has acknowledged all records", "memory_bytes", left)
	}
}

// Close fails the requests that are left, and closes the connections to Kafka.
func (l *Lanes) Close() {
	l.cancel()
	for _, lane := range l.lanes {
		lane.stop()
	}
	l.work.Wait()
	for _, lane := range l.lanes {
		lane.kafka.Close()
	}
}

// route is the router of the moment.
func (l *Lanes) route() router {
	routes := l.kafka.Routes()
	return func(p Partition) (int32, error) {
		r, err := routes.Route(p.Topic, p.ID, p.Number)
		return r.Leader, err
	}
}
