package leaders_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// TestLateCommitAfterATake opens a connection to daemon 3, which takes the partition after daemon 1
// has stored a newer commit.
func TestLateCommitAfterATake(t *testing.T) {
	slowTake := func(w *world) {
		w.stop(2)
		w.node(3).link.slowed.On(w.t)
		w.node(3).link.slow.Store(new(root.PartitionState(offsetsTopic, 0)))
		w.refuse(w.node(1), true)
		time.Sleep(500 * time.Millisecond)
	}
	stopOthers := func(w *world) {
		w.stop(2)
		w.stop(1)
	}
	for name, c := range map[string]struct{ before, after func(*world) }{
		"that is on its way": {slowTake, func(w *world) { w.node(3).link.slow.Store(nil) }},
		"whose answer is lost": {func(*world) {}, func(w *world) {
			w.node(3).link.loseAnswer.On(w.t)
			stopOthers(w)
		}},
		"by the last daemon": {func(*world) {}, func(w *world) {
			w.node(3).link.cut.Store(true)
			w.kill(1)
			w.kill(2)
			time.Sleep(2 * sessionTimeout)
			w.node(3).link.cut.Store(false)
		}},
		"and a move to disk": {func(*world) {}, func(w *world) {
			w.kill(1)
			w.kill(2)
			w.configure(registry.SettingStore, registry.StoreDisk)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, 1, registry.StoreEtcd, func(w *world) {
				connect := func() *api.Sender { return &api.Sender{Client: "late", Connected: time.Now()} }
				c.before(w)
				old := connect()
				time.Sleep(latency)
				w.must(w.node(1).commitOn(w.ctx, connect(), "g", 70))
				c.after(w)
				time.Sleep(3 * sessionTimeout)
				w.wantError("the late commit", w.node(3).commitOn(w.ctx, old, "g", 63), api.ErrOldConnection)
				w.wantOffset(0, "g", 70)
				w.must(w.node(3).commitOn(w.ctx, connect(), "g", 63))
			})
		})
	}
}

// commitLate is a client that gives connections up while a commit is on its way. It checks that
// its offset moves back only when it steps back itself.
func (s *simulation) commitLate(ctx context.Context, group string) {
	var at *node
	var connection *api.Sender
	position, floor := int64(1000), offsets.None
	sent := &commitTrace{group: group}
	for pause.Sleep(ctx, latency+s.upTo(200*time.Millisecond)) {
		if at == nil {
			if at = s.coordinator(group); at == nil {
				continue
			}
			connection = &api.Sender{Client: "late", Connected: time.Now()}
		}
		if offset, err := at.fetch(group, 0); err == nil && !at.link.dead.Load() && offset < floor {
			s.violated("the offset of group %s has moved back from %d to %d at daemon %d; its commits:\n%s", group, floor, offset, at.id, sent)
			return
		}
		if position++; s.intN(40) == 0 {
			position -= 10
		}
		floor = min(floor, position)
		if s.faults.Load() && s.intN(3) == 0 {
			s.deliverLate(ctx, at, connection, sent, position)
			at = nil
		} else if sent.commit(ctx, at, connection, position) == nil && !at.link.dead.Load() {
			floor = position
		} else {
			at = nil
		}
	}
}

// deliverLate holds a commit up, often until its daemon has lost the partition and taken it again.
func (s *simulation) deliverLate(ctx context.Context, to *node, connection *api.Sender, sent *commitTrace, offset int64) {
	p, delay := offsets.PartitionOf(sent.group, s.partitions), s.upTo(3*time.Second)
	untilItReturns := s.intN(2) == 0
	s.work.Go(func() {
		if untilItReturns {
			for to.log(p) != nil && !to.link.dead.Load() && pause.Sleep(ctx, 100*time.Millisecond) {
			}
			for to.log(p) == nil && !to.link.dead.Load() && pause.Sleep(ctx, 50*time.Millisecond) {
			}
			delay /= 100
		}
		if pause.Sleep(ctx, delay) && s.node(to.id) == to { // connections end with their daemon
			_ = sent.commit(ctx, to, connection, offset) // nobody reads the answer
		}
	})
}

// commitTrace records the commits of a group, because a seed seldom repeats a failure.
type commitTrace struct {
	group string
	mu    sync.Mutex
	lines []string
}

func (c *commitTrace) commit(ctx context.Context, to *node, connection *api.Sender, offset int64) error {
	w, arrived := to.link.w, time.Now()
	err := to.commitOn(ctx, connection, c.group, offset)
	term := to.host.Term(offsets.PartitionOf(c.group, w.partitions))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lines = append(c.lines, fmt.Sprintf("%v to %v: %d at daemon %d (connected %v, taken %v, in etcd %t): %v", arrived.Sub(w.began), time.Since(w.began),
		offset, to.id, connection.Connected.Sub(w.began), max(term.Taken.Sub(w.began), 0), term.InEtcd, err))
	return err
}

// String returns the latest commits.
func (c *commitTrace) String() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return strings.Join(c.lines[max(len(c.lines)-20, 0):], "\n")
}

func (n *node) commitOn(ctx context.Context, connection *api.Sender, group string, offset int64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req := &api.OffsetCommitRequest{Group: group, Version: 8, Generation: -1, Retention: -1, Echo: true,
		Commits: []api.OffsetCommit{{Topic: "t", Offset: offset, Epoch: -1, Timestamp: -1, Sender: connection}}}
	if err := n.offsets.Commit(req)(ctx); err != nil {
		return err
	}
	return req.Commits[0].Err
}
