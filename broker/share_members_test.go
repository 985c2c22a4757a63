//go:build integration

package broker

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/internal/testkit/scenario"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// The scenarios compare the coordinator of share groups with Kafka's. These tests cover what Kafka does not have.

func shareBeat(group, member string, epoch int32, topics ...string) *kmsg.ShareGroupHeartbeatRequest {
	return &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: group, MemberID: member, MemberEpoch: epoch, SubscribedTopicNames: topics}
}

func shareReset(group, topic string, partition int32, offset int64) kmsg.Request {
	return &kmsg.AlterShareGroupOffsetsRequest{GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
		{Topic: topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: partition, StartOffset: offset}}}}}
}

func sharedPartitions(resp kmsg.Response) (list []int32) {
	if a := resp.(*kmsg.ShareGroupHeartbeatResponse).Assignment; a != nil {
		for _, t := range a.TopicPartitions {
			list = append(list, t.Partitions...)
		}
	}
	return list
}

// shareAdmin is a client of one daemon in virtual time, which has the topic orders with 4 partitions.
type shareAdmin struct {
	*groupClient
	broker scenario.Broker
	daemon *Daemon
	store  *memory.Store
}

func withShareAdmin(t *testing.T, cfg Config, test func(*testing.T, shareAdmin)) {
	bubble.Test(t, func(t *testing.T) {
		cfg.DataDir, cfg.FS, cfg.OffsetsTopicPartitions = t.TempDir(), cmp.Or[storage.FS](cfg.FS, storage.NewMemFS()), 1
		store, ln := memory.New(), newPipeListener()
		d, err := startVirtual(cfg, store, ln)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { d.Close() })
		b := scenario.Broker{Dial: ln.Dial}
		a := shareAdmin{newGroupClient(t, b, "admin", "test"), b, d, store}
		a.createTopic("orders", 4)
		a.ask(&kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: "g"})
		synctest.Wait()
		test(t, a)
	})
}

func firstCode(resp kmsg.Response) (err error) {
	api.ErrorCodes(resp, func(code int16) { err = cmp.Or(err, kerr.ErrorForCode(code)) })
	return err
}

// wantAnswer requires an error, which may be nil, and a text in the response.
func (c *groupClient) wantAnswer(req kmsg.Request, want error, text string) kmsg.Response {
	c.t.Helper()
	resp := c.ask(req)
	if got := resp.AppendTo(nil); firstCode(resp) != want || !strings.Contains(string(got), text) {
		c.t.Fatalf("%s gets %v, want %v and %q: %.500q", kmsg.NameForKey(req.Key()), firstCode(resp), want, text, got)
	}
	return resp
}

func (a shareAdmin) write(ops ...registry.Op) {
	if _, err := a.store.Txn(a.t.Context(), registry.Txn{Then: ops}); err != nil {
		a.t.Fatal(err)
	}
}

// wantKeys requires texts in the readable values below a prefix, or without texts that there are none.
func (a shareAdmin) wantKeys(prefix string, texts ...string) {
	a.t.Helper()
	synctest.Wait()
	kvs, _, err := registry.List(a.t.Context(), a.store, prefix, 0)
	all, ok := "", err == nil && (len(kvs) > 0) == (len(texts) > 0)
	for _, kv := range kvs {
		all += string(coordkeys.Readable("", kv))
	}
	for _, text := range texts {
		ok = ok && strings.Contains(all, text)
	}
	if !ok {
		a.t.Fatalf("%s has %s, %v; want %q", prefix, all, err, texts)
	}
}

func ownView(group string) kmsg.Request {
	req := &kmsg.DescribeGroupsRequest{Version: 5, Groups: []string{group}}
	req.UnknownTags.Set(private.TagDetails, nil)
	return req
}

func TestSharersGetPartitionsWithTheirFirstAnswer(t *testing.T) {
	t.Parallel()
	withShareAdmin(t, DefaultConfig(), func(t *testing.T, a shareAdmin) {
		began, epochs := time.Now(), make([]int32, soak.Choose(100, 1000))
		for i := range epochs {
			resp := a.wantAnswer(shareBeat("g", fmt.Sprint(i), 0, "orders"), nil, "")
			epochs[i] = resp.(*kmsg.ShareGroupHeartbeatResponse).MemberEpoch
			if took := time.Since(began); len(sharedPartitions(resp)) == 0 || took > 100*time.Millisecond+time.Duration(i)*time.Millisecond {
				t.Fatalf("member %d has %v after %v", i, sharedPartitions(resp), took)
			}
		}
		time.Sleep(time.Second)
		var members [4]int
		for i, epoch := range epochs {
			for _, p := range sharedPartitions(a.wantAnswer(shareBeat("g", fmt.Sprint(i), epoch, "orders"), nil, "")) {
				members[p]++
			}
		}
		if n := len(epochs) / 4; members != [4]int{n, n, n, n} {
			t.Errorf("the partitions have %v members", members)
		}
	})
}

func TestShareGroupAndTheRegistry(t *testing.T) {
	t.Parallel()
	withShareAdmin(t, configWith(func(c *Config) {
		c.OffsetsRetention = time.Minute
		c.OffsetsRetentionCheck = 10 * time.Second
	}), func(t *testing.T, a shareAdmin) {
		paths, join, leave := registry.Root("").Group("g"), shareBeat("g", "a", 0, "orders"), shareBeat("g", "a", -1)
		offset := registry.Put(paths.Offset(registry.Partition{Topic: "orders"}), []byte("0"), 0)
		member := registry.Put(paths.ID("old"), []byte(`{"version":1,"subscription":{"orders":1},"pattern":"static"}`), 0)
		for text, key := range map[string]registry.Op{"has offsets in the registry": offset, "has members in the registry: old": member} {
			a.write(key)
			a.wantAnswer(join, kerr.GroupIDNotFound, text)
			a.wantAnswer(shareReset("g", "orders", 0, 0), kerr.GroupIDNotFound, text)
			newGroupClient(t, a.broker, "a", "kgo").wantAnswer(join, kerr.InconsistentGroupProtocol, text)
			a.write(registry.Delete(key.Key))
			a.wantKeys(paths.Prefix())
		}

		a.wantAnswer(join, nil, "")
		a.wantKeys(paths.Protocol(), `"type":"share"`)
		a.wantKeys(paths.History(), `"share":true`, "a joined")
		commit := &kmsg.OffsetCommitRequest{Group: "g", Generation: -1,
			Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: make([]kmsg.OffsetCommitRequestTopicPartition, 1)}}}
		for commit.Version = range int16(3) {
			if firstCode(a.ask(commit)) == nil {
				t.Errorf("OffsetCommit %d is accepted", commit.Version)
			}
		}
		a.wantKeys(paths.Offsets())

		// Stray offsets neither keep the name taken nor lock the group out.
		a.write(offset)
		a.wantAnswer(leave, nil, "")
		a.wantKeys(paths.Protocol())
		a.wantKeys(paths.Migration())
		time.Sleep(3 * time.Minute)
		a.wantAnswer(join, nil, "")

		// A restore loses the key, and a member registers before the next audit.
		a.write(registry.Delete(paths.Protocol()), member)
		time.Sleep(11 * time.Second)
		a.wantAnswer(leave, kerr.UnknownMemberID, "")
		remove := &kmsg.DeleteGroupsRequest{Groups: []string{"g"}}
		a.wantAnswer(remove, kerr.NonEmptyGroup, "")
		a.write(registry.Delete(member.Key))
		a.wantAnswer(remove, nil, "")
		a.wantKeys(paths.Prefix())
		a.wantAnswer(a.heartbeat(), nil, "")
	})
}

func TestShareGroupMovesBetweenStores(t *testing.T) {
	t.Parallel()
	withShareAdmin(t, configWith(func(c *Config) { c.FS = storage.OS{} }), func(t *testing.T, a shareAdmin) {
		a.wantAnswer(shareBeat("g", "a", 0, "orders"), nil, "")
		describe := &kmsg.ShareGroupDescribeRequest{Version: 1, GroupIDs: []string{"g"}}
		before := string(a.ask(describe).AppendTo(nil))
		move := func(store string) {
			_, err := registry.ChangeTopicConfig(t.Context(), a.store, "", registry.OffsetsTopic, false, func(settings map[string]string) error {
				settings[registry.SettingStore] = store
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(20 * time.Second)
			a.wantAnswer(shareBeat("g", "a", 3), nil, "")
			a.wantAnswer(describe, nil, before)
		}
		move(registry.StoreEtcd)
		var backup strings.Builder
		_, err := registry.Backup(t.Context(), a.store, "", &backup)
		_, restoring := restoretest.Unguarded(t.Context(), a.store, "/copy", strings.NewReader(backup.String()))
		if err := errors.Join(err, restoring); err != nil {
			t.Fatal(err)
		}
		const prefix = "/coordination/__consumer_offsets/0/g/share/"
		a.wantKeys(prefix, `"group_epoch":3`, `"assignment_epoch":3`, `"member_epoch":3`, `"subscription":["orders"]`, `"topic":"orders","partitions":[0,1,2,3]`)
		a.wantKeys("/copy"+prefix+"topics", "orders")
		move(registry.StoreDisk)
		a.wantKeys(prefix)
	})
}

func TestShareGroupLimits(t *testing.T) {
	t.Parallel()
	const limit = 1 << 20
	withShareAdmin(t, configWith(func(c *Config) { c.GroupMaxMemoryBytes = limit }), func(t *testing.T, a shareAdmin) {
		long, many := strings.Repeat("x", 1025), make([]string, 1100)
		for i := range many {
			many[i] = fmt.Sprint(long, i)
		}
		a.wantAnswer(shareBeat(long, "a", 0, "orders"), kerr.InvalidRequest, "1024 bytes")
		a.wantAnswer(shareReset(long, "orders", 0, 0), kerr.InvalidGroupID, "1024 bytes")
		a.wantAnswer(shareBeat("g", "a", 0, many...), kerr.UnknownServerError, "max.message.bytes")
		if used := a.daemon.groupMemory.Load(); used != 0 {
			t.Fatalf("refused requests take %d bytes", used)
		}
		fill := func(req func(name string) kmsg.Request) (n int) {
			for ; firstCode(a.ask(req(fmt.Sprint(n)))) == nil; n++ {
				if used := a.daemon.groupMemory.Load(); used > limit {
					t.Fatalf("%d bytes are in use", used)
				}
			}
			a.wantAnswer(req("more"), kerr.CoordinatorNotAvailable, "--group-max-memory-bytes")
			return n
		}
		a.wantAnswer(shareBeat("g", "a", 0, "orders"), nil, "")
		groups := fill(func(name string) kmsg.Request { return shareReset(name, "orders", 0, 0) })
		a.wantAnswer(shareReset("new", "orders", 0, 0), kerr.CoordinatorNotAvailable, "--group-max-memory-bytes")
		a.wantAnswer(&kmsg.ShareGroupDescribeRequest{Version: 1, GroupIDs: []string{"new"}}, kerr.GroupIDNotFound, "")
		a.wantAnswer(shareBeat("new", "a", 0, "orders"), kerr.CoordinatorNotAvailable, "--group-max-memory-bytes")
		a.id = strings.Repeat("x", 10_000) // large members first, for speed
		members := fill(func(name string) kmsg.Request { return shareBeat("g", "large"+name, 0, "orders") })
		a.id = "admin"
		fill(func(name string) kmsg.Request { return shareBeat("g", name, 0, "orders") })
		if members < 40 {
			t.Errorf("new groups have left room for %d members", members)
		}
		a.grow("orders", 100)
		time.Sleep(time.Second)
		a.wantAnswer(ownView("g"), nil, "topic orders: groups have used up their memory")
		a.wantAnswer(shareBeat("g", "a", 3), nil, "")

		time.Sleep(time.Minute)
		remove := &kmsg.DeleteGroupsRequest{Groups: []string{"g", "more"}}
		for i := range groups + 1 {
			remove.Groups = append(remove.Groups, fmt.Sprint(i))
		}
		a.ask(remove)
		if used := a.daemon.groupMemory.Load(); used != 0 {
			t.Errorf("deleted groups take %d bytes", used)
		}
	})
}

// This is ten times the usual 100 groups and 16 partitions.
func TestMemoryOfShareGroupsIsCounted(t *testing.T) {
	soak.Only(t, "it measures the heap of the whole process")
	withShareAdmin(t, configWith(func(c *Config) {
		c.GroupMaxMemoryBytes = 1 << 30
		c.FS = storage.OS{}
	}), func(t *testing.T, a shareAdmin) {
		heap := func() int64 {
			synctest.Wait()
			var stats runtime.MemStats
			runtime.GC()
			runtime.GC()
			runtime.ReadMemStats(&stats)
			return int64(stats.HeapAlloc)
		}
		a.createTopic("wide", 160)
		before := heap()
		for i := range 3000 {
			if resp := a.wantAnswer(shareBeat(fmt.Sprint(i%1000), fmt.Sprint(i), 0, "wide"), nil, ""); len(sharedPartitions(resp)) == 0 {
				t.Fatalf("member %d has no partitions", i)
			}
			time.Sleep(2 * time.Millisecond) // so that later members get a new target
		}
		used, counted := heap()-before, a.daemon.groupMemory.Load()
		t.Logf("%d MiB are in use, and %d MiB are counted", used>>20, counted>>20)
		if used > counted {
			t.Error("the estimate is too low")
		}
	})
}

func TestShareCoordinatorAndAFrozenLeader(t *testing.T) {
	t.Parallel()
	runSim(t, 3, 1, storage.NewMemFS, func(s *sim) {
		name := s.nameAt(1, "jobs")
		ask := func(req kmsg.Request, want error) kmsg.Response {
			s.t.Helper()
			c := s.call(name, req)
			s.expect(c.at(1), want)
			return c.resp
		}
		thaw, began := s.hold(2, "request peer", 0), time.Now()
		s.expect(fmt.Sprint(sharedPartitions(ask(shareBeat(name, "a", 0, "in"), nil))), "[0 1]")
		s.expect(time.Since(began) < 600*time.Millisecond, true)
		time.Sleep(7 * time.Second)
		details, _ := client.ReadDetails(&ask(ownView(name), nil).(*kmsg.DescribeGroupsResponse).Groups[0].UnknownTags)
		s.expect(details.Share && strings.HasPrefix(details.Problem, "partition 2 of in: broker 2"), true)
		thaw()
		time.Sleep(6 * time.Second)
		s.expect(fmt.Sprint(sharedPartitions(ask(shareBeat(name, "a", 3), nil))), "[0 1 2]")
		ask(shareBeat(name, "a", -1), nil)

		// The leader has exactly the epoch that the coordinator would choose next, as after a restore.
		topic, _ := s.boot(1).daemon.state.Snapshot().Topics.Get("in")
		states, first := s.boot(1).daemon.shares.States(), share.Partition{Topic: topic.ID}
		s.must(states.Initialize(s.t.Context(), name, 6, []share.Start{{Partition: first, Offset: 3}})...)
		ask(shareReset(name, "in", 0, 0), nil)
		s.expect(states.Summaries(s.t.Context(), name, []share.Partition{first}, 0)[0].Start, int64(0))

		thaw = s.hold(2, "request peer", 0)
		began = time.Now()
		many := &kmsg.DescribeShareGroupOffsetsRequest{Groups: slices.Repeat([]kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: name}}, 200)}
		last := ask(many, kerr.CoordinatorNotAvailable).(*kmsg.DescribeShareGroupOffsetsResponse).Groups[199].Topics[0].Partitions
		s.expect(fmt.Sprint(last[0].ErrorCode, last[2].ErrorCode, time.Since(began) < 6*time.Second), "0 15 true")
		thaw()
		time.Sleep(time.Minute)

		thaw = s.hold(2, "request peer", 0)
		remove, results := &kmsg.DeleteGroupsRequest{Groups: []string{name}}, make(chan error, 18)
		s.work.Go(func() { results <- s.call(name, remove).at(1) })
		time.Sleep(time.Second)
		for range 17 { // they wait for the deletion
			s.work.Go(func() { results <- s.call(name, shareReset(name, "in", 0, 0)).at(1) })
		}
		s.expect(<-results, error(kerr.CoordinatorLoadInProgress))
		counts := map[error]int{}
		for range 17 {
			counts[<-results]++
		}
		s.expect([2]int{counts[nil], counts[kerr.CoordinatorNotAvailable]}, [2]int{16, 1})
		thaw()
		time.Sleep(6 * time.Second)
		ask(remove, nil)

		// A late call of the deleted group does not fence its successor.
		s.must(states.Initialize(s.t.Context(), name, 99, []share.Start{{Partition: first, Offset: share.StartByPolicy}})...)
		s.expect(fmt.Sprint(sharedPartitions(ask(shareBeat(name, "a", 0, "in"), nil))), "[0 1 2]")
	})
}
