package api_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

// failingMembers fails a number of requests of members.
type failingMembers struct {
	tableGroups
	err  error
	left atomic.Int32
}

func (g *failingMembers) Over(*wire.Request, group.Viewer) api.MemberConnection {
	return struct {
		*failingMembers
		fixedShareGroups
	}{g, fixedShareGroups{g.err}}
}

func (g *failingMembers) JoinGroup(*kmsg.JoinGroupRequest, string, string) func(context.Context) (kmsg.Response, error) {
	return wire.Fail(g.err)
}

func (g *failingMembers) SyncGroup(*kmsg.SyncGroupRequest) func(context.Context) (kmsg.Response, error) {
	return wire.Fail(g.err)
}

func (g *failingMembers) LeaveGroup(*kmsg.LeaveGroupRequest) func(context.Context) (kmsg.Response, error) {
	return wire.Fail(g.err)
}

func (g *failingMembers) ConsumerGroupHeartbeat(*kmsg.ConsumerGroupHeartbeatRequest, string, string, string, <-chan struct{}) func(context.Context) (kmsg.Response, error) {
	return wire.Fail(g.err)
}

func (g *failingMembers) TryHeartbeat(*kmsg.HeartbeatRequest) bool { return false }

func (g *failingMembers) Heartbeat(*kmsg.HeartbeatRequest) func(context.Context) error {
	return func(context.Context) error {
		if g.left.Add(-1) < 0 {
			return nil
		}
		return g.err
	}
}

func TestMembersGetErrorsThatClientsHandle(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		srv, groups := wire.New(wire.Options{}), &failingMembers{}
		api.Register(srv, nil, api.Options{Members: groups})
		for _, c := range []struct {
			group      string
			err        error
			heartbeats int32    // that fail
			want       [4]int16 // join, sync, leave, heartbeat
		}{
			{"", kerr.NotCoordinator, 1, [4]int16{24, 24, 24, 24}},
			{"g", kerr.NotCoordinator, 1, [4]int16{16, 16, 16, 16}},
			{"g", kerr.KafkaStorageError, 1, [4]int16{16, 16, 16, 16}},
			{"g", kerr.RequestTimedOut, 1, [4]int16{15, 15, 15, 15}},
			{"g", kerr.CoordinatorLoadInProgress, 5, [4]int16{14, 27, 14, 0}},
			{"g", kerr.CoordinatorLoadInProgress, 1000, [4]int16{14, 27, 14, 14}},
		} {
			groups.err = c.err
			groups.left.Store(c.heartbeats)
			var got [4]int16
			for i, req := range []kmsg.Request{&kmsg.JoinGroupRequest{Group: c.group}, &kmsg.SyncGroupRequest{Group: c.group},
				&kmsg.LeaveGroupRequest{Group: c.group}, &kmsg.HeartbeatRequest{Group: c.group}} {
				resp, err := srv.Do(t.Context(), anyreq.Frame(req, "test", 1), "test")
				if err != nil {
					t.Fatal(err)
				}
				api.ErrorCodes(resp, func(code int16) { got[i] = code })
			}
			if got != c.want {
				t.Errorf("%+v: got %v", c, got)
			}
			resp, err := srv.Do(t.Context(), anyreq.Frame(&kmsg.ConsumerGroupHeartbeatRequest{Group: "g"}, "test", 1), "test")
			if err != nil || c.group != "" && resp.(*kmsg.ConsumerGroupHeartbeatResponse).ErrorCode != c.want[0] {
				t.Errorf("%+v: a consumer's heartbeat gets %+v, %v", c, resp, err)
			}
		}
	})
}

// lateCoordinator is starting until a given time.
type lateCoordinator struct {
	tableGroups
	ready time.Time
}

func (*lateCoordinator) CutOff(string) bool { return false }

func (g *lateCoordinator) Starting(context.Context, string) bool { return time.Now().Before(g.ready) }

func (g *lateCoordinator) Coordinator(ctx context.Context, group string) (api.Broker, error) {
	if g.Starting(ctx, group) {
		return api.Broker{}, kerr.CoordinatorNotAvailable
	}
	return api.Broker{}, nil
}

func TestFindCoordinatorWaitsForAStart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		srv, groups := wire.New(wire.Options{}), &lateCoordinator{}
		api.Register(srv, nil, api.Options{Locators: api.Locators{Group: groups}})
		for _, c := range []struct {
			version, want int16
			start         time.Duration
		}{{0, 15, time.Second}, {1, 0, time.Second}, {1, 15, 3 * time.Second}} {
			groups.ready = time.Now().Add(c.start)
			resp, err := srv.Do(t.Context(), anyreq.Frame(&kmsg.FindCoordinatorRequest{Version: c.version}, "test", 1), "test")
			if err != nil || resp.(*kmsg.FindCoordinatorResponse).ErrorCode != c.want {
				t.Errorf("%+v: got %+v, %v", c, resp, err)
			}
		}
	})
}
