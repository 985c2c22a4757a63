package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Broker is a registered broker. Nil fields are not known.
type Broker struct {
	ID           int32      `json:"broker"`
	Host         string     `json:"host"`
	Port         int32      `json:"port"`
	Registered   *time.Time `json:"registered"` // by the clock of the broker
	Revision     int64      `json:"create_revision"`
	Lease        *string    `json:"lease"`         // nil if it has none
	LeaseSeconds *float64   `json:"lease_seconds"` // until it runs out if it is not renewed
	Leads        int        `json:"leads"`         // partitions
	Replicas     int        `json:"replicas"`
	Topics       int        `json:"topics"` // with a replica there
	Answers      bool       `json:"answers"`
	Trouble      *string    `json:"trouble"` // why it does not answer
	Requests     *int       `json:"requests"`
	// Kafka is nil unless the daemon runs with --kafka and answers. Topics in Kafka do not count above.
	Kafka *KafkaLink `json:"kafka,omitempty"`
	Security
	// Down reports that the broker is not registered, although the cluster expects it. Only AllBrokers returns such ones.
	Down bool `json:"down"`
	// Version is that of the daemon's program. Early releases do not tell theirs.
	Version *string `json:"version"`
}

// BrokerTopic is what a broker has of a topic.
type BrokerTopic struct {
	Topic    string  `json:"topic"`
	Leads    []int32 `json:"leads"`
	Replicas []int32 `json:"replicas"`
}

func (m *model) askBrokers(ctx context.Context, d groupapi.Dialer, st registry.Store) ([]Broker, []error) {
	d = client.WithRegistry(d, st, m.root)
	list := make([]Broker, 0, len(m.brokers))
	var bad []error
	for _, id := range slices.Sorted(maps.Keys(m.brokers)) {
		if m.brokers[id].rec.Host == "" {
			continue // among bad
		}
		list = append(list, m.broker(id))
	}
	for _, f := range m.found {
		if f.Code == CodeUnreadableRecord || f.Code == CodeUnreadableName {
			bad = append(bad, fmt.Errorf("%s: %s", f.Key, f.What))
		}
	}
	kafka, _ := registry.KafkaClusterID(ctx, st, m.root) // a user's role may not cover the key
	contain.Each(len(list), askedAtOnce, func(i int) {
		b := &list[i]
		rec := m.brokers[b.ID]
		if left, err := st.Remaining(ctx, rec.kv.Lease); err == nil && rec.kv.Lease != 0 {
			seconds := left.Seconds()
			b.LeaseSeconds = &seconds
		}
		requests, err := ask(ctx, d, rec.rec)
		b.Answers = err == nil
		if b.Answers {
			b.Requests = &requests
			if kafka != "" {
				b.Kafka, _ = askLink(ctx, d, rec.rec) // nil is unknown
			}
		} else {
			text := err.Error()
			b.Trouble = &text
		}
	})
	return list, bad
}

// AllBrokers is like BrokersWith, but includes the brokers that are down: those that have run
// and have not been forgotten, and those that store partitions.
func AllBrokers(ctx context.Context, d groupapi.Dialer, st registry.Store, root registry.Root) ([]Broker, []error, error) {
	expected, err := daemons.Read(ctx, st, root) // first, because a silent broker may use up the caller's time
	if err != nil {
		return nil, nil, err
	}
	m, err := readBrokers(ctx, st, root)
	if err != nil {
		return nil, nil, err
	}
	list, bad := m.askBrokers(ctx, d, st)
	for id, daemon := range expected.Expected {
		if _, registered := m.brokers[id]; !registered {
			b := m.broker(id)
			b.Host, b.Port, b.Down, b.Trouble = daemon.Host, daemon.Port, true, new("it is not registered")
			list = append(list, b)
		}
	}
	slices.SortFunc(list, func(a, b Broker) int { return cmp.Compare(a.ID, b.ID) })
	return list, bad, nil
}

// ErrNoSuchBroker says that no broker of that id is registered.
var ErrNoSuchBroker = errors.New("no such broker is registered")

// BrokerTopics returns what a broker has, by topic.
func BrokerTopics(ctx context.Context, st registry.Store, root registry.Root, id int32) ([]BrokerTopic, error) {
	m, err := readBrokers(ctx, st, root)
	if err != nil {
		return nil, err
	}
	list := []BrokerTopic{}
	for _, name := range slices.Sorted(maps.Keys(m.topics)) {
		t := BrokerTopic{Topic: name, Leads: []int32{}, Replicas: []int32{}}
		m.eachPartition(name, func(n, leader int32, replicas []int32) {
			if leader == id {
				t.Leads = append(t.Leads, n)
			}
			if slices.Contains(replicas, id) {
				t.Replicas = append(t.Replicas, n)
			}
		})
		if len(t.Leads)+len(t.Replicas) > 0 {
			list = append(list, t)
		}
	}
	return list, nil
}

// readBrokers reads the keys of brokers and topics at one revision.
func readBrokers(ctx context.Context, st registry.Store, root registry.Root) (*model, error) {
	kvs, revision, err := registry.List(ctx, st, root.Brokers(), 0)
	if err != nil {
		return nil, fmt.Errorf("list brokers: %w", err)
	}
	topics, _, err := registry.List(ctx, st, root.Topics(), revision)
	if err != nil {
		return nil, fmt.Errorf("list topics: %w", err)
	}
	return Tree{Root: root, Revision: revision, Keys: append(kvs, topics...)}.read(), nil
}

// eachPartition goes over the partitions of a topic by number, if the daemons store them. One without a state
// is led by its first replica. The only replica of one in etcd is its leader, as in Kafka's metadata.
func (m *model) eachPartition(topic string, f func(number, leader int32, replicas []int32)) {
	t := m.topics[topic]
	if t == nil || t.rec == nil || t.rec.NoLog || t.rec.Kafka || m.unserved(topic, t.rec) {
		return
	}
	for _, n := range slices.Sorted(maps.Keys(t.rec.Partitions)) {
		replicas := t.rec.Partitions[n]
		leader := replicas[0]
		if s := t.states[n]; s.rec != nil {
			leader = s.rec.Leader
		}
		if t.inEtcd(n) {
			replicas = slices.DeleteFunc([]int32{leader}, func(id int32) bool { return id < 0 })
		}
		f(n, leader, replicas)
	}
}

func (m *model) broker(id int32) Broker {
	b := m.brokers[id]
	out := Broker{ID: id, Host: b.rec.Host, Port: b.rec.Port, Revision: b.kv.CreateRevision, Security: securityOf(b.rec)}
	if at := millis.Parse(b.rec.Timestamp); at != nil && at.UnixMilli() > 0 {
		out.Registered = at
	}
	if b.rec.MusterVersion != "" {
		out.Version = &b.rec.MusterVersion
	}
	if b.kv.Lease != 0 {
		text := registry.LeaseText(b.kv.Lease)
		out.Lease = &text
	}
	for name := range m.topics {
		there := false
		m.eachPartition(name, func(_, leader int32, replicas []int32) {
			if leader == id {
				out.Leads++
			}
			if slices.Contains(replicas, id) {
				out.Replicas++
				there = true
			}
		})
		if there {
			out.Topics++
		}
	}
	return out
}
