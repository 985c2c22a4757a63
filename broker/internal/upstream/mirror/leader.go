package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

const (
	// reportLimit is how long a report waits for Kafka.
	reportLimit = 2 * time.Second
	// substituteInterval is the pause between two searches for a daemon that reaches Kafka.
	substituteInterval = time.Second
	// electionTime is how long clients are not told that a partition has no leader in Kafka. It is
	// the longest default timeout of a producer.
	electionTime = 30 * time.Second
)

// Stale implements api.KafkaTopics.
func (m *Mirror) Stale(topic string) { m.opts.Kafka.Stale(topic) }

// Leaders implements api.KafkaTopics.
//
// A daemon that is cut off from Kafka names one that is not. If there is none, it names itself for all
// partitions. Producers then wait in the daemon, where without a leader old ones would drop records. For
// the same reason it keeps naming itself while Kafka replaces a leader.
func (m *Mirror) Leaders(t api.Topic) ([]api.PartitionInfo, error) {
	var routes []upstream.Route
	electing := false
	all := m.opts.Kafka.Routes()
	switch k := all.Topics[t.Name]; {
	case m.mayReturn(all, t.Name):
		electing = true
	case k == nil:
	case errors.Is(k.Err, kerr.TopicAuthorizationFailed):
		return nil, k.Err
	case k.Err == nil && k.ID == t.ID:
		if err := checkSize(k); err != nil {
			return nil, err
		}
		routes, electing = k.Partitions, time.Since(k.Since) < electionTime
	}
	leader, cutOff := m.opts.Self.ID, m.opts.Kafka.Up() != nil
	if cutOff {
		other := m.substitute.Load()
		if slices.ContainsFunc(m.opts.Cluster.Snapshot().Brokers, func(b api.Broker) bool { return b.ID == other }) {
			leader = other
		}
	}
	replicas, stale := []int32{leader}, false
	list := make([]api.PartitionInfo, len(t.Partitions))
	for i := range list {
		route := upstream.Route{Leader: -1, Epoch: -1}
		if n := t.Partitions[i].Number; int(n) < len(routes) {
			route = routes[n]
		}
		list[i] = api.PartitionInfo{Number: t.Partitions[i].Number, Leader: leader, LeaderEpoch: route.Epoch, Replicas: replicas, ISR: replicas}
		if route.Leader < 0 && !cutOff {
			stale = true
			if !electing {
				list[i].Leader, list[i].ISR = -1, nil
			}
		}
	}
	if stale {
		m.opts.Kafka.Stale(t.Name)
	}
	return list, nil
}

// watchSubstitutes keeps m.substitute current until ctx ends.
func (m *Mirror) watchSubstitutes(ctx context.Context) {
	for {
		changed := m.opts.Kafka.Changed()
		if m.opts.Kafka.Up() != nil {
			id := m.findSubstitute(ctx)
			if before := m.substitute.Swap(id); id != before && id >= 0 {
				m.opts.Logger.Warn("Kafka does not answer this daemon, so it sends clients to another one", "other", id)
			}
			if !pause.Sleep(ctx, substituteInterval) {
				return
			}
			continue
		}
		m.substitute.Store(-1)
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// findSubstitute returns the next daemon by id that Kafka answers now, or -1.
func (m *Mirror) findSubstitute(ctx context.Context) int32 {
	all := m.opts.Cluster.Snapshot().Brokers
	next := max(slices.IndexFunc(all, func(b api.Broker) bool { return b.ID > m.opts.Self.ID }), 0)
	for _, b := range slices.Concat(all[next:], all[:next]) {
		if b.ID == m.opts.Self.ID {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, reportLimit+time.Second)
		r, err := upstreaminfo.Ask(limited, m.opts.Dialer, client.NewNode(b.ID, b.Host, b.Port).Address)
		cancel()
		if err == nil && r.Trouble == "" {
			return b.ID
		}
	}
	return -1
}

// Report implements api.KafkaTopics.
func (m *Mirror) Report(ctx context.Context, names []string) upstreaminfo.Report {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !m.Serves(name) })
	r := upstreaminfo.Report{ClusterID: m.opts.Kafka.ID(), Seeds: m.opts.Kafka.Seeds(), Pattern: m.opts.Pattern, Topics: map[string]upstreaminfo.Topic{}}
	r.LackingVersions = m.opts.Kafka.LackingVersions()
	rights, err := m.ping(ctx, names)
	if err != nil {
		r.Trouble = err.Error()
	}
	routes := m.opts.Kafka.Routes()
	for _, id := range slices.Sorted(maps.Keys(routes.Brokers)) {
		r.Brokers = append(r.Brokers, upstreaminfo.Broker{ID: id, Address: routes.Brokers[id]})
	}
	for _, name := range names {
		k := routes.Topics[name]
		if t := rights[name]; k == nil && t != nil && t.ErrorCode != 0 { // a listing has just dropped the refused name
			k = &upstream.Topic{Err: kerr.ErrorForCode(t.ErrorCode)}
		}
		switch {
		case k == nil, m.mayReturn(routes, name):
		case k.Err != nil:
			m.noteDenial(name, k.Err)
			r.Topics[name] = upstreaminfo.Topic{Error: k.Err.Error()}
		default:
			t := upstreaminfo.Topic{ID: k.ID, Lacks: lacking(rights[name]), Partitions: make([]upstreaminfo.Partition, len(k.Partitions))}
			for i, p := range k.Partitions {
				t.Partitions[i] = upstreaminfo.Partition{Leader: p.Leader, Epoch: p.Epoch, Replicas: p.Replicas, ISR: p.ISR}
			}
			r.Topics[name] = t
		}
	}
	return r
}

// ping fails unless Kafka answers now. It refreshes the routes of some topics, and returns the topics
// with the rights of the daemon's user.
func (m *Mirror) ping(ctx context.Context, names []string) (map[string]*kmsg.MetadataResponseTopic, error) {
	if err := m.opts.Kafka.Up(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, reportLimit)
	defer cancel()
	req := metadataRequest(names, false)
	req.IncludeTopicAuthorizedOperations = true
	resp, err := m.opts.Kafka.Ask(ctx, req)
	if err == nil && len(names) > 0 {
		err = m.opts.Kafka.Refresh(ctx, names...)
	}
	if err != nil {
		return nil, fmt.Errorf("no answer from Kafka within %v: %w", reportLimit, err)
	}
	return m.described(resp), nil
}

// lacking returns the rights on a topic that the daemon needs and Kafka denies. t may be nil.
func lacking(t *kmsg.MetadataResponseTopic) (rights []string) {
	if t == nil || t.ErrorCode != 0 || t.AuthorizedOperations == math.MinInt32 {
		return nil
	}
	if t.AuthorizedOperations&(1<<kmsg.ACLOperationRead) == 0 {
		rights = append(rights, "Read")
	}
	if t.AuthorizedOperations&(1<<kmsg.ACLOperationWrite) == 0 {
		rights = append(rights, "Write")
	}
	return rights
}

// Ask implements api.KafkaTopics.
func (m *Mirror) Ask(ctx context.Context, req kmsg.Request) []kgo.ResponseShard {
	// A broker that stands still makes its clients wait for offsets. Some do not survive an error.
	waits := req.Key() == kmsg.ListOffsets.Int16() && m.Leads()
	if err := m.opts.Kafka.Up(); err != nil && !waits {
		return []kgo.ResponseShard{{Meta: kgo.BrokerMetadata{NodeID: -1}, Req: req, Err: err}}
	}
	return m.opts.Kafka.AskSharded(ctx, req)
}
