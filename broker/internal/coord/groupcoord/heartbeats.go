package groupcoord

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/wire"
)

// Over implements api.Members.
func (m *Manager) Over(r *wire.Request, viewer group.Viewer) api.MemberConnection {
	return connection{m, r.Connected, viewer, r}
}

// watches reports whether a group removes members whose connections have closed.
func (m *Manager) watches(name string) bool {
	return m.opts.DisconnectGrace != nil && len(name) <= group.MaxName && m.opts.DisconnectGrace(name) > 0
}

// watch describes the connection of a heartbeat, and has the group told when the client closes it.
// r may be nil.
func (m *Manager) watch(r *wire.Request, name string) group.Conn {
	if r == nil {
		return group.Conn{}
	}
	peer := r.Peer()
	conn := group.Conn{ID: peer.ID, Asked: peer.Asked, RoundTrip: peer.RoundTrip, Transactional: peer.Transactional}
	if m.watches(name) {
		r.OnHangUp(name, func() {
			if p, err := m.localPartition(name); err == nil {
				m.runtime.Post(p, func(t *shard, now time.Time) coordinator.Result {
					return m.carryOut(t, t.groups.Disconnected(name, conn.ID, now))
				})
			}
		})
	}
	return conn
}

// TryHeartbeat reports whether a heartbeat was accepted without waiting. If not, the caller
// passes it to Heartbeat.
func (m *Manager) TryHeartbeat(req *kmsg.HeartbeatRequest) bool {
	return m.tryBeat(req, func(t *shard, now time.Time) error { return t.groups.Heartbeat(req, now) })
}

// Heartbeat submits a heartbeat, and returns a function that waits for its result.
func (m *Manager) Heartbeat(req *kmsg.HeartbeatRequest) func(context.Context) error {
	return m.submitBeat(req, func(t *shard, now time.Time) error { return t.groups.Heartbeat(req, now) })
}

// tryBeat reports whether check has accepted a heartbeat without waiting.
func (m *Manager) tryBeat(req *kmsg.HeartbeatRequest, check func(*shard, time.Time) error) bool {
	p, err := m.localPartition(req.Group)
	ran := err == nil && m.runtime.Try(p, func(t *shard, now time.Time) { err = check(t, now) })
	return ran && err == nil && !m.backend.taken(req.Group)
}

// submitBeat returns a function that waits for check's result.
func (m *Manager) submitBeat(req *kmsg.HeartbeatRequest, check func(*shard, time.Time) error) func(context.Context) error {
	p, err := m.localPartition(req.Group)
	if err != nil {
		return func(context.Context) error { return err }
	}
	var result error
	call := m.runtime.Submit(p, func(t *shard, now time.Time) coordinator.Result {
		result = check(t, now)
		if result == kerr.RebalanceInProgress {
			return m.carryOut(t, t.groups.AwaitRejoin(req, now))
		}
		return coordinator.Result{Once: true}
	})
	return func(ctx context.Context) error {
		if err := call.Wait(ctx); err != nil {
			return err
		}
		if result == nil && m.backend.taken(req.Group) {
			return kerr.RebalanceInProgress // its join then waits
		}
		return result
	}
}

// heldBeat is a heartbeat of a classic member that its group may hold.
type heldBeat struct {
	group.Beat
	woken           chan struct{}
	followed, moved <-chan struct{}
}

func (b *heldBeat) begin(t *shard, now time.Time) error {
	b.moved = t.ctx.Done()
	return t.groups.Beat(&b.Beat, now)
}

// HoldHeartbeat implements api.Members.
func (m *Manager) HoldHeartbeat(r *wire.Request) (wait func(context.Context) error, handled bool) {
	req := r.Body.(*kmsg.HeartbeatRequest)
	var library group.Library
	if m.opts.Groups.Consumer.HeartbeatHold > 0 && !r.Borrows() { // a hold must not keep memory that all connections share
		library = group.LibraryOf(r.Software)
	}
	if library == (group.Library{}) && !m.watches(req.Group) {
		return nil, false
	}
	b := &heldBeat{woken: make(chan struct{}), followed: r.Followed()}
	b.Beat = group.Beat{Request: req, Conn: m.watch(r, req.Group), Library: library, Handle: b.woken}
	accepted := func(context.Context) error { return nil }
	if !m.tryBeat(req, b.begin) {
		accepted = m.submitBeat(req, b.begin)
	} else if b.Hold <= 0 {
		return nil, true
	}
	return func(ctx context.Context) error {
		if err := accepted(ctx); err != nil || b.Hold <= 0 {
			return err
		}
		return m.awaitNews(ctx, r, b)
	}, true
}

// awaitNews waits for the end of a hold, and returns the heartbeat's result.
func (m *Manager) awaitNews(ctx context.Context, r *wire.Request, b *heldBeat) error {
	acknowledge(r)
	timer := time.NewTimer(b.Hold - time.Since(r.Received))
	defer timer.Stop()
	end := group.HoldWoken
	select {
	case <-b.woken:
	case <-b.moved:
	case <-timer.C:
		end = group.HoldRanOut
	case <-b.followed:
		end = group.HoldFollowed
	case <-ctx.Done():
		end = group.HoldAbandoned
	case <-r.Draining:
		return nil // the next coordinator starts all sessions again
	}
	check := func(t *shard, now time.Time) error { return t.groups.EndBeat(&b.Beat, end, now) }
	if m.tryBeat(b.Request, check) {
		return nil
	}
	err := m.submitBeat(b.Request, check)(ctx)
	select {
	case <-b.followed:
		if err == kerr.UnknownMemberID { // the heartbeat came before the member's LeaveGroup
			return nil
		}
	default:
	}
	return err
}

// acknowledge precedes a hold. Java and franz-go do not need it, because they never use Nagle's
// algorithm. r may be nil.
func acknowledge(r *wire.Request) {
	if r != nil && group.IsLibrdkafka(r.Software) {
		r.Acknowledge()
	}
}
