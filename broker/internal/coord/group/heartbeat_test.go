package group_test

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

const disconnectGrace = 500 * time.Millisecond

// connections is the part of a world that holds classic heartbeats, and closes their connections.
type connections struct {
	latest uint64
	open   map[string]uint64    // by member id
	closed map[string]time.Time // of the dynamic members that have no new one
	held   map[*group.Beat]bool
}

// addConnections turns holds and the disconnect grace on.
func (w *world) addConnections() {
	w.conns = &connections{open: map[string]uint64{}, closed: map[string]time.Time{}, held: map[*group.Beat]bool{}}
	w.cfg.Consumer.HeartbeatHold = 2 * time.Second
	w.env.DisconnectGrace = func(string) time.Duration { return disconnectGrace }
}

// heartbeat drives a classic heartbeat as the daemon does. It returns the result at arrival,
// and passes the response to respond.
func (w *world) heartbeat(req *kmsg.HeartbeatRequest, respond func(error)) error {
	c, m := w.conns, w.machine
	finish := func(err error) error {
		if err == kerr.RebalanceInProgress {
			w.carryOut(m.AwaitRejoin(req, w.now))
		}
		respond(err)
		return err
	}
	if c == nil {
		return finish(m.Heartbeat(req, w.now))
	}
	if c.open[req.MemberID] == 0 {
		c.latest++
		c.open[req.MemberID] = c.latest
	}
	b := &group.Beat{Request: req, Conn: group.Conn{ID: c.open[req.MemberID]}, Library: group.LibraryOf(pick(w, "kgo 1", "librdkafka 2", "apache-kafka-java 4.4"))}
	err := m.Beat(b, w.now)
	if err == nil {
		delete(c.closed, req.MemberID)
	}
	if w.faults > 0 && w.rand.IntN(3) == 0 {
		defer w.hangUp(req)
	}
	if b.Hold <= 0 {
		return finish(err)
	}
	if err != nil || b.Hold > w.cfg.Consumer.HeartbeatHold {
		w.failf("a heartbeat with the result %v is held for %v", err, b.Hold)
	}
	end := func(why group.HoldEnd) {
		switch {
		case !c.held[b]:
		case w.machine != m:
			respond(kerr.NotCoordinator)
		default:
			_ = finish(m.EndBeat(b, why, w.now))
		}
		delete(c.held, b)
	}
	c.held[b], b.Handle = true, end
	w.after(b.Hold, func() { end(group.HoldRanOut) })
	w.after(w.upTo(3*b.Hold), func() { end(group.HoldFollowed) })
	return nil
}

func (w *world) hangUp(req *kmsg.HeartbeatRequest) {
	if req.InstanceID == nil && w.conns.closed[req.MemberID].IsZero() {
		w.conns.closed[req.MemberID] = w.now
	}
	w.carryOut(w.machine.Disconnected(name, w.conns.open[req.MemberID], w.now))
	delete(w.conns.open, req.MemberID)
}

// followConnections ends the holds that an output wakes, and checks its removals.
func (w *world) followConnections(out group.Output) {
	for _, b := range out.Woken {
		end, waits := b.Handle.(func(group.HoldEnd))
		if !waits || !w.conns.held[b] {
			w.failf("the heartbeat of %s is woken after its hold", b.Request.MemberID)
		}
		b.Handle = nil
		w.note("hold woken")
		w.after(0, func() { end(group.HoldWoken) })
	}
	for _, r := range out.Rebalances {
		if r.Cause != group.CauseDisconnected {
			continue
		}
		if closed := w.conns.closed[r.Member]; closed.IsZero() || r.Started.Sub(closed) < disconnectGrace {
			w.failf("%s is removed at %v, and has hung up at %v", r.Member, r.Started, closed)
		}
	}
}
