package tests

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// An actor is a member that commits only when it is told to. Its topics have one partition each.
type actor struct {
	// commit reports whether it has owned the partition and committed.
	commit func(topic string, offset int64) bool
	stop   func()
}

// joiners start a member of each kind of group.
var joiners = map[string]func(s classicStage, group string, topics ...string) actor{
	"muster":    musterActor,
	"zookeeper": zooKeeperActor,
	"classic": func(s classicStage, group string, topics ...string) actor {
		return kafkaActor(s, group, topics, kgo.Balancers(kgo.RangeBalancer()))
	},
	"consumer": func(s classicStage, group string, topics ...string) actor {
		return kafkaActor(s, group, topics, kgo.ServerSideBalancer())
	},
	// A member in the registry, which reads another topic, makes it a mixed group.
	"mixed": func(s classicStage, group string, topics ...string) actor { return kafkaActor(s, group, topics) },
}

func musterActor(s classicStage, group string, topics ...string) actor {
	cfg := consumer.Config{Store: s.st, Group: group, Topics: map[string]int32{}, ManualCommit: true, Reset: consumer.Largest, SessionTimeout: registry.MaxTTL}
	for _, topic := range topics {
		cfg.Topics[topic] = 1
	}
	c, err := consumer.New(cfg, func(context.Context, *consumer.Record) error { return nil })
	s.must(err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = c.Run(ctx) })
	a := actor{stop: func() { cancel(); running.Wait() }, commit: func(topic string, offset int64) bool {
		p := registry.Partition{Topic: topic, Home: 1}
		return c.Commit(ctx, map[registry.Partition]int64{p: offset})[p] == nil
	}}
	s.Cleanup(a.stop)
	return a
}

func zooKeeperActor(s classicStage, group string, topics ...string) actor {
	zk, path := zktest.Dial(s.T, s.daemon.(*broker.Daemon).ZooKeeperAddress()), "/consumers/"+group
	id, subscription := fmt.Sprint(group, "_host-", time.Now().UnixNano()), ""
	for _, topic := range topics {
		subscription += fmt.Sprintf(",%q:1", topic)
	}
	zk.MkdirAll(path + "/ids")
	zk.Must(zktest.Create(path+"/ids/"+id,
		fmt.Sprintf(`{"version":1,"subscription":{%s},"pattern":"static","timestamp":"%d"}`, subscription[1:], time.Now().UnixMilli()), zktest.Ephemeral))
	for _, topic := range topics {
		zk.MkdirAll(path + "/offsets/" + topic)
		zk.MkdirAll(path + "/owners/" + topic)
		zk.Do(zktest.Create(path+"/owners/"+topic+"/0", id+"-0", zktest.Ephemeral)) // the topic may not exist
	}
	return actor{stop: func() { zk.Must(zktest.CloseSession()) }, commit: func(topic string, offset int64) bool {
		key, value := path+"/offsets/"+topic+"/0", fmt.Sprint(offset)
		return zk.Do(zktest.SetData(key, value, -1)).Err == zktest.OK || zk.Do(zktest.Create(key, value, zktest.Persistent)).Err == zktest.OK
	}}
}

func kafkaActor(s classicStage, group string, topics []string, opts ...kgo.Opt) actor {
	var owned sync.Map
	k := s.client(append(opts, kgo.ConsumerGroup(group), kgo.ConsumeTopics(topics...), kgo.DisableAutoCommit(), kgo.HeartbeatInterval(time.Second),
		kgo.OnPartitionsAssigned(func(_ context.Context, _ *kgo.Client, assigned map[string][]int32) {
			for topic := range assigned {
				owned.Store(topic, nil)
			}
		}))...)
	return actor{stop: k.Close, commit: func(topic string, offset int64) (ok bool) {
		if _, ok := owned.Load(topic); !ok {
			return false
		}
		k.CommitOffsetsSync(s.Context(), map[string]map[int32]kgo.EpochOffset{topic: {0: {Epoch: -1, Offset: offset}}},
			func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, res *kmsg.OffsetCommitResponse, err error) {
				ok = err == nil && len(res.Topics) > 0 && res.Topics[0].Partitions[0].ErrorCode == 0
			})
		return ok
	}}
}

// jobActor commits without being a member, like a client that has called assign.
func jobActor(s classicStage, group string, _ ...string) actor {
	k := s.client(kgo.MaxVersions(commitsByName()))
	return actor{stop: k.Close, commit: func(topic string, offset int64) bool {
		req := kmsg.NewPtrOffsetCommitRequest()
		req.Group = group
		req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}}}
		res, err := req.RequestWith(s.Context(), k)
		return err == nil && res.Topics[0].Partitions[0].ErrorCode == 0
	}}
}
