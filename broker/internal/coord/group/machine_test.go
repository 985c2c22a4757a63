package group_test

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// A driver runs a machine whose writes and registry calls end at once.
type driver struct {
	*group.Machine
	now      time.Time
	memory   atomic.Int64
	writeErr error
	writes   []*group.Write
	reasons  []string
	entries  entries

	// The latest work that was asked for.
	resolution *group.Resolution
	assignment *group.Assignment
}

func newDriver(cfg group.Config) *driver {
	d, ids := &driver{now: start}, 0
	newID := func() string { ids++; return fmt.Sprintf("%05d", ids) }
	d.Machine = group.New(cfg, group.Env{NewID: newID, HasOffsets: func(string) bool { return false }, Memory: &d.memory})
	return d
}

func (d *driver) carryOut(out group.Output) {
	d.entries.add(out)
	for _, r := range out.Rebalances {
		d.reasons = append(d.reasons, r.Reason)
	}
	d.resolution, d.assignment = cmp.Or(out.Resolve, d.resolution), cmp.Or(out.Assign, d.assignment)
	if out.Write != nil {
		d.writes = append(d.writes, out.Write)
		d.carryOut(d.Written(out.Group, out.Write.ID, d.writeErr, d.now))
	}
	if out.Claim {
		d.carryOut(d.Claimed(out.Group, nil, d.now))
	}
	if out.Release {
		d.carryOut(d.Released(out.Group, nil, d.now))
	}
}

func (d *driver) tick(after time.Duration) {
	d.now = d.now.Add(after)
	d.carryOut(d.Tick(name, d.now))
}

func joinRequest(groupName, id string, metadataBytes int) *kmsg.JoinGroupRequest {
	return &kmsg.JoinGroupRequest{Version: 3, Group: groupName, MemberID: id, SessionTimeoutMillis: 10_000, RebalanceTimeoutMillis: 5000,
		ProtocolType: group.ConsumerType, Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: make([]byte, metadataBytes)}}}
}

// join returns the error of a join, or nil if it succeeds or is parked.
func (d *driver) join(req *kmsg.JoinGroupRequest) error {
	call := &group.Call{}
	d.carryOut(d.Join(call, req, "c", "/host", d.now))
	if call.Response == nil {
		return nil
	}
	return kerr.ErrorForCode(call.Response.(*kmsg.JoinGroupResponse).ErrorCode)
}

// first is the id of a driver's first member.
const first = "c-00001"

// assign has the leader assign so many bytes to itself.
func (d *driver) assign(bytes int) error {
	g, _ := d.Describe(name)
	call := &group.Call{}
	d.carryOut(d.Sync(call, &kmsg.SyncGroupRequest{Group: name, Generation: g.Generation, MemberID: g.Leader,
		GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: g.Leader, MemberAssignment: make([]byte, bytes)}}}, d.now))
	return kerr.ErrorForCode(call.Response.(*kmsg.SyncGroupResponse).ErrorCode)
}

// withMember returns a driver whose group waits for the assignment of its only member.
func withMember(t *testing.T, cfg group.Config) *driver {
	d := newDriver(cfg)
	wantErr(t, d.join(joinRequest(name, "", 0)), nil)
	d.tick(0)
	return d
}

func wantErr(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func TestRebalanceReasons(t *testing.T) {
	d := withMember(t, group.Config{})
	d.join(joinRequest(name, first, 1))
	d.assign(1)
	d.join(joinRequest(name, "", 0))
	d.tick(5 * time.Second)
	d.assign(1)
	d.tick(10 * time.Second)
	for range 5 {
		d.join(joinRequest(name, "", 0))
	}
	d.tick(0)
	want := []string{
		"c-00001 joined, on host host",
		"c-00001 rejoined (its metadata changed), on host host",
		"c-00002 joined, on host host; c-00001 was removed (it did not rejoin within 5 s), on host host",
		"c-00002 died (its session expired), on host host",
		"c-00003 joined, on host host; c-00004 joined, on host host; c-00005 joined, on host host; and 2 more",
	}
	if !slices.Equal(d.reasons, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(d.reasons, "\n"), strings.Join(want, "\n"))
	}
}

func TestLastLeaveWaitsForRelease(t *testing.T) {
	for ending, end := range map[string]func(*driver) group.Output{
		"released": func(d *driver) group.Output { return d.Released(name, nil, d.now) },
		"failed":   func(d *driver) group.Output { return d.Released(name, errors.New("no registry"), d.now) },
		"slow":     func(d *driver) group.Output { return d.Tick(name, d.now.Add(4*time.Second)) },
	} {
		d := withMember(t, group.Config{})
		left := d.Leave(&group.Call{}, &kmsg.LeaveGroupRequest{Group: name, MemberID: first}, d.now)
		written := d.Written(name, left.Write.ID, nil, d.now)
		if len(left.Answered)+len(written.Answered) > 0 || !written.Release {
			t.Fatalf("after the leave %+v, after the write %+v", left, written)
		}
		if out := end(d); len(out.Answered) != 1 || out.Answered[0].Response.(*kmsg.LeaveGroupResponse).ErrorCode != 0 {
			t.Errorf("%s: %+v", ending, out)
		}
	}
}

func TestDeleteReportsFailedWrite(t *testing.T) {
	d, call := withMember(t, group.Config{}), &group.Call{}
	d.tick(time.Minute)
	d.writeErr = kerr.RequestTimedOut
	d.carryOut(d.Delete(call, name, d.now))
	wantErr(t, call.Err, kerr.CoordinatorNotAvailable)
}

// Kafka 4.4 never answers this join.
func TestRepeatedProtocol(t *testing.T) {
	d, req := newDriver(group.Config{}), joinRequest(name, "", 1)
	req.Protocols = append(req.Protocols, req.Protocols...)
	wantErr(t, d.join(req), nil)
	d.tick(0)
	wantErr(t, d.assign(1), nil)
}
