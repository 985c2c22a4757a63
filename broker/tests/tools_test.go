//go:build integration

package tests

import (
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

// toolAnswer is a request with the error codes of its response, and words that this has.
type toolAnswer struct {
	req   kmsg.Request
	codes []int16
	says  string
}

// wantAnswers sends each request in every version from its own on.
func wantAnswers(t *testing.T, c *reqtest.Conn, list []toolAnswer) {
	t.Helper()
	for _, want := range list {
		for v := want.req.GetVersion(); v <= want.req.MaxVersion(); v++ {
			want.req.SetVersion(v)
			resp := c.Ask(want.req)
			if raw := resp.AppendTo(nil); !slices.Equal(reqtest.Codes(resp), want.codes) || !strings.Contains(string(raw), want.says) {
				t.Errorf("%T%+[1]v: codes %v in %q, want %v and %q", want.req, reqtest.Codes(resp), raw, want.codes, want.says)
			}
		}
	}
}

func election(version int16, kind int8, topic string, partitions ...int32) kmsg.Request {
	return &kmsg.ElectLeadersRequest{Version: version, ElectionType: kind, Topics: []kmsg.ElectLeadersRequestTopic{{Topic: topic, Partitions: partitions}}}
}

func reassignment(topic string, partition int32, replicas []int32) *kmsg.AlterPartitionAssignmentsRequest {
	return &kmsg.AlterPartitionAssignmentsRequest{AllowReplicationFactorChange: true, Topics: []kmsg.AlterPartitionAssignmentsRequestTopic{
		{Topic: topic, Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Partition: partition, Replicas: replicas}}}}}
}

func logMove(dir, topic string, partitions ...int32) kmsg.Request {
	return &kmsg.AlterReplicaLogDirsRequest{Dirs: []kmsg.AlterReplicaLogDirsRequestDir{
		{Dir: dir, Topics: []kmsg.AlterReplicaLogDirsRequestDirTopic{{Topic: topic, Partitions: partitions}}}}}
}

func featureUpdate(name string, level int16) kmsg.Request {
	return &kmsg.UpdateFeaturesRequest{FeatureUpdates: []kmsg.UpdateFeaturesRequestFeatureUpdate{{Feature: name, MaxVersionLevel: level, UpgradeType: 1}}}
}

func quotaChange(remove bool) kmsg.Request {
	return &kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{{
		Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "client-id", Name: new("app")}},
		Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "producer_byte_rate", Value: 1000, Remove: remove}}}}}
}

// oneChange deletes the setting if value is nil.
func oneChange(kind kmsg.ConfigResourceType, resource, name string, value *string) kmsg.Request {
	c := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: value}
	if value == nil {
		c.Op = kmsg.IncrementalAlterConfigOpDelete
	}
	return &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{
		{ResourceType: kind, ResourceName: resource, Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{c}}}}
}

func settingsOf(kind kmsg.ConfigResourceType, resource string) kmsg.Request {
	return &kmsg.DescribeConfigsRequest{Resources: []kmsg.DescribeConfigsRequestResource{{ResourceType: kind, ResourceName: resource}}}
}

func TestReplicasStayWhereTheyAre(t *testing.T) {
	t.Parallel()
	cluster := startThree(t, listenForZooKeeper(t))
	requests(t, cluster.live[2]).create(placed("orders", 1, 2)) // partition 0 is on broker 2
	c, dir := reqtest.Dial(t, "127.0.0.1", cluster.live[2].Address()), filepath.Join(cluster.cfg[2].DataDir, "logs")
	sameCount := reassignment("orders", 0, []int32{2, 3})
	sameCount.Version, sameCount.AllowReplicationFactorChange = 1, false
	wantAnswers(t, c, []toolAnswer{
		{&kmsg.ListPartitionReassignmentsRequest{}, nil, ""},
		{reassignment("orders", 0, []int32{2}), nil, "orders"},
		{reassignment("orders", 1, []int32{1}), nil, "orders"},
		{reassignment("orders", 0, []int32{3}), []int16{39}, "stays on broker 2"},
		{reassignment("orders", 0, []int32{2, 3}), []int16{39}, "one replica, not 2"},
		{reassignment("orders", 0, []int32{}), []int16{39}, "one replica, not 0"},
		{sameCount, []int16{38}, "one replica, not 2"},
		{reassignment("orders", 0, nil), []int16{85}, "no reassignment"},
		{reassignment("orders", -1, []int32{2}), []int16{3}, "no such partition"},
		{reassignment("nosuch", 0, []int32{2}), []int16{3}, "no such topic"},
		{&kmsg.ElectLeadersRequest{}, nil, ""},
		{election(0, 0, "orders", 0, 1, 2), []int16{84, 84, 3}, "only replica leads"},
		{election(1, 1, "orders", 0), []int16{84}, ""},
		{election(1, 2, "orders", 0), []int16{42, 42}, "no election of type 2"},
		{election(0, 0, "nosuch", 0), []int16{3}, "no such topic"},
		{logMove(dir+"/", "orders", 0), nil, "orders"},
		{logMove(dir, "orders", 1, 2), []int16{9, 3}, ""},
		{logMove("/elsewhere", "orders", 0), []int16{57}, ""},
		{&kmsg.UnregisterBrokerRequest{BrokerID: 1}, []int16{42}, "stop its daemon"},
	})
	z := &resumingClient{t: t, address: cluster.live[2].ZooKeeperAddress()}
	wantController := func(id int) {
		t.Helper()
		wait.For(t, func() string {
			if got := string(z.do(zk.GetData("/controller", false)).Data); !strings.HasPrefix(got, fmt.Sprintf(`{"version":1,"brokerid":%d,"timestamp":"1`, id)) {
				return "/controller is " + got
			}
			return ""
		})
	}
	wantController(1)

	cluster.stop(1)
	cluster.sees(2, 2, 3)
	wantAnswers(t, c, []toolAnswer{
		{&kmsg.ElectLeadersRequest{}, []int16{80}, "broker 1, which is down"},
		{election(1, 1, "orders", 0, 1), []int16{84, 83}, "broker 1, which is down"},
		{reassignment("orders", 1, []int32{2}), []int16{39}, "stays on broker 1"},
		{&kmsg.UnregisterBrokerRequest{BrokerID: 1}, []int16{102}, "not registered"},
	})
	wantController(2)
}

func TestReplicasInKafkaAreLeftToKafka(t *testing.T) {
	t.Parallel()
	d := upstreamtest.Start(t, upstreamtest.Config(t, upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))))
	wantAnswers(t, reqtest.Dial(t, "127.0.0.1", d.Address()), []toolAnswer{
		{reassignment("orders", 0, []int32{d.Config.ID}), []int16{39}, "to Kafka itself"},
		{reassignment("orders", 0, nil), []int16{39}, "to Kafka itself"},
		{election(0, 0, "orders", 0, 1), []int16{84, 3}, ""},
		{election(0, 0, "nosuch", 0), []int16{3}, ""},
		{logMove(filepath.Join(d.Config.DataDir, "logs"), "orders", 0), []int16{9}, ""},
	})
}

func TestWhatIsFixedCanOnlyStayAsItIs(t *testing.T) {
	t.Parallel()
	c := reqtest.Dial(t, "127.0.0.1", daemontest.Start(t, config(t)).Address())
	const brokers, loggers, metrics = kmsg.ConfigResourceTypeBroker, kmsg.ConfigResourceTypeBrokerLogger, kmsg.ConfigResourceTypeClientMetrics
	root := c.Must(settingsOf(loggers, "1")).(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0]
	wantAnswers(t, c, []toolAnswer{
		{quotaChange(true), nil, "app"},
		{quotaChange(false), []int16{42}, "enforces no quotas"},
		{featureUpdate("group.version", 1), nil, ""},
		{featureUpdate("streams.version", 0), nil, ""},
		{featureUpdate("group.version", 0), []int16{95}, "fixed at level 1"},
		{featureUpdate("transaction.version", 1), []int16{95}, "is fixed at level 2"},
		{featureUpdate("streams.version", 1), []int16{95}, "does not have the feature"},
		{settingsOf(brokers, "1"), nil, "delete.topic.enable"},
		{oneChange(brokers, "1", "leader.replication.throttled.rate", nil), nil, ""},
		{oneChange(brokers, "", "log.retention.ms", new("1")), []int16{42}, "needs a restart"},
		{settingsOf(loggers, "1"), nil, "root"},
		{settingsOf(loggers, "2"), []int16{42}, "this is broker 1"},
		{oneChange(loggers, "1", "root", root.Value), nil, ""},
		{oneChange(loggers, "1", "root", new("TRACE")), []int16{42}, "--log-level"},
		{settingsOf(metrics, "m"), nil, ""},
		{oneChange(metrics, "m", "interval.ms", nil), nil, ""},
		{oneChange(metrics, "m", "interval.ms", new("1000")), []int16{42}, "collects no metrics"},
		{&kmsg.CreateDelegationTokenRequest{}, []int16{61}, ""},
		{&kmsg.RenewDelegationTokenRequest{}, []int16{61}, ""},
		{&kmsg.ExpireDelegationTokenRequest{}, []int16{61}, ""},
		{&kmsg.DescribeDelegationTokenRequest{}, []int16{61}, ""},
		{&kmsg.AddRaftVoterRequest{}, []int16{35}, "--etcd-initial-cluster-state existing"},
		{&kmsg.RemoveRaftVoterRequest{}, []int16{35}, "muster cluster remove"},
		{&kmsg.UnregisterControllerRequest{}, []int16{136}, "no controllers"},
		{reqtest.Usual(kmsg.DescribeQuorum, 0, reqtest.Target{}), nil, "__cluster_metadata"},
		{&kmsg.DescribeQuorumRequest{Topics: []kmsg.DescribeQuorumRequestTopic{{Topic: "t", Partitions: make([]kmsg.DescribeQuorumRequestTopicPartition, 1)}}}, []int16{3}, ""},
	})

	// Any other feature would make clients choose a protocol that is not served.
	for version := int16(3); version <= 5; version++ {
		got := c.Must(reqtest.Usual(kmsg.ApiVersions, version, reqtest.Target{})).(*kmsg.ApiVersionsResponse)
		if !reflect.DeepEqual(got.SupportedFeatures, []kmsg.ApiVersionsResponseSupportedFeature{{Name: "group.version", MinVersion: 1, MaxVersion: 1},
			{Name: "share.version", MinVersion: 2, MaxVersion: 2}, {Name: "transaction.version", MinVersion: 2, MaxVersion: 2}}) || got.FinalizedFeaturesEpoch < 0 ||
			!reflect.DeepEqual(got.FinalizedFeatures, []kmsg.ApiVersionsResponseFinalizedFeature{{Name: "group.version", MinVersionLevel: 1, MaxVersionLevel: 1},
				{Name: "share.version", MinVersionLevel: 2, MaxVersionLevel: 2}, {Name: "transaction.version", MinVersionLevel: 2, MaxVersionLevel: 2}}) {
			t.Errorf("features: %+v, and %+v in epoch %d", got.SupportedFeatures, got.FinalizedFeatures, got.FinalizedFeaturesEpoch)
		}
	}

	// The bits are those of Kafka 4.4 without an authorizer.
	const ofTopic, ofCluster = 3576, 8096
	at := c.Prepare("orders", "g")
	metadata := c.Must(reqtest.Usual(kmsg.Metadata, 10, at)).(*kmsg.MetadataResponse)
	got := []int32{metadata.Topics[0].AuthorizedOperations, metadata.AuthorizedOperations,
		c.Must(reqtest.Usual(kmsg.DescribeTopicPartitions, 0, at)).(*kmsg.DescribeTopicPartitionsResponse).Topics[0].AuthorizedOperations,
		c.Must(reqtest.Usual(kmsg.DescribeCluster, 0, at)).(*kmsg.DescribeClusterResponse).ClusterAuthorizedOperations}
	if want := []int32{ofTopic, ofCluster, ofTopic, ofCluster}; !slices.Equal(got, want) {
		t.Errorf("authorized operations %v, want %v", got, want)
	}
}

func TestQuorumIsThatOfEtcd(t *testing.T) {
	soak.Only(t, "waits 10 s for real timers")
	t.Parallel()
	_, daemons := startBehindLinks(t) // the members are named member-0 to member-2
	wantQuorum := func(of *broker.Daemon, want string) {
		t.Helper()
		c := reqtest.Dial(t, "127.0.0.1", of.Address())
		wait.For(t, func() string {
			p := c.Must(reqtest.Usual(kmsg.DescribeQuorum, 2, reqtest.Target{})).(*kmsg.DescribeQuorumResponse).Topics[0].Partitions[0]
			var got []string
			for _, v := range p.CurrentVoters {
				got = append(got, fmt.Sprint(v.ReplicaID, map[int64]string{p.HighWatermark: " current", -1: " silent"}[v.LogEndOffset]))
			}
			if strings.Join(got, ", ") != want || p.LeaderEpoch < 1 || p.HighWatermark < 1 || p.CurrentVoters[p.LeaderID].LogEndOffset < 0 {
				return fmt.Sprintf("the quorum is %+v, want %s", p, want)
			}
			return ""
		})
	}
	for _, d := range daemons {
		wantQuorum(d, "0 current, 1 current, 2 current")
	}
	must(t, daemons[1].Close())
	wantQuorum(daemons[2], "0 current, 1 silent, 2 current")
}

func TestZooKeeperMemberIsDescribedWithItsHost(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	listenForZooKeeper(t)(&cfg)
	d := daemontest.Start(t, cfg)
	c, z := reqtest.Dial(t, "127.0.0.1", d.Address()), &resumingClient{t: t, address: d.ZooKeeperAddress()}
	c.Prepare("orders", "other")
	for _, dir := range []string{"/consumers/old", "/consumers/old/ids"} {
		z.want(zk.Mkdir(dir), zk.OK, zk.NodeExists)
	}
	z.want(zk.Create("/consumers/old/ids/old_a", `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, zk.Ephemeral), zk.OK, zk.NodeExists)
	c.Until(reqtest.Usual(kmsg.DescribeGroups, 5, reqtest.Target{Group: "old"}), func(resp kmsg.Response) bool {
		z.do(zk.Ping())
		members := resp.(*kmsg.DescribeGroupsResponse).Groups[0].Members
		return len(members) == 1 && members[0].ClientHost == "/127.0.0.1"
	})
}
