//go:build integration

package tests

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// onePromptCoordinator puts all groups into one partition, and lets them form at once.
func onePromptCoordinator(c *broker.Config) {
	c.OffsetsTopicPartitions, c.GroupInitialRebalanceDelay = 1, 0
}

// newJoin returns a consumer's first join, with timeouts that no test reaches.
func newJoin(version int16, group string, topics ...string) *kmsg.JoinGroupRequest {
	return &kmsg.JoinGroupRequest{Version: version, Group: group, SessionTimeoutMillis: 600_000, RebalanceTimeoutMillis: 600_000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: (&kmsg.ConsumerMemberMetadata{Topics: topics}).AppendTo(nil)}}}
}

// wantCode sends a request and checks the last error in its response; nil means none.
func (s *socket) wantCode(req kmsg.Request, want error) kmsg.Response {
	s.t.Helper()
	resp := s.ask(req)
	var got error
	api.ErrorCodes(resp, func(code int16) { got = kerr.ErrorForCode(code) })
	if got != want {
		s.t.Fatalf("%s version %d: got %v, want %v", kmsg.NameForKey(req.Key()), req.GetVersion(), got, want)
	}
	return resp
}

// soleMember is the only member of a stable group.
type soleMember struct {
	group, id  string
	generation int32
}

func (s *socket) formGroup(req *kmsg.JoinGroupRequest) soleMember {
	s.t.Helper()
	joined := s.wantCode(req, nil).(*kmsg.JoinGroupResponse)
	m := soleMember{req.Group, joined.MemberID, joined.Generation}
	s.wantCode(m.sync(), nil)
	return m
}

func (m soleMember) sync() *kmsg.SyncGroupRequest {
	return &kmsg.SyncGroupRequest{Version: 4, Group: m.group, MemberID: m.id, Generation: m.generation,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: m.id, MemberAssignment: []byte("plan")}}}
}

func (m soleMember) heartbeat() kmsg.Request {
	return &kmsg.HeartbeatRequest{Group: m.group, MemberID: m.id, Generation: m.generation}
}

func (m soleMember) commit(list ...at) kmsg.Request {
	req := commitRequest(8, m.group, list...)
	req.MemberID, req.Generation = m.id, m.generation
	return req
}

// parkJoin has a second client join a stable group. The channel gets its error.
func (s *socket) parkJoin(group string) <-chan error {
	s.t.Helper()
	other, result := dial(s.t, s.d), make(chan error, 1)
	go func() {
		resp, err := other.try(newJoin(3, group, "t"))
		if err == nil {
			err = kerr.ErrorForCode(resp.(*kmsg.JoinGroupResponse).ErrorCode)
		}
		result <- err
	}()
	wait.For(s.t, func() string {
		if g := s.describe(5, group); len(g.Members) != 2 {
			return fmt.Sprintf("%+v", g)
		}
		return ""
	})
	return result
}

// A stop answers parked requests. The group comes back in its last complete generation.
func TestClassicGroupOutlivesItsDaemon(t *testing.T) {
	t.Parallel()
	cfg := few(t, onePromptCoordinator)
	d, _, s := coordinating(t, cfg, map[string]int32{"t": 1})
	m := s.formGroup(newJoin(3, "g", "t"))
	s.wantCode(m.commit(at{topic: "t", offset: 7}), nil)
	before := s.describe(5, "g")
	parked := s.parkJoin("g")
	s.nc.Close()
	must(t, d.Close())
	if err := <-parked; err != kerr.NotCoordinator {
		t.Errorf("the parked join got %v", err)
	}

	s = dial(t, daemontest.Start(t, cfg))
	settled(t, s.d, "g")
	if after := s.describe(5, "g"); after.State != "Stable" || !reflect.DeepEqual(after, before) {
		t.Errorf("got %+v, want %+v", after, before)
	}
	got, _ := s.fetch(8, "g")
	same(t, "offsets", got, map[string]value{"t-0": {offset: 7}})
	s.wantCode(m.heartbeat(), nil)
	s.wantCode(m.commit(at{topic: "t", offset: 8}), nil)
	m.generation--
	s.wantCode(m.commit(at{topic: "t", offset: 1}), kerr.IllegalGeneration)
}

func TestOffsetsExpireByStateAndSubscription(t *testing.T) {
	t.Parallel()
	cfg := few(t, onePromptCoordinator)
	cfg.OffsetsRetention, cfg.OffsetsRetentionCheck = 20*time.Millisecond, 10*time.Millisecond
	_, _, s := coordinating(t, cfg, map[string]int32{"t": 1, "u": 1})
	connect, unreadable := newJoin(3, "connect", "t"), newJoin(3, "unreadable")
	connect.ProtocolType, unreadable.Protocols[0].Metadata = "connect", []byte("x")
	kept := []soleMember{s.formGroup(connect), s.formGroup(unreadable), s.formGroup(newJoin(3, "rebalancing", "t"))}
	s.parkJoin("rebalancing")
	stable := s.formGroup(newJoin(3, "stable", "t"))
	for _, m := range append(kept, stable) {
		s.wantCode(m.commit(at{topic: "t", offset: 1}, at{topic: "u", offset: 2}), nil)
	}
	wait.For(t, func() string {
		if got, _ := s.fetch(8, "stable"); len(got) != 1 || got["t-0"].offset != 1 {
			return fmt.Sprintf("the stable group has %v, want only the subscribed topic", got)
		}
		return ""
	})
	s.wantCode(&kmsg.LeaveGroupRequest{Group: "stable", MemberID: stable.id}, nil)
	wait.For(t, func() string {
		if got, _ := s.fetch(8, "stable"); len(got) > 0 || s.describe(5, "stable").State != "Dead" {
			return fmt.Sprintf("the empty group still exists, with %v", got)
		}
		return ""
	})
	for _, m := range kept {
		got, _ := s.fetch(8, m.group)
		same(t, m.group, got, map[string]value{"t-0": {offset: 1}, "u-0": {offset: 2}})
	}
}

func TestGroupSettingsApply(t *testing.T) {
	t.Parallel()
	cfg := few(t, onePromptCoordinator)
	cfg.GroupMaxSize, cfg.GroupMaxMemoryBytes = 1, 1<<20
	cfg.GroupMinSessionTimeout, cfg.GroupMaxSessionTimeout = 10*time.Minute, 11*time.Minute
	d, _, s := coordinating(t, cfg, nil)
	for _, ms := range []int32{599_999, 660_001} {
		req := newJoin(3, "g")
		req.SessionTimeoutMillis = ms
		s.wantCode(req, kerr.InvalidSessionTimeout)
	}
	large := newJoin(3, "g")
	large.Protocols[0].Metadata = make([]byte, 300<<10)
	s.formGroup(large)
	s.wantCode(large, kerr.GroupMaxSizeReached)
	large.Group = "h"
	s.wantCode(large, kerr.CoordinatorNotAvailable)
	admin := requests(t, d)
	for name, want := range map[string]string{"group.max.size": "1", "group.max.memory.bytes": "1048576",
		"group.min.session.timeout.ms": "600000", "group.max.session.timeout.ms": "660000", "group.initial.rebalance.delay.ms": "0"} {
		if got, _ := admin.setting(kmsg.ConfigResourceTypeBroker, "1", name); text(got.Value) != want {
			t.Errorf("%s is %s, want %s", name, text(got.Value), want)
		}
	}
}
