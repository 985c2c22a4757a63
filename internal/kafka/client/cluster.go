package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// OffsetsTopic is the topic whose partition leaders coordinate groups.
const OffsetsTopic = registry.OffsetsTopic

// ErrUnreachable marks the error of a broker that is down or silent.
var ErrUnreachable = errors.New("does not answer")

// Cluster routes requests so that a silent broker delays only the requests that need it.
// A franz-go client cannot do that, because it sends its lookups to all brokers in turn.
// A Cluster is safe for concurrent use.
type Cluster struct {
	// Dialer opens the connections. It may be changed before the first use.
	Dialer Dialer

	seeds    []string
	clientID string
	legacy   bool

	ctx    context.Context // ends with Close
	cancel context.CancelCauseFunc
	work   sync.WaitGroup

	mu    sync.Mutex
	links map[string]*link // by address

	refusals sync.Map // by address, the time.Time since which it refuses connections
}

// NewCluster returns the cluster at seeds (host:port). It connects on first use. Without
// seeds it fails with registry.ErrNoBroker.
//
// With legacy, a broker that does not answer ApiVersions is tried as Kafka 0.9 and 0.8.2.
// Do not set it for Muster's daemons: one that was merely slow would then get requests
// without their tagged conditions.
func (d Dialer) NewCluster(seeds []string, clientID string, legacy bool) (*Cluster, error) {
	if len(seeds) == 0 {
		return nil, registry.ErrNoBroker
	}
	if err := kgo.ValidateOpts(kgo.SeedBrokers(seeds...)); err != nil {
		return nil, fmt.Errorf("client of brokers %v: %w", seeds, err)
	}
	c := &Cluster{Dialer: d, seeds: slices.Clone(seeds), clientID: clientID, legacy: legacy, links: map[string]*link{}}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c, nil
}

// Close ends the connections.
func (c *Cluster) Close() {
	c.mu.Lock()
	c.cancel(kgo.ErrClientClosed)
	c.mu.Unlock()
	c.work.Wait()
}

// Node identifies a broker. The ID of a seed is -1.
type Node struct {
	ID      int32
	Address string
}

// NewNode returns the Node of a broker.
func NewNode(id int32, host string, port int32) Node {
	return Node{id, net.JoinHostPort(host, strconv.Itoa(int(port)))}
}

func (n Node) String() string {
	if n.ID < 0 {
		return "broker " + n.Address
	}
	return fmt.Sprintf("broker %d (%s)", n.ID, n.Address)
}

// anySeed calls f with the seeds, in the order in which they connect, until it succeeds.
func (c *Cluster) anySeed(ctx context.Context, f func(*Broker) error) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connected, failed := make(chan *Broker, len(c.seeds)), make(chan error, len(c.seeds))
	for _, address := range c.seeds {
		wg.Go(func() {
			if b, err := c.Connect(ctx, Node{-1, address}); err != nil {
				failed <- err
			} else {
				connected <- b
			}
		})
	}
	errs := make([]error, len(c.seeds))
	for i := range errs {
		select {
		case errs[i] = <-failed:
		case b := <-connected:
			errs[i] = f(b)
			if errs[i] == nil {
				return nil
			}
		}
	}
	return JoinErrors(errs...)
}

// Metadata is a broker's view of the cluster.
type Metadata struct {
	Nodes  map[int32]Node // the live brokers
	Topics map[string]kmsg.MetadataResponseTopic
}

// Metadata describes the named topics, or all if none is named. It creates none.
func (c *Cluster) Metadata(ctx context.Context, topics ...string) (m Metadata, err error) {
	err = c.anySeed(ctx, func(b *Broker) error {
		m, err = b.metadata(ctx, topics...)
		return err
	})
	return m, err
}

func (b *Broker) metadata(ctx context.Context, topics ...string) (Metadata, error) {
	req := kmsg.NewPtrMetadataRequest()
	wanted := map[string]bool{}
	for _, name := range topics {
		if !wanted[name] && b.Supports(kmsg.Metadata, 4) { // earlier versions create the topics that they name
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
		}
		wanted[name] = true
	}
	res, err := req.RequestWith(ctx, b)
	if err != nil {
		return Metadata{}, err
	}
	m := Metadata{map[int32]Node{}, map[string]kmsg.MetadataResponseTopic{}}
	for _, n := range res.Brokers {
		m.Nodes[n.NodeID] = NewNode(n.NodeID, n.Host, n.Port)
	}
	for _, t := range res.Topics {
		if t.Topic != nil && (len(topics) == 0 || wanted[*t.Topic]) && t.ErrorCode != kerr.UnknownTopicOrPartition.Code {
			m.Topics[*t.Topic] = t
		}
	}
	return m, nil
}

// Leader returns the leader of p. The error is ErrUnreachable if no replica is alive, and
// otherwise retriable. A live broker that cannot open the only replica counts as the leader, because
// its own answer names that cause.
func (m Metadata) Leader(p kmsg.MetadataResponseTopicPartition) (Node, error) {
	leader := p.Leader
	if leader < 0 && len(p.Replicas) == 1 && slices.Equal(p.Replicas, p.OfflineReplicas) {
		leader = p.Replicas[0]
	}
	if n, ok := m.Nodes[leader]; ok {
		return n, nil
	}
	if len(p.Replicas) == 0 || slices.ContainsFunc(p.Replicas, func(id int32) bool { return m.Nodes[id] != Node{} }) {
		return Node{}, kerr.LeaderNotAvailable
	}
	return Node{}, fmt.Errorf("broker %d %w: it is down", p.Replicas[0], ErrUnreachable)
}

// MissingCoordinators returns the errors of the leaderless partitions of the offsets topic.
func (m Metadata) MissingCoordinators() error {
	var errs []error
	for _, p := range m.Topics[OffsetsTopic].Partitions {
		_, err := m.Leader(p)
		errs = append(errs, err)
	}
	return JoinErrors(errs...)
}

// Coordinators sorts groups by their coordinator, and returns the errors of the others.
func (c *Cluster) Coordinators(ctx context.Context, groups ...string) (map[Node][]string, map[string]error) {
	var answers map[string]kmsg.FindCoordinatorResponseCoordinator
	lookupErr := c.anySeed(ctx, func(b *Broker) (err error) {
		answers, err = b.findCoordinators(ctx, groups)
		return err
	})
	// One error code covers a topic that is being created and a broker that is down.
	unavailable := sync.OnceValue(func() error {
		m, err := c.Metadata(ctx, OffsetsTopic)
		return cmp.Or(err, m.MissingCoordinators(), error(kerr.CoordinatorNotAvailable))
	})
	found, failed := map[Node][]string{}, map[string]error{}
	for _, group := range groups {
		switch a, ok := answers[group]; {
		case !ok:
			failed[group] = cmp.Or(lookupErr, ErrNoAnswer)
		case a.ErrorCode == kerr.CoordinatorNotAvailable.Code:
			failed[group] = unavailable()
		case a.ErrorCode != 0:
			failed[group] = kerr.ErrorForCode(a.ErrorCode)
		default:
			n := NewNode(a.NodeID, a.Host, a.Port)
			found[n] = append(found[n], group)
		}
	}
	return found, failed
}

func (b *Broker) findCoordinators(ctx context.Context, groups []string) (map[string]kmsg.FindCoordinatorResponseCoordinator, error) {
	batch := 1
	if b.Supports(kmsg.FindCoordinator, 4) {
		batch = 1000
	}
	answers := map[string]kmsg.FindCoordinatorResponseCoordinator{}
	for part := range slices.Chunk(groups, batch) {
		res, err := (&kmsg.FindCoordinatorRequest{CoordinatorKey: part[0], CoordinatorKeys: part}).RequestWith(ctx, b)
		if err != nil {
			return nil, err
		}
		if res.Version < 4 {
			answers[part[0]] = kmsg.FindCoordinatorResponseCoordinator{NodeID: res.NodeID, Host: res.Host, Port: res.Port, ErrorCode: res.ErrorCode}
		}
		for _, a := range res.Coordinators {
			answers[a.Key] = a
		}
	}
	return answers, nil
}

// WithCoordinator calls f with the group's coordinator, and starts over while retry
// accepts the error. See [Retry].
func (c *Cluster) WithCoordinator(ctx context.Context, group string, retry func(error) bool, f func(*Broker) error) error {
	return Retry(ctx, retry, func() error {
		found, failed := c.Coordinators(ctx, group)
		for n := range found {
			b, err := c.Connect(ctx, n)
			if err != nil {
				return err
			}
			return f(b)
		}
		return failed[group]
	})
}

// notReady reports whether a cluster has answered that a coordinator is starting or moving.
func notReady(err error) bool {
	return errors.Is(err, kerr.CoordinatorLoadInProgress) || errors.Is(err, kerr.CoordinatorNotAvailable) ||
		errors.Is(err, kerr.NotCoordinator) || errors.Is(err, kerr.LeaderNotAvailable)
}

// Retry calls attempt again while retry accepts its error, and returns the last. It goes on for
// [Patience], and after an error that is notReady for up to notReadyLimit.
func Retry(ctx context.Context, retry func(error) bool, attempt func() error) (err error) {
	short := time.Now().Add(Patience(ctx))
	Repeat(ctx, halfOf(ctx, notReadyLimit), func() bool {
		err = attempt()
		return retry(err) && (notReady(err) || time.Now().Before(short))
	})
	return err
}

// Transient reports whether err may pass by itself, or when a broker has restarted.
func Transient(err error) bool { return kerr.IsRetriable(err) || errors.Is(err, ErrUnreachable) }

// Repeat calls again until it returns false, limit has passed or ctx is done.
func Repeat(ctx context.Context, limit time.Duration, again func() bool) {
	deadline := time.Now().Add(limit)
	for again() && time.Now().Before(deadline) && pause.Sleep(ctx, retryInterval) {
	}
}

// Patience is how long to wait for one broker. It leaves half of the time of ctx for the
// others, but stays between silenceLimit and RetryLimit.
func Patience(ctx context.Context) time.Duration { return halfOf(ctx, RetryLimit) }

// halfOf returns half of the time that ctx has left, between silenceLimit and limit.
func halfOf(ctx context.Context, limit time.Duration) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return limit
	}
	return min(max(time.Until(deadline)/2, silenceLimit), limit).Round(time.Second)
}

// JoinErrors is like errors.Join, but gives each message once, sorted and on one line.
func JoinErrors(errs ...error) (joined error) {
	errs = slices.DeleteFunc(slices.Clone(errs), func(err error) bool { return err == nil })
	slices.SortFunc(errs, func(a, b error) int { return cmp.Compare(a.Error(), b.Error()) })
	for i, err := range errs {
		if i == 0 {
			joined = err
		} else if err.Error() != errs[i-1].Error() {
			joined = fmt.Errorf("%w; %w", joined, err)
		}
	}
	return joined
}
