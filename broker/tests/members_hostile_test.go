//go:build integration

package tests

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// Bad input gets an error, takes bounded memory, and leaves a group in the same partition
// alone. The test measures the heap, so it is not parallel.
func TestBadInputOfMembers(t *testing.T) {
	d, _, s := coordinating(t, few(t, onePromptCoordinator), map[string]int32{"t": 1})
	bystander := s.formGroup(newJoin(3, "g", "t"))
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before := heap()
	for name, send := range map[string]func(*socket){
		"unknown versions": sendUnknownVersions, "no subscription": sendNoSubscription, "long names": sendLongNames,
		"many members": sendManyMembers, "pending ids": sendPendingIDs, "repeated group": sendRepeatedGroup,
	} {
		t.Run(name, func(t *testing.T) { send(dial(t, d)) })
		s.wantCode(bystander.heartbeat(), nil)
		s.wantCode(bystander.commit(at{topic: "t"}), nil)
	}
	s.formGroup(newJoin(3, "afterwards", "t"))
	if grown := heap() - before; grown > 64<<20 {
		t.Errorf("the heap grew by %d MiB", grown>>20)
	}
}

func framed(req kmsg.Request) []byte { return kbin.AppendBytes(nil, anyreq.Frame(req, "test", 1)) }

// wantClosed checks that a frame ends its connection, as one that Kafka cannot parse does.
func (s *socket) wantClosed(frame []byte) {
	s.t.Helper()
	other := dial(s.t, s.d)
	defer other.nc.Close()
	if _, err := other.exchange(frame); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		s.t.Errorf("frame %.12x: got %v, want a closed connection", frame, err)
	}
}

func sendUnknownVersions(s *socket) {
	for key := kmsg.JoinGroup; key <= kmsg.ListGroups; key++ {
		req := key.Request()
		req.SetVersion(req.MaxVersion() + 1)
		s.wantClosed(framed(req))
	}
}

func sendNoSubscription(s *socket) {
	req := newJoin(3, "garbage")
	req.Protocols[0].Metadata = []byte("\x00\x00\x7f\xff\xff\xff") // two billion topics
	s.formGroup(req)
	s.wantCode(&kmsg.OffsetDeleteRequest{Group: req.Group, Topics: []kmsg.OffsetDeleteRequestTopic{
		{Topic: "t", Partitions: make([]kmsg.OffsetDeleteRequestTopicPartition, 1)}}}, kerr.GroupSubscribedToTopic)
}

func sendLongNames(s *socket) {
	longest, tooLong := strings.Repeat("x", 32767), anyreq.TooLong()
	s.wantCode(newJoin(9, longest), kerr.InvalidGroupID)
	s.wantCode(newJoin(9, tooLong), kerr.InvalidRequest)
	s.wantCode(&kmsg.DescribeGroupsRequest{Version: 6, Groups: []string{longest}}, kerr.GroupIDNotFound)
	s.wantClosed(framed(&kmsg.DescribeGroupsRequest{Version: 6, Groups: []string{tooLong}}))
	s.wantCode(&kmsg.DeleteGroupsRequest{Version: 2, Groups: []string{longest}}, kerr.GroupIDNotFound)
	s.wantClosed(framed(&kmsg.DeleteGroupsRequest{Version: 2, Groups: []string{tooLong}}))
	for _, group := range []string{longest, "g"} {
		s.wantCode(&kmsg.HeartbeatRequest{Version: 4, Group: group, MemberID: longest, InstanceID: &longest}, kerr.UnknownMemberID)
		s.wantClosed(framed(&kmsg.HeartbeatRequest{Version: 4, Group: group, MemberID: tooLong}))
		for name, want := range map[string]error{longest: kerr.UnknownMemberID, tooLong: kerr.InvalidRequest} {
			s.wantCode(&kmsg.SyncGroupRequest{Version: 5, Group: group, MemberID: name, ProtocolType: &name, Protocol: &name}, want)
			s.wantCode(&kmsg.LeaveGroupRequest{Version: 5, Group: group, Members: []kmsg.LeaveGroupRequestMember{{MemberID: name, Reason: &name}}}, want)
		}
	}
	req := newJoin(9, "long")
	req.InstanceID, req.Reason, req.ProtocolType, req.Protocols[0].Name = new(longest), new(longest), longest, longest
	for _, field := range []*string{req.InstanceID, req.Reason, &req.ProtocolType, &req.Protocols[0].Name} {
		*field = tooLong
		s.wantCode(req, kerr.InvalidRequest)
		*field = longest
	}
	s.formGroup(req)
	_, err := s.exchange(kmsg.NewRequestFormatter(kmsg.FormatterClientID(longest)).AppendRequest(nil, newJoin(3, "client"), 1))
	must(s.t, err)
	// Old versions must still be able to encode all that was accepted.
	s.wantClosed(framed(commitRequest(8, tooLong, at{topic: "t"})))
	if s.describe(4, "long").Protocol != longest || s.describe(0, "client").Members[0].ClientID != longest || !slices.Contains(s.groups(), "long") {
		s.t.Error("the long names are not described")
	}
}

func sendManyMembers(s *socket) {
	for _, req := range []kmsg.Request{&kmsg.LeaveGroupRequest{Version: 3, Group: "g"}, &kmsg.SyncGroupRequest{Group: "g"}, &kmsg.JoinGroupRequest{Group: "g"}} {
		frame := framed(req) // which ends with the length of an array
		binary.BigEndian.PutUint32(frame[len(frame)-4:], 1_000_000)
		s.wantClosed(frame)
	}
	leave := &kmsg.LeaveGroupRequest{Version: 4, Group: "g", Members: make([]kmsg.LeaveGroupRequestMember, 1_000_000)}
	s.wantCode(leave, kerr.InvalidRequest)
	leave.Members = leave.Members[:100_000]
	s.wantCode(leave, kerr.UnknownMemberID)

	for _, version := range []int16{0, 9} { // above and below the limit of a frame
		join := newJoin(version, "g")
		join.Protocols = make([]kmsg.JoinGroupRequestProtocol, 1_000_000)
		s.wantCode(join, kerr.InvalidRequest)
	}

	joined := s.wantCode(newJoin(3, "strangers"), nil).(*kmsg.JoinGroupResponse)
	plan := soleMember{"strangers", joined.MemberID, joined.Generation}.sync()
	plan.GroupAssignment = make([]kmsg.SyncGroupRequestGroupAssignment, 1_000_000)
	s.wantCode(plan, kerr.InvalidRequest)
	plan.GroupAssignment = plan.GroupAssignment[:100_000]
	s.wantCode(plan, nil)
}

func sendPendingIDs(s *socket) {
	req := newJoin(4, "pending")
	s.wantCode(req, kerr.MemberIDRequired)
	frames := slices.Repeat(framed(req), 1000)
	for range soak.Rounds(21, 1000) {
		var writer sync.WaitGroup
		writer.Go(func() { _, _ = s.nc.Write(frames) }) // a failure also ends the reads
		for range 1000 {
			var size int32
			must(s.t, binary.Read(s.nc, binary.BigEndian, &size))
			_, err := io.CopyN(io.Discard, s.nc, int64(size))
			must(s.t, err)
		}
		writer.Wait()
		s.ask(req) // renews the deadline
	}
	s.wantCode(req, kerr.GroupMaxSizeReached)
}

func sendRepeatedGroup(s *socket) {
	req := newJoin(3, "large")
	req.Protocols[0].Metadata = make([]byte, 500<<10)
	s.formGroup(req)
	names := append(slices.Repeat([]string{"large"}, 10_000), "g")
	resp := s.wantCode(&kmsg.DescribeGroupsRequest{Groups: names}, kerr.InvalidRequest).(*kmsg.DescribeGroupsResponse)
	for _, i := range []int{0, 1, 10_000} {
		if g := resp.Groups[i]; len(g.Members) != 1 {
			s.t.Errorf("entry %d: %+v", i, g)
		}
	}
	if size := len(resp.AppendTo(nil)); size > 4<<20 {
		s.t.Errorf("the response has %d bytes", size)
	}
}
