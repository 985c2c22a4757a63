//go:build integration

package tests

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// movingGroup is group g on topic t, in a cluster of three.
type movingGroup struct {
	*threeDaemons
	migrator    *migrate.Migrator
	coordinator int32
	other       int32 // a daemon that is not the coordinator
	attached    int32 // where ZooKeeper clients connect
}

func newMovingGroup(t *testing.T, partitions int32) *movingGroup {
	return newMovingGroupIn(t, partitions, registry.StoreEtcd)
}

// newMovingGroupIn is newMovingGroup with a choice of the offsets topic's store.
func newMovingGroupIn(t *testing.T, partitions int32, store string) *movingGroup {
	g := &movingGroup{threeDaemons: startThree(t, listenForZooKeeper(t), onePromptCoordinator, func(c *broker.Config) { c.HTTP = "127.0.0.1:0" })}
	g.createOffsetsTopic(1, store)
	create(t, g.st, "t", partitions, 1)
	for _, d := range g.live {
		shown(t, d, "t")
		g.coordinator = coordinated(t, d, "g")
	}
	g.other = g.coordinator%3 + 1
	g.attached, g.migrator = g.other, migrator(t, g.live[g.other], g.st)
	g.inTopic() // waits until the coordinator has loaded
	return g
}

// atEachDaemon runs a test with its ZooKeeper clients at the coordinator, and elsewhere.
func atEachDaemon(t *testing.T, test func(*testing.T, *movingGroup)) {
	t.Parallel()
	for _, local := range []bool{true, false} {
		t.Run(fmt.Sprint("atCoordinator=", local), func(t *testing.T) {
			t.Parallel()
			g := newMovingGroup(t, 1)
			if local {
				g.attached = g.coordinator
			}
			test(t, g)
		})
	}
}

func (g *movingGroup) move(c migrate.Command, phase string) {
	g.t.Helper()
	move(g.t, g.migrator, "g", c, phase)
}

func (g *movingGroup) moveToTopic() {
	g.t.Helper()
	g.move(migrate.Advance, registry.StorageDual)
	g.move(migrate.Advance, registry.StorageTopic)
}

func (g *movingGroup) kafka() *socket { return dial(g.t, g.live[g.coordinator]) }

// inTopic reads partition 0 as ConsumerOffsetChecker does.
func (g *movingGroup) inTopic() (offset int64) {
	g.t.Helper()
	s := g.kafka()
	defer s.nc.Close()
	wait.For(g.t, func() string {
		got, _ := s.fetch(1, "g", at{topic: "t"})
		if offset = got["t-0"].offset; got["t-0"].code != 0 {
			return fmt.Sprint("fetch: ", got)
		}
		return ""
	})
	return offset
}

// commitToTopic commits partition 0 as a consumer with offsets.storage=kafka does.
func (g *movingGroup) commitToTopic(offset int64) {
	g.t.Helper()
	same(g.t, "commit", g.kafka().commit(1, "g", at{topic: "t", offset: offset}), map[string]int16{"t-0": 0})
}

// wantOffsets checks partition 0 in the topic, and as a new ZooKeeper client of each daemon reads it.
func (g *movingGroup) wantOffsets(when string, inTopic, read int64) {
	g.t.Helper()
	if got := g.inTopic(); got != inTopic {
		g.t.Errorf("%s: the topic has %d, want %d", when, got, inTopic)
	}
	for id := range g.live {
		c := g.connectTo(id)
		if got := c.read(0); got != read {
			g.t.Errorf("%s: daemon %d returns %d, want %d", when, id, got, read)
		}
		c.conn.Close()
	}
}

// oldClient makes the requests of Kafka 0.8's consumer.
type oldClient struct{ resumingClient }

func offsetNode(n int) string { return fmt.Sprint("/consumers/g/offsets/t/", n) }
func ownerNode(n int) string  { return fmt.Sprint("/consumers/g/owners/t/", n) }

func (g *movingGroup) connectTo(id int32) *oldClient {
	g.t.Helper()
	c := &oldClient{resumingClient{t: g.t, address: g.live[id].ZooKeeperAddress()}}
	c.want(zk.Sync(), zk.OK)
	return c
}

// join registers a member, which claims the partitions.
func (g *movingGroup) join(id string, partitions ...int) *oldClient {
	g.t.Helper()
	c := g.connectTo(g.attached)
	c.mkdirs("", "/ids", "/owners", "/owners/t")
	c.want(zk.Create("/consumers/g/ids/"+id, `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`, zk.Ephemeral), zk.OK, zk.NodeExists)
	for _, n := range partitions {
		c.read(n)
		c.want(zk.Create(ownerNode(n), id+"-0", zk.Ephemeral), zk.OK, zk.NodeExists)
		if owner := c.do(zk.GetData(ownerNode(n), false)).Data; string(owner) != id+"-0" {
			g.t.Fatalf("%s has claimed partition %d, and its owner is %q", id, n, owner)
		}
	}
	return c
}

func (c *oldClient) mkdirs(dirs ...string) {
	c.t.Helper()
	for _, dir := range dirs {
		c.want(zk.Mkdir("/consumers/g"+dir), zk.OK, zk.NodeExists)
	}
}

func (c *oldClient) leave() {
	c.t.Helper()
	wait.For(c.t, func() string {
		if c.conn.Do(zk.CloseSession()).Err == zk.OK || c.connect() == zk.SessionExpired {
			return ""
		}
		return "the session is still open"
	})
}

func (c *oldClient) read(n int) int64 {
	c.t.Helper()
	reply := c.do(zk.GetData(offsetNode(n), false))
	if reply.Err == zk.NoNode {
		return offsets.None
	}
	offset, err := strconv.ParseInt(string(reply.Data), 10, 64)
	must(c.t, err)
	return offset
}

func (c *oldClient) commit(n int, offset int64) {
	c.t.Helper()
	set := zk.SetData(offsetNode(n), fmt.Sprint(offset), -1)
	code := c.do(set).Err
	if code == zk.NoNode {
		c.mkdirs("", "/offsets", "/offsets/t")
		if code = c.do(zk.Create(offsetNode(n), fmt.Sprint(offset), zk.Persistent)).Err; code == zk.NodeExists {
			code = c.do(set).Err
		}
	}
	if code != zk.OK {
		c.t.Fatalf("commit of %d: error %d", offset, code)
	}
}

func TestZooKeeperMemberMigrates(t *testing.T) {
	atEachDaemon(t, func(t *testing.T, g *movingGroup) {
		member := g.join("a", 0)
		member.commit(0, 10)
		g.wantOffsets("at first", offsets.None, 10)
		offset := int64(10)
		for _, step := range []struct {
			command migrate.Command
			phase   string
		}{{migrate.Migrate, registry.StorageDual}, {migrate.Advance, registry.StorageTopic},
			{migrate.Rollback, registry.StorageDual}, {migrate.Rollback, registry.StorageRegistry}} {
			g.move(step.command, step.phase)
			g.wantOffsets("on entering "+step.phase, offset, offset)
			inTopic := offset
			for _, change := range []int64{+10, -3} { // the owner may go back
				offset += change
				if member.commit(0, offset); step.phase != registry.StorageRegistry {
					inTopic = offset
				}
				g.wantOffsets("after a commit in "+step.phase, inTopic, offset)
			}
			s, err := g.migrator.Status(t.Context(), "g")
			must(t, err)
			if m := s.Members[0]; !m.ZooKeeper || m.Storage == nil || *m.Storage != step.phase || !*m.Obeys || !s.Next[0].Ready {
				t.Errorf("status in %s: %+v", step.phase, s)
			}
			member.leave()
			member = g.join("a", 0)
		}
	})
}

// Some commit is always on its way from the registry to the topic, and each step must end nevertheless.
func TestMigrationUnderZooKeeperCommits(t *testing.T) {
	t.Parallel()
	members := soak.Choose(6, 30)
	g := newMovingGroup(t, int32(members))
	running, stop := context.WithCancel(t.Context())
	var work sync.WaitGroup
	defer work.Wait()
	defer stop()
	last := make([]int64, members)
	for n := range members {
		g.attached = int32(n%3 + 1)
		member := g.join(fmt.Sprint("m", n), n)
		member.commit(n, 0)
		work.Go(func() {
			for running.Err() == nil {
				last[n]++
				if member.commit(n, last[n]); n < 3 && member.read(n) != last[n] {
					t.Errorf("partition %d does not have the commit of %d", n, last[n])
				}
			}
		})
	}
	g.moveToTopic()
	g.move(migrate.Rollback, registry.StorageDual)
	g.move(migrate.Rollback, registry.StorageRegistry)
	g.moveToTopic()
	stop()
	work.Wait()
	found, err := g.migrator.Topic.Fetch(t.Context(), "g")
	must(t, err)
	for n, want := range last {
		if got := found[registry.TopicPartition{Topic: "t", Number: int32(n)}].Offset; got != want {
			t.Errorf("partition %d: the topic has %d, want %d", n, got, want)
		}
	}
}

// One of Muster's consumers wakes up after a ZooKeeper member has taken its partition.
func TestZooKeeperOwnerFencesItsPredecessor(t *testing.T) {
	atEachDaemon(t, func(t *testing.T, g *movingGroup) {
		g.commitToTopic(1)
		g.moveToTopic()
		s, fence := g.kafka(), offsets.Fence{Token: owning(t, g.st, "m-0", 0)[0]}
		if code := s.fenced(0, 10, fence); code != 0 {
			t.Fatalf("the owner's commit: error %d", code)
		}
		owning(t, g.st, "", 0)
		member := g.join("a", 0)
		if code := s.fenced(0, 30, fence); code != kerr.IllegalGeneration.Code {
			t.Errorf("the former owner's commit: error %d", code)
		}
		member.commit(0, 50)
		s.fenced(0, 30, fence)
		member.leave()
		g.wantOffsets("at last", 50, 50)

		fence.Token = owning(t, g.st, "m-0", 0)[0]
		if code := s.fenced(0, 60, fence); code != 0 {
			t.Errorf("the next owner's commit: error %d", code)
		}
	})
}

// In phase topic the key may be far behind, so a write that raises it can still be a step back.
func TestStaleKeyDoesNotRewindTheTopic(t *testing.T) {
	atEachDaemon(t, func(t *testing.T, g *movingGroup) {
		tool := g.connectTo(g.attached)
		tool.commit(0, 10)
		g.moveToTopic()
		g.commitToTopic(100)
		g.wantOffsets("the key is stale", 100, 100)

		idle := g.join("idle")
		idle.commit(0, 20)
		g.wantOffsets("a member commits without a claim", 100, 100)
		tool.commit(0, 30)
		g.wantOffsets("a second session commits without an owner", 100, 100)
		owner := g.join("owner", 0)
		tool.commit(0, 40)
		g.wantOffsets("a second session commits beside the owner", 100, 100)
		tool.commit(0, 110)
		g.wantOffsets("a second session commits forwards", 110, 110)

		idle.leave()
		owner.leave()
		tool.commit(0, 5)
		g.wantOffsets("a tool resets the empty group", 5, 5)
	})
}

// Kafka 0.8 commits -1 for a partition that it has not fetched yet, and the topic stores any number.
// The key may then be ahead of a rewind, so a reader gets the start of the log.
func TestZooKeeperClientsBesideNegativeOffsets(t *testing.T) {
	atEachDaemon(t, func(t *testing.T, g *movingGroup) {
		tool, offset := g.connectTo(g.attached), int64(10)
		tool.commit(0, offset)
		g.moveToTopic()
		for _, negative := range []int64{-1, -2} {
			g.commitToTopic(negative)
			g.wantOffsets("a negative offset", negative, 0)
			offset++
			tool.commit(0, offset)
			g.wantOffsets("the next commit", offset, offset)
		}
		g.join("a", 0).commit(0, -1)
		g.wantOffsets("the owner commits -1", offset, offset)
	})
}

func TestZooKeeperCommitFindsTheNextCoordinator(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	member := g.join("a", 0)
	g.move(migrate.Migrate, registry.StorageDual)
	member.commit(0, 15)
	g.stop(g.coordinator)
	member.commit(0, 20)
	g.coordinator = coordinated(t, g.live[g.other], "g")
	g.wantOffsets("another daemon coordinates", 20, 20)
}

func TestZooKeeperCommitWaitsForTheCoordinator(t *testing.T) {
	t.Parallel()
	g := newMovingGroupIn(t, 1, registry.StoreDisk)
	member := g.join("a", 0)
	member.commit(0, 10)
	g.move(migrate.Migrate, registry.StorageDual)
	member.commit(0, 15)
	reader := g.connectTo(g.other)
	g.stop(g.coordinator)
	member.want(zk.Ping(), zk.OK) // on a live connection
	member.conn.Send(zk.SetData(offsetNode(0), "20", -1))
	reader.conn.Want(zk.ConnectionLoss, zk.GetData(offsetNode(0), false))
	if code := member.conn.Receive().Err; code != zk.ConnectionLoss {
		t.Errorf("a commit without the coordinator: error %d, want a closed connection", code)
	}
	wait.For(t, func() string {
		const want = `muster_offset_divergence{ahead="registry",group="g",partition="0",topic="t"} 5`
		if _, metrics := get(t, g.live[g.other].HTTPAddress(), "/metrics", ""); !strings.Contains(metrics, want+"\n") {
			return "the metrics lack " + want
		}
		return ""
	})
	g.start(g.coordinator)
	member.commit(0, 20)
	g.wantOffsets("the coordinator is back", 20, 20)
	member.want(zk.Exists(ownerNode(0), false), zk.OK)
}

// A Kafka client and a ZooKeeper member take turns. The Kafka client leaves no key in the registry.
func TestZooKeeperMemberFollowsAClassicGroup(t *testing.T) {
	atEachDaemon(t, func(t *testing.T, g *movingGroup) {
		s := g.kafka()
		for _, offset := range []int64{10, 30} {
			classic := s.formGroup(newJoin(3, "g", "t"))
			if offset > 10 {
				g.wantOffsets("the Kafka client starts", offset-10, offset-10)
			}
			s.wantCode(classic.commit(at{topic: "t", offset: offset}), nil)
			s.wantCode(&kmsg.LeaveGroupRequest{Group: "g", MemberID: classic.id}, nil)
			g.awaitEndOfClassicGroup()

			// Some libraries create the node only if they cannot read it.
			member := g.join("a", 0)
			node := member.do(zk.GetData(offsetNode(0), false))
			if string(node.Data) != fmt.Sprint(offset) {
				t.Errorf("the ZooKeeper member starts at %q, want %d", node.Data, offset)
			}
			member.want(zk.SetData(offsetNode(0), fmt.Sprint(offset+10), int(node.Stat.Version)), zk.OK)
			member.leave()
		}
	})
}

// Without a migration, a ZooKeeper member and a Kafka member still start at the last commit.
func TestZooKeeperMemberStartsAtTheLastCommit(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	tool := g.connectTo(g.attached)
	for i, offset := range []int64{80, 10, 60} { // the member finds no node, a full one and an empty one
		if i == 2 {
			tool.want(zk.Delete(offsetNode(0), -1), zk.OK, zk.NoNode)
		}
		g.commitToTopic(offset)
		if i == 2 {
			tool.want(zk.Create(offsetNode(0), "", zk.Persistent), zk.OK, zk.NodeExists)
		}
		member := g.join("a", 0)
		if got := member.read(0); got != offset {
			t.Errorf("the member starts at %d, want %d", got, offset)
		}
		member.commit(0, offset+5)
		member.leave()
		s := g.kafka()
		same(t, "reset", s.commit(2, "g", at{topic: "t", offset: 50}), map[string]int16{"t-0": 0})
	}
	tool.want(zk.Delete(offsetNode(0), -1), zk.OK, zk.NoNode)
	g.commitToTopic(70)
	tool.want(zk.Create(offsetNode(0), "", zk.Persistent), zk.OK, zk.NodeExists)
	tool.commit(0, 3)
	g.wantDescribed("after a lower commit to the registry", 3)
	g.kafka().formGroup(newJoin(3, "g", "t"))
	if got := g.inTopic(); got != 3 {
		t.Errorf("the Kafka member starts at %d, want 3", got)
	}
}

// wantDescribed checks the offset of partition 0 that groups describe shows.
func (g *movingGroup) wantDescribed(when string, want int64) {
	g.t.Helper()
	topic, err := groupapi.Open(groupapi.Dialer{}, g.live[g.other].Address())
	must(g.t, err)
	defer topic.Close()
	d, _, err := groups.Describe(g.t.Context(), g.st, "", "g", nil, topic, groups.Elsewhere{})
	if must(g.t, err); d.Partitions[0].Offset == nil {
		g.t.Errorf("%s: no offset is shown, want %d", when, want)
	} else if got := *d.Partitions[0].Offset; got != want {
		g.t.Errorf("%s: offset %d is shown, want %d", when, got, want)
	}
}

// A member with offsets.storage=kafka and dual.commit.enabled=false never writes its key, but
// the daemons do.
func TestDescribeZooKeeperMemberInTheTopic(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	member := g.join("a", 0)
	g.commitToTopic(10)
	g.wantDescribed("at first", 10)
	g.move(migrate.Migrate, registry.StorageDual)
	g.commitToTopic(20)
	g.move(migrate.Rollback, registry.StorageRegistry)
	g.commitToTopic(30)
	g.wantDescribed("after a rollback", 30)
	member.commit(0, 25)
	g.wantDescribed("after a commit to the registry", 25)

	member.want(zk.Delete(offsetNode(0), -1), zk.OK, zk.NoNode)
	member.leave()
	s := g.kafka()
	s.wantCode(&kmsg.LeaveGroupRequest{Group: "g", MemberID: s.formGroup(newJoin(3, "g", "t")).id}, nil)
	g.awaitEndOfClassicGroup()
	g.join("a", 0)
	g.commitToTopic(40)
	g.wantDescribed("after a classic group", 40)
}

func (g *movingGroup) awaitEndOfClassicGroup() {
	g.t.Helper()
	wait.For(g.t, func() string { return keys(g.t, g.st, "/consumers/g/")["/consumers/g/protocol"].Key })
}

// pykafka commits partitions that it has just released, and an error in some partitions stops it.
func TestZooKeeperMemberCommitsALostPartitionToTheTopic(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 2)
	member, s := g.join("a", 0, 1), g.kafka()
	commit := func(offset int64) {
		t.Helper()
		req := commitRequest(1, "g", at{topic: "t", offset: offset}, at{topic: "t", number: 1, offset: offset})
		req.MemberID = "a"
		for _, p := range s.ask(req).(*kmsg.OffsetCommitResponse).Topics[0].Partitions {
			if p.ErrorCode != 0 {
				t.Errorf("commit of %d to partition %d: error %d", offset, p.Partition, p.ErrorCode)
			}
		}
	}
	g.move(migrate.Migrate, registry.StorageDual)
	commit(10)
	member.want(zk.Delete(ownerNode(0), -1), zk.OK, zk.NoNode)
	g.join("b", 0).commit(0, 30)
	commit(20)
	g.wantOffsets("the lost partition", 30, 30)
	if key := keys(t, g.st, "/consumers/g/")["/consumers/g/offsets/t/1-0"]; string(key.Value) != "30" || member.read(1) != 20 {
		t.Errorf("the lost partition's key is %q, want 30; the other partition has %d, want 20", key.Value, member.read(1))
	}
}

func TestZooKeeperCommitReachesBothStoresAtOneRevision(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 1)
	g.attached = g.coordinator
	member := g.join("a", 0)
	member.commit(0, 1)
	g.move(migrate.Advance, registry.StorageDual)
	const key = "/consumers/g/offsets/t/1-0"
	offset := int64(1)
	wait.Until(t, "a commit shares its revision with a record of the topic", func() bool { // a transaction that times out is repeated alone
		offset++
		member.commit(0, offset)
		revision, shared := keys(t, g.st, key)[key].ModRevision, false
		for _, kv := range keys(t, g.st, registry.Root("").Coordination()) {
			shared = shared || kv.ModRevision == revision
		}
		return shared
	})
	g.wantOffsets("at last", offset, offset)
}
