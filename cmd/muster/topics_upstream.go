package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/kafka/behind"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

// The topics commands have no access to Kafka. For a topic that is there they send Kafka's own
// requests to a daemon, which passes them on and updates the registry before it answers.

const (
	// kafkaChangeLimit is how long Kafka may take for one change of a topic.
	kafkaChangeLimit = 30 * time.Second
	// storeKafka is the store of a partition in Kafka, beside registry.StoreDisk and StoreEtcd.
	storeKafka = "kafka"
)

// checkUnlessKafka returns invalid, an error about a flag, unless the topic belongs in Kafka.
// Kafka has replicas and settings that the daemons lack, and checks them itself.
func checkUnlessKafka(c *cli.Context, topic string, invalid error) error {
	if invalid == nil || registry.InternalTopic(topic) || c.Bool("no-log") {
		return invalid
	}
	var id string
	err := withStore(c, func(ctx context.Context, cl *client) (err error) {
		ctx, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		id, err = registry.KafkaClusterID(ctx, cl.store, cl.root)
		return err
	})
	switch {
	case err != nil:
		return wrongUse("%w; whether this cluster keeps its topics in Kafka is unknown: %v", invalid, err)
	case id == "":
		return invalid
	}
	return nil
}

// kafkaAdmin is a connection to a daemon that reaches Kafka.
type kafkaAdmin struct {
	client *kgo.Client
}

// withKafkaAdmin runs f with its own time limit, because Kafka may take longer than the registry.
func (cl *client) withKafkaAdmin(c *cli.Context, f func(context.Context, kafkaAdmin) error) error {
	ctx, cancel := context.WithTimeout(c.Context, 2*kafkaChangeLimit)
	defer cancel()
	report, address, err := cl.askAboutKafka(ctx)
	switch {
	case errors.Is(err, registry.ErrNoBroker):
		return fmt.Errorf("%w: only a daemon can reach Kafka; start this cluster's daemons", err)
	case err != nil:
		return err
	case report.Trouble != "":
		return unreachableKafka(report)
	}
	admin, err := cl.openKafkaAdmin(address)
	if err != nil {
		return err
	}
	defer admin.client.Close()
	return f(ctx, admin)
}

func (cl *client) openKafkaAdmin(address string) (kafkaAdmin, error) {
	client, err := cl.dialer.NewClient([]string{address}, kgo.RequestTimeoutOverhead(kafkaChangeLimit))
	return kafkaAdmin{client}, err
}

// Request sends a request once. A repeated change would be refused if the first one has worked.
func (a kafkaAdmin) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	return a.client.SeedBrokers()[0].Request(ctx, req)
}

// soleResult returns the only result in a response, and the error that status finds in it.
func soleResult[T any](results []T, status func(T) (code int16, message *string)) (result T, err error) {
	if len(results) != 1 {
		return result, fmt.Errorf("the daemon has answered with %d results, want 1", len(results))
	}
	code, message := status(results[0])
	err = kerr.ErrorForCode(code)
	if named, ok := errors.AsType[*kerr.Error](err); ok && or(message, "") != "" {
		err = fmt.Errorf("%s: %s", named.Message, *message)
	}
	return results[0], err
}

func (a kafkaAdmin) create(ctx context.Context, t kmsg.CreateTopicsRequestTopic) (uuid.UUID, error) {
	req := kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{t}, TimeoutMillis: int32(kafkaChangeLimit.Milliseconds())}
	res, err := req.RequestWith(ctx, a)
	if err != nil {
		return uuid.Nil, err
	}
	created, err := soleResult(res.Topics, func(t kmsg.CreateTopicsResponseTopic) (int16, *string) { return t.ErrorCode, t.ErrorMessage })
	return created.TopicID, err
}

func (a kafkaAdmin) grow(ctx context.Context, topic string, total int32) error {
	req := kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: total}}, TimeoutMillis: int32(kafkaChangeLimit.Milliseconds())}
	res, err := req.RequestWith(ctx, a)
	if err == nil {
		_, err = soleResult(res.Topics, func(t kmsg.CreatePartitionsResponseTopic) (int16, *string) { return t.ErrorCode, t.ErrorMessage })
	}
	return err
}

func (a kafkaAdmin) delete(ctx context.Context, topic string) error {
	req := kmsg.DeleteTopicsRequest{TopicNames: []string{topic}, Topics: []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}, TimeoutMillis: int32(kafkaChangeLimit.Milliseconds())}
	res, err := req.RequestWith(ctx, a)
	if err == nil {
		_, err = soleResult(res.Topics, func(t kmsg.DeleteTopicsResponseTopic) (int16, *string) { return t.ErrorCode, t.ErrorMessage })
	}
	return err
}

func (a kafkaAdmin) alterConfig(ctx context.Context, topic string, set map[string]string, remove []string) error {
	resource := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic}
	for _, name := range slices.Sorted(maps.Keys(set)) {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: kmsg.IncrementalAlterConfigOpSet, Value: new(set[name])})
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(remove))) {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Op: kmsg.IncrementalAlterConfigOpDelete})
	}
	req := kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{resource}}
	res, err := req.RequestWith(ctx, a)
	if err == nil {
		_, err = soleResult(res.Resources, func(r kmsg.IncrementalAlterConfigsResponseResource) (int16, *string) {
			return r.ErrorCode, r.ErrorMessage
		})
	}
	return err
}

// config returns the topic's own settings, without Kafka's defaults.
func (a kafkaAdmin) config(ctx context.Context, topic string) (map[string]string, error) {
	req := kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic}}}
	res, err := req.RequestWith(ctx, a)
	if err != nil {
		return nil, err
	}
	resource, err := soleResult(res.Resources, func(r kmsg.DescribeConfigsResponseResource) (int16, *string) { return r.ErrorCode, r.ErrorMessage })
	if err != nil {
		return nil, err
	}
	config := map[string]string{}
	for _, s := range resource.Configs {
		if s.Source == kmsg.ConfigSourceDynamicTopicConfig && s.Value != nil {
			config[s.Name] = *s.Value
		}
	}
	return config, nil
}

func createKafkaTopic(c *cli.Context, cl *client, name string, config map[string]string) error {
	if c.IsSet("topic-id") {
		return wrongUse("--topic-id: this cluster keeps its topics in Kafka, which chooses their ids")
	}
	t := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: int32(c.Int("partitions")), ReplicationFactor: -1}
	if n := c.Int("replication-factor"); c.IsSet("replication-factor") {
		t.ReplicationFactor = int16(n)
		if int(t.ReplicationFactor) != n || n < 1 && n != -1 {
			return wrongUse("--replication-factor %d: want 1 to 32767, or -1 for Kafka's default", n)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(config)) {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: k, Value: new(config[k])})
	}
	var id uuid.UUID
	err := cl.withKafkaAdmin(c, func(ctx context.Context, admin kafkaAdmin) (err error) {
		id, err = admin.create(ctx, t)
		return err
	})
	if err != nil {
		return fmt.Errorf("create topic %s in Kafka: %w", name, err)
	}
	facts := map[string]any{"topic": name, "topic_id": id.String(), "partitions": t.NumPartitions, "no_log": false, "kafka": true}
	return show(c, facts, func(w io.Writer) {
		fmt.Fprintf(w, "created topic %s with %s, in Kafka\n", name, safetext.Count(t.NumPartitions, "partition"))
	})
}

// alterKafkaTopic notes in out what it has done. A total of 0 adds no partitions.
func alterKafkaTopic(c *cli.Context, cl *client, out *alteredTopic, total int, set map[string]string, remove []string) error {
	err := cl.withKafkaAdmin(c, func(ctx context.Context, admin kafkaAdmin) error {
		if total > 0 {
			if err := admin.grow(ctx, out.Topic, int32(total)); err != nil {
				return err
			}
			out.Partitions, out.Added = total, total-out.Partitions
		}
		if len(set)+len(remove) > 0 {
			if err := admin.alterConfig(ctx, out.Topic, set, remove); err != nil {
				return err
			}
		}
		config, err := admin.config(ctx, out.Topic)
		if err != nil {
			notice(c, "the other settings of topic %s are unknown: %v", out.Topic, err)
		}
		// The broker that has answered may not have the change yet.
		maps.Copy(out.Config, config)
		maps.Copy(out.Config, set)
		maps.DeleteFunc(out.Config, func(name, _ string) bool { return slices.Contains(remove, name) })
		return nil
	})
	switch {
	case err == nil:
		return nil
	case out.Added > 0:
		return fmt.Errorf("added %s; alter topic %s in Kafka: %w", safetext.Count(out.Added, "partition"), out.Topic, err)
	}
	return fmt.Errorf("alter topic %s in Kafka: %w", out.Topic, err)
}

func deleteKafkaTopic(ctx context.Context, c *cli.Context, cl *client, name string) (deletedTopic, error) {
	if c.Bool("keep-offsets") {
		return deletedTopic{}, fmt.Errorf("topic %s is not deleted: Kafka deletes a topic's offsets with it, so --keep-offsets cannot work; save them with: muster offsets export", name)
	}
	d, err := readTopic(ctx, cl, name)
	if err != nil {
		return deletedTopic{}, err
	}
	err = cl.withKafkaAdmin(c, func(ctx context.Context, admin kafkaAdmin) error { return admin.delete(ctx, name) })
	if err != nil {
		return deletedTopic{}, fmt.Errorf("delete topic %s in Kafka: %w", name, err)
	}
	return deletedTopic{Topic: name, TopicID: d.TopicID, Partitions: len(d.Partitions), Kafka: true}, nil
}

// addKafkaState adds Kafka's leaders, replicas and settings to the description of a topic in Kafka.
// It sets KafkaError if some of them are unknown or old.
func (cl *client) addKafkaState(ctx context.Context, d *topicDescription) {
	report, address, err := cl.askAboutKafka(ctx, d.Topic)
	topic, served := report.Topics[d.Topic]
	d.addKafkaPartitions(topic.Partitions, report.Brokers)
	d.KafkaLacks = topic.Lacks
	switch {
	case err != nil:
		d.KafkaError = "its state in Kafka is unknown: " + err.Error()
	case report.Trouble != "":
		d.KafkaError = "its state may be old, because " + unreachableKafka(report).Error()
	case !served:
		d.KafkaError = fmt.Sprintf("the daemon at %s does not serve it: see its --kafka-topics, %q", address, report.Pattern)
	case topic.Error != "":
		d.KafkaError = "Kafka does not describe it: " + topic.Error
	default:
		if err := cl.addKafkaConfig(ctx, d, address); err != nil {
			d.KafkaError = "its settings in Kafka are unknown: " + err.Error()
		}
	}
}

func (cl *client) addKafkaConfig(ctx context.Context, d *topicDescription, address string) error {
	admin, err := cl.openKafkaAdmin(address)
	if err != nil {
		return err
	}
	defer admin.client.Close()
	config, err := admin.config(ctx, d.Topic)
	maps.Copy(d.Config, config)
	return err
}

func (d *topicDescription) addKafkaPartitions(states []behind.Partition, brokers []behind.Broker) {
	for i := range d.Partitions {
		r := &d.Partitions[i]
		if int(r.Partition) >= len(states) {
			continue
		}
		s := &states[r.Partition]
		r.Leader, r.LeaderEpoch, r.Replicas, r.ISR = &s.Leader, &s.Epoch, append(r.Replicas, s.Replicas...), append(r.ISR, s.ISR...)
		for _, id := range s.Replicas {
			if !slices.ContainsFunc(brokers, func(b behind.Broker) bool { return b.ID == id }) {
				r.Offline, d.BrokersDown = append(r.Offline, id), append(d.BrokersDown, id)
			}
		}
	}
	slices.Sort(d.BrokersDown)
	d.BrokersDown = slices.Compact(d.BrokersDown)
}

// printKafkaTopic omits the home broker, which would pass for one of Kafka's.
func printKafkaTopic(w io.Writer, d *topicDescription) {
	fmt.Fprintf(w, "topic %s, id %s, %s, in Kafka\n", d.Topic, d.TopicID, safetext.Count(len(d.Partitions), "partition"))
	if d.Gone != "" {
		fmt.Fprintf(w, "gone since %s: Kafka no longer has it, or --kafka-topics excludes it\n", when(millis.Parse(d.Gone)))
	}
	if d.KafkaError != "" {
		say(w, "%s", d.KafkaError)
	}
	for _, right := range d.KafkaLacks {
		say(w, "the daemons' user lacks the right %s on it", right)
	}
	for _, k := range slices.Sorted(maps.Keys(d.Config)) {
		say(w, "%s=%s", k, d.Config[k])
	}
	for _, id := range d.BrokersDown {
		fmt.Fprintf(w, "Kafka's broker %d is down\n", id)
	}
	row(w, "PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "OFFLINE", "LOG-START", "LOG-END")
	for _, p := range d.Partitions {
		row(w, p.Partition, or(p.Leader, "-"), or(p.LeaderEpoch, "-"), ints(p.Replicas), ints(p.ISR), ints(p.Offline), or(p.LogStart, "-"), or(p.LogEnd, "-"))
	}
}
