package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

// A KafkaTopics answers for Kafka's topics. Its errors are as those of Cluster.
type KafkaTopics interface {
	// Find asks Kafka about the named topics that the Snapshot lacks, or in which it differs from
	// Kafka, and waits a few seconds at most for the Snapshot to follow. With create, Kafka may create
	// missing topics. Find returns an error for each topic that it has not brought up to date. It
	// ignores names that the daemon does not take from Kafka.
	Find(ctx context.Context, names []string, create bool) map[string]error
	// Leaders returns the partitions of a topic that is InKafka, with the daemon to which clients are
	// to go and Kafka's leader epochs. It does not block.
	Leaders(Topic) ([]PartitionInfo, error)
	// Leads reports whether Leaders names this daemon.
	Leads() bool
	// FindProducer returns the other daemon at which an old producer has the least distance. It waits
	// two seconds at most.
	FindProducer(ctx context.Context, p upstreaminfo.Producer, daemons []Broker) (id, distance int32, found bool)
	// Stale has Kafka asked about a topic's leaders soon. It does not block.
	Stale(topic string)
	// Ask sends the parts of a request to those of Kafka's brokers that can answer them.
	Ask(context.Context, kmsg.Request) []kgo.ResponseShard
	// Report describes Kafka and some of its topics for Muster's tools.
	Report(ctx context.Context, topics []string) upstreaminfo.Report
}

// findTopics calls KafkaTopics.Find for n names, if there is a Kafka. It skips invalid and denied names.
func (h *handlers) findTopics(ctx context.Context, denied map[string]error, n int, name func(i int) string, create bool) map[string]error {
	if h.opts.Kafka.Topics == nil {
		return nil
	}
	names := make([]string, 0, n)
	for i := range n {
		if s := name(i); validTopic(s) && denied[s] == nil {
			names = append(names, s)
		}
	}
	return h.opts.Kafka.Topics.Find(ctx, names, create)
}

// findUnknown asks Kafka about those of n names that the resolver lacks, and returns the reason for
// each that it still lacks. Such a topic may be new, or hidden from the daemon's user.
func (r *resolver) findUnknown(ctx context.Context, n int, name func(i int) string) map[string]error {
	var unknown []string
	for i := range n {
		if _, shown := r.snap.Topics.Get(name(i)); !shown && name(i) != "" && r.may.Sees(name(i)) {
			unknown = append(unknown, strings.Clone(name(i))) // the name may point into a frame that is used again
		}
	}
	if len(unknown) == 0 {
		return nil
	}
	failed := r.h.findTopics(ctx, nil, len(unknown), func(i int) string { return unknown[i] }, false)
	r.snap = r.h.cluster.Snapshot()
	return failed
}

// withSelf adds this daemon to the brokers of a snapshot that lacks it. The daemon needs no session
// with the registry to serve Kafka's topics, and clients must find the leader that it names.
func (h *handlers) withSelf(snap *Snapshot) {
	if _, registered := snap.broker(h.cluster.BrokerID()); !registered && h.opts.Kafka.Topics != nil {
		snap.Brokers = append(slices.Clip(snap.Brokers), h.opts.Self)
	}
}

// withLeaders returns a topic with the leaders and replicas that clients are told.
func (h *handlers) withLeaders(t Topic) (_ Topic, err error) {
	if t.InKafka && h.opts.Kafka.Topics != nil {
		t.Partitions, err = h.opts.Kafka.Topics.Leaders(t)
	}
	return t, err
}

// addKafkaReport adds the report on Kafka to a Metadata response, if the request asks for it.
func (h *handlers) addKafkaReport(ctx context.Context, may rights, req *kmsg.MetadataRequest, resp *kmsg.MetadataResponse) error {
	if h.opts.Kafka.Topics == nil || !upstreaminfo.Asked(req) || may.needOverview() != nil {
		return nil
	}
	var names []string
	for i := range distinctTopics(req.Topics) {
		if name := req.Topics[i].Topic; name != nil && may.Sees(*name) {
			names = append(names, *name)
		}
	}
	report := h.opts.Kafka.Topics.Report(ctx, names)
	if upstreaminfo.AskedRetention(req) {
		report.Retention = new(upstreaminfo.ReadRetention(ctx, report.Brokers, h.askBroker))
	}
	return report.AddTo(resp)
}

// askBroker sends Kafka a request that names the broker which is to answer it.
func (h *handlers) askBroker(ctx context.Context, _ upstreaminfo.Broker, req kmsg.Request) (kmsg.Response, error) {
	shards := h.opts.Kafka.Topics.Ask(ctx, req)
	if len(shards) != 1 {
		return nil, kerr.BrokerNotAvailable
	}
	return shards[0].Resp, shards[0].Err
}

// relayDescribeConfigs replaces the settings of Kafka's topics in resp by Kafka's own answer.
func (h *handlers) relayDescribeConfigs(ctx context.Context, req *kmsg.DescribeConfigsRequest, resp *kmsg.DescribeConfigsResponse, denied []error) {
	ctx, cancel := context.WithTimeout(ctx, registryWait)
	defer cancel()
	topicAt := func(i int) string {
		if in := &req.Resources[i]; in.ResourceType == kmsg.ConfigResourceTypeTopic && denied[i] == nil {
			return in.ResourceName
		}
		return ""
	}
	failed := h.findTopics(ctx, nil, len(req.Resources), topicAt, false)
	topics := h.cluster.Snapshot().Topics
	question := kmsg.NewPtrDescribeConfigsRequest()
	question.IncludeSynonyms, question.IncludeDocumentation = req.IncludeSynonyms, req.IncludeDocumentation
	places := map[string][]int{}
	fail := func(i int, err error) {
		out := &resp.Resources[i]
		out.ErrorCode, out.ErrorMessage, out.Configs = h.code(err, "request", "describe_configs"), detail(err), nil
	}
	for i := range req.Resources {
		name := topicAt(i)
		if t, _ := topics.Get(name); failed[name] != nil {
			fail(i, failed[name])
		} else if t.InKafka {
			fail(i, refuse(kerr.RequestTimedOut, "Kafka has not answered"))
			if places[name] = append(places[name], i); len(places[name]) == 1 {
				question.Resources = append(question.Resources, kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: name})
			}
		}
	}
	if len(places) == 0 {
		return
	}
	for _, shard := range h.opts.Kafka.Topics.Ask(ctx, question) {
		if shard.Err != nil {
			continue
		}
		for _, answer := range shard.Resp.(*kmsg.DescribeConfigsResponse).Resources {
			for _, i := range places[answer.ResourceName] {
				resp.Resources[i] = chooseSettings(answer, req.Resources[i].ConfigNames)
			}
		}
	}
}

// chooseSettings returns the named settings of a resource, or all if none is named.
func chooseSettings(all kmsg.DescribeConfigsResponseResource, names []string) kmsg.DescribeConfigsResponseResource {
	chosen := all
	chosen.Configs = nil
	for _, c := range all.Configs {
		if len(names) == 0 || slices.Contains(names, c.Name) {
			c.IsDefault = c.Source == kmsg.ConfigSourceDefaultConfig // for version 0, which Kafka 4 lacks
			chosen.Configs = append(chosen.Configs, c)
		}
	}
	return chosen
}

// relayDescribeLogDirs adds the directories of Kafka's brokers to resp, with the replicas of the
// topics that the daemon serves. A directory is named "kafka-<broker>:<path>".
func (h *handlers) relayDescribeLogDirs(ctx context.Context, req *kmsg.DescribeLogDirsRequest, resp *kmsg.DescribeLogDirsResponse) {
	ctx, cancel := context.WithTimeout(ctx, relayWait)
	defer cancel()
	h.findTopics(ctx, nil, len(req.Topics), func(i int) string { return req.Topics[i].Topic }, false)
	topics := h.cluster.Snapshot().Topics
	inKafka := func(name string) bool { t, _ := topics.Get(name); return t.InKafka }
	question := kmsg.NewPtrDescribeLogDirsRequest()
	for _, t := range req.Topics {
		if inKafka(t.Topic) {
			question.Topics = append(question.Topics, t)
		}
	}
	if req.Topics != nil && question.Topics == nil {
		return
	}
	own := len(resp.Dirs)
	for _, shard := range h.opts.Kafka.Topics.Ask(ctx, question) {
		name := "kafka"
		if shard.Meta.NodeID >= 0 {
			name = fmt.Sprintf("kafka-%d", shard.Meta.NodeID)
		}
		answer, _ := shard.Resp.(*kmsg.DescribeLogDirsResponse)
		failed := kmsg.NewDescribeLogDirsResponseDir()
		failed.Dir, failed.ErrorCode = name, kerr.KafkaStorageError.Code // clients show it as a directory that is offline
		switch {
		case shard.Err == kerr.UnknownTopicOrPartition: // Kafka leaves such partitions out, too
		case shard.Err != nil:
			resp.Dirs = append(resp.Dirs, failed)
		case answer.ErrorCode != 0:
			failed.ErrorCode = answer.ErrorCode
			resp.Dirs = append(resp.Dirs, failed)
		default:
			for _, dir := range answer.Dirs {
				dir.Dir = name + ":" + dir.Dir
				dir.Topics = slices.DeleteFunc(dir.Topics, func(t kmsg.DescribeLogDirsResponseDirTopic) bool { return !inKafka(t.Topic) })
				resp.Dirs = append(resp.Dirs, dir)
			}
		}
	}
	slices.SortFunc(resp.Dirs[own:], func(a, b kmsg.DescribeLogDirsResponseDir) int { return cmp.Compare(a.Dir, b.Dir) })
}
