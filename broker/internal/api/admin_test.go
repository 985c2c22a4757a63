package api_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
)

// fakeAdmin administers the topics of a fakeCluster.
type fakeAdmin struct{ *fakeCluster }

func (a fakeAdmin) CreateTopic(ctx context.Context, t api.NewTopic) (api.CreatedTopic, error) {
	if t.Name == "slow" {
		<-ctx.Done()
		return api.CreatedTopic{}, context.Cause(ctx)
	}
	a.addTopic(t.Name, int(t.Partitions))
	return api.CreatedTopic{ID: a.topic(t.Name).ID, Partitions: t.Partitions, ReplicationFactor: 1, Settings: a.BrokerSettings()}, nil
}

func (a fakeAdmin) DeleteTopic(_ context.Context, name string, _ uuid.UUID) (uuid.UUID, error) {
	t := a.topic(name)
	if t.Name == "" {
		return uuid.Nil, kerr.UnknownTopicOrPartition
	}
	a.change(func(s *api.Snapshot) { s.Topics = s.Topics.Change(nil, []string{name}) })
	return t.ID, nil
}

func (a fakeAdmin) AddPartitions(context.Context, api.NewPartitions) error { return nil }
func (a fakeAdmin) AlterTopic(context.Context, api.AlterTopic) error       { return nil }

func (a fakeAdmin) TopicSettings(_ context.Context, topics []string) (map[string][]api.Setting, error) {
	all := map[string][]api.Setting{}
	for _, name := range topics {
		all[name] = a.BrokerSettings()
	}
	return all, nil
}

func (a fakeAdmin) BrokerSettings() []api.Setting {
	return []api.Setting{
		{Name: "a", Value: "1", Source: kmsg.ConfigSourceDefaultConfig, Type: kmsg.ConfigTypeInt, Documentation: "One.",
			Synonyms: []api.Synonym{{Name: "b", Value: "1", Source: kmsg.ConfigSourceDefaultConfig}}},
		{Name: "password", Value: "secret", Source: kmsg.ConfigSourceStaticBrokerConfig, Type: kmsg.ConfigTypePassword, Sensitive: true, ReadOnly: true,
			Synonyms: []api.Synonym{{Name: "password", Value: "secret", Source: kmsg.ConfigSourceStaticBrokerConfig}}},
	}
}

func (a fakeAdmin) LogDir() api.LogDir {
	return api.LogDir{Path: "/logs", Total: 2, Usable: 1, Logs: []api.PartitionLog{{Topic: "orders", Partition: 1, Bytes: 7}}}
}

func startAdmin(t *testing.T) *broker {
	b := start(t, api.Options{})
	b.addTopic("orders", 2)
	return b
}

// Each request is served in every version from 0 to the newest that the codec knows: ask
// checks that the response is all there and no more.
func TestAdministrationInEveryVersion(t *testing.T) {
	b := startAdmin(t)
	r := b.dial(t)
	for _, c := range []struct {
		make func(version int16) kmsg.Request
		ok   func(kmsg.Response) bool
	}{
		{func(v int16) kmsg.Request {
			req := kmsg.NewPtrCreateTopicsRequest()
			one := kmsg.NewCreateTopicsRequestTopic()
			one.Topic, one.NumPartitions, one.ReplicationFactor = fmt.Sprint("new-", v), 1, 1
			req.Topics = append(req.Topics, one)
			return req
		}, func(r kmsg.Response) bool { return r.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode == 0 }},
		{func(v int16) kmsg.Request {
			req, name := kmsg.NewPtrDeleteTopicsRequest(), fmt.Sprint("new-", v)
			req.TopicNames, req.Topics = []string{name}, []kmsg.DeleteTopicsRequestTopic{{Topic: &name}}
			return req
		}, func(r kmsg.Response) bool { return r.(*kmsg.DeleteTopicsResponse).Topics[0].ErrorCode == 0 }},
		{func(int16) kmsg.Request {
			req := kmsg.NewPtrDeleteRecordsRequest()
			req.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: "orders", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: -1}, {Partition: 9}}}}
			return req
		}, func(r kmsg.Response) bool {
			all := r.(*kmsg.DeleteRecordsResponse).Topics[0].Partitions
			return all[0].ErrorCode == 0 && all[0].LowWatermark == 0 && all[1].ErrorCode == kerr.UnknownTopicOrPartition.Code && all[1].LowWatermark == -1
		}},
		{func(int16) kmsg.Request {
			req := kmsg.NewPtrCreatePartitionsRequest()
			req.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: "orders", Count: 3, Assignment: []kmsg.CreatePartitionsRequestTopicAssignment{{Replicas: []int32{1}}}}}
			return req
		}, func(r kmsg.Response) bool { return r.(*kmsg.CreatePartitionsResponse).Topics[0].ErrorCode == 0 }},
		{func(int16) kmsg.Request {
			req := kmsg.NewPtrDescribeConfigsRequest()
			req.IncludeSynonyms, req.IncludeDocumentation = true, true
			req.Resources = []kmsg.DescribeConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeBroker, ResourceName: "1", ConfigNames: []string{}}} // none is all
			return req
		}, func(r kmsg.Response) bool {
			all := r.(*kmsg.DescribeConfigsResponse)
			one, secret := all.Resources[0].Configs[0], all.Resources[0].Configs[1]
			if all.Version == 0 && (!one.IsDefault || secret.IsDefault) || all.Version > 0 && (one.Source != kmsg.ConfigSourceDefaultConfig || secret.ConfigSynonyms[0].Value != nil) {
				return false
			}
			return *one.Value == "1" && secret.Value == nil && secret.IsSensitive && secret.ReadOnly && (all.Version < 3 || *one.Documentation == "One.")
		}},
		{func(int16) kmsg.Request {
			req := kmsg.NewPtrAlterConfigsRequest()
			req.Resources = []kmsg.AlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "orders"}}
			return req
		}, func(r kmsg.Response) bool { return r.(*kmsg.AlterConfigsResponse).Resources[0].ErrorCode == 0 }},
		{func(int16) kmsg.Request {
			req := kmsg.NewPtrIncrementalAlterConfigsRequest()
			req.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "orders"}}
			return req
		}, func(r kmsg.Response) bool {
			return r.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode == 0
		}},
		{func(int16) kmsg.Request { return kmsg.NewPtrDescribeLogDirsRequest() }, func(r kmsg.Response) bool {
			dir := r.(*kmsg.DescribeLogDirsResponse).Dirs[0]
			return dir.Dir == "/logs" && dir.Topics[0].Partitions[0].Size == 7
		}},
		{func(int16) kmsg.Request {
			req := kmsg.NewPtrOffsetForLeaderEpochRequest()
			p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
			p.LeaderEpoch = 7
			req.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{p}}}
			return req
		}, func(r kmsg.Response) bool {
			p := r.(*kmsg.OffsetForLeaderEpochResponse).Topics[0].Partitions[0]
			return p.ErrorCode == 0 && p.EndOffset == 0 && (r.GetVersion() == 0 || p.LeaderEpoch == 7)
		}},
		{func(int16) kmsg.Request { return kmsg.NewPtrDescribeClusterRequest() }, func(r kmsg.Response) bool {
			all := r.(*kmsg.DescribeClusterResponse)
			return all.ClusterID == "test-cluster" && len(all.Brokers) == 1 && all.ControllerID == self
		}},
		{func(int16) kmsg.Request {
			req := kmsg.NewPtrDescribeProducersRequest()
			req.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: "orders", Partitions: []int32{0}}}
			return req
		}, func(r kmsg.Response) bool {
			return r.(*kmsg.DescribeProducersResponse).Topics[0].Partitions[0].ErrorCode == 0
		}},
		{func(int16) kmsg.Request { return kmsg.NewPtrListConfigResourcesRequest() }, func(r kmsg.Response) bool {
			return (len(r.(*kmsg.ListConfigResourcesResponse).ConfigResources) > 0) == (r.GetVersion() > 0)
		}},
		{func(int16) kmsg.Request { return kmsg.NewPtrDescribeTopicPartitionsRequest() }, func(r kmsg.Response) bool {
			return len(r.(*kmsg.DescribeTopicPartitionsResponse).Topics) > 0
		}},
	} {
		for v := range c.make(0).MaxVersion() + 1 {
			req := c.make(v)
			req.SetVersion(v)
			if resp := r.receive(req, r.send(req)); !c.ok(resp) {
				t.Errorf("key %d version %d: %+v", req.Key(), v, resp)
			}
		}
	}
	const deletions = 8 // seven of topics, and the first of records
	if log := b.log.String(); strings.Count(log, "\n") != deletions || strings.Count(log, "msg=audit") != deletions {
		t.Errorf("log: %s", log)
	}
}

// A client that allows 50 ms has its answer then, also about what is still under way.
func TestTimeoutOfAChange(t *testing.T) {
	b := startAdmin(t)
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = 50
	for _, name := range []string{"fast", "slow"} {
		one := kmsg.NewCreateTopicsRequestTopic()
		one.Topic, one.NumPartitions, one.ReplicationFactor = name, 1, 1
		req.Topics = append(req.Topics, one)
	}
	got := ask[*kmsg.CreateTopicsResponse](b.dial(t), req).Topics
	if got[0].ErrorCode != 0 || got[1].ErrorCode != kerr.RequestTimedOut.Code {
		t.Errorf("%+v", got)
	}
}

// All partitions come once, whatever a page holds, though a topic goes and another comes.
func TestPagesOfTopics(t *testing.T) {
	b := startAdmin(t)
	b.addTopic("a", 3)
	b.addTopic("jobs", 1)
	b.addTopic("z", 5)
	r := b.dial(t)
	for limit := range int32(13) {
		for _, names := range [][]string{nil, {"z", "orders", "nosuch", "a", "jobs", "a", "b/d"}} {
			req := kmsg.NewPtrDescribeTopicPartitionsRequest()
			req.ResponsePartitionLimit = limit
			for _, name := range names {
				req.Topics = append(req.Topics, kmsg.DescribeTopicPartitionsRequestTopic{Topic: name})
			}
			var seen []string
			for pages := 0; pages < 20; pages++ {
				resp := ask[*kmsg.DescribeTopicPartitionsResponse](r, req)
				n := 0
				for _, topic := range resp.Topics {
					if topic.ErrorCode != 0 {
						seen = append(seen, fmt.Sprint(*topic.Topic, "!", topic.ErrorCode))
					}
					for _, p := range topic.Partitions {
						seen = append(seen, fmt.Sprint(*topic.Topic, p.Partition))
						n++
						if p.EligibleLeaderReplicas == nil || p.LastKnownELR == nil {
							t.Fatalf("a list is null, which Java's client cannot bear: %+v", p)
						}
					}
				}
				if n > int(max(limit, 1)) {
					t.Errorf("limit %d: %d partitions", limit, n)
				}
				if resp.NextCursor == nil {
					break
				}
				req.Cursor = &kmsg.DescribeTopicPartitionsRequestCursor{Topic: resp.NextCursor.Topic, Partition: resp.NextCursor.Partition}
			}
			want := strings.Fields("a0 a1 a2 jobs0 orders0 orders1 z0 z1 z2 z3 z4")
			if names != nil {
				want = strings.Fields("a0 a1 a2 b/d!17 jobs0 nosuch!3 orders0 orders1 z0 z1 z2 z3 z4")
			}
			if !slices.Equal(seen, want) {
				t.Errorf("limit %d: %v, want %v", limit, seen, want)
			}
		}
	}
	req := kmsg.NewPtrDescribeTopicPartitionsRequest()
	req.Cursor = &kmsg.DescribeTopicPartitionsRequestCursor{Topic: "o", Partition: 4} // it is gone
	if resp := ask[*kmsg.DescribeTopicPartitionsResponse](r, req); len(resp.Topics) != 2 || len(resp.Topics[0].Partitions) != 2 {
		t.Errorf("%+v", resp)
	}
}

func TestClusterOfControllers(t *testing.T) {
	r := startAdmin(t).dial(t)
	for kind, want := range map[int8]int16{2: kerr.MismatchedEndpointType.Code, 3: kerr.UnsupportedEndpointType.Code} {
		req := kmsg.NewPtrDescribeClusterRequest()
		req.SetVersion(2)
		req.EndpointType = kind
		if resp := ask[*kmsg.DescribeClusterResponse](r, req); resp.ErrorCode != want || resp.ErrorMessage == nil || len(resp.Brokers) != 0 {
			t.Errorf("type %d: %+v", kind, resp)
		}
	}
}
