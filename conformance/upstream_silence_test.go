package conformance

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// write stores records in partition 0, each in its own batch.
func (k *realKafka) write(topic string, n int, record kgo.Record) {
	k.t.Helper()
	client := k.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer client.Close()
	record.Topic = topic
	for range n {
		if err := client.ProduceSync(k.t.Context(), new(record)).FirstErr(); err != nil {
			k.t.Fatal(err)
		}
	}
}

func (k *realKafka) createTopicWith(topic string, settings map[string]*string) {
	k.t.Helper()
	must(k.t, func() (kadm.CreateTopicResponse, error) {
		return k.admin.CreateTopic(k.t.Context(), 1, 1, settings, topic)
	})
	k.awaitInSync(topic)
}

// joinWithNewerProtocol keeps a member of the newer protocol in a group. It returns a function that
// reports whether Kafka has ever given that member a partition of a topic.
func (k *realKafka) joinWithNewerProtocol(group string, topics ...string) (got func(topic string) bool) {
	client, ids := k.connect(), must(k.t, func() (kadm.TopicDetails, error) { return k.admin.ListTopics(k.t.Context(), topics...) })
	var given sync.Map
	req := kmsg.NewPtrConsumerGroupHeartbeatRequest()
	req.Group, req.MemberID, req.SubscribedTopicNames, req.RebalanceTimeoutMillis = group, "waiting", topics, 60_000
	req.Topics = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
	stop := k.repeat(func(ctx context.Context) {
		resp, err := req.RequestWith(ctx, client)
		if err != nil || resp.ErrorCode != 0 {
			return
		}
		req.MemberEpoch = resp.MemberEpoch
		if resp.Assignment != nil {
			req.Topics = req.Topics[:0]
			for _, t := range resp.Assignment.Topics {
				given.Store(kadm.TopicID(t.TopicID), true)
				req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: t.TopicID, Partitions: t.Partitions})
			}
		}
	})
	k.t.Cleanup(stop)
	return func(topic string) bool {
		_, ok := given.Load(ids[topic].ID)
		return ok
	}
}

// Kafka hides a group in which a waiting client has a topic that the daemon may not describe.
func TestHandoverBesideAHiddenClient(t *testing.T) {
	soakOnly(t, "runs a Kafka with ACLs")
	t.Parallel()
	k := startSecureKafka(newSandbox(t))
	k.createTopic("orders", 2)
	k.createTopic("refunds", 1)
	need(t, "etcdctl")
	k.grant(topicRights("orders"))
	k.grant(groupRights("billing"))
	login := k.login("plain", "secret")
	c := k.startOneInFront(login...)
	member := c.startConsumer("member", "billing", "orders", "--from-beginning", "--set", "zookeeper.session.timeout.ms=60000")
	until(t, patience, "the member has registered", func() bool { return c.readTree()["/consumers/billing/owners/orders/0-0"].Value != nil }, member)
	c.tool("offsets", "migrate", "billing")
	reads := func(end int64) {
		t.Helper()
		k.write("orders", 1, kgo.Record{})
		until(t, patience, fmt.Sprint("the member commits offset ", end), func() bool { return k.committed("billing", "orders")[0] == end })
	}
	reads(1)
	c.tool("offsets", "migrate", "advance", "billing")
	got := k.joinWithNewerProtocol("billing", "orders", "refunds")
	until(t, patience, "the waiting client gets its own topic", func() bool { return got("refunds") })
	reads(2)

	c.terminate()
	c.startDaemon(login...)
	reads(3)
	if stops := c.daemon.linesWith("session of a member ended"); len(stops) > 0 || got("orders") {
		t.Errorf("the waiting client has got the member's topic: %v; the daemon logs %q", got("orders"), stops)
	}

	// Without Read, the daemon can neither prove that the instance is there nor take its place.
	c.terminate()
	k.revoke(rightsOfMuster(kadm.OpRead).Groups("billing"))
	c.startDaemon(login...)
	c.saysOnce("a refused take-over", "session of a member ended")
	if got("orders") {
		t.Error("the hold has lapsed before the member was stopped")
	}
}

// Kafka 3.7 cancels a read of remote storage when the fetch's wait ends.
func TestKafkaWithRemoteStorage(t *testing.T) {
	soakOnly(t, "runs a Kafka with remote storage")
	t.Parallel()
	b := newSandbox(t)
	jars := newPeer(b, "kafka-2", "-Dkafka=3.7.2")
	jars.compile(filepath.Join(filepath.Dir(jars.source), "SlowStorage.java"))
	k := jars.startKafkaOnZooKeeper("remote.log.storage.system.enable=true", "remote.log.storage.manager.class.name=SlowStorage",
		"remote.log.metadata.manager.listener.name=PLAINTEXT", "rlmm.config.remote.log.metadata.topic.replication.factor=1",
		"rlmm.config.remote.log.metadata.topic.num.partitions=1", "remote.log.manager.task.interval.ms=500", "log.retention.check.interval.ms=500")
	k.createTopicWith("archive", map[string]*string{"remote.storage.enable": new("true"), "segment.bytes": new("10000"), "local.retention.ms": new("1")})
	const records = 30
	k.write("archive", records, kgo.Record{Value: []byte(strings.Repeat("x", 1000))})
	until(t, javaPatience, "the first segment is only in remote storage", func() bool { return k.brokers[0].timesLogged("Deleting segment") > 0 })
	c := k.startOneInFront()
	if got := strings.Count(string(c.tool("consume", "archive", "--from-beginning", "-e")), "\n"); got != records {
		t.Errorf("got %d records, want %d", got, records)
	}
	if cancelled := k.brokers[0].timesLogged("a read is cancelled"); cancelled > 0 {
		t.Errorf("Kafka has cancelled %d reads", cancelled)
	}
}

// offsetsBefore sends ListOffsets 0 about partition 0.
func offsetsBefore(o *outside, topic string, at time.Time) []int64 {
	o.t.Helper()
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.ListOffsets.Int16(), 0)
	req := &kmsg.ListOffsetsRequest{ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: topic,
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: at.UnixMilli(), MaxNumOffsets: 1}}}}}
	resp := must(o.t, func() (*kmsg.ListOffsetsResponse, error) {
		return req.RequestWith(o.t.Context(), o.connect(kgo.MaxVersions(versions)))
	})
	if code := resp.Topics[0].Partitions[0].ErrorCode; code != 0 {
		o.t.Errorf("topic %s at %s: error %d", topic, o.kafka, code)
	}
	return resp.Topics[0].Partitions[0].OldStyleOffsets
}

func TestKafkaWithoutTimestamps(t *testing.T) {
	soakOnly(t, "runs Kafka 3.9 and 4.4")
	t.Parallel()
	b := newSandbox(t)
	old, current := newPeer(b, "kafka-3.9").startKafkaOnZooKeeper("inter.broker.protocol.version=2.8"), startKafka(b, kafkaSetup{})
	old.createTopicWith("clicks", map[string]*string{"segment.bytes": new("10000")})
	old.createTopicWith("oldest", map[string]*string{"segment.bytes": new("10000"), "message.format.version": new("0.8.2")})
	current.createTopicWith("clicks", nil)
	const half = 30
	fill := func() {
		record := kgo.Record{Value: []byte(strings.Repeat("x", 1000)), Timestamp: time.UnixMilli(-1)}
		old.write("clicks", half, record)
		old.write("oldest", half, record)
		current.write("clicks", half, record)
	}
	fill()
	at := time.Now()
	fill()
	for k, topics := range map[*realKafka][]string{old: {"clicks", "oldest"}, current: {"clicks"}} {
		c := k.startOneInFront()
		for _, topic := range topics {
			want := []int64{0}
			if k == old {
				want = offsetsBefore(&outside{b, k.direct}, topic, at)
			}
			if got := offsetsBefore(&outside{b, c.kafka}, topic, at); !slices.Equal(got, want) || got[0] > half {
				t.Errorf("topic %s: the daemon answers %d, want %d", topic, got, want)
			}
			plan := c.tool("offsets", "reset", "g", "--topic", topic, "--store", "registry", "--to-time", at.UTC().Format(time.RFC3339Nano), "-o", "json")
			if missing := lacks(string(plan), `"after": 0,`, "no timestamps"); missing != nil {
				t.Errorf("topic %s: the plan lacks %q:\n%s", topic, missing, plan)
			}
		}
		if k == old {
			c.feed([]byte("line\n"), c.muster, "produce", "oldest", "--no-idempotence", "--etcd-endpoints", c.etcd)
			if end := k.ends("oldest")[0]; end != 2*half+1 {
				t.Errorf("after muster produce, the log ends at %d", end)
			}
		}
	}
}

// ZooKeeper masks the digests of an ACL for a session without the right ADMIN.
func TestCutoverKeepsDigestACLs(t *testing.T) {
	soakOnly(t, "needs Kafka 3.9 on ZooKeeper")
	t.Parallel()
	e := &oldTree{estate: newEstate(t)}
	e.old = e.connectZooKeeper(e.behind.zookeeper)
	if err := e.old.AddAuth("digest", []byte("app:secret")); err != nil {
		t.Fatal(err)
	}
	const allButAdmin = zk.PermAll &^ zk.PermAdmin
	app := zk.DigestACL(zk.PermAll, "app", "secret")
	acls := map[string][]zk.ACL{
		"open":   slices.Concat(app, zk.WorldACL(allButAdmin)),
		"closed": slices.Concat(app, zk.DigestACL(zk.PermAll, "muster", "secret")),
		"masked": slices.Concat(app, zk.DigestACL(allButAdmin, "muster", "secret")),
	}
	ids := func(group string) string { return "/kafka/consumers/" + group + "/ids" }
	for group, acl := range acls {
		e.put(e.old, "/kafka/consumers/"+group+"/offsets/orders/0", "0")
		e.put(e.old, ids(group), "")
		must(t, func() (*zk.Stat, error) { return e.old.SetACL(ids(group), acl, -1) })
	}
	e.startDaemon(append(e.flags(), "--zookeeper-auth-file", e.behind.file("digest", "muster:secret"))...)
	for group, want := range acls {
		for _, move := range []string{"take", "return"} {
			switch {
			case group != "masked":
				e.says(0, "cutover "+move+" "+group)
			case move == "take": // The blocker could not inherit the digest that Muster cannot see.
				e.says(1, "cutover take masked", "the right ADMIN")
			}
			if got, _, err := e.old.GetACL(ids(group)); !slices.Equal(got, want) {
				t.Errorf("after the %s of group %s, the ACL is %v (%v), want %v", move, group, got, err, want)
			}
		}
	}
}
