package broker

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/scenario"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	javaClient      = "apache-kafka-java"
	classicInterval = 3 * time.Second
)

var holdingClassic = configWith(func(c *Config) {
	c.GroupConsumerHeartbeatHold = 5 * time.Second
	c.GroupInitialRebalanceDelay = time.Second
})

// A classicClient is like a groupClient, with the classic protocol. Its epoch is the generation.
type classicClient struct {
	*groupClient
	join kmsg.JoinGroupRequest
}

func newClassicClient(t *testing.T, b scenario.Broker, id, software, assignor string, owned ...int32) *classicClient {
	meta := kmsg.ConsumerMemberMetadata{Version: 1, Topics: []string{"orders"}, OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{{Topic: "orders", Partitions: owned}}}
	return &classicClient{newGroupClient(t, b, id, software), kmsg.JoinGroupRequest{Version: 3, Group: "g", SessionTimeoutMillis: 45_000, RebalanceTimeoutMillis: 300_000,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: assignor, Metadata: meta.AppendTo(nil)}}}}
}

// beginSyncs has all clients join, and send a sync that gives each one the partition of its index.
func beginSyncs(clients ...*classicClient) {
	for _, c := range clients {
		c.send(&c.join)
		synctest.Wait()
	}
	var plan []kmsg.SyncGroupRequestGroupAssignment
	for i, c := range clients {
		resp := c.receive(&c.join).(*kmsg.JoinGroupResponse)
		c.join.MemberID, c.epoch = resp.MemberID, resp.Generation
		share := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "orders", Partitions: []int32{int32(i)}}}}
		plan = append(plan, kmsg.SyncGroupRequestGroupAssignment{MemberID: resp.MemberID, MemberAssignment: share.AppendTo(nil)})
	}
	for _, c := range clients {
		c.send(&kmsg.SyncGroupRequest{Group: c.group, MemberID: c.join.MemberID, Generation: c.epoch, GroupAssignment: plan})
	}
}

// formGroup returns when the clients' second heartbeats are due.
func formGroup(clients ...*classicClient) {
	beginSyncs(clients...)
	for _, c := range clients {
		c.expect(&kmsg.SyncGroupRequest{}, 0, nil)
		c.sendBeat()
		c.expectBeat(0, nil)
	}
	time.Sleep(classicInterval)
}

func (c *classicClient) beatRequest() *kmsg.HeartbeatRequest {
	return &kmsg.HeartbeatRequest{Version: 3, Group: c.group, MemberID: c.join.MemberID, InstanceID: c.join.InstanceID, Generation: c.epoch}
}

func (c *classicClient) sendBeat() {
	c.send(c.beatRequest())
	synctest.Wait()
}

func (c *classicClient) expectBeat(wait time.Duration, want error) {
	c.t.Helper()
	c.expect(c.beatRequest(), wait, want)
}

func (c *classicClient) expect(req kmsg.Request, wait time.Duration, want error) {
	c.t.Helper()
	began, code := time.Now(), int16(0)
	switch resp := c.receive(req).(type) {
	case *kmsg.HeartbeatResponse:
		code = resp.ErrorCode
	case *kmsg.ConsumerGroupHeartbeatResponse:
		code = resp.ErrorCode
	case *kmsg.SyncGroupResponse:
		code = resp.ErrorCode
	}
	if got, took := kerr.ErrorForCode(code), time.Since(began); got != want || (took-wait).Abs() > 30*time.Millisecond {
		c.t.Fatalf("%s gets %v after %v, want %v after %v", c.id, got, took, want, wait)
	}
}

func javaVersion(version string) func(*classicClient) {
	return func(c *classicClient) {
		c.ask(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: javaClient, ClientSoftwareVersion: version})
	}
}

func TestClassicHoldSuitsTheClient(t *testing.T) {
	for name, c := range map[string]struct {
		software string
		hold     time.Duration
		change   func(*classicClient)
	}{
		"Java":                    {javaClient, 3200 * time.Millisecond, nil},
		"librdkafka":              {"librdkafka", 2900 * time.Millisecond, nil},
		"franz-go":                {"kgo", 5 * time.Second, nil},
		"sarama":                  {"sarama", 0, nil},
		"short session":           {"kgo", 2 * time.Second, func(c *classicClient) { c.join.SessionTimeoutMillis = 10_000 }},
		"static Java":             {javaClient, 0, func(c *classicClient) { c.join.Version, c.join.InstanceID = 5, new("one") }},
		"Streams":                 {javaClient, 0, func(c *classicClient) { c.join.Protocols[0].Name = "stream" }},
		"Connect":                 {javaClient, 0, func(c *classicClient) { c.join.ProtocolType = "connect" }},
		"transactions":            {"kgo", 0, func(c *classicClient) { c.ask(&kmsg.TxnOffsetCommitRequest{}) }},
		"old Java":                {javaClient, 0, javaVersion("3.4.0")},
		"old Java of Confluent":   {javaClient, 0, javaVersion("7.2.3-ccs")},
		"older Java of Confluent": {javaClient, 0, javaVersion("6.2.15-ce")},
		"Java of Confluent":       {javaClient, 3200 * time.Millisecond, javaVersion("7.5.0-ccs")},
		"Java in a shaded jar":    {javaClient, 0, javaVersion("unknown")},
	} {
		withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, _ *groupClient) {
			a := newClassicClient(t, br, name, c.software, "range")
			if c.change != nil {
				c.change(a)
			}
			formGroup(a)
			a.sendBeat()
			a.expectBeat(c.hold, nil)
		})
	}
}

func TestZeroHoldsNoClassicMember(t *testing.T) {
	withGroups(t, notHolding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newClassicClient(t, br, "a", javaClient, "range")
		formGroup(a)
		a.sendBeat()
		a.expectBeat(0, nil)
	})
}

func TestEndsOfAClassicHold(t *testing.T) {
	leave := func(a *classicClient) kmsg.Request {
		return &kmsg.LeaveGroupRequest{Group: "g", MemberID: a.join.MemberID}
	}
	for name, c := range map[string]struct {
		want  error
		event func(*classicClient, scenario.Broker)
	}{
		"commit":   {nil, func(a *classicClient, _ scenario.Broker) { a.send(&kmsg.OffsetCommitRequest{}) }},
		"own join": {nil, func(a *classicClient, _ scenario.Broker) { a.send(&a.join) }},
		"leave":    {nil, func(a *classicClient, _ scenario.Broker) { a.send(leave(a)) }},
		"stop":     {nil, func(_ *classicClient, br scenario.Broker) { _ = br.Restart() }},
		"removal":  {kerr.UnknownMemberID, func(a *classicClient, br scenario.Broker) { newGroupClient(a.t, br, "b", "test").ask(leave(a)) }},
		"join": {kerr.RebalanceInProgress, func(a *classicClient, br scenario.Broker) {
			b := newClassicClient(a.t, br, "b", "test", "range")
			b.send(&b.join)
		}},
		"conversion": {kerr.RebalanceInProgress, func(a *classicClient, br scenario.Broker) { newGroupClient(a.t, br, "b", "test").beat() }},
	} {
		withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, _ *groupClient) {
			a := newClassicClient(t, br, name, javaClient, "range")
			formGroup(a)
			a.sendBeat()
			c.event(a, br)
			a.expectBeat(0, c.want)
		})
	}
}

func TestHoldsEndWithTheCoordinatorsLead(t *testing.T) {
	runSim(t, 3, 1, storage.NewMemFS, func(s *sim) {
		s.createTopic("orders", 4)
		br := scenario.Broker{Dial: func() (net.Conn, error) { return s.boot(1).ln.Dial() }}
		a, b := newClassicClient(s.t, br, "classic", "kgo", "range"), newClassicClient(s.t, br, "consumer", "kgo", "")
		a.group, b.group = s.nameAt(1, "a"), s.nameAt(1, "b")
		a.join.Group = a.group
		formGroup(a)
		b.beat()
		b.park()
		a.sendBeat()
		s.store.SetHooks(memory.Hooks{Before: func(_ context.Context, op string) error {
			if op == "grant" { // or the daemon may have its lead back in the same instant
				time.Sleep(time.Second)
			}
			return nil
		}})
		s.store.Expire(s.boot(1).daemon.dir.Lease())
		a.expectBeat(0, kerr.NotCoordinator)
		b.expect(b.heartbeat(), 0, kerr.NotCoordinator)
		time.Sleep(10 * time.Second)
		s.expect(s.call(a.group, a.beatRequest()).do(), nil)
		s.expect(s.call(b.group, b.heartbeat()).do(), nil)
	})
}

// The end of a mixed group starts a rebalance, which a member that has just joined would delay by its interval.
func TestHoldLastsUntilTheMixedGroupHasEnded(t *testing.T) {
	runSim(t, 3, 1, storage.NewMemFS, func(s *sim) {
		s.createTopic("orders", 4)
		a := newClassicClient(s.t, scenario.Broker{Dial: func() (net.Conn, error) { return s.boot(1).ln.Dial() }}, "a", javaClient, "range")
		a.group = s.nameAt(1, "a")
		a.join.Group = a.group
		paths := registry.Root("").Group(a.group)
		lease, err := s.store.Grant(s.t.Context(), time.Hour)
		if err == nil {
			_, err = s.store.Txn(s.t.Context(), registry.Txn{Then: []registry.Op{
				registry.Put(paths.Migration(), []byte(`{"version":1,"phase":"dual","from":"registry","to":"topic","timestamp":"1"}`), 0),
				registry.Put(paths.ID("old"), []byte(`{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`), lease.ID)}})
		}
		if err != nil {
			s.t.Fatal(err)
		}
		formGroup(a)
		a.sendBeat()
		s.store.Expire(lease.ID)
		code := a.receive(a.beatRequest()).(*kmsg.HeartbeatResponse).ErrorCode
		mixed, _, err := registry.List(s.t.Context(), s.store, paths.Mixed(), 0)
		if err != nil || code != kerr.RebalanceInProgress.Code || len(mixed) > 0 {
			s.t.Errorf("the hold ends with code %d and %d mixed keys (%v), want REBALANCE_IN_PROGRESS and none", code, len(mixed), err)
		}
	})
}

func TestHeldEagerMemberReadsUntilAllCanJoin(t *testing.T) {
	for assignor, wait := range map[string]time.Duration{"range": time.Second, "cooperative-sticky": 0} {
		withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, _ *groupClient) {
			a, b, c := newClassicClient(t, br, "a", javaClient, assignor), newClassicClient(t, br, "b", "test", assignor), newClassicClient(t, br, "c", "test", assignor)
			formGroup(a, b)
			a.sendBeat()
			c.send(&c.join)
			defer time.AfterFunc(time.Second, func() { b.send(&b.join) }).Stop()
			a.expectBeat(wait, kerr.RebalanceInProgress)
		})
	}
}

func TestSyncIsHeldForTheSecondRound(t *testing.T) {
	for name, c := range map[string]struct {
		software string
		owned    []int32
		rejoins  bool
		wait     time.Duration
		want     error
	}{
		"round begins":  {javaClient, []int32{1}, true, 0, kerr.RebalanceInProgress},
		"round is late": {javaClient, []int32{1}, false, 500 * time.Millisecond, nil},
		"gains":         {javaClient, nil, false, 0, nil},
		"other client":  {"sarama", []int32{1}, false, 0, nil},
	} {
		withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, _ *groupClient) {
			a, b := newClassicClient(t, br, "a", "kgo", "cooperative-sticky", 0, 2), newClassicClient(t, br, name, c.software, "cooperative-sticky", c.owned...)
			beginSyncs(a, b)
			a.expect(&kmsg.SyncGroupRequest{}, 0, nil)
			if synctest.Wait(); c.rejoins {
				a.send(&a.join)
			}
			b.expect(&kmsg.SyncGroupRequest{}, c.wait, c.want)
		})
	}
}

func TestClientThatAsksOnlyAfterHoldsIsNotHeld(t *testing.T) {
	for req, roundTrip := range map[kmsg.Request]time.Duration{
		&kmsg.OffsetCommitRequest{}: 0,
		&kmsg.OffsetFetchRequest{}:  0,
		&kmsg.MetadataRequest{}:     80 * time.Millisecond,
	} {
		withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, _ *groupClient) {
			a := newClassicClient(t, br, kmsg.NameForKey(req.Key()), "librdkafka", "range")
			time.Sleep(roundTrip)
			formGroup(a)
			for _, hold := range []time.Duration{2900 * time.Millisecond, 2800 * time.Millisecond, 0} {
				a.sendBeat()
				a.expectBeat(hold, nil)
				time.Sleep(roundTrip)
				a.ask(req)
				time.Sleep(classicInterval - hold - roundTrip)
			}
		})
	}
}

func TestDistantLibrdkafkaIsNotHeld(t *testing.T) {
	withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", "librdkafka")
		time.Sleep(250 * time.Millisecond)
		a.beat()
		a.beat()
		a.want(4, 5000)
	})
}

func TestClientThatReconnectsAfterAHoldGetsARespite(t *testing.T) {
	withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", "librdkafka")
		a.beat()
		a.park()
		a.accept(800 * time.Millisecond)
		a.conn.Close()
		a.reconnect(br, "librdkafka")
		a.beat()
		a.want(4, 5000)
	})
}

func TestHoldsResumeWithinTheClientsTimeout(t *testing.T) {
	withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newClassicClient(t, br, "a", javaClient, "range")
		formGroup(a)
		a.sendBeat()
		time.Sleep(2 * time.Second)
		a.conn.Close()
		synctest.Wait()
		a.reconnect(br, javaClient)
		for range time.Minute / classicInterval {
			a.sendBeat()
			a.expectBeat(0, nil)
			time.Sleep(classicInterval)
		}
		a.sendBeat()
		a.expectBeat(time.Second, nil)
	})
}

func TestClientThatCommitsInStepWithItsHoldsIsHeld(t *testing.T) {
	withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", javaClient)
		a.beat()
		for range 6 {
			a.park()
			time.Sleep(820 * time.Millisecond)
			a.accept(0)
			a.ask(&kmsg.OffsetCommitRequest{})
			time.Sleep(180 * time.Millisecond)
		}
	})
}

func TestClientThatAbandonsAHoldGetsARespite(t *testing.T) {
	withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", "kgo")
		a.beat()
		a.park()
		a.conn.Close()
		synctest.Wait()
		a.reconnect(br, "kgo")
		for range 2 {
			a.beat()
			a.want(4, 5000)
			time.Sleep(30 * time.Second)
		}
		a.park()
	})
}

func (c *groupClient) reconnect(b scenario.Broker, software string) {
	next := newGroupClient(c.t, b, c.id, software)
	c.conn, c.frames = next.conn, next.frames
}

func TestUnknownClientIsHeldWithinItsInterval(t *testing.T) {
	withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", "ClickHouse")
		a.beat()
		a.park()
		a.accept(4800 * time.Millisecond)
	})
}

func TestSessionAfterAHold(t *testing.T) {
	for _, c := range []struct {
		software string
		dies     bool
		session  time.Duration
	}{{javaClient, false, 45 * time.Second}, {"librdkafka", true, 45 * time.Second}, {"librdkafka", false, 47900 * time.Millisecond}} {
		withGroups(t, holdingClassic, func(t *testing.T, br scenario.Broker, admin *groupClient) {
			a := newClassicClient(t, br, "a", c.software, "range")
			formGroup(a)
			if a.sendBeat(); c.dies {
				time.AfterFunc(2*time.Second, func() { a.conn.Close() })
			}
			time.Sleep(c.session - 100*time.Millisecond)
			before := admin.countMembers()
			time.Sleep(200 * time.Millisecond)
			if after := admin.countMembers(); before != 1 || after != 0 {
				t.Errorf("%+v: %d members before the end of the session, and %d after it", c, before, after)
			}
		})
	}
}

// countMembers works for each kind of group.
func (c *groupClient) countMembers() int {
	names := []string{c.group}
	return max(len(c.ask(&kmsg.DescribeGroupsRequest{Groups: names}).(*kmsg.DescribeGroupsResponse).Groups[0].Members),
		len(c.ask(&kmsg.ConsumerGroupDescribeRequest{Groups: names}).(*kmsg.ConsumerGroupDescribeResponse).Groups[0].Members),
		len(c.ask(&kmsg.ShareGroupDescribeRequest{Version: 1, GroupIDs: names}).(*kmsg.ShareGroupDescribeResponse).Groups[0].Members))
}
