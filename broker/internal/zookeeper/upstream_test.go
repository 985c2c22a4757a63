package zookeeper_test

import (
	"testing"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	"github.com/muster-io/muster/internal/testkit/bubble"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	kafkaTopic      = `{"version":1,"partitions":{"0":[]},"home":{"0":0},"kafka":true}`
	kafkaTopicGrown = `{"version":1,"partitions":{"0":[],"1":[]},"home":{"0":0,"1":0},"kafka":true}`
	kafkaTopicGone  = `{"version":1,"partitions":{"0":[]},"home":{"0":0},"kafka":true,"gone":"1796009568591"}`
	firstState      = shopTopicPath + "/partitions/0/state"
)

// inKafkaShop is inShop for daemon 7 and a topic in Kafka.
func inKafkaShop(t *testing.T, test func(*testing.T, *shop)) {
	bubble.Test(t, func(t *testing.T) {
		s := &shop{store: memory.New()}
		s.server = startServer(t, zookeeper.Options{Store: s.store, BrokerID: 7})
		s.put(shopTopicPath, kafkaTopic)
		test(t, s)
	})
}

func wantData(t *testing.T, c *zk.Client, path, want string) {
	t.Helper()
	c.Must(zk.Sync())
	if got := string(c.Must(zk.GetData(path, true)).Data); got != want {
		t.Fatalf("data of %s: %s, want %s", path, got, want)
	}
}

func TestKafkaTopicIsLedByTheDaemonAsked(t *testing.T) {
	inKafkaShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		wantData(t, c, shopTopicPath, `{"version":1,"partitions":{"0":[7]},"home":{"0":0},"kafka":true}`)
		wantData(t, c, firstState, `{"controller_epoch":0,"leader":7,"version":1,"leader_epoch":0,"isr":[7]}`)
		c.Must(zk.GetChildren(shopTopicPath+"/partitions", true))

		s.put(shopTopicPath, kafkaTopicGrown)
		wantEvents(t, c, "data "+shopTopicPath, "children "+shopTopicPath+"/partitions")
		s.wantChildren(c, shopTopicPath+"/partitions", "0", "1")

		// The next daemon names itself. That changes the state, but must not make consumers rebalance.
		c.Close()
		next := startServer(t, zookeeper.Options{Store: s.store, BrokerID: 8}).attach(c.Session)
		next.Must(zk.SetWatches(c.Session.Zxid, []string{shopTopicPath, firstState}, nil, []string{"/brokers/topics"}))
		wantEvents(t, next, "data "+firstState)
		wantData(t, next, firstState, `{"controller_epoch":0,"leader":8,"version":1,"leader_epoch":0,"isr":[8]}`)

		s.write(registry.Delete(shopTopicPath))
		wantEvents(t, next, "deleted "+firstState, "deleted "+shopTopicPath, "children /brokers/topics")
		s.wantChildren(next, "/brokers/topics")
	})
}

func TestKafkaTopicIsHiddenWhileGone(t *testing.T) {
	inKafkaShop(t, func(t *testing.T, s *shop) {
		c := s.join("a", "0")
		c.Must(zk.Sync())
		c.Must(zk.GetData(shopTopicPath, true))
		c.Must(zk.GetChildren("/brokers/topics", true))
		s.put(shopTopicPath, kafkaTopicGone)
		wantEvents(t, c, "deleted "+shopTopicPath, "children /brokers/topics")
		s.wantChildren(c, "/brokers/topics")
		c.Want(zk.NoNode, zk.GetData(firstState, false))
		c.Want(zk.NoNode, zk.Exists(shopTopicPath, true))

		// The owner can finish. A commit to a partition that never existed is dropped.
		c.Must(zk.Create(shopOffsets+"/0", "5", zk.Persistent))
		c.Must(zk.Create(shopOffsets+"/9", "5", zk.Persistent))
		c.Must(zk.Delete(shopOwners+"/0", -1))
		s.wantKeys(shopOffsets, "/0-0=5")
		s.wantKeys(shopOwners)

		away := s.attach(zk.Session{})
		away.Must(zk.Sync())
		away.Close()
		s.put(shopTopicPath, kafkaTopic)
		wantEvents(t, c, "created "+shopTopicPath)
		c.Must(zk.GetData(firstState, false))

		// A daemon that has not seen the return also tells a client that has missed it.
		back := startServer(t, zookeeper.Options{Store: s.store}).attach(away.Session)
		back.Must(zk.SetWatches(away.Session.Zxid, nil, nil, []string{"/brokers/topics"}))
		wantEvents(t, back, "children /brokers/topics")
	})
}

// These are the writes of kafka-topics.sh. None of them may hang on a node that etcd lacks.
func TestKafkaTopicIsReadOnly(t *testing.T) {
	inKafkaShop(t, func(t *testing.T, s *shop) {
		s.put("/brokers/topics/lost", kafkaTopicGone)
		c := s.client()
		c.Want(zk.NoAuth, zk.Create("/config/topics/new", "{}", zk.Persistent))
		c.Want(zk.NoAuth, zk.Create("/brokers/topics/new", shopTopic, zk.Persistent))
		c.Want(zk.NoAuth, zk.Create("/brokers/topics/lost", shopTopic, zk.Persistent))
		c.Want(zk.NoAuth, zk.SetData(shopTopicPath, shopTopic, -1))
		c.Want(zk.NoAuth, zk.Create("/admin/delete_topics/orders", "", zk.Persistent))
		c.Want(zk.NoAuth, zk.Delete(firstState, -1))
		c.Want(zk.NodeExists, zk.Create(firstState, "", zk.Persistent))
		c.Must(zk.Multi(zk.Check(firstState, 0), zk.Check(shopTopicPath, 0)))
		s.wantKeys(shopTopicPath, "="+kafkaTopic)
	})
}

// The marker of a restore stops the sweep, so the guard in the same key must not pass for one.
func TestKafkaGuardIsHidden(t *testing.T) {
	inKafkaShop(t, func(t *testing.T, s *shop) {
		c := s.client()
		s.put("/restoring", "hash")
		c.Must(zk.Sync())
		c.Must(zk.Exists("/restoring", false))
		s.put("/restoring", registry.KafkaGuard)
		c.Must(zk.Sync())
		c.Want(zk.NoNode, zk.Exists("/restoring", false))
		c.Want(zk.NoAuth, zk.Create("/restoring", "", zk.Persistent))
	})
}
