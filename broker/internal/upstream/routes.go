package upstream

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// Routes is Kafka's metadata at one moment. It is shared, and never changes.
type Routes struct {
	Brokers map[int32]string // the addresses of the live brokers
	// Topics has the topics that the daemon serves, and the names that Kafka has lately refused.
	Topics map[string]*Topic
	// Unsettled says that Kafka or one of its brokers may be starting. A topic that it calls unknown may
	// then well exist.
	Unsettled bool
}

// A Topic is what Kafka says about a name.
type Topic struct {
	Name       string
	ID         uuid.UUID // with Err, that of the topic that the name last had, or zero
	Err        error     // a *kerr.Error if Kafka has refused the name
	Partitions []Route   // by number; empty with Err
	Since      time.Time // when Kafka first said all this
}

// A Route says where Kafka keeps a partition.
type Route struct {
	Leader   int32 // -1 while there is none
	Epoch    int32
	Replicas []int32
	ISR      []int32
}

// Route returns the route of a partition that has a leader. id may be zero for any. What r does not
// know is LEADER_NOT_AVAILABLE, because only Kafka can say that a topic does not exist. After any
// error the caller should call Cluster.Stale.
func (r *Routes) Route(topic string, id uuid.UUID, partition int32) (Route, error) {
	t := r.Topics[topic]
	switch {
	case t == nil, r.Unsettled && t.Err == kerr.UnknownTopicOrPartition:
	case t.Err != nil:
		return Route{}, t.Err
	case id != uuid.Nil && id != t.ID:
		return Route{}, kerr.UnknownTopicID
	case partition >= 0 && int(partition) < len(t.Partitions):
		if route := t.Partitions[partition]; r.Brokers[route.Leader] != "" {
			return route, nil
		}
	}
	return Route{}, kerr.LeaderNotAvailable
}

// apply returns the routes after a Metadata response. all says that the response lists every topic.
// The response of a broker that lags takes no broker and no topic away.
func (r *Routes) apply(resp *kmsg.MetadataResponse, all, lags bool, serves func(string) bool, now time.Time) *Routes {
	next := &Routes{Brokers: brokerAddresses(resp), Topics: make(map[string]*Topic, len(r.Topics))}
	if lags {
		next.Brokers = r.Brokers
	}
	if !all || lags {
		maps.Copy(next.Topics, r.Topics)
	}
	for i := range resp.Topics {
		t := &resp.Topics[i]
		if t.Topic == nil || t.IsInternal || !serves(*t.Topic) {
			continue
		}
		known := r.Topics[*t.Topic]
		if contradicts := known != nil && known.Err == nil && known.ID != t.TopicID; !lags || !contradicts {
			next.Topics[*t.Topic] = known.update(t, now)
		}
	}
	return next
}

func (r *Routes) equal(o *Routes) bool {
	return r.Unsettled == o.Unsettled && maps.Equal(r.Brokers, o.Brokers) && maps.Equal(r.Topics, o.Topics)
}

func (r *Routes) hasAddress(address string) bool {
	for _, its := range r.Brokers {
		if its == address {
			return true
		}
	}
	return false
}

// compareEpochs reports whether a response has a partition in a newer state than r, and whether it
// has one in an older state.
func (r *Routes) compareEpochs(resp *kmsg.MetadataResponse) (ahead, behind bool) {
	for i := range resp.Topics {
		t := &resp.Topics[i]
		if t.Topic == nil || t.ErrorCode != 0 {
			continue
		}
		known := r.Topics[*t.Topic]
		if known == nil || known.ID != t.TopicID {
			continue
		}
		ahead = ahead || len(t.Partitions) > len(known.Partitions)
		behind = behind || len(t.Partitions) < len(known.Partitions)
		for _, p := range t.Partitions {
			if p.Partition >= 0 && int(p.Partition) < len(known.Partitions) && p.LeaderEpoch >= 0 {
				epoch := known.Partitions[p.Partition].Epoch
				ahead = ahead || p.LeaderEpoch > epoch
				behind = behind || p.LeaderEpoch < epoch
			}
		}
	}
	return ahead, behind
}

func brokerAddresses(resp *kmsg.MetadataResponse) map[int32]string {
	addresses := make(map[int32]string, len(resp.Brokers))
	for _, b := range resp.Brokers {
		addresses[b.NodeID] = client.NewNode(b.NodeID, b.Host, b.Port).Address
	}
	return addresses
}

// update returns the topic that in describes, or t, which may be nil, if that is the same. A broker
// may lag behind the one that was asked before, so no epoch is lowered.
func (t *Topic) update(in *kmsg.MetadataResponseTopic, now time.Time) *Topic {
	next := &Topic{Name: *in.Topic, ID: in.TopicID, Err: kerr.ErrorForCode(in.ErrorCode), Since: now}
	if next.Err == nil && next.ID == uuid.Nil {
		next.Err = kerr.LeaderNotAvailable // a controller on ZooKeeper is still assigning the id
	}
	if next.Err == nil {
		next.Partitions = routesOf(in)
	}
	if t == nil {
		return next
	}
	if next.Err != nil {
		next.ID = t.ID
	} else if next.ID == t.ID {
		for i, known := range t.Partitions {
			if i == len(next.Partitions) {
				next.Partitions = append(next.Partitions, known)
			} else if epoch := next.Partitions[i].Epoch; epoch >= 0 && epoch < known.Epoch {
				next.Partitions[i] = known
			}
		}
	}
	if next.ID == t.ID && next.Err == t.Err && slices.EqualFunc(next.Partitions, t.Partitions, Route.equal) {
		return t
	}
	return next
}

// routesOf returns the routes of a topic's partitions, by number.
func routesOf(in *kmsg.MetadataResponseTopic) []Route {
	routes := slices.Repeat([]Route{{Leader: -1, Epoch: -1}}, len(in.Partitions))
	for _, p := range in.Partitions {
		if p.Partition >= 0 && int(p.Partition) < len(routes) {
			routes[p.Partition] = Route{p.Leader, p.LeaderEpoch, p.Replicas, p.ISR}
		}
	}
	return routes
}

func (r Route) equal(o Route) bool {
	return r.Leader == o.Leader && r.Epoch == o.Epoch && slices.Equal(r.Replicas, o.Replicas) && slices.Equal(r.ISR, o.ISR)
}

// unlisted returns the topics that may still exist although a full listing lacks them. Kafka leaves
// out those that the user may not see, and tells the difference only when it is asked by name.
func (r *Routes) unlisted(listing *kmsg.MetadataResponse) (names []string) {
	listed := make(map[string]bool, len(listing.Topics))
	for i := range listing.Topics {
		if name := listing.Topics[i].Topic; name != nil {
			listed[*name] = true
		}
	}
	for name, t := range r.Topics {
		if !listed[name] && t.ID != uuid.Nil && t.Err != kerr.UnknownTopicOrPartition {
			names = append(names, name)
		}
	}
	return names
}

// checkTopicIDs refuses a listing in which no topic has an id. A Kafka that was upgraded gives none
// until its protocol between brokers is raised.
func checkTopicIDs(listing *kmsg.MetadataResponse) error {
	lacking := false
	for i := range listing.Topics {
		t := &listing.Topics[i]
		if t.TopicID != uuid.Nil {
			return nil
		}
		lacking = lacking || t.ErrorCode == 0
	}
	if lacking {
		return fmt.Errorf("%w: its topics have no ids; set inter.broker.protocol.version to 2.8 or later", errTooOld)
	}
	return nil
}
