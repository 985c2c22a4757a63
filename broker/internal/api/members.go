package api

import (
	"context"
	"errors"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/wire"
)

// Members serves both of Kafka's group protocols.
// Each method submits its request at once, and the function that it returns waits. An error
// comes without a response.
type Members interface {
	// Over returns the connection of a request. Unless viewer is nil, regular expressions match only the
	// topics that it sees. Only a wire.Handler may call it.
	Over(r *wire.Request, viewer group.Viewer) MemberConnection

	SyncGroup(*kmsg.SyncGroupRequest) func(context.Context) (kmsg.Response, error)
	LeaveGroup(*kmsg.LeaveGroupRequest) func(context.Context) (kmsg.Response, error)
	// DescribeConsumerGroups returns an entry or an error for each name.
	DescribeConsumerGroups(ctx context.Context, names []string) ([]kmsg.ConsumerGroupDescribeResponseGroup, []error)

	// HoldHeartbeat takes a Heartbeat request, or leaves it to TryHeartbeat. wait is nil if the heartbeat
	// was accepted and is not held. Only a wire.Handler may call it.
	HoldHeartbeat(r *wire.Request) (wait func(context.Context) error, handled bool)
	// TryHeartbeat reports whether a heartbeat was accepted at once. If not, Heartbeat decides.
	TryHeartbeat(*kmsg.HeartbeatRequest) bool
	Heartbeat(*kmsg.HeartbeatRequest) func(context.Context) error
}

// A MemberConnection serves the requests that state what a member owns. They must not count once a request
// on a newer connection has overtaken them. The coordinator also notices when the client hangs up.
type MemberConnection interface {
	JoinGroup(req *kmsg.JoinGroupRequest, clientID, host string) func(context.Context) (kmsg.Response, error)
	// ConsumerGroupHeartbeat may hold the response, but no longer than until release is closed.
	ConsumerGroupHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest, clientID, host, software string, release <-chan struct{}) func(context.Context) (kmsg.Response, error)
	ShareGroupHeartbeat(req *kmsg.ShareGroupHeartbeatRequest, clientID, host, software string) func(context.Context) (kmsg.Response, error)
}

// viewer is a client's rights at one time.
type viewer struct {
	rights
	version uint64
}

func (h *handlers) membersFor(r *wire.Request) MemberConnection {
	var sees group.Viewer
	if may := h.rightsOf(r); may.acls != nil && may.acls.Enforce {
		sees = viewer{may, may.version()}
	}
	return h.opts.Members.Over(r, sees)
}

func (h *handlers) registerMembers(srv *wire.Server) {
	h.registerJoinGroup(srv)
	h.registerHeartbeat(srv)
	h.registerLeaveGroup(srv)
	h.registerSyncGroup(srv)
	h.registerConsumerGroupHeartbeat(srv)
	h.registerConsumerGroupDescribe(srv)
}

// parked returns the answer to a request that may wait for other members. When the server
// drains, it sends the client to look for its coordinator. refuse builds the response to an
// error.
func parked(draining <-chan struct{}, wait wire.Answer, refuse func(error) kmsg.Response) wire.Answer {
	return func(ctx context.Context) (kmsg.Response, error) {
		serving, cancel := context.WithCancel(ctx)
		var watcher sync.WaitGroup
		defer watcher.Wait()
		defer cancel()
		watcher.Go(func() {
			select {
			case <-draining:
				cancel()
			case <-serving.Done():
			}
		})
		resp, err := wait(serving)
		switch {
		case err == nil:
			return resp, nil
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case serving.Err() != nil:
			err = kerr.NotCoordinator
		}
		return refuse(err), nil
	}
}

// release returns the memory of a large request that has been submitted, because the members
// that it waits for may need it for theirs. The answer may keep group and member.
func (h *handlers) release(ctx context.Context, r *wire.Request, group, member string) {
	if !r.Borrows() {
		return
	}
	// A group takes requests in order. Once it has refused a later heartbeat of nobody, it
	// has copied what it needs, within its own limit of memory.
	if err := h.opts.Members.Heartbeat(&kmsg.HeartbeatRequest{Group: group})(ctx); errors.Is(err, kerr.UnknownMemberID) {
		r.Release(len(group) + len(member))
	}
}
