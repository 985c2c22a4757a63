package zookeeper

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/peerclosed"
	"github.com/muster-io/muster/internal/base/pause"
)

// This file decides who waits while etcd is slow. None of it lets an owner outlive its lease: a
// packet is answered only after touch, and a client without answers gives up by its own clock.

const (
	// probeEvery is how often a replica checks that etcd answers and that the tree is current.
	// Without clients, idleProbeEvery applies.
	probeEvery, idleProbeEvery = 500 * time.Millisecond, 5 * time.Second
	// Silence is counted in ticks, so that a pause of the process does not count.
	silenceTick = 250 * time.Millisecond
	// minPatience is well within the shortest session. After so much silence the daemon takes no
	// handshakes, so that their clients try another.
	minPatience = 2500 * time.Millisecond
	// maxPatience is that of the longest session. It also ends the replica, because a registry
	// that was away for so long may have been restored.
	maxPatience = maxSessionTimeout / 2
)

// patience is how long etcd may be silent before the connection closes. A client pings after a third
// of its timeout, so it then has time left to reach another daemon.
func (s *session) patience() time.Duration { return patienceOf(s.timeout) }

func patienceOf(timeout time.Duration) time.Duration { return max(minPatience, timeout/2) }

// probeLoop returns when the replica ends.
func (r *replica) probeLoop() {
	for pause.Sleep(r.ctx, probeEvery) {
		r.probe()
		r.mu.Lock()
		idle := len(r.conns) == 0
		r.mu.Unlock()
		if idle {
			select {
			case <-r.visited:
			case <-time.After(idleProbeEvery - probeEvery):
			case <-r.ctx.Done():
			}
		}
	}
}

// probe returns when etcd has confirmed the tree, however late, or the replica has ended.
func (r *replica) probe() {
	var failure atomic.Pointer[error]
	confirmed := make(chan struct{})
	go func() {
		defer close(confirmed)
		for err := r.catchUp(r.ctx); err != nil && pause.Sleep(r.ctx, probeEvery); err = r.catchUp(r.ctx) {
			failure.Store(new(err))
		}
	}()
	for silence := probeEvery + silenceTick; ; silence += silenceTick {
		select {
		case <-confirmed:
			if r.ctx.Err() == nil && r.stalled.Swap(false) {
				r.opts.Logger.Info("the registry answers again, so new ZooKeeper clients are served")
			}
			return
		case <-time.After(silenceTick):
		}
		if silence < minPatience {
			continue
		}
		why := fmt.Errorf("%w for %v", errRegistrySilent, silence)
		if err := failure.Load(); err != nil {
			why = fmt.Errorf("%w: %v", why, *err)
		}
		r.endure(silence, why)
	}
}

var errRegistrySilent = errors.New("the registry has not answered")

// endure closes the connections whose patience a silence has used up.
func (r *replica) endure(silence time.Duration, why error) {
	if !r.stalled.Swap(true) {
		r.opts.Logger.Warn("new ZooKeeper clients are turned away, and the others after half of their session timeout", "error", why)
	}
	if silence >= maxPatience {
		r.cancel(why)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.conns {
		if silence >= c.patience() && !c.hungUp {
			c.cancel(why)
		}
	}
	for c, patience := range r.door.waiting {
		if silence >= patience {
			c.cancel(why)
		}
	}
}

// A handshake costs etcd two writes, and a consumer's start a dozen more. So few are made at a
// time, and those of new sessions let the sessions that exist go first.
const (
	maxResuming, maxOpening = 128, 32
	// crowdedQueue is the number of waiting writes at which new sessions wait too.
	crowdedQueue = 160
	// maxYield keeps busy sessions from shutting new ones out.
	maxYield, yieldPoll = time.Second, 10 * time.Millisecond
	// While a renewal has taken more than lateRenewal, only one session opens in each maxYield.
	lateRenewal, latePoll = 500 * time.Millisecond, 100 * time.Millisecond
	maxRenewingAlone      = 8
)

// A door holds a token for each handshake under way, and for each renewal on a stream of its own.
type door struct {
	resuming, opening chan struct{}
	waiting           map[*conn]time.Duration // the patience of each handshake; guarded by the replica's mu

	renewingAlone chan struct{}
	lateRenewals  atomic.Int32
	trickle       *rate.Limiter // admits new sessions in spite of late renewals
}

func newDoor() door {
	return door{
		resuming:      make(chan struct{}, maxResuming),
		opening:       make(chan struct{}, maxOpening),
		waiting:       map[*conn]time.Duration{},
		renewingAlone: make(chan struct{}, maxRenewingAlone),
		trickle:       rate.NewLimiter(rate.Every(maxYield), 1),
	}
}

// noteRenewal counts a renewal for as long as it is late. A newcomer only waits, whereas the session
// of a late renewal may be lost.
func (d *door) noteRenewal() (done func()) {
	late := time.AfterFunc(lateRenewal, func() { d.lateRenewals.Add(1) })
	return func() {
		if !late.Stop() {
			d.lateRenewals.Add(-1)
		}
	}
}

// admits reports whether the renewals leave room for one more session.
func (d *door) admits() bool { return d.lateRenewals.Load() <= 0 || d.trickle.Allow() }

// noteHandshake makes a connection known to endure before it has a session.
func (c *conn) noteHandshake(h *handshake) (done func()) {
	r := c.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	r.door.waiting[c] = patienceOf(sessionTimeout(h.timeout))
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.door.waiting, c)
	}
}

// awaitTurn returns when the handshake may use etcd. The caller then calls leave.
func (c *conn) awaitTurn(h *handshake) (leave func(), _ error) {
	r, tokens := c.replica, c.replica.door.resuming
	if h.session == 0 {
		tokens = r.door.opening
	}
	ctx, cancel := context.WithTimeout(c.ctx, sessionTimeout(h.timeout))
	defer cancel()
	select {
	case tokens <- struct{}{}:
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for other handshakes: %w", context.Cause(ctx))
	}
	for waited := time.Duration(0); h.session == 0 && waited < maxYield && r.crowded(); waited += yieldPoll {
		pause.Sleep(ctx, yieldPoll)
	}
	for h.session == 0 && !peerclosed.Happened(c.socket) && !r.door.admits() {
		if !pause.Sleep(ctx, latePoll) {
			<-tokens
			return nil, fmt.Errorf("wait for the late renewals of other sessions: %w", context.Cause(ctx))
		}
	}
	if peerclosed.Happened(c.socket) { // its session would only wait to expire
		<-tokens
		return nil, errHungUp
	}
	return func() { <-tokens }, nil
}

// crowded reports whether sessions that exist are waiting for etcd.
func (r *replica) crowded() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.queue) >= crowdedQueue || len(r.door.resuming) == maxResuming
}
