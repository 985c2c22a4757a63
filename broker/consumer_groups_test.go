package broker

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/scenario"
)

// The scenarios compare consumer groups with Kafka's. These tests cover what Kafka does not have.

// A groupClient is a member of a consumer group, with a connection to a daemon in virtual time.
type groupClient struct {
	t         *testing.T
	conn      net.Conn
	frames    chan []byte
	group, id string
	epoch     int32
	owned     []kmsg.ConsumerGroupHeartbeatRequestTopic
	last      *kmsg.ConsumerGroupHeartbeatResponse
}

// withGroups runs a test against a daemon that has the topic orders, with 4 partitions.
func withGroups(t *testing.T, cfg Config, test func(t *testing.T, b scenario.Broker, admin *groupClient)) {
	bubble.Test(t, func(t *testing.T) {
		b := virtualBroker(t, cfg)
		admin := newGroupClient(t, b, "admin", "test")
		admin.createTopic("orders", 4)
		admin.ask(&kmsg.FindCoordinatorRequest{Version: 3, CoordinatorKey: "g"})
		synctest.Wait()
		test(t, b, admin)
	})
}

func newGroupClient(t *testing.T, b scenario.Broker, id, software string) *groupClient {
	conn, err := b.Dial()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	c := &groupClient{t: t, conn: conn, frames: make(chan []byte, 8), group: "g", id: id}
	go func() {
		defer close(c.frames)
		for size := make([]byte, 4); ; {
			_, err := io.ReadFull(conn, size)
			frame := make([]byte, binary.BigEndian.Uint32(size))
			if _, rest := io.ReadFull(conn, frame); err != nil || rest != nil {
				return
			}
			c.frames <- frame
		}
	}()
	c.ask(&kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: software, ClientSoftwareVersion: "4.4.0"})
	return c
}

func (c *groupClient) send(req kmsg.Request) {
	c.t.Helper()
	frame := anyreq.Frame(req, c.id, 1)
	if _, err := c.conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...)); err != nil {
		c.t.Fatal(err)
	}
}

func (c *groupClient) receive(req kmsg.Request) kmsg.Response {
	c.t.Helper()
	resp, header := req.ResponseKind(), 4
	if req.IsFlexible() && req.Key() != kmsg.ApiVersions.Int16() {
		header++
	}
	if frame := <-c.frames; frame == nil || resp.ReadFrom(frame[header:]) != nil {
		c.t.Fatalf("%s gets no response to %s", c.id, kmsg.NameForKey(req.Key()))
	}
	return resp
}

func (c *groupClient) ask(req kmsg.Request) kmsg.Response {
	c.t.Helper()
	c.send(req)
	return c.receive(req)
}

func (c *groupClient) createTopic(name string, partitions int32) {
	c.t.Helper()
	resp := c.ask(&kmsg.CreateTopicsRequest{Topics: []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: partitions, ReplicationFactor: 1}}})
	if code := resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode; code != 0 {
		c.t.Fatalf("create %s: %v", name, kerr.ErrorForCode(code))
	}
}

func (c *groupClient) grow(topic string, partitions int32) {
	c.ask(&kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: partitions}}})
}

// heartbeat returns a request that reports the latest assignment as owned. A join subscribes to orders.
func (c *groupClient) heartbeat() *kmsg.ConsumerGroupHeartbeatRequest {
	req := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: c.group, MemberID: c.id, MemberEpoch: c.epoch, RebalanceTimeoutMillis: -1,
		Topics: append([]kmsg.ConsumerGroupHeartbeatRequestTopic{}, c.owned...)}
	if c.epoch == 0 {
		req.RebalanceTimeoutMillis, req.SubscribedTopicNames = 600_000, []string{"orders"}
	}
	return req
}

// accept takes the response to a heartbeat, which must succeed after exactly the time wait.
func (c *groupClient) accept(wait time.Duration) {
	c.t.Helper()
	began := time.Now()
	c.last = c.receive(c.heartbeat()).(*kmsg.ConsumerGroupHeartbeatResponse)
	const slack = 60 * time.Millisecond // for the coordinator's timer, and for gathering topics
	if took := time.Since(began); c.last.ErrorCode != 0 || took < wait || took > wait+slack {
		c.t.Fatalf("%s gets %v after %v, want success after %v", c.id, kerr.ErrorForCode(c.last.ErrorCode), took, wait)
	}
	if c.epoch = c.last.MemberEpoch; c.last.Assignment != nil {
		c.owned = nil
		for _, t := range c.last.Assignment.Topics {
			c.owned = append(c.owned, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: t.TopicID, Partitions: t.Partitions})
		}
	}
}

func (c *groupClient) beat() {
	c.t.Helper()
	c.send(c.heartbeat())
	c.accept(0)
}

// park sends a heartbeat that must be held.
func (c *groupClient) park() {
	c.t.Helper()
	c.send(c.heartbeat())
	if synctest.Wait(); len(c.frames) > 0 {
		c.t.Fatalf("the heartbeat of %s is not held", c.id)
	}
}

// want checks the number of partitions and the interval of the latest response.
func (c *groupClient) want(partitions int, intervalMs int32) {
	c.t.Helper()
	n := 0
	for _, t := range c.owned {
		n += len(t.Partitions)
	}
	if n != partitions || c.last.HeartbeatIntervalMillis != intervalMs {
		c.t.Fatalf("%s has %d partitions and an interval of %d ms, want %d and %d", c.id, n, c.last.HeartbeatIntervalMillis, partitions, intervalMs)
	}
}

func (c *groupClient) refused(req *kmsg.ConsumerGroupHeartbeatRequest, want *kerr.Error, cause string) {
	c.t.Helper()
	resp := c.ask(req).(*kmsg.ConsumerGroupHeartbeatResponse)
	if message := *cmp.Or(resp.ErrorMessage, new("")); resp.ErrorCode != want.Code || !strings.Contains(message, cause) {
		c.t.Errorf("got %v with message %q, want %s with %q", kerr.ErrorForCode(resp.ErrorCode), message, want.Message, cause)
	}
}

func TestIntervalIsShortWhileAGroupMoves(t *testing.T) {
	withGroups(t, notHolding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a, b := newGroupClient(t, br, "a", "apache-kafka-java"), newGroupClient(t, br, "b", "librdkafka")
		a.beat()
		a.want(4, 5000)
		b.beat()
		b.want(0, 500)
		time.Sleep(time.Second) // the assignment interval
		a.beat()
		a.want(2, 100)
		time.Sleep(16 * time.Second)
		b.beat()
		b.want(0, 500) // it has reached the new epoch
		time.Sleep(16 * time.Second)
		b.beat()
		b.want(0, 2000)
		a.beat()
		b.beat()
		b.want(2, 5000)
		a.beat()
		a.want(2, 5000)
	})
}

func TestHeartbeatsSpreadOutAfterARebalance(t *testing.T) {
	withGroups(t, notHolding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		var members []*groupClient
		for i := range 20 {
			members = append(members, newGroupClient(t, br, fmt.Sprint("member-", i), "test"))
			members[i].beat()
		}
		time.Sleep(time.Second)
		seconds := map[int32]bool{}
		for range 5 {
			for _, m := range members {
				if m.beat(); m.last.HeartbeatIntervalMillis > 100 && m.last.HeartbeatIntervalMillis < 5000 {
					seconds[m.last.HeartbeatIntervalMillis/1000] = true
				}
			}
		}
		if len(seconds) < 4 {
			t.Errorf("the first heartbeats of the stable group fall into the seconds %v", seconds)
		}
		if slices.ContainsFunc(members, func(m *groupClient) bool { return m.last.HeartbeatIntervalMillis != 5000 }) {
			t.Error("the later intervals are not the configured one")
		}
	})
}

func TestLargeGroupWithDifferentSubscriptionsReachesItsTarget(t *testing.T) {
	withGroups(t, notHolding, func(t *testing.T, br scenario.Broker, admin *groupClient) {
		admin.createTopic("bills", 56)
		var members []*groupClient
		for i := range 60 {
			m := newGroupClient(t, br, fmt.Sprint("member-", i), "test")
			join := m.heartbeat()
			join.SubscribedTopicNames = []string{"bills", "orders"}[:1+i%2]
			m.send(join)
			m.accept(0)
			members = append(members, m)
		}
		time.Sleep(time.Second)
		for range 6 {
			for _, m := range members {
				m.beat()
			}
			synctest.Wait()
		}
		for _, m := range members {
			m.want(1, 5000)
		}
	})
}

var (
	holding    = configWith(func(c *Config) { c.GroupConsumerHeartbeatHold = 3 * time.Second })
	notHolding = configWith(func(c *Config) { c.GroupConsumerHeartbeatHold = 0 })
)

func TestHeldHeartbeatsBringNewsAtOnce(t *testing.T) {
	withGroups(t, holding, func(t *testing.T, br scenario.Broker, admin *groupClient) {
		a, b := newGroupClient(t, br, "a", "test"), newGroupClient(t, br, "b", "kgo")
		a.beat()
		a.park()
		b.beat()
		b.park()
		a.accept(time.Second) // the assignment interval
		a.want(2, 100)
		b.accept(0) // its new epoch
		b.park()
		a.beat()
		b.accept(0)
		b.want(2, 100)

		time.Sleep(time.Second)
		b.park()
		leave := a.heartbeat()
		leave.MemberEpoch = -1
		a.ask(leave)
		b.accept(0)
		b.want(4, 100)

		time.Sleep(time.Second)
		b.park()
		admin.grow("orders", 5)
		b.accept(0)
		b.want(5, 100)
	})
}

func TestHoldSuitsTheClient(t *testing.T) {
	for software, want := range map[string]struct {
		hold       time.Duration
		intervalMs int32
	}{
		"test":                   {3 * time.Second, 5000},
		"kgo":                    {3 * time.Second, 100},
		"apache-kafka-java":      {800 * time.Millisecond, 1000},
		"confluent-kafka-python": {800 * time.Millisecond, 1000},
	} {
		withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
			a := newGroupClient(t, br, software, software)
			a.beat()
			a.park()
			a.accept(want.hold)
			a.want(4, want.intervalMs)
		})
	}
}

func TestHeldJoinOfLibrdkafkaBringsItsPartitions(t *testing.T) {
	for partitions, wait := range map[int]time.Duration{2: 0, 0: 300 * time.Millisecond} {
		withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
			a, b := newGroupClient(t, br, "a", "kgo"), newGroupClient(t, br, "b", "librdkafka")
			a.beat()
			time.Sleep(time.Second) // the assignment interval
			a.park()
			b.park()
			a.accept(0)
			interval := int32(500)
			if partitions > 0 {
				a.beat()
				interval = 1000
			}
			b.accept(wait)
			b.want(partitions, interval)
		})
	}
}

func TestNextRequestEndsAHold(t *testing.T) {
	withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", "test")
		a.beat()
		a.park()
		next := &kmsg.MetadataRequest{}
		a.send(next)
		a.accept(0)
		a.receive(next)
		a.park()
		a.accept(3 * time.Second)
	})
}

func TestStopEndsAHold(t *testing.T) {
	withGroups(t, holding, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", "test")
		a.beat()
		a.park()
		if err := br.Restart(); err != nil {
			t.Fatal(err)
		}
		if resp := a.receive(a.heartbeat()).(*kmsg.ConsumerGroupHeartbeatResponse); resp.ErrorCode != kerr.NotCoordinator.Code {
			t.Errorf("got %+v", resp)
		}
	})
}

func TestGrownTopicReachesAGroupBeforeItsHeartbeat(t *testing.T) {
	withGroups(t, DefaultConfig(), func(t *testing.T, br scenario.Broker, admin *groupClient) {
		newGroupClient(t, br, "a", "test").beat()
		admin.grow("orders", 5)
		time.Sleep(100 * time.Millisecond)
		if g := admin.ask(&kmsg.ConsumerGroupDescribeRequest{Groups: []string{"g"}}).(*kmsg.ConsumerGroupDescribeResponse).Groups[0]; g.State != "Assigning" {
			t.Errorf("got %+v", g)
		}
	})
}

func TestNewTopicReachesARegexAtOnce(t *testing.T) {
	cfg := holding
	cfg.GroupConsumerAssignmentInterval = 0
	withGroups(t, cfg, func(t *testing.T, br scenario.Broker, admin *groupClient) {
		a := newGroupClient(t, br, "a", "test")
		join := a.heartbeat()
		join.SubscribedTopicNames, join.SubscribedTopicRegex = nil, new(`ord\Qers`+`\E(-.*)?`)
		a.send(join)
		a.accept(0)
		a.beat()
		a.want(4, 5000)
		a.park()
		admin.createTopic("my-orders", 1)
		admin.createTopic("orders-eu", 2)
		a.accept(0)
		a.want(6, 5000)
		a.park()
		admin.ask(&kmsg.DeleteTopicsRequest{TopicNames: []string{"orders"}})
		a.accept(0)
		a.want(2, 5000)
	})
}

func TestBadHeartbeatsNameTheCause(t *testing.T) {
	withGroups(t, configWith(func(c *Config) { c.GroupConsumerMaxSize, c.GroupConsumerHeartbeatHold = 1, 0 }), func(t *testing.T, br scenario.Broker, admin *groupClient) {
		a, bad := newGroupClient(t, br, "a", "test"), newGroupClient(t, br, "b", "test")
		a.beat()
		type request = kmsg.ConsumerGroupHeartbeatRequest
		for _, c := range []struct {
			change func(*request)
			code   *kerr.Error
			cause  string
		}{
			{func(r *request) { r.SubscribedTopicRegex = new("orders-(") }, kerr.InvalidRegularExpression, "missing closing )"},
			{func(r *request) { r.SubscribedTopicRegex = new("a)|(b") }, kerr.InvalidRegularExpression, "unexpected )"},
			{func(r *request) { r.SubscribedTopicRegex = new("(?!__).*") }, kerr.InvalidRegularExpression, "RE2"},
			{func(r *request) { r.SubscribedTopicRegex = new(strings.Repeat(".{999}", 30)) }, kerr.InvalidRegularExpression, "too large"},
			{func(r *request) { r.SubscribedTopicRegex = new(strings.Repeat("a", 30_000)) }, kerr.InvalidRegularExpression, "limit is 16384"},
			{func(r *request) { r.ServerAssignor = new("sticky") }, kerr.UnsupportedAssignor, "use uniform or range"},
			{func(r *request) { r.MemberID = strings.Repeat("m", 30_000) }, kerr.InvalidRequest, "at most 2048 bytes"},
			{func(r *request) { r.Group = strings.Repeat("g", 30_000) }, kerr.InvalidRequest, "at most 1024 bytes"},
			{func(r *request) { r.SubscribedTopicNames = longNames(100) }, kerr.UnknownServerError, "max.message.bytes"},
			{func(r *request) { r.SubscribedTopicNames = longNames(200) }, kerr.InvalidRequest, "limit of bytes"},
			{func(r *request) { r.SubscribedTopicNames = []string{anyreq.TooLong()} }, kerr.InvalidRequest, "limit of bytes"},
			{func(r *request) { r.Group = "g" }, kerr.GroupMaxSizeReached, "--group-consumer-max-size"},
			{func(r *request) { r.Group, r.MemberID, r.MemberEpoch = "g", "a", 99 }, kerr.FencedMemberEpoch, "99 is ahead of the coordinator's 2"},
		} {
			req := bad.heartbeat()
			req.Group = "other"
			c.change(req)
			bad.refused(req, c.code, c.cause)
		}
		if a.beat(); a.epoch != 2 {
			t.Errorf("the other group is at epoch %d", a.epoch)
		}
		if groups := admin.ask(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse).Groups; len(groups) != 1 {
			t.Errorf("the refusals leave groups: %+v", groups)
		}
	})
}

func TestConsumerGroupKeepsItsOffsetsFromWhenItEmptied(t *testing.T) {
	cfg := configWith(func(c *Config) {
		c.GroupConsumerHeartbeatHold = 0
		c.OffsetsRetention = time.Minute
		c.OffsetsRetentionCheck = time.Second
	})
	withGroups(t, cfg, func(t *testing.T, br scenario.Broker, _ *groupClient) {
		a := newGroupClient(t, br, "a", "test")
		a.beat()
		a.ask(&kmsg.OffsetCommitRequest{Version: 9, Group: "g", MemberID: "a", Generation: a.epoch,
			Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 7}}}}})
		for range 4 {
			time.Sleep(30 * time.Second)
			a.beat()
		}
		leave := a.heartbeat()
		leave.MemberEpoch = -1
		a.ask(leave)
		if err := br.Restart(); err != nil {
			t.Fatal(err)
		}
		admin := newGroupClient(t, br, "admin", "test")
		time.Sleep(55 * time.Second)
		if kept := admin.ask(&kmsg.OffsetFetchRequest{Version: 7, Group: "g"}).(*kmsg.OffsetFetchResponse); len(kept.Topics) != 1 {
			t.Errorf("within the retention: %+v", kept)
		}
		time.Sleep(10 * time.Second)
		if groups := admin.ask(&kmsg.ListGroupsRequest{}).(*kmsg.ListGroupsResponse).Groups; len(groups) != 0 {
			t.Errorf("after the retention: %+v", groups)
		}
	})
}

// longNames returns n different names of 30,000 bytes.
func longNames(n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprintf("%030000d", i))
	}
	return names
}
