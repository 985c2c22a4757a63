package topicadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/admin"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

type partitionRow struct {
	Partition   int32   `json:"partition"`
	Broker      int32   `json:"broker"` // home
	Leader      *int32  `json:"leader"` // null without a log
	LeaderEpoch *int32  `json:"leader_epoch"`
	Replicas    []int32 `json:"replicas"`
	ISR         []int32 `json:"isr"`
	Offline     []int32 `json:"offline"` // replicas on brokers that are not registered
	Store       *string `json:"store"`   // disk, etcd or kafka; null without a log
	// These are null if no daemon has told them.
	LogStart *int64 `json:"log_start"`
	LogEnd   *int64 `json:"log_end"`
}

// Description is a topic with its settings and partitions.
type Description struct {
	Topic       string            `json:"topic"`
	TopicID     string            `json:"topic_id"`
	NoLog       bool              `json:"no_log"`
	Config      map[string]string `json:"config"`
	NotHonoured []string          `json:"not_honoured"` // names in config on which no daemon acts yet
	Partitions  []partitionRow    `json:"partitions"`
	BrokersDown []int32           `json:"brokers_down"`
	LogError    string            `json:"log_error,omitempty"` // why the start or end of some log is unknown
	// For a topic in Kafka, the leaders, replicas and brokers above are Kafka's.
	Kafka      bool     `json:"kafka,omitempty"`
	Gone       string   `json:"gone,omitempty"`        // as in the topic's record
	KafkaError string   `json:"kafka_error,omitempty"` // why Kafka's part is unknown or old
	KafkaLacks []string `json:"kafka_lacks,omitempty"` // the rights on it that the daemons' user lacks
}

// logsLimit is how long the daemons may take to tell where the logs start and end.
const logsLimit = 5 * time.Second

// AddOffsets asks the daemons where the logs start and end, and sets LogError if some do not tell.
func AddOffsets(ctx context.Context, cl *connect.Client, d *Description) {
	if d.NoLog || d.Gone != "" {
		return
	}
	if err := addOffsets(ctx, cl, d); err != nil {
		d.LogError = connect.NameRight(err).Error()
	}
}

func addOffsets(ctx context.Context, cl *connect.Client, d *Description) error {
	ctx, cancel := context.WithTimeout(ctx, logsLimit)
	defer cancel()
	seeds, err := cl.Seeds(ctx)
	if err != nil {
		return err
	}
	brokers, err := groupapi.Open(cl.Dialer, seeds...)
	if err != nil {
		return err
	}
	defer brokers.Close()
	partitions := make([]registry.TopicPartition, len(d.Partitions))
	for i, r := range d.Partitions {
		partitions[i] = registry.TopicPartition{Topic: d.Topic, Number: r.Partition}
	}
	// Both at once, so that a silent daemon does not use up the time of the second question.
	var starts map[registry.TopicPartition]int64
	var errStarts error
	var asking sync.WaitGroup
	asking.Go(func() { starts, errStarts = brokers.ListOffsets(ctx, partitions, groupapi.Earliest) })
	ends, err := brokers.ListOffsets(ctx, partitions, groupapi.Latest)
	asking.Wait()
	for i, p := range partitions {
		if offset, known := starts[p]; known {
			d.Partitions[i].LogStart = &offset
		}
		if offset, known := ends[p]; known {
			d.Partitions[i].LogEnd = &offset
		}
	}
	return cmp.Or(err, errStarts)
}

// InEtcd counts the partitions whose records are in etcd.
func (d *Description) InEtcd() (n int) {
	for _, p := range d.Partitions {
		if output.Or(p.Store, "") == registry.StoreEtcd {
			n++
		}
	}
	return n
}

// newPartitionRow gives a partition in etcd its leader as the only replica, as Kafka's metadata does.
func newPartitionRow(p registry.Partition, state registry.PartitionState, replicas []int32, live map[int32]registry.BrokerRecord) partitionRow {
	r := partitionRow{p.Number, p.Home, &state.Leader, &state.LeaderEpoch, replicas, state.ISR, []int32{}, new(cmp.Or(state.Store, registry.StoreDisk)), nil, nil}
	if state.InEtcd() {
		r.Replicas = slices.DeleteFunc([]int32{state.Leader}, func(id int32) bool { return id < 0 })
		r.ISR = r.Replicas
	}
	for _, id := range r.Replicas {
		if _, ok := live[id]; !ok {
			r.Offline = append(r.Offline, id)
		}
	}
	return r
}

// Read returns what the registry has of a topic.
func Read(ctx context.Context, cl *connect.Client, name string) (*Description, error) {
	if err := registry.ValidateTopicName(name); err != nil {
		return nil, err
	}
	kvs, revision, err := registry.List(ctx, cl.Store, cl.Root.Topic(name), 0)
	if err != nil {
		return nil, fmt.Errorf("describe topic %s: %w", name, err)
	}
	states := map[int32]registry.PartitionState{}
	var d *Description
	var record registry.TopicRecord
	for _, kv := range kvs {
		topic, rec, ok, err := cl.Root.ParseTopic(kv)
		if ok && topic == name {
			record = rec
			d = &Description{Topic: name, TopicID: rec.TopicID, NoLog: rec.NoLog, Config: map[string]string{}, NotHonoured: []string{},
				Partitions: []partitionRow{}, BrokersDown: []int32{}, Kafka: rec.Kafka, Gone: rec.Gone}
		}
		owner, number, state, isState, errState := cl.Root.ParsePartitionState(kv)
		if isState && owner == name {
			states[number] = state
		}
		if err := errors.Join(err, errState); err != nil {
			cl.Warn([]error{err})
		}
	}
	if d == nil {
		return nil, fmt.Errorf("no topic %s: create it with: muster topics create %s", name, name)
	}
	brokers, bad, err := registry.LiveBrokers(ctx, cl.Store, cl.Root)
	if err != nil {
		return nil, err
	}
	cl.Warn(bad)
	for _, p := range record.List(name) {
		if record.NoLog || record.Kafka {
			r := partitionRow{Partition: p.Number, Broker: p.Home, Replicas: []int32{}, ISR: []int32{}, Offline: []int32{}}
			if record.Kafka {
				r.Store = new(StoreKafka)
			}
			d.Partitions = append(d.Partitions, r)
			continue
		}
		state, ok := states[p.Number]
		if !ok {
			state = registry.InitialState(record.Partitions[p.Number])
		}
		r := newPartitionRow(p, state, record.Partitions[p.Number], brokers)
		d.Partitions, d.BrokersDown = append(d.Partitions, r), append(d.BrokersDown, r.Offline...)
	}
	slices.Sort(d.BrokersDown)
	d.BrokersDown = slices.Compact(d.BrokersDown)
	d.Config, err = readTopicConfig(ctx, cl, name, revision)
	d.NotHonoured = append(d.NotHonoured, registry.UnhonouredConfig(d.Config)...)
	return d, err
}

func readTopicConfig(ctx context.Context, cl *connect.Client, name string, revision int64) (map[string]string, error) {
	res, err := cl.Store.Range(ctx, registry.RangeRequest{Key: cl.Root.TopicConfig(name), Revision: revision})
	if err != nil {
		return nil, fmt.Errorf("read settings of topic %s: %w", name, err)
	}
	config := map[string]string{}
	for _, kv := range res.KVs {
		rec, err := registry.ParseTopicConfig(kv)
		if err != nil {
			cl.Warn([]error{err})
			continue
		}
		maps.Copy(config, rec.Config)
	}
	return config, nil
}

// StoreKafka is the store of a partition in Kafka, beside registry.StoreDisk and StoreEtcd.
const StoreKafka = "kafka"

// AddKafkaState adds Kafka's leaders, replicas and settings to the description of a topic in Kafka.
// It sets KafkaError if some of them are unknown or old.
func AddKafkaState(ctx context.Context, cl *connect.Client, d *Description) {
	report, address, err := cl.AskAboutKafka(ctx, d.Topic)
	topic, served := report.Topics[d.Topic]
	d.addKafkaPartitions(topic.Partitions, report.Brokers)
	d.KafkaLacks = topic.Lacks
	switch {
	case err != nil:
		d.KafkaError = "its state in Kafka is unknown: " + err.Error()
	case report.Trouble != "":
		d.KafkaError = "its state may be old, because " + connect.UnreachableKafka(report).Error()
	case !served:
		d.KafkaError = fmt.Sprintf("the daemon at %s does not serve it: see its --kafka-topics, %q", address, report.Pattern)
	case topic.Error != "":
		d.KafkaError = "Kafka does not describe it: " + topic.Error
	default:
		if err := addKafkaConfig(ctx, cl, d, address); err != nil {
			d.KafkaError = "its settings in Kafka are unknown: " + err.Error()
		}
	}
}

func addKafkaConfig(ctx context.Context, cl *connect.Client, d *Description, address string) error {
	kafka, err := admin.Open(cl.Dialer, address)
	if err != nil {
		return err
	}
	defer kafka.Close()
	config, err := kafka.Config(ctx, d.Topic)
	maps.Copy(d.Config, config)
	return err
}

func (d *Description) addKafkaPartitions(states []upstreaminfo.Partition, brokers []upstreaminfo.Broker) {
	for i := range d.Partitions {
		r := &d.Partitions[i]
		if int(r.Partition) >= len(states) {
			continue
		}
		s := &states[r.Partition]
		r.Leader, r.LeaderEpoch, r.Replicas, r.ISR = &s.Leader, &s.Epoch, append(r.Replicas, s.Replicas...), append(r.ISR, s.ISR...)
		for _, id := range s.Replicas {
			if !slices.ContainsFunc(brokers, func(b upstreaminfo.Broker) bool { return b.ID == id }) {
				r.Offline, d.BrokersDown = append(r.Offline, id), append(d.BrokersDown, id)
			}
		}
	}
	slices.Sort(d.BrokersDown)
	d.BrokersDown = slices.Compact(d.BrokersDown)
}
