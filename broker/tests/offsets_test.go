//go:build integration

package tests

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// socket is a plain connection to a daemon.
type socket struct {
	t  testing.TB
	d  *broker.Daemon
	nc net.Conn
	n  int32
}

func connect(t testing.TB, address string) (*socket, error) {
	nc, err := net.Dial("tcp", address)
	return &socket{t: t, nc: nc}, err
}

func dial(t testing.TB, d *broker.Daemon) *socket {
	t.Helper()
	s, err := connect(t, d.Address())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.nc.Close() })
	s.d = d
	return s
}

func (s *socket) daemon() *broker.Daemon { return s.d }

// describe asks for one group.
func (s *socket) describe(version int16, group string) kmsg.DescribeGroupsResponseGroup {
	s.t.Helper()
	req := kmsg.NewPtrDescribeGroupsRequest()
	req.Version, req.Groups = version, []string{group}
	return s.ask(req).(*kmsg.DescribeGroupsResponse).Groups[0]
}

// groups lists them.
func (s *socket) groups() (names []string) {
	s.t.Helper()
	resp := s.ask(kmsg.NewPtrListGroupsRequest()).(*kmsg.ListGroupsResponse)
	for _, g := range resp.Groups {
		names = append(names, g.Group)
	}
	return names
}

// exchange sends a frame with its size and returns the answer's, without.
func (s *socket) exchange(frame []byte) ([]byte, error) {
	_ = s.nc.SetDeadline(time.Now().Add(patience))
	if _, err := s.nc.Write(frame); err != nil {
		return nil, err
	}
	var size [4]byte
	if _, err := io.ReadFull(s.nc, size[:]); err != nil {
		return nil, err
	}
	b := make([]byte, binary.BigEndian.Uint32(size[:]))
	_, err := io.ReadFull(s.nc, b)
	return b, err
}

// ask sends a request in the version that it has.
func (s *socket) ask(req kmsg.Request) kmsg.Response {
	s.t.Helper()
	resp, err := s.try(req)
	if err != nil {
		s.t.Fatalf("%s version %d: %v", kmsg.NameForKey(req.Key()), req.GetVersion(), err)
	}
	return resp
}

func (s *socket) try(req kmsg.Request) (kmsg.Response, error) {
	s.n++
	b, err := s.exchange(kbin.AppendBytes(nil, anyreq.Frame(req, "test", s.n)))
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind()
	resp.SetVersion(req.GetVersion())
	b = b[4:]
	if resp.IsFlexible() {
		b = b[1:]
	}
	return resp, resp.ReadFrom(b)
}

// at is a partition with what is committed for it.
type at struct {
	topic    string
	number   int32
	offset   int64
	metadata *string
	time     int64
}

// commitRequest makes a request of partitions that stand together by topic.
func commitRequest(version int16, group string, list ...at) *kmsg.OffsetCommitRequest {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Version, req.Group, req.Generation, req.RetentionTimeMillis = version, group, -1, -1
	for _, c := range list {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != c.topic {
			topic := kmsg.NewOffsetCommitRequestTopic()
			topic.Topic = c.topic
			req.Topics = append(req.Topics, topic)
		}
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition, p.Offset, p.Metadata, p.Timestamp = c.number, c.offset, c.metadata, c.time
		if c.time == 0 {
			p.Timestamp = -1
		}
		topic := &req.Topics[len(req.Topics)-1]
		topic.Partitions = append(topic.Partitions, p)
	}
	return req
}

// commit returns the error codes of a commit, by partition.
func (s *socket) commit(version int16, group string, list ...at) map[string]int16 {
	s.t.Helper()
	codes := map[string]int16{}
	for _, topic := range s.ask(commitRequest(version, group, list...)).(*kmsg.OffsetCommitResponse).Topics {
		for _, p := range topic.Partitions {
			codes[fmt.Sprintf("%s-%d", topic.Topic, p.Partition)] = p.ErrorCode
		}
	}
	return codes
}

// value is an offset as it was read.
type value struct {
	offset   int64
	metadata string
	code     int16
}

// fetch reads offsets, of all partitions if none is named, in any version below 10.
func (s *socket) fetch(version int16, group string, list ...at) (values map[string]value, code int16) {
	s.t.Helper()
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Version, req.Group = version, group
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group = group
	for _, c := range list {
		if n := len(req.Topics); n == 0 || req.Topics[n-1].Topic != c.topic {
			req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: c.topic})
			g.Topics = append(g.Topics, kmsg.OffsetFetchRequestGroupTopic{Topic: c.topic})
		}
		i := len(req.Topics) - 1
		req.Topics[i].Partitions = append(req.Topics[i].Partitions, c.number)
		g.Topics[i].Partitions = req.Topics[i].Partitions
	}
	req.Groups = append(req.Groups, g)
	resp := s.ask(req).(*kmsg.OffsetFetchResponse)
	values = map[string]value{}
	code = resp.ErrorCode
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			values[fmt.Sprintf("%s-%d", topic.Topic, p.Partition)] = value{p.Offset, text(p.Metadata), p.ErrorCode}
		}
	}
	for _, g := range resp.Groups {
		code = g.ErrorCode
		for _, topic := range g.Topics {
			for _, p := range topic.Partitions {
				values[fmt.Sprintf("%s-%d", topic.Topic, p.Partition)] = value{p.Offset, text(p.Metadata), p.ErrorCode}
			}
		}
	}
	return values, code
}

func text(s *string) string {
	if s == nil {
		return "<null>"
	}
	return *s
}

// same compares what was read with what was expected.
func same[V comparable](t testing.TB, what string, got, want map[string]V) {
	t.Helper()
	for key, w := range want {
		if g, there := got[key]; !there || g != w {
			t.Errorf("%s: %s is %+v, want %+v", what, key, g, w)
		}
	}
	if len(got) != len(want) {
		t.Errorf("%s: %d partitions, want %d: %v", what, len(got), len(want), got)
	}
}

// coordinated waits until a daemon names a coordinator for a group, and returns its id.
func coordinated(t testing.TB, d *broker.Daemon, group string) (id int32) {
	t.Helper()
	s := dial(t, d)
	defer s.nc.Close()
	wait.For(t, func() string {
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.CoordinatorKey = group
		resp := s.ask(req).(*kmsg.FindCoordinatorResponse)
		if id = resp.NodeID; resp.ErrorCode == 0 {
			return ""
		}
		if resp.ErrorCode != kerr.CoordinatorNotAvailable.Code || resp.NodeID != -1 || resp.Host != "" || resp.Port != -1 {
			t.Fatalf("%+v", resp)
		}
		return "no coordinator yet"
	})
	return id
}

// Any daemon names the coordinator, in every version; the first request makes the topic
// with its settings.
func TestCoordinatorIsFound(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.OffsetsTopicPartitions = 3
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	if id := coordinated(t, d, "g"); id != 1 {
		t.Errorf("coordinator is %d", id)
	}
	if got := string(keys(t, st, "/config/topics/")["/config/topics/__consumer_offsets"].Value); got != `{"version":1,"config":{"cleanup.policy":"compact","segment.bytes":"104857600"}}` {
		t.Errorf("settings of the topic: %s", got)
	}
	s := dial(t, d)
	for version := range int16(7) {
		for kind, want := range map[int8]int16{0: 0, 1: 0, 2: kerr.InvalidRequest.Code, 9: kerr.InvalidRequest.Code} {
			if version == 0 && kind != 0 {
				continue // has no type
			}
			req := kmsg.NewPtrFindCoordinatorRequest()
			req.Version, req.CoordinatorKey, req.CoordinatorType, req.CoordinatorKeys = version, "a", kind, []string{"a", ""}
			resp := s.ask(req).(*kmsg.FindCoordinatorResponse)
			answers := resp.Coordinators
			if version < 4 {
				answers = []kmsg.FindCoordinatorResponseCoordinator{{Key: "a", NodeID: resp.NodeID, Host: resp.Host, Port: resp.Port, ErrorCode: resp.ErrorCode}}
			} else if len(answers) != 2 || answers[0].Key != "a" || answers[1].Key != "" {
				t.Fatalf("version %d: %+v", version, answers)
			}
			for _, a := range answers {
				if at := broker.JoinAddress(a.Host, a.Port); a.ErrorCode != want || want == 0 && (a.NodeID != 1 || at != d.Address()) || want != 0 && a.NodeID != -1 {
					t.Errorf("version %d type %d: %+v", version, kind, a)
				}
			}
		}
	}
}

// Field case 25, the part of version 0; field case 62 b and e.
func TestOffsetsOfVersion0AreInTheRegistry(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	st := openStore(t, d)
	create(t, st, "orders", 200, 1)
	shown(t, d, "orders")
	s := dial(t, d)
	same(t, "commit", s.commit(0, "g", at{topic: "orders", offset: 42, metadata: kmsg.StringPtr("m1")}), map[string]int16{"orders-0": 0})
	got, _ := s.fetch(0, "g", at{topic: "orders"}, at{topic: "orders", number: 1}, at{topic: "nope"})
	same(t, "fetch", got, map[string]value{"orders-0": {42, "", 0}, "orders-1": {-1, "", 3}, "nope-0": {-1, "", 3}})
	if kv := keys(t, st, "/consumers/")["/consumers/g/offsets/orders/1-0"]; string(kv.Value) != "42" {
		t.Errorf("the registry has %q", kv.Value)
	}
	same(t, "refused", s.commit(0, "g", at{topic: "nope"}, at{topic: "orders", number: 200, offset: 1}, at{topic: "orders", number: 2, offset: -5}, at{topic: "orders", number: 1, offset: 7}),
		map[string]int16{"nope-0": 3, "orders-200": 3, "orders-2": 1, "orders-1": 0})
	same(t, "no group", s.commit(0, "", at{topic: "orders"}), map[string]int16{"orders-0": -1})
	same(t, "no path", s.commit(0, "a\x00b", at{topic: "orders"}), map[string]int16{"orders-0": -1})
	same(t, "twice", s.commit(0, "g", at{topic: "orders", offset: 5}, at{topic: "orders", offset: 9}), map[string]int16{"orders-0": 0})
	var many []at
	codes, values := map[string]int16{}, map[string]value{}
	for i := range int32(200) {
		many = append(many, at{topic: "orders", number: i, offset: int64(i) + 1000})
		codes[fmt.Sprint("orders-", i)], values[fmt.Sprint("orders-", i)] = 0, value{int64(i) + 1000, "", 0}
	}
	same(t, "200 partitions", s.commit(0, "h", many...), codes)
	got, _ = s.fetch(0, "h", many...)
	same(t, "200 partitions", got, values)
	got, _ = s.fetch(0, "g", at{topic: "orders"})
	same(t, "twice", got, map[string]value{"orders-0": {9, "", 0}})
}

// shown waits until a daemon shows a topic.
func shown(t testing.TB, d *broker.Daemon, topic string) {
	t.Helper()
	s := dial(t, d)
	defer s.nc.Close()
	wait.For(t, func() string {
		req := kmsg.NewPtrMetadataRequest()
		req.Version = 4
		m := kmsg.NewMetadataRequestTopic()
		m.Topic = &topic
		req.Topics = append(req.Topics, m)
		for _, got := range s.ask(req).(*kmsg.MetadataResponse).Topics {
			if got.ErrorCode == 0 && len(got.Partitions) > 0 {
				return ""
			}
		}
		return "no topic " + topic
	})
}
