//go:build integration

package tests

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// requester sends requests to one daemon, as they are.
type requester struct {
	t *testing.T
	k *kgo.Client
}

func requests(t *testing.T, d *broker.Daemon) requester {
	return requester{t, newClient(t, d, kgo.RequestTimeoutOverhead(patience))}
}

// answer is the response to a request in its newest version.
func answer[R kmsg.Response](a requester, req kmsg.Request) R {
	a.t.Helper()
	res, err := a.k.SeedBrokers()[0].Request(a.t.Context(), req)
	must(a.t, err)
	return res.(R)
}

// is compares an error code; the message must say something about a topic.
func (a requester) is(what string, code int16, want error, message *string, says string) {
	a.t.Helper()
	if got := kerr.ErrorForCode(code); !errors.Is(got, want) {
		a.t.Errorf("%s: %v, want %v (%s)", what, got, want, orEmpty(message))
	}
	if !strings.Contains(orEmpty(message), says) {
		a.t.Errorf("%s: message %q, want %q", what, orEmpty(message), says)
	}
}

func orEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func (a requester) create(topics ...kmsg.CreateTopicsRequestTopic) []kmsg.CreateTopicsResponseTopic {
	a.t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = topics
	return answer[*kmsg.CreateTopicsResponse](a, req).Topics
}

func topic(name string, partitions int32, config ...string) kmsg.CreateTopicsRequestTopic {
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = name, partitions, -1
	for i := 0; i < len(config); i += 2 {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: config[i], Value: &config[i+1]})
	}
	return t
}

func placed(name string, brokers ...int32) kmsg.CreateTopicsRequestTopic {
	t := topic(name, -1)
	for i, b := range brokers {
		t.ReplicaAssignment = append(t.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(len(brokers) - 1 - i), Replicas: []int32{b}})
	}
	return t
}

// Every way in which a topic may be asked for, and refused.
func TestCreateTopicsByRequest(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.OffsetsTopicPartitions = broker.DefaultConfig().OffsetsTopicPartitions
	d := daemontest.Start(t, cfg)
	a, st := requests(t, d), openStore(t, d)
	must(t, createTopic(t, st, registry.TopicSpec{Name: "shards", Partitions: 1, NoLog: true}))
	list := a.create(topic("orders", 3, "segment.bytes", "2000000", "unclean.leader.election.enable", "false"), topic("default", -1), placed("placed", 1, 1),
		topic("twice", 1), topic("twice", 1), topic("a/b", 1), topic("none", 0), topic("huge", registry.MaxPartitions+1),
		topic("bad", 1, "retention.hours", "1"), topic("remote", 1, "remote.storage.enable", "true"), placed("elsewhere", 1, 9), topic("shards", 1))
	for i, want := range []struct {
		name       string
		code       error
		says       string
		partitions int32
	}{
		{"orders", nil, "", 3}, {"default", nil, "", 2}, {"placed", nil, "", 2},
		{"twice", kerr.InvalidRequest, "twice", -1}, {"a/b", kerr.InvalidTopicException, "letters", -1},
		{"none", kerr.InvalidPartitions, "0", -1}, {"huge", kerr.InvalidPartitions, "20001", -1},
		{"bad", kerr.InvalidConfig, "retention.hours", -1}, {"remote", kerr.InvalidConfig, "remote.storage.enable", -1},
		{"elsewhere", kerr.InvalidReplicaAssignment, "9", -1}, {"shards", kerr.TopicAlreadyExists, "exists", -1},
	} {
		got := &list[i]
		a.is(want.name, got.ErrorCode, want.code, got.ErrorMessage, want.says)
		if got.Topic != want.name || got.NumPartitions != want.partitions || (got.TopicID == [16]byte{}) != (want.code != nil) {
			t.Errorf("%s: %+v", want.name, got)
		}
	}
	config := list[0].Configs
	at := slices.IndexFunc(config, func(c kmsg.CreateTopicsResponseTopicConfig) bool { return c.Name == "segment.bytes" })
	if at < 0 || orEmpty(config[at].Value) != "2000000" || config[at].Source != int8(kmsg.ConfigSourceDynamicTopicConfig) || len(config) < 20 {
		t.Errorf("settings: %+v", config)
	}
	// It can be used at once, without asking for metadata until it shows.
	k := newClient(t, d, kgo.UnknownTopicRetries(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	must(t, k.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: 2, Value: []byte("v")}).FirstErr())
	dry := kmsg.NewPtrCreateTopicsRequest()
	dry.ValidateOnly = true
	dry.Topics = []kmsg.CreateTopicsRequestTopic{topic("dry", 4), topic("orders", 1), topic("or.ders", 1), topic("or_ders", 1)}
	res := answer[*kmsg.CreateTopicsResponse](a, dry).Topics
	a.is("dry", res[0].ErrorCode, nil, res[0].ErrorMessage, "")
	a.is("orders again", res[1].ErrorCode, kerr.TopicAlreadyExists, res[1].ErrorMessage, "exists")
	a.is("or.ders", res[2].ErrorCode, nil, res[2].ErrorMessage, "")
	if all := keys(t, st, "/brokers/topics/"); res[0].NumPartitions != 4 || res[0].TopicID != [16]byte{} || all["/brokers/topics/dry"].Key != "" {
		t.Errorf("validated: %+v", res[0])
	}
	list = a.create(topic("__consumer_offsets", -1))
	a.is("__consumer_offsets", list[0].ErrorCode, nil, list[0].ErrorMessage, "")
	if list[0].NumPartitions != 50 {
		t.Errorf("%d partitions", list[0].NumPartitions)
	}
}

func createTopic(t *testing.T, st registry.Store, spec registry.TopicSpec) error {
	_, err := registry.CreateTopic(t.Context(), st, "", spec, []int32{1})
	return err
}

func (a requester) delete(topics ...kmsg.DeleteTopicsRequestTopic) []kmsg.DeleteTopicsResponseTopic {
	a.t.Helper()
	req := kmsg.NewPtrDeleteTopicsRequest()
	req.Topics = topics
	return answer[*kmsg.DeleteTopicsResponse](a, req).Topics
}

func TestDeleteTopicsByRequest(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	a, st := requests(t, d), openStore(t, d)
	must(t, createTopic(t, st, registry.TopicSpec{Name: "shards", Partitions: 1, NoLog: true}))
	made := a.create(topic("a", 1), topic("b", 1), topic("c", 1), topic("d", 1))
	byName := func(name string) kmsg.DeleteTopicsRequestTopic { return kmsg.DeleteTopicsRequestTopic{Topic: &name} }
	byID := func(id [16]byte) kmsg.DeleteTopicsRequestTopic { return kmsg.DeleteTopicsRequestTopic{TopicID: id} }
	both := byName("d")
	both.TopicID = made[3].TopicID
	list := a.delete(byName("a"), byID(made[1].TopicID), byName("c"), byID(made[2].TopicID), both, byID([16]byte{1}), byID([16]byte{}),
		byName("nosuch"), byName("shards"), byName("__consumer_offsets"))
	for i, want := range []struct {
		name string
		code error
	}{{"a", nil}, {"b", nil}, {"c", kerr.InvalidRequest}, {"d", kerr.InvalidRequest}, {"", kerr.UnknownTopicID}, {"", kerr.InvalidRequest},
		{"nosuch", kerr.UnknownTopicOrPartition}, {"shards", kerr.UnknownTopicOrPartition}, {"__consumer_offsets", kerr.InvalidTopicException}} {
		if orEmpty(list[i].Topic) != want.name {
			t.Errorf("answer %d is of %s, not %s", i, orEmpty(list[i].Topic), want.name)
		}
		a.is(want.name, list[i].ErrorCode, want.code, list[i].ErrorMessage, "")
		if i < 2 && list[i].TopicID != made[i].TopicID {
			t.Errorf("%s had id %x", want.name, list[i].TopicID)
		}
	}
	// The name is free at once, and a former id does not hit what has it now.
	again := a.create(topic("a", 1))
	a.is("a again", again[0].ErrorCode, nil, again[0].ErrorMessage, "")
	list = a.delete(byID(made[0].TopicID))
	a.is("a's former id", list[0].ErrorCode, kerr.UnknownTopicID, nil, "")
	if all := keys(t, st, "/brokers/topics/"); all["/brokers/topics/a"].Key == "" || all["/brokers/topics/shards"].Key == "" || all["/brokers/topics/c"].Key == "" {
		t.Errorf("gone: %v", all)
	}
}

func TestCreatePartitionsByRequest(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	a := requests(t, d)
	a.create(topic("a", 1), topic("b", 2), topic("c", 2), topic("d", 1))
	grow := func(name string, to int32, brokers ...int32) kmsg.CreatePartitionsRequestTopic {
		r := kmsg.CreatePartitionsRequestTopic{Topic: name, Count: to}
		for _, b := range brokers {
			r.Assignment = append(r.Assignment, kmsg.CreatePartitionsRequestTopicAssignment{Replicas: []int32{b}})
		}
		return r
	}
	req := kmsg.NewPtrCreatePartitionsRequest()
	req.Topics = []kmsg.CreatePartitionsRequestTopic{grow("a", 3), grow("b", 3, 1), grow("c", 2), grow("d", 2, 1, 1), grow("nosuch", 2), grow("twice", 2), grow("twice", 2)}
	for _, dry := range []bool{true, false} {
		req.ValidateOnly = dry
		res := answer[*kmsg.CreatePartitionsResponse](a, req).Topics
		for i, want := range []error{nil, nil, kerr.InvalidPartitions, kerr.InvalidReplicaAssignment, kerr.UnknownTopicOrPartition, kerr.InvalidRequest} {
			a.is(res[i].Topic, res[i].ErrorCode, want, res[i].ErrorMessage, "")
		}
		want := int32(3)
		if dry {
			want = 1
		}
		if n := len(a.describe("a")[0].Partitions); n != int(want) {
			t.Errorf("validate only %v: a has %d partitions", dry, n)
		}
	}
	k := newClient(t, d, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	must(t, k.ProduceSync(t.Context(), &kgo.Record{Topic: "a", Partition: 2, Value: []byte("v")}).FirstErr())
}

func (a requester) describe(topics ...string) []kmsg.DescribeTopicPartitionsResponseTopic {
	a.t.Helper()
	req := kmsg.NewPtrDescribeTopicPartitionsRequest()
	for _, name := range topics {
		req.Topics = append(req.Topics, kmsg.DescribeTopicPartitionsRequestTopic{Topic: name})
	}
	return answer[*kmsg.DescribeTopicPartitionsResponse](a, req).Topics
}

// setting is one of a resource's settings.
func (a requester) setting(kind kmsg.ConfigResourceType, resource, name string) (kmsg.DescribeConfigsResponseResourceConfig, kmsg.DescribeConfigsResponseResource) {
	a.t.Helper()
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.IncludeSynonyms, req.IncludeDocumentation = true, true
	req.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: resource, ConfigNames: []string{name}}}
	if name == "" {
		req.Resources[0].ConfigNames = nil
	}
	res := answer[*kmsg.DescribeConfigsResponse](a, req).Resources[0]
	if len(res.Configs) != 1 {
		return kmsg.DescribeConfigsResponseResourceConfig{}, res
	}
	return res.Configs[0], res
}

func TestSettingsByRequest(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.TopicConfig = map[string]string{"max.message.bytes": "3000000"}
	d := daemontest.Start(t, cfg)
	a := requests(t, d)
	a.create(topic("orders", 1, "segment.bytes", "2000000"))
	const topics, brokers = kmsg.ConfigResourceTypeTopic, kmsg.ConfigResourceTypeBroker
	for _, want := range []struct {
		kind           kmsg.ConfigResourceType
		resource, name string
		value          string
		source         kmsg.ConfigSource
		readOnly       bool
		synonyms       string
		kindOf         kmsg.ConfigType
	}{
		{topics, "orders", "segment.bytes", "2000000", kmsg.ConfigSourceDynamicTopicConfig, false, "segment.bytes=2000000 log.segment.bytes=1073741824", kmsg.ConfigTypeInt},
		{topics, "orders", "max.message.bytes", "3000000", kmsg.ConfigSourceStaticBrokerConfig, false, "message.max.bytes=3000000 message.max.bytes=1048588", kmsg.ConfigTypeInt},
		{topics, "orders", "cleanup.policy", "delete", kmsg.ConfigSourceDefaultConfig, false, "log.cleanup.policy=delete", kmsg.ConfigTypeList},
		{brokers, "1", "message.max.bytes", "3000000", kmsg.ConfigSourceStaticBrokerConfig, true, "message.max.bytes=3000000 message.max.bytes=1048588", kmsg.ConfigTypeInt},
		{brokers, "1", "num.partitions", "2", kmsg.ConfigSourceStaticBrokerConfig, true, "num.partitions=2 num.partitions=1", kmsg.ConfigTypeInt},
		{brokers, "1", "broker.id", "1", kmsg.ConfigSourceStaticBrokerConfig, true, "broker.id=1", kmsg.ConfigTypeInt},
	} {
		got, _ := a.setting(want.kind, want.resource, want.name)
		var synonyms []string
		for _, s := range got.ConfigSynonyms {
			synonyms = append(synonyms, s.Name+"="+orEmpty(s.Value))
		}
		if orEmpty(got.Value) != want.value || got.Source != want.source || got.ReadOnly != want.readOnly || got.IsSensitive ||
			strings.Join(synonyms, " ") != want.synonyms || got.ConfigType != want.kindOf || orEmpty(got.Documentation) == "" {
			t.Errorf("%s: %+v, synonyms %s", want.name, got, synonyms)
		}
	}
	for _, want := range []struct {
		kind     kmsg.ConfigResourceType
		resource string
		code     error
		least    int
	}{
		{topics, "orders", nil, 30}, {brokers, "1", nil, 20}, {brokers, "", nil, 0}, {brokers, "2", kerr.InvalidRequest, 0},
		{topics, "nosuch", kerr.UnknownTopicOrPartition, 0}, {topics, "a/b", kerr.InvalidTopicException, 0}, {kmsg.ConfigResourceTypeUnknown, "m", kerr.InvalidRequest, 0},
	} {
		_, res := a.setting(want.kind, want.resource, "")
		a.is(want.resource, res.ErrorCode, want.code, nil, "")
		if len(res.Configs) < want.least || want.least == 0 && len(res.Configs) > 0 {
			t.Errorf("%s: %d settings", want.resource, len(res.Configs))
		}
	}
}

func TestAlterSettingsByRequest(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	a := requests(t, d)
	a.create(topic("orders", 1, "segment.bytes", "2000000"))
	const set, del, add, sub = kmsg.IncrementalAlterConfigOpSet, kmsg.IncrementalAlterConfigOpDelete, kmsg.IncrementalAlterConfigOpAppend, kmsg.IncrementalAlterConfigOpSubtract
	type op = kmsg.IncrementalAlterConfigsRequestResourceConfig
	one := func(name string, o kmsg.IncrementalAlterConfigOp, value string) op {
		return op{Name: name, Op: o, Value: &value}
	}
	for _, c := range []struct {
		what   string
		dry    bool
		ops    []op
		code   error
		says   string
		policy string // then
	}{
		{"append", false, []op{one("cleanup.policy", add, "compact")}, nil, "", "delete,compact"},
		{"append again", false, []op{one("cleanup.policy", add, "compact,delete")}, nil, "", "delete,compact"},
		{"subtract", false, []op{one("cleanup.policy", sub, "delete")}, nil, "", "compact"},
		{"validate only", true, []op{one("cleanup.policy", set, "delete")}, nil, "", "compact"},
		{"validate only, wrong", true, []op{one("cleanup.policy", set, "keep")}, kerr.InvalidConfig, "cleanup.policy", "compact"},
		{"one is wrong", false, []op{one("cleanup.policy", set, "delete"), one("retention.hours", set, "1")}, kerr.InvalidConfig, "retention.hours", "compact"},
		{"nobody honours it", false, []op{one("remote.storage.enable", set, "true")}, kerr.InvalidConfig, "remote.storage.enable", "compact"},
		{"no list", false, []op{one("segment.bytes", add, "1")}, kerr.InvalidConfig, "segment.bytes", "compact"},
		{"no value", false, []op{{Name: "cleanup.policy", Op: set}}, kerr.InvalidConfig, "no value", "compact"},
		{"no operation", false, []op{one("cleanup.policy", 9, "delete")}, kerr.InvalidRequest, "9", "compact"},
		{"twice", false, []op{one("cleanup.policy", set, "delete"), {Name: "cleanup.policy", Op: del}}, kerr.InvalidRequest, "twice", "compact"},
		{"delete", false, []op{{Name: "cleanup.policy", Op: del}, {Name: "flush.ms", Op: del}}, nil, "", "delete"},
	} {
		req := kmsg.NewPtrIncrementalAlterConfigsRequest()
		req.ValidateOnly = c.dry
		req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "orders", Configs: c.ops}}
		res := answer[*kmsg.IncrementalAlterConfigsResponse](a, req).Resources[0]
		a.is(c.what, res.ErrorCode, c.code, res.ErrorMessage, c.says)
		if got, _ := a.setting(kmsg.ConfigResourceTypeTopic, "orders", "cleanup.policy"); orEmpty(got.Value) != c.policy {
			t.Errorf("%s: cleanup.policy is %s, want %s", c.what, orEmpty(got.Value), c.policy)
		}
	}
	req := kmsg.NewPtrAlterConfigsRequest()
	add1 := func(kind kmsg.ConfigResourceType, name, setting, value string) {
		req.Resources = append(req.Resources, kmsg.AlterConfigsRequestResource{ResourceType: kind, ResourceName: name,
			Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: setting, Value: &value}}})
	}
	add1(kmsg.ConfigResourceTypeTopic, "orders", "max.message.bytes", "70000")
	add1(kmsg.ConfigResourceTypeTopic, "nosuch", "max.message.bytes", "70000")
	add1(kmsg.ConfigResourceTypeBroker, "1", "message.max.bytes", "70000")
	add1(kmsg.ConfigResourceTypeTopic, "twice", "max.message.bytes", "70000")
	add1(kmsg.ConfigResourceTypeTopic, "twice", "max.message.bytes", "70000")
	res := answer[*kmsg.AlterConfigsResponse](a, req).Resources
	for i, want := range []error{nil, kerr.UnknownTopicOrPartition, kerr.InvalidRequest, kerr.InvalidRequest} {
		a.is("alter "+res[i].ResourceName, res[i].ErrorCode, want, res[i].ErrorMessage, "")
	}
	got, _ := a.setting(kmsg.ConfigResourceTypeTopic, "orders", "segment.bytes")
	now, _ := a.setting(kmsg.ConfigResourceTypeTopic, "orders", "max.message.bytes")
	if got.Source != kmsg.ConfigSourceDefaultConfig || orEmpty(now.Value) != "70000" {
		t.Errorf("what was not named is %+v, what was is %+v", got, now)
	}
	// And they are in effect.
	k := newClient(t, d, kgo.DefaultProduceTopic("orders"), kgo.ProducerBatchCompression(kgo.NoCompression()))
	wait.For(t, func() string {
		err := k.ProduceSync(t.Context(), kgo.StringRecord(strings.Repeat("x", 80_000))).FirstErr()
		if errors.Is(err, kerr.MessageTooLarge) {
			return ""
		}
		return fmt.Sprintf("a record of 80,000 bytes: %v", err)
	})
}

// What else tools ask for: producers, directories, epochs, what has settings.
func TestWhatToolsAskFor(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d := daemontest.Start(t, cfg)
	a := requests(t, d)
	a.create(topic("orders", 2), topic("jobs", 1))
	k := newClient(t, d, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	began := time.Now().Add(-time.Second).UnixMilli()
	for range 3 {
		must(t, k.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: 1, Value: []byte("v")}).FirstErr())
	}
	producers := kmsg.NewPtrDescribeProducersRequest()
	producers.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: "orders", Partitions: []int32{0, 1, 7}}}
	known := answer[*kmsg.DescribeProducersResponse](a, producers).Topics[0].Partitions
	a.is("partition 7", known[2].ErrorCode, kerr.UnknownTopicOrPartition, nil, "")
	if len(known[0].ActiveProducers) != 0 || len(known[1].ActiveProducers) != 1 {
		t.Fatalf("producers: %+v", known)
	}
	if p := known[1].ActiveProducers[0]; p.LastSequence != 2 || p.LastTimestamp < began || p.CurrentTxnStartOffset != -1 || p.ProducerID < 0 {
		t.Errorf("producer: %+v", p)
	}
	dirs := kmsg.NewPtrDescribeLogDirsRequest()
	for _, only := range []bool{false, true} {
		if only {
			dirs.Topics = []kmsg.DescribeLogDirsRequestTopic{{Topic: "orders", Partitions: []int32{1, 7}}}
		}
		res := answer[*kmsg.DescribeLogDirsResponse](a, dirs).Dirs[0]
		var seen []string
		for _, topic := range res.Topics {
			for _, p := range topic.Partitions {
				seen = append(seen, fmt.Sprintf("%s-%d:%v", topic.Topic, p.Partition, p.Size > 0))
			}
		}
		want := "jobs-0:false orders-0:false orders-1:true"
		if only {
			want = "orders-1:true"
		}
		if strings.Join(seen, " ") != want || res.Dir != filepath.Join(cfg.DataDir, "logs") || res.TotalBytes < 1 || res.UsableBytes < 1 || res.UsableBytes > res.TotalBytes {
			t.Errorf("%v: %+v", seen, res)
		}
	}
	resources := kmsg.NewPtrListConfigResourcesRequest()
	var names []string
	for _, r := range answer[*kmsg.ListConfigResourcesResponse](a, resources).ConfigResources {
		names = append(names, fmt.Sprint(r.Type, r.Name))
	}
	if got := strings.Join(names, " "); got != "2jobs 2orders 41 81" {
		t.Errorf("resources: %s", got)
	}
	epochs := kmsg.NewPtrOffsetForLeaderEpochRequest()
	epochs.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: "orders"}}
	for _, e := range []int32{0, 1} {
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.Partition, p.LeaderEpoch = 1, e
		epochs.Topics[0].Partitions = append(epochs.Topics[0].Partitions, p)
	}
	ends := answer[*kmsg.OffsetForLeaderEpochResponse](a, epochs).Topics[0].Partitions
	if ends[0].LeaderEpoch != 0 || ends[0].EndOffset != 3 || ends[1].LeaderEpoch != -1 || ends[1].EndOffset != -1 {
		t.Errorf("epochs: %+v", ends)
	}
}

func TestDeleteRecordsByRequest(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	d := daemontest.Start(t, cfg)
	a := requests(t, d)
	a.create(topic("orders", 2), topic("latest", 1, "cleanup.policy", "compact"), topic("__consumer_offsets", 1))
	k := newClient(t, d, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for i := range 10 {
		must(t, k.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Partition: int32(i % 2), Value: []byte("v")}).FirstErr())
	}
	req := kmsg.NewPtrDeleteRecordsRequest()
	for _, c := range []struct {
		topic     string
		partition int32
		offset    int64
		code      error
		start     int64
	}{
		{"orders", 0, 3, nil, 3}, {"orders", 0, 2, nil, 3}, {"orders", 1, -1, nil, 5}, {"orders", 0, 6, kerr.OffsetOutOfRange, -1},
		{"orders", 0, -2, kerr.OffsetOutOfRange, -1}, {"orders", 2, 0, kerr.UnknownTopicOrPartition, -1}, {"nosuch", 0, 0, kerr.UnknownTopicOrPartition, -1},
		{"latest", 0, 0, kerr.PolicyViolation, -1}, {"__consumer_offsets", 0, -1, kerr.InvalidTopicException, -1},
	} {
		req.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: c.topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: c.partition, Offset: c.offset}}}}
		got := answer[*kmsg.DeleteRecordsResponse](a, req).Topics[0].Partitions[0]
		a.is(fmt.Sprint(c), got.ErrorCode, c.code, nil, "")
		if got.LowWatermark != c.start {
			t.Errorf("%v: it starts at %d", c, got.LowWatermark)
		}
	}
	// It stays so after a restart, and readers begin there.
	must(t, d.Close())
	again := newClient(t, daemontest.Start(t, cfg), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"orders": {0: kgo.NewOffset().AtStart()}}))
	fetches := again.PollFetches(t.Context())
	must(t, fetches.Err())
	if first := fetches.Records()[0].Offset; first != 3 {
		t.Errorf("the first record is %d", first)
	}
}
