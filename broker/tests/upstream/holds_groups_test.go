//go:build integration

package tests

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

func TestHolds(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t)
	r.run("every-version-commits-to-Kafka", holdsEveryVersion)
	r.run("hand-over-and-back", holdsHandOver)
	r.run("classic-members", holdsClassicMembers)
	r.run("classic-client-waits", holdsClassicClientWaits)
	r.run("members-stop-when-the-hold-is-lost", holdsLostUnderMembers)
	r.run("owners-stop-when-the-hold-is-lost", holdsLostUnderOwners)
	r.run("owners-stop-when-the-group-is-taken", holdsTakenUnderOwners)
	r.run("tools-leave-no-hold", holdsTools)
	r.run("fences", holdsFences)
	r.run("ZooKeeper-members", holdsZooKeeper)
	r.run("phase-registry", holdsPhaseRegistry)
	r.run("deletions", holdsDeletions)
	r.run("lost-response", holdsLostResponse)
	r.run("late-commit", holdsLateCommit)
	r.run("odd-names", holdsOddNames)
	r.run("missing-right", holdsMissingRight)
}

var holdsT0 = registry.TopicPartition{Topic: "t"}

func holdsEveryVersion(r *holdsRig) {
	for version := int16(1); version <= 10; version++ {
		r.want(fmt.Sprint("commit in version ", version), r.commit(version, holdsMember{}, "t", 100+int64(version)), int16(0))
		got, epoch := r.inKafka("t"), int32(-1)
		if version >= 6 {
			epoch = 0
		}
		r.want("in Kafka", fmt.Sprint(got.Offset, *got.Metadata, got.LeaderEpoch), fmt.Sprint(100+version, "note", epoch))
		r.want("fetched", r.fetch(min(version, 7), "t"), 100+int64(version))
	}
	r.want("no offset", r.fetch(1, "u"), offsets.None)
	r.want("commit to a further topic", r.commit(2, holdsMember{}, "u", 1), int16(0))
	assignment, err := consumerproto.ParseAssignment(r.holder().MemberAssignment)
	r.must(err)
	r.want("assignment", len(assignment.Topics), 2)
	for _, t := range assignment.Topics {
		r.want("partitions of "+t.Topic, fmt.Sprint(t.Partitions), "[0 1]")
	}
	found, err := r.tool.Fetch(r.Context(), r.group)
	r.must(err)
	r.want("the time of the holder's own commit is known", found[r.group][holdsT0].At != nil, true)
	resp := r.once(5, &kmsg.OffsetFetchRequest{Group: r.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "nowhere", Partitions: []int32{0}}}}).(*kmsg.OffsetFetchResponse)
	r.want("an unknown topic has no offset", fmt.Sprint(resp.ErrorCode, resp.Topics[0].Partitions[0].ErrorCode, resp.Topics[0].Partitions[0].Offset), "0 0 -1")
}

func holdsHandOver(r *holdsRig) {
	r.want("commit", r.commit(2, holdsMember{}, "t", 10), int16(0))
	h := r.hold()
	r.want("hold", fmt.Sprint(h.Known, h.Held, h.Holder, h.Wanted()), "true true 1 false")

	for _, want := range []bool{true, false} {
		wasHeld, err := r.tool.Release(r.Context(), r.group)
		r.must(err)
		r.want("was held", wasHeld, want)
	}
	m, err := r.joinKafka()
	r.must(err)
	r.want("where the new client starts", r.inKafka("t").Offset, int64(10))
	r.commitAtKafka(m, 20)
	r.want("taken", r.hold().Taken(), true)
	waiting, _ := r.zooKeeperMember()
	for _, version := range []int16{1, 2} {
		_, code := r.tryFetch(version, "t")
		r.want("an old member's fetch", code, kerr.CoordinatorLoadInProgress.Code)
	}
	r.want("a monitor's fetch", r.fetch(7, "t"), int64(20))
	waiting.Must(zk.CloseSession())
	r.want("commit of 0.8", r.commit(1, holdsMember{}, "t", 11), kerr.UnknownServerError.Code)
	r.want("commit of 0.9", r.commit(2, holdsMember{}, "t", 11), kerr.UnknownMemberID.Code)
	r.want("join", r.once(2, r.joinRequest("")).(*kmsg.JoinGroupResponse).ErrorCode, kerr.CoordinatorLoadInProgress.Code)
	found, err := r.tool.Fetch(r.Context(), r.group)
	r.must(err)
	r.want("what a tool reads", found[r.group][holdsT0], groupapi.Offset{Offset: 20, Epoch: offsets.EpochOf(0), Metadata: "note"})
	err = r.tool.Commit(r.Context(), r.group, map[registry.TopicPartition]groupapi.Offset{holdsT0: {Offset: 1}})
	r.want("a tool's commit is refused", errors.Is(err, groupapi.ErrInUse), true)
	r.want("the deletion is refused", errors.Is(r.tool.DeleteGroup(r.Context(), r.group), groupapi.ErrInUse), true)

	r.leaveKafka(m)
	r.want("where the old client goes on", r.fetch(1, "t"), int64(20))
	r.want("held for what may be a monitor of the lag", r.hold().Held, false)
	r.zooKeeperMember()
	r.want("fetch", r.fetch(1, "t"), int64(20))
	r.want("held for a member", r.hold().Held, true)
}

func holdsClassicMembers(r *holdsRig) {
	m := r.joinHere()
	r.want("held before the first member is in", r.hold().Held, true)
	r.want("commit", r.commit(2, m, "t", 5), int16(0))
	r.want("another generation", r.commit(2, holdsMember{m.id, m.generation + 1}, "t", 6), kerr.IllegalGeneration.Code)
	r.want("no member", r.commit(2, holdsMember{}, "t", 7), kerr.UnknownMemberID.Code)
	r.want("in Kafka", r.inKafka("t").Offset, int64(5))

	_, err := r.tool.Release(r.Context(), r.group)
	if !errors.Is(err, groupapi.ErrInUse) || !strings.Contains(err.Error(), m.id) {
		r.Fatalf("release under a member: %v", err)
	}
	r.once(2, r.leaveRequest(m))
	r.release()
	r.want("held", r.hold().Held, false)
}

func holdsClassicClientWaits(r *holdsRig) {
	here := r.joinHere()
	r.want("commit", r.commit(2, here, "t", 5), int16(0))
	odd := r.joinRequest("")
	odd.InstanceID, odd.Protocols[0].Name = new("odd"), "odd"
	refused, err := odd.RequestWith(r.Context(), r.direct)
	r.must(err)
	r.want("a client with an assignor of its own", refused.ErrorCode, kerr.InconsistentGroupProtocol.Code)

	m, err := r.joinKafka()
	r.must(err)
	assignment, err := consumerproto.ParseAssignment(r.syncKafka(m))
	r.must(err)
	r.want("topics of the client that waits", len(assignment.Topics), 0)
	r.want("wanted", r.hold().Wanted(), true)
	r.want("commit", r.commit(2, here, "t", 6), int16(0))

	// The client sends no heartbeat, and so does not join the rebalance that another one begins.
	second := r.joinRequest("")
	second.InstanceID = new("second")
	go second.RequestWith(r.Context(), upstreamtest.Client(r, r.kafka.ListenAddrs()))
	wait.Until(r, "the second client", func() bool { return len(r.hold().Others) == 2 })
	r.want("commit during the rebalance", r.commit(2, here, "t", 7), int16(0))

	r.once(2, r.leaveRequest(here))
	wait.Until(r, "the release", func() bool { return r.hold().Taken() })
	r.want("where the clients start", r.inKafka("t").Offset, int64(7))
}

// evict ends the holder's session as Kafka does when the daemons are away for a minute, and lets a
// client of Kafka in before the holder notices.
func (r *holdsRig) evict() holdsMember {
	r.Helper()
	r.leaveKafka(holdsMember{id: r.holder().MemberID})
	m, err := r.joinKafka()
	r.must(err)
	return m
}

func holdsLostUnderMembers(r *holdsRig) {
	old := r.joinHere()
	r.want("commit", r.commit(2, old, "t", 5), int16(0))
	m := r.evict()
	r.commitAtKafka(m, 50)
	_, code := r.tryFetch(1, "t")
	r.want("fetch", code, kerr.CoordinatorLoadInProgress.Code)
	r.want("commit", r.commit(2, old, "t", 6), kerr.UnknownMemberID.Code)
	beat := r.once(2, &kmsg.HeartbeatRequest{Group: r.group, MemberID: old.id, Generation: old.generation}).(*kmsg.HeartbeatResponse)
	r.want("heartbeat", beat.ErrorCode, kerr.RebalanceInProgress.Code)

	r.leaveKafka(m)
	wait.Until(r, "the hold, although the member asks for nothing", func() bool { return r.hold().Held })
	r.want("fetch", r.fetch(1, "t"), int64(50))
}

func holdsTools(r *holdsRig) {
	replace := func(offset, seen int64) int {
		changed, err := r.tool.Replace(r.Context(), r.group, map[registry.TopicPartition]groupapi.Offset{holdsT0: {Offset: offset}}, map[registry.TopicPartition]int64{holdsT0: seen})
		r.must(err)
		return len(changed)
	}
	r.want("changed", replace(10, offsets.None), 0)
	r.want("held", r.hold().Held, false)
	r.commitAtKafka(holdsMember{}, 20)
	r.want("changed behind the daemon's back", replace(11, 10), 1)
	r.want("changed", replace(21, 20), 0)

	r.want("commit", r.commit(2, holdsMember{}, "t", 30), int16(0))
	r.want("changed under the hold", replace(22, 21), 1)
	r.want("changed", replace(31, 30), 0)
	r.release()
	r.commitAtKafka(holdsMember{}, 40)
	r.want("changed after the release", replace(32, 31), 1)
	r.want("in Kafka", r.inKafka("t").Offset, int64(40))

	list, err := r.tool.Groups(r.Context())
	r.must(err)
	r.want("listed", slices.Contains(list, groupapi.Group{Name: r.group, State: groupapi.StateEmpty}), true)
	g, err := r.tool.Describe(r.Context(), r.group)
	r.must(err)
	r.want("state", g.State, groupapi.StateEmpty)
}

func holdsFences(r *holdsRig) {
	store, p := r.daemon.Registry(), registry.Partition{Topic: "t"}
	owner := registry.Root("").Group(r.group).Owner(p)
	claim := func(member string) (*offsets.Topic, int64) {
		_, err := store.Txn(r.Context(), registry.Txn{Then: []registry.Op{registry.Delete(owner)}})
		r.must(err)
		res, err := store.Txn(r.Context(), registry.Txn{Then: []registry.Op{registry.Put(owner, []byte(member+"-0"), 0)}})
		r.must(err)
		topic := offsets.NewTopic(offsets.TopicOptions{Store: store, Group: r.group, Member: member, SocketTimeout: upstreamtest.Patience})
		r.Cleanup(func() { topic.Close() })
		_, err = topic.Fetch(r.Context(), []offsets.Claim{{Partition: p, Token: res.Revision}})
		r.must(err)
		return topic, res.Revision
	}
	commit := func(topic *offsets.Topic, token, offset int64) string {
		out, err := topic.Commit(r.Context(), []offsets.Commit{{Partition: p, Token: token, Offset: offset}})
		r.must(err)
		return fmt.Sprint("stored ", out[0].Stored, ", fenced ", out[0].Fenced)
	}
	first, firstToken := claim("a")
	r.want("the owner's commit", commit(first, firstToken, 5), "stored true, fenced false")
	second, secondToken := claim("b")
	r.want("the former owner's commit", commit(first, firstToken, 6), "stored false, fenced true")
	r.want("in Kafka", r.inKafka("t").Offset, int64(5))
	r.want("the new owner's commit", commit(second, secondToken, 7), "stored true, fenced false")
}

// zooKeeperMember registers a member of Kafka 0.8.
func (r *holdsRig) zooKeeperMember() (c *zk.Client, dir string) {
	c, dir = zk.Dial(r, r.daemon.ZooKeeperAddress()), "/consumers/"+r.group
	for _, sub := range []string{"/ids", "/owners/t", "/offsets/t"} {
		c.MkdirAll(dir + sub)
	}
	c.Must(zk.Create(dir+"/ids/m", `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`, zk.Ephemeral))
	return c, dir
}

func (r *holdsRig) advance(phase string) {
	r.Helper()
	topic, err := migrate.NewCoordinator(r.daemon.Address())
	r.must(err)
	defer topic.Close()
	res, err := (&migrate.Migrator{Store: r.daemon.Registry(), Topic: topic}).Run(r.Context(), r.group, migrate.Advance, migrate.Options{Timeout: upstreamtest.Patience})
	r.must(err)
	r.want("phase", res.Phase, phase)
}

func holdsZooKeeper(r *holdsRig) {
	c, dir := r.zooKeeperMember()
	node := dir + "/offsets/t/0"
	c.Must(zk.Create(dir+"/owners/t/0", "m-0", zk.Ephemeral))
	c.Must(zk.Create(node, "5", zk.Persistent))
	r.advance(registry.StorageDual)
	wait.Until(r, "the hold, although the member commits nothing", func() bool { return r.hold().Held })
	c.Must(zk.SetData(node, "6", -1))
	r.want("in Kafka", r.inKafka("t").Offset, int64(6))
	r.advance(registry.StorageTopic)
	_, err := r.tool.Release(r.Context(), r.group)
	r.want("release under a member", fmt.Sprint(err), "release group "+r.group+": group has members: m")
	c.Must(zk.CloseSession())
	r.release()

	m, err := r.joinKafka()
	r.must(err)
	r.commitAtKafka(m, 60)
	tool := zk.Dial(r, r.daemon.ZooKeeperAddress())
	r.want("what a tool reads", string(tool.Must(zk.GetData(node, false)).Data), "60")
	early, _ := r.zooKeeperMember()
	early.Send(zk.GetData(node, false))
	<-early.Ended() // the client connects again, and repeats its read
	_, code := r.tryFetch(0, "t")
	r.want("fetch of version 0", code, kerr.CoordinatorLoadInProgress.Code)
	r.want("commit of version 0", r.commit(0, holdsMember{}, "t", 7), kerr.UnknownServerError.Code)

	r.leaveKafka(m)
	r.want("fetch of version 0", r.fetch(0, "t"), int64(60))
	r.want("commit of version 0", r.commit(0, holdsMember{}, "t", 61), int16(0))
	r.want("in Kafka", r.inKafka("t").Offset, int64(61))
}

func holdsLostUnderOwners(r *holdsRig) {
	c, dir := r.zooKeeperMember()
	c.Must(zk.Create(dir+"/owners/t/0", "m-0", zk.Ephemeral))
	r.want("commit, as with offsets.storage=kafka", r.commit(1, holdsMember{}, "t", 5), int16(0))
	r.evict()
	r.untilUnowned()
}

// The owner has outlived the daemon that held the group for it.
func holdsTakenUnderOwners(r *holdsRig) {
	_, err := r.joinKafka()
	r.must(err)
	c, dir := r.zooKeeperMember()
	c.Must(zk.Create(dir+"/owners/t/0", "m-0", zk.Ephemeral))
	r.want("commit, as with offsets.storage=kafka", r.commit(1, holdsMember{}, "t", 5), kerr.UnknownServerError.Code)
	r.untilUnowned()
}

func (r *holdsRig) untilUnowned() {
	r.Helper()
	wait.Until(r, "the end of the member's session", func() bool {
		owner, _, err := registry.GetKey(r.Context(), r.daemon.Registry(), registry.Root("").Group(r.group).Owner(registry.Partition{Topic: "t"}))
		return owner == nil && err == nil
	})
}

func holdsPhaseRegistry(r *holdsRig) {
	r.commitAtKafka(holdsMember{}, 8)
	joins := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Group: r.group, Observe: true, Count: -1})
	c, dir := r.zooKeeperMember()
	r.want("the inherited offset", string(c.Must(zk.GetData(dir+"/offsets/t/0", false)).Data), "8")
	r.want("commit of version 0", r.commit(0, holdsMember{}, "u", 9), int16(0))
	r.want("fetch of version 0", r.fetch(0, "u"), int64(9))
	topic := offsets.NewTopic(offsets.TopicOptions{Store: r.daemon.Registry(), Group: r.group, SocketTimeout: upstreamtest.Patience})
	defer topic.Close()
	found, err := topic.FetchFallback(r.Context(), offsets.InRegistry, []registry.Partition{{Topic: "t"}})
	r.must(err)
	r.want("what Muster's consumer inherits", found[0].Offset, int64(8))
	r.want("joins", joins.Hits(), 0)
	r.want("in Kafka", r.inKafka("u").Offset, offsets.None)
}

func holdsDeletions(r *holdsRig) {
	r.want("an unknown group", errors.Is(r.tool.DeleteGroup(r.Context(), r.group), groupapi.ErrNotFound), true)
	m := r.joinHere()
	r.want("commit", r.commit(2, m, "t", 5), int16(0))
	r.want("commit", r.commit(2, m, "u", 6), int16(0))
	r.want("a subscribed topic", errors.Is(r.tool.DeleteOffsets(r.Context(), r.group, []registry.TopicPartition{holdsT0}), groupapi.ErrInUse), true)
	r.must(r.tool.DeleteOffsets(r.Context(), r.group, []registry.TopicPartition{{Topic: "u"}}))
	r.want("in Kafka", fmt.Sprint(r.inKafka("t").Offset, r.inKafka("u").Offset, r.hold().Held), "5 -1 true")
	r.want("a group with a member", errors.Is(r.tool.DeleteGroup(r.Context(), r.group), groupapi.ErrInUse), true)
	r.once(2, r.leaveRequest(m))
	r.must(r.tool.DeleteGroup(r.Context(), r.group))
	r.want("known to Kafka", r.hold().Known, false)
}

// A commit whose connection has ended may still arrive, after later ones.
func holdsLostResponse(r *holdsRig) {
	r.want("commit", r.commit(2, holdsMember{}, "t", 1), int16(0))
	lost := make(chan kmsg.OffsetCommitRequest, 1)
	r.kafka.ControlKey(int16(kmsg.OffsetCommit), func(req kmsg.Request) (kmsg.Response, error, bool) {
		if commit := req.(*kmsg.OffsetCommitRequest); commit.Group == r.group {
			lost <- *commit
			return nil, errors.New("the connection ends"), true
		}
		return nil, nil, false
	})
	r.want("commit", r.commit(2, holdsMember{}, "t", 2), int16(0))
	r.want("commit", r.commit(2, holdsMember{}, "t", 3), int16(0))
	late := <-lost
	late.Topics[0].TopicID = r.kafka.TopicInfo("t").TopicID
	resp, err := late.RequestWith(r.Context(), r.direct)
	r.must(err)
	r.want("the late commit", resp.Topics[0].Partitions[0].ErrorCode, kerr.IllegalGeneration.Code)
	r.want("in Kafka", r.inKafka("t").Offset, int64(3))
}

func holdsLateCommit(r *holdsRig) {
	r.want("commit", r.commit(2, holdsMember{}, "t", 1), int16(0))
	r.want("commit on a newer connection", r.commit(3, holdsMember{}, "t", 3), int16(0))
	late := r.once(2, r.commitRequest(holdsMember{}, "t", 2)).(*kmsg.OffsetCommitResponse)
	r.want("commit on the older one", late.Topics[0].Partitions[0].ErrorCode, kerr.NotCoordinator.Code)
	r.want("in Kafka", r.inKafka("t").Offset, int64(3))
}

func holdsOddNames(r *holdsRig) {
	r.group = "" // the default of Kafka 0.9's consumer
	r.want("commit", r.commit(2, holdsMember{}, "t", 4), int16(0))
	r.want("fetch", r.fetch(1, "t"), int64(4))
	r.want("held", r.hold().Held, false)
	r.group = "\xff"
	r.want("a name that is no text", r.commit(2, holdsMember{}, "t", 4), kerr.InvalidGroupID.Code)
}

func holdsMissingRight(r *holdsRig) {
	fault := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Group: r.group, Err: kerr.GroupAuthorizationFailed, Count: -1})
	r.want("commit", r.commit(2, holdsMember{}, "t", 1), kerr.GroupAuthorizationFailed.Code)
	member, _ := r.zooKeeperMember()
	_, code := r.tryFetch(1, "t")
	r.want("fetch, on which 0.8 must not reset", code, kerr.CoordinatorLoadInProgress.Code)
	wait.Until(r, "the cause", func() bool {
		r.tryFetch(1, "t")
		return strings.Contains(r.hold().Problem, "GROUP_AUTHORIZATION_FAILED")
	})
	member.Must(zk.CloseSession())
	fault.Remove()
	r.want("commit", r.commit(2, holdsMember{}, "t", 1), int16(0))
}

// holdsPair returns rigs at two daemons, for a group that the second coordinates. The first has etcd.
func holdsPair(t *testing.T, opts ...kfake.Opt) (r, there *holdsRig) {
	r = newHoldsRig(t, opts...)
	cfg := r.daemon.Peer(t, 2)
	cfg.ZooKeeperListen, cfg.SessionTimeout = "", upstreamtest.Patience
	second := upstreamtest.Start(t, cfg) // before there are coordinators, so that it gets some
	wait.Until(r, "daemon 1 to know daemon 2", func() bool {
		return len(r.once(2, kmsg.NewPtrMetadataRequest()).(*kmsg.MetadataResponse).Brokers) == 2
	})
	spec := registry.TopicSpec{Name: "__consumer_offsets", Partitions: 4, ReplicationFactor: 1, Config: map[string]string{registry.SettingStore: registry.StoreEtcd}}
	_, err := registry.CreateTopic(t.Context(), r.daemon.Registry(), "", spec, []int32{1, 2})
	r.must(err)
	tries := 0
	wait.Until(r, "a group of daemon 2", func() bool { // if daemon 1 took all partitions, it gives some up after 30 s
		tries++
		r.group = fmt.Sprint("g", tries)
		resp := r.once(2, &kmsg.FindCoordinatorRequest{CoordinatorKey: r.group, CoordinatorKeys: []string{r.group}}).(*kmsg.FindCoordinatorResponse)
		return resp.Coordinators[0].NodeID == 2
	})
	return r, (&holdsRig{kafka: r.kafka, daemon: second}).with(t, r.group)
}

func TestHoldsGoOnWithoutEtcd(t *testing.T) {
	soak.Only(t, "a daemon takes seconds to stop without etcd")
	t.Parallel()
	// The daemon is alone, because it may hand the group to another one at any time after 30 s.
	toEtcd := relay.Start(t, relay.Options{To: etcdtest.Start(t, nil)})
	kafka := upstreamtest.Kafka(t, kfake.SeedTopics(2, "t", "u"))
	cfg := upstreamtest.Config(t, kafka)
	cfg.Etcd.Endpoints, cfg.SessionTimeout = []string{toEtcd.Endpoint}, upstreamtest.Patience
	r := (&holdsRig{kafka: kafka, daemon: upstreamtest.Start(t, cfg)}).with(t, "g")
	spec := registry.TopicSpec{Name: "__consumer_offsets", Partitions: 1, ReplicationFactor: 1, Config: map[string]string{registry.SettingStore: registry.StoreEtcd}}
	_, err := registry.CreateTopic(t.Context(), r.daemon.Registry(), "", spec, []int32{1})
	r.must(err)
	m := r.joinHere()
	r.want("commit", r.commit(2, m, "t", 5), int16(0))
	wait.Until(r, "the daemon to know the further topic", func() bool {
		_, code := r.tryFetch(1, "u")
		return code == 0
	})
	toEtcd.Close()
	r.want("commit", r.commit(2, m, "t", 6), int16(0))
	r.want("commit to a further topic", r.commit(2, m, "u", 7), int16(0))
	r.want("fetch", r.fetch(1, "t"), int64(6))
	r.daemon.Close() // it cannot end its session
}

func TestHoldsLeaveADaemonThatIsCutOff(t *testing.T) {
	soak.Only(t, "Kafka counts as down after 10 s")
	t.Parallel()
	var cut atomic.Pointer[string]
	r, there := holdsPair(t, kfake.ListenFn(func(network, address string) (net.Listener, error) {
		l, err := net.Listen(network, address)
		return mirrorCut{l, &cut}, err
	}))
	m := there.joinHere()
	cut.Store(new("muster-2"))
	wait.Until(r, "daemon 1 to hold the group", func() bool {
		found, _ := r.tool.Holds(t.Context(), r.group)
		return found[r.group].Holder == 1
	})
	r.want("commit", r.commit(2, m, "t", 6), int16(0))
}

func TestHoldsPassToTheNextCoordinator(t *testing.T) {
	t.Parallel()
	r, there := holdsPair(t)
	m := there.joinHere()
	there.want("commit", there.commit(2, m, "t", 5), int16(0))
	there.want("the metric", there.hasMetric("muster_kafka_groups_held 1"), true)
	former := r.holder()
	leaves := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.LeaveGroup}, Observe: true, Count: -1})

	there.daemon.Stop()
	wait.Until(r, "daemon 1 to hold the group, although its member is idle", func() bool { return r.holder().MemberID != former.MemberID })
	r.want("holder", r.hold().Holder, int32(1))
	r.want("leaves", leaves.Hits(), 0)
	late := r.commitRequest(holdsMember{former.MemberID, 1}, "t", 1)
	late.InstanceID = former.InstanceID
	resp, err := late.RequestWith(t.Context(), r.direct)
	r.must(err)
	r.want("a commit of the former holder", resp.Topics[0].Partitions[0].ErrorCode, kerr.FencedInstanceID.Code)
	r.want("fetch", r.fetch(1, "t"), int64(5))
	r.want("commit", r.commit(2, m, "t", 6), int16(0))
}

func TestHoldsEndAfterTheirLastMemberAndTheirDaemon(t *testing.T) {
	t.Parallel()
	r, there := holdsPair(t)
	m := there.joinHere()
	there.once(2, there.leaveRequest(m))
	former := r.holder()
	leaves := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.LeaveGroup}, Observe: true, Count: -1})
	there.daemon.Stop()
	wait.Until(r, "daemon 1 to take the holder's place", func() bool { return r.holder().MemberID != former.MemberID })
	_, err := r.joinKafka()
	r.must(err)
	wait.Until(r, "the release", func() bool { return leaves.Hits() > 0 })
}

// Without RequireStable, a new coordinator of Kafka 4 answers as of a high watermark that may lack
// the last acknowledged commit.
func TestHoldsReadTheLastCommitAfterAFailover(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t)
	r.want("commit", r.commit(2, holdsMember{}, "t", 5), int16(0))
	var inTransaction atomic.Bool
	r.kafka.ControlKey(int16(kmsg.OffsetFetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
		r.kafka.KeepControl()
		fetch := req.(*kmsg.OffsetFetchRequest)
		p := kmsg.OffsetFetchResponseGroupTopicPartition{Offset: 4}
		if fetch.RequireStable {
			if !inTransaction.Load() {
				return nil, nil, false
			}
			p.Offset, p.ErrorCode = -1, kerr.UnstableOffsetCommit.Code
		}
		if len(fetch.Groups[0].Topics) == 0 {
			return nil, nil, false
		}
		asked := fetch.Groups[0].Topics[0]
		topic := kmsg.OffsetFetchResponseGroupTopic{Topic: asked.Topic, TopicID: asked.TopicID, Partitions: []kmsg.OffsetFetchResponseGroupTopicPartition{p}}
		return &kmsg.OffsetFetchResponse{Version: fetch.Version,
			Groups: []kmsg.OffsetFetchResponseGroup{{Group: r.group, Topics: []kmsg.OffsetFetchResponseGroupTopic{topic}}}}, nil, true
	})
	r.want("fetch", r.fetch(1, "t"), int64(5))
	inTransaction.Store(true)
	r.want("fetch beside an open transaction", r.fetch(1, "t"), int64(4))
}

func TestHoldsOfAnotherClusterCountAsClientsOfKafka(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t)
	other := (&holdsRig{kafka: r.kafka, daemon: upstreamtest.Start(t, upstreamtest.Config(t, r.kafka))}).with(t, r.group)
	r.want("commit", r.commit(2, holdsMember{}, "t", 5), int16(0))
	other.want("taken", other.hold().Taken(), true)
	other.want("commit", other.commit(2, holdsMember{}, "t", 6), kerr.UnknownMemberID.Code)
	other.release()
	r.want("still held", r.hold().Held, true)
}

// The other cluster has looked while the group was empty, so only its join shows that it is second.
func TestHoldsOfTwoClustersAtOnce(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t)
	other := (&holdsRig{kafka: r.kafka, daemon: upstreamtest.Start(t, upstreamtest.Config(t, r.kafka))}).with(t, r.group)
	r.want("commit", r.commit(2, holdsMember{}, "t", 5), int16(0))
	other.hold()
	leaves := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.LeaveGroup}, Observe: true, Count: -1})
	// A look that no commit has caused may get the outdated answer instead.
	wait.Until(r, "the other cluster to join and leave", func() bool {
		r.kafka.ControlKey(int16(kmsg.DescribeGroups), func(req kmsg.Request) (kmsg.Response, error, bool) {
			return &kmsg.DescribeGroupsResponse{Version: req.GetVersion(), Groups: []kmsg.DescribeGroupsResponseGroup{{Group: r.group, State: "Empty"}}}, nil, true
		})
		other.want("commit", other.commit(2, holdsMember{}, "t", 6), kerr.UnknownMemberID.Code)
		return leaves.Hits() > 0
	})
	r.want("leaves", leaves.Hits(), 1)
	r.want("in Kafka", r.inKafka("t").Offset, int64(5))
	r.want("commit", r.commit(2, holdsMember{}, "t", 7), int16(0))
}

// Kafka 2.8 knows neither ConsumerGroupDescribe nor an OffsetFetch for several groups.
func TestHoldsInTheOldestKafka(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t, kfake.MaxVersions(kversion.V2_8_0()))
	holdsTools(r)
	holdsDeletions(r.with(t, "h"))
}
