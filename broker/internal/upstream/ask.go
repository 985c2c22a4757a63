package upstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/hedge"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

const (
	// A request is sent up to maxAttempts times, with pauses that add up to about 3 s.
	maxAttempts                      = 11
	minAttemptPause, maxAttemptPause = 20 * time.Millisecond, 500 * time.Millisecond
	// coordinatorsTime is how long a Client remembers the coordinators of groups.
	coordinatorsTime = 30 * time.Second
	// lackTime is how long it remembers a lasting lack of a coordinator that no lookup confirms.
	lackTime = 15 * time.Second
)

var errBrokerLeft = fmt.Errorf("it has left Kafka's metadata: %w", kerr.BrokerNotAvailable)

// Ask is AskSharded with one response. Of the requests for several brokers it takes only ListGroups
// and ListOffsets.
func (c *Client) Ask(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	var merged kmsg.Response
	for _, shard := range c.AskSharded(ctx, req) {
		err := shard.Err
		if err == nil {
			merged, err = mergeResponses(merged, shard.Resp)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c.cluster, err)
		}
	}
	if merged == nil {
		return req.ResponseKind(), nil // the request names nothing
	}
	return merged, nil
}

// AskSharded splits a request among the brokers that can answer it by the Cluster's routes, and
// returns the response or error of each. It repeats a part that has failed or gone to the wrong
// broker, so the request must bear that.
func (c *Client) AskSharded(ctx context.Context, req kmsg.Request) []kgo.ResponseShard {
	shards := c.askShards(ctx, c.split(ctx, req), 1)
	for _, shard := range shards {
		c.cluster.noteLookup(ctx, shard)
	}
	return shards
}

func (c *Client) askShards(ctx context.Context, shards []shard, attempt int) []kgo.ResponseShard {
	if len(shards) == 1 {
		return c.askShard(ctx, shards[0], attempt)
	}
	results := make([][]kgo.ResponseShard, len(shards))
	var wg sync.WaitGroup
	for i, s := range shards {
		wg.Go(func() { results[i] = c.askShard(ctx, s, attempt) })
	}
	wg.Wait()
	return slices.Concat(results...)
}

func (c *Client) askShard(ctx context.Context, s shard, attempt int) []kgo.ResponseShard {
	got := kgo.ResponseShard{Meta: kgo.BrokerMetadata{NodeID: s.broker}, Req: s.req, Err: s.err}
	switch {
	case s.err != nil:
	case s.broker == anyBroker:
		got.Resp, got.Err = c.sendToAny(ctx, s.req)
	default:
		got.Resp, got.Err = c.Send(ctx, s.broker, s.req)
	}
	last := []kgo.ResponseShard{got}
	if got.Err == nil {
		fillAllVersions(s.req, got.Resp)
	}
	if !mayPass(got.Err) && !misdirected(got.Resp) {
		return last
	}
	c.doubtRoutes(s)
	if s.err == kerr.CoordinatorNotAvailable && c.noteLackOfCoordinator(attempt == maxAttempts) {
		return last
	}
	if attempt == maxAttempts || !pause.Sleep(ctx, min(minAttemptPause<<(attempt-1), maxAttemptPause)) {
		return last
	}
	next := c.askShards(ctx, c.redirect(ctx, s, got.Resp), attempt+1)
	if got.Err == nil && !slices.ContainsFunc(next, func(s kgo.ResponseShard) bool { return s.Err == nil }) {
		return last // it has the answers for the other partitions or groups
	}
	return next
}

// noteLackOfCoordinator takes in a lookup for which Kafka has named no coordinator, and reports whether that lack
// has outlasted all attempts of a request. Further requests then fail at once. Otherwise each would take 3 s,
// and a client with several of them would take the daemon for silent.
func (c *Client) noteLackOfCoordinator(lastAttempt bool) (lasts bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !lastAttempt && time.Since(c.lackSeen) >= lackTime {
		return false
	}
	c.lackSeen = time.Now()
	return true
}

// mayPass reports whether another attempt can mend an error.
func mayPass(err error) bool {
	_, network := errors.AsType[net.Error](err)
	return network || kerr.IsRetriable(err) || kgo.IsRetryableBrokerErr(err)
}

// doubtRoutes has the leaders and coordinators of a shard looked up again.
func (c *Client) doubtRoutes(s shard) {
	for _, topic := range s.topics {
		c.cluster.Stale(topic)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, group := range s.groups {
		delete(c.coordinators, group)
	}
}

// sendToAny sends a request that every broker can answer. If the first is slow, it asks the next
// one too, unless the request changes something.
func (c *Client) sendToAny(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	routes := c.cluster.Routes()
	addresses := slices.DeleteFunc(c.cluster.addresses(), func(address string) bool { return !routes.hasAddress(address) })
	if len(addresses) == 0 {
		return nil, errNoBrokers
	}
	switch kmsg.Key(req.Key()) {
	case kmsg.Metadata, kmsg.FindCoordinator, kmsg.ApiVersions, kmsg.DescribeConfigs, kmsg.InitProducerID:
	default:
		awake, err := c.cluster.firstMetadata(ctx, addresses, []string{})
		if err != nil {
			return nil, err
		}
		addresses = []string{awake.address}
	}
	resp, failures := hedge.First(ctx, addresses, hedgeDelay, func(ctx context.Context, address string) (kmsg.Response, error) {
		return c.sendTo(ctx, address, copyRequest(req))
	})
	return resp, failures[addresses[0]]
}

// copyRequest returns a shallow copy. Sending a request sets its version, so each broker needs its own.
func copyRequest[R kmsg.Request](req R) R {
	original := reflect.ValueOf(req).Elem()
	copied := reflect.New(original.Type())
	copied.Elem().Set(original)
	return copied.Interface().(R)
}

// findCoordinators returns where the requests for some groups go.
func (c *Client) findCoordinators(ctx context.Context, groups []string) map[string]target {
	found := c.knownCoordinators(groups)
	for {
		missing := slices.DeleteFunc(slices.Clone(groups), func(group string) bool { _, ok := found[group]; return ok })
		if len(missing) == 0 {
			return found
		}
		// Kafka 2.8 answers only for CoordinatorKey.
		req := &kmsg.FindCoordinatorRequest{CoordinatorKey: missing[0], CoordinatorKeys: missing}
		resp, err := c.sendToAny(ctx, req)
		if err != nil {
			failed := target{anyBroker, fmt.Errorf("find the coordinator: %w", err)}
			for _, group := range missing {
				found[group] = failed
			}
			return found
		}
		fillAllVersions(req, resp)
		found[missing[0]] = target{anyBroker, client.ErrNoAnswer}
		c.mu.Lock()
		for _, at := range resp.(*kmsg.FindCoordinatorResponse).Coordinators {
			found[at.Key] = target{at.NodeID, kerr.ErrorForCode(at.ErrorCode)}
			if at.ErrorCode == 0 {
				c.coordinators[at.Key] = at.NodeID
			}
		}
		c.mu.Unlock()
	}
}

func (c *Client) knownCoordinators(groups []string) map[string]target {
	brokers := c.cluster.Routes().Brokers
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.coordinatorsSince) >= coordinatorsTime || !maps.Equal(brokers, c.coordinatorsAmong) {
		c.coordinators = map[string]int32{}
		c.coordinatorsSince = time.Now()
		c.coordinatorsAmong = brokers
	}
	known := make(map[string]target, len(groups))
	for _, group := range groups {
		if broker, ok := c.coordinators[group]; ok {
			known[group] = target{broker: broker}
		}
	}
	return known
}

// ListOffsets asks about all partitions of some topics. The result lacks those whose leaders do not tell.
func (c *Client) ListOffsets(ctx context.Context, topics []string, timestamp int64) map[registry.TopicPartition]int64 {
	req, found := kmsg.NewPtrListOffsetsRequest(), map[registry.TopicPartition]int64{}
	for _, name := range topics {
		t := kmsg.ListOffsetsRequestTopic{Topic: name}
		for number := range cmp.Or(c.cluster.Routes().Topics[name], &Topic{}).Partitions {
			t.Partitions = append(t.Partitions, kmsg.ListOffsetsRequestTopicPartition{Partition: int32(number), CurrentLeaderEpoch: -1, Timestamp: timestamp})
		}
		req.Topics = append(req.Topics, t)
	}
	for _, shard := range c.AskSharded(ctx, req) {
		if shard.Err != nil {
			continue
		}
		for _, t := range shard.Resp.(*kmsg.ListOffsetsResponse).Topics {
			for _, p := range t.Partitions {
				if p.ErrorCode == 0 {
					found[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = p.Offset
				}
			}
		}
	}
	return found
}
