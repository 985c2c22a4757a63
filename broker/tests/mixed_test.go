//go:build integration

package tests

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

const oldRegistration = `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`

// kafkaMember is a member of group g with the consumer protocol.
type kafkaMember struct {
	*socket
	req *kmsg.ConsumerGroupHeartbeatRequest
}

func (g *movingGroup) kafkaMember(id string) *kafkaMember {
	return &kafkaMember{g.kafka(), &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: "g", MemberID: id, RebalanceTimeoutMillis: 600_000,
		SubscribedTopicNames: []string{"t"}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}}
}

// await sends heartbeats until it is told those partitions. The next one reports them.
func (c *kafkaMember) await(want ...int32) {
	c.t.Helper()
	wait.For(c.t, func() string {
		resp := c.ask(c.req).(*kmsg.ConsumerGroupHeartbeatResponse)
		if resp.ErrorCode != 0 {
			return *resp.ErrorMessage
		}
		var got []int32
		c.req.MemberEpoch, c.req.Topics = resp.MemberEpoch, c.req.Topics[:0]
		for _, t := range resp.Assignment.Topics {
			got, c.req.Topics = t.Partitions, append(c.req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: t.TopicID, Partitions: t.Partitions})
		}
		if !slices.Equal(got, want) {
			return fmt.Sprintf("%s has %v, want %v", c.req.MemberID, got, want)
		}
		return ""
	})
}

func (c *kafkaMember) commit(offset int64) {
	c.t.Helper()
	req := commitRequest(9, "g", at{topic: "t", offset: offset})
	req.MemberID, req.Generation = c.req.MemberID, c.req.MemberEpoch
	c.wantCode(req, nil)
}

func (c *kafkaMember) refused(cause string) {
	c.t.Helper()
	resp := c.wantCode(c.req, kerr.GroupIDNotFound).(*kmsg.ConsumerGroupHeartbeatResponse)
	if !strings.Contains(*resp.ErrorMessage, cause) {
		c.t.Errorf("refused with %q, want %q", *resp.ErrorMessage, cause)
	}
}

// awaitKeys waits until the group has exactly those keys of members and offsets.
func (g *movingGroup) awaitKeys(want string) {
	g.t.Helper()
	wait.For(g.t, func() string {
		kvs, _, err := registry.List(g.t.Context(), g.st, "/consumers/g/", 0)
		var got []string
		for _, kv := range kvs {
			switch at := registry.Root("").Locate(kv.Key); at.Kind {
			case registry.KindMember, registry.KindJoining, registry.KindMixed, registry.KindProtocol:
				got = append(got, strings.TrimPrefix(kv.Key, "/consumers/g/"))
			case registry.KindOwner:
				got = append(got, fmt.Sprintf("%d:%s", at.Partition.Number, kv.Value))
			case registry.KindOffset:
				got = append(got, fmt.Sprintf("%d@%s", at.Partition.Number, kv.Value))
			}
		}
		slices.Sort(got)
		if err != nil || strings.Join(got, " ") != want {
			return fmt.Sprintf("keys %v (%v), want %s", got, err, want)
		}
		return ""
	})
}

func TestMixedGroupThereAndBack(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 2)
	old, client := g.join("old", 0, 1), g.kafkaMember("new")
	old.commit(0, 5)
	client.refused("run: muster offsets migrate g")
	g.move(migrate.Migrate, registry.StorageDual)

	client.await()
	g.awaitKeys("0:old-0 0@5 1:old-0 ids/new ids/old mixed")
	client.commit(99) // ignored
	g.wantOffsets("before the hand-over", 5, 5)
	g.commitToTopic(6)
	g.awaitKeys("0:old-0 0@6 1:old-0 ids/new ids/old mixed")
	old.want(zk.Delete(ownerNode(0), -1), zk.OK, zk.NoNode)
	client.await(0)
	client.commit(8)
	same(t, "the old consumer's commit", g.kafka().commit(1, "g", at{topic: "t", offset: 7}), map[string]int16{"t-0": kerr.IllegalGeneration.Code})
	g.awaitKeys("0:new-0 0@8 1:old-0 ids/new ids/old mixed")

	for _, key := range []string{"mixed", "ids/new"} {
		_, err := g.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete("/consumers/g/" + key)}})
		must(t, err)
		g.awaitKeys("0:new-0 0@8 1:old-0 ids/new ids/old mixed")
	}

	old.leave() // it has committed nothing for partition 1
	client.await(0, 1)
	g.awaitKeys("0@8 1@0 protocol")

	g.join("back")
	g.awaitKeys("0:new-0 0@8 1:new-0 1@0 ids/back ids/new mixed")
	client.await(1)
	client.commit(9)
	client.await(1)
	g.awaitKeys("0@9 1:new-0 1@0 ids/back ids/new mixed")
	client.req.MemberEpoch = -1
	client.wantCode(client.req, nil)
	g.awaitKeys("0@9 1@0 ids/back")
	g.move(migrate.Rollback, registry.StorageRegistry)
}

func TestClientsThatCannotMixAreRefused(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	old := g.join("old", 0)
	old.commit(0, 5)
	g.move(migrate.Migrate, registry.StorageDual)
	connect, streams := newJoin(3, "g", "t"), newJoin(5, "g")
	connect.ProtocolType = "connect"
	streams.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{"t"}, UserData: []byte("tasks")}).AppendTo(nil)
	for _, join := range []*kmsg.JoinGroupRequest{connect, streams} {
		g.kafka().wantCode(join, kerr.InconsistentGroupProtocol)
		g.awaitKeys("0:old-0 0@5 ids/old")
	}
	old.leave()

	pykafka := g.connectTo(g.attached)
	pykafka.want(zk.Create("/consumers/g/ids/pykafka", "t", zk.Ephemeral), zk.OK, zk.NodeExists)
	g.kafkaMember("new").refused("strategy client-defined")
	pykafka.leave()

	member := g.kafka().formGroup(connect)
	g.connectTo(g.attached).want(zk.Create("/consumers/g/ids/old", oldRegistration, zk.Ephemeral), zk.NoAuth)
	g.awaitKeys("0@5 protocol")
	g.kafka().wantCode(member.heartbeat(), nil)
}

func TestClientWaitsForHalfARebalance(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 4)
	a, b := g.join("a"), g.join("b")
	claim := func(m *oldClient, thread string, partitions ...int) {
		for _, p := range partitions {
			m.want(zk.Create(ownerNode(p), thread, zk.Ephemeral), zk.OK, zk.NodeExists)
		}
	}
	claim(a, "a-0", 0, 2)
	g.move(migrate.Migrate, registry.StorageDual)
	client := g.kafkaMember("new")
	client.wantCode(client.req, kerr.CoordinatorNotAvailable)
	claim(b, "b-0", 1, 3)
	wait.Until(t, "the client is refused", func() bool {
		resp := client.ask(client.req).(*kmsg.ConsumerGroupHeartbeatResponse)
		return resp.ErrorCode == kerr.GroupIDNotFound.Code && strings.Contains(*resp.ErrorMessage, "strategy roundrobin")
	})
}

// Some clients state version 1 of the subscription, and write the fields of version 0.
func TestShortSubscriptionJoinsAMixedGroup(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	g.join("old", 0)
	g.move(migrate.Migrate, registry.StorageDual)
	for range 2 { // the first makes it a mixed group
		join := newJoin(3, "g")
		join.Protocols[0].Metadata = consumerproto.EncodeSubscription([]string{"t"})
		join.Protocols[0].Metadata[1] = 1
		g.kafka().wantCode(join, nil)
	}
}

func TestClassicMembersOfAMixedGroupNeedNoCommonAssignor(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	old := g.join("old", 0)
	g.move(migrate.Migrate, registry.StorageDual)
	joins := []*kmsg.JoinGroupRequest{newJoin(3, "g", "t"), newJoin(3, "g", "t")}
	joins[1].Protocols[0].Name = "cooperative-sticky"
	joinAll := func() {
		for _, join := range joins {
			join.MemberID = g.kafka().wantCode(join, nil).(*kmsg.JoinGroupResponse).MemberID
		}
	}
	joinAll()
	old.commit(0, 5)
	old.leave()
	g.awaitKeys("0@5 protocol")
	g.move(migrate.Advance, registry.StorageTopic)
	joinAll()
}

// An old consumer can claim what a Kafka client reads after the stand-ins' keys were lost.
func TestKafkaMemberYieldsToTheOwnerKey(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	g.join("old").commit(0, 5)
	g.move(migrate.Migrate, registry.StorageDual)
	client := g.kafkaMember("new")
	client.await(0)
	old, _, err := registry.GetKey(t.Context(), g.st, "/consumers/g/ids/old")
	must(t, err)
	_, err = g.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/consumers/g/owners/t/1-0", []byte("old-0"), old.Lease)}})
	must(t, err)
	client.await()
	client.commit(3)
	g.wantOffsets("after the former owner's commit", 5, 5)
}

func TestStandInDropsTheKeysOfADeletedTopic(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	g.join("old").commit(0, 5)
	g.move(migrate.Migrate, registry.StorageDual)
	g.kafkaMember("new").await(0)
	_, err := g.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete("/brokers/topics/t"), registry.Delete("/consumers/g/offsets/t/1-0")}})
	must(t, err)
	g.awaitKeys("ids/new ids/old mixed")
}
