package leaders_test

import (
	"context"
	"time"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/offsets"
)

// commitLate is a client that gives connections up while a commit is on its way. It checks that
// its offset moves back only when it steps back itself.
func (s *simulation) commitLate(ctx context.Context, group string) {
	var at *node
	var connection *api.Sender
	position, floor := int64(1000), offsets.None
	for pause.Sleep(ctx, latency+s.upTo(200*time.Millisecond)) {
		if at == nil {
			if at = s.coordinator(group); at == nil {
				continue
			}
			connection = &api.Sender{Client: "late", Connected: time.Now()}
		}
		if offset, err := at.fetch(group, 0); err == nil && !at.link.dead.Load() && offset < floor {
			s.violated("the offset of group %s has moved back from %d to %d", group, floor, offset)
			return
		}
		if position++; s.intN(40) == 0 {
			position -= 10
		}
		floor = min(floor, position)
		if s.faults.Load() && s.intN(3) == 0 {
			s.deliverLate(ctx, at, connection, group, position)
			at = nil
		} else if at.commitOn(ctx, connection, group, position) == nil && !at.link.dead.Load() {
			floor = position
		} else {
			at = nil
		}
	}
}

// deliverLate holds a commit up, often until its daemon has lost the partition and taken it again.
func (s *simulation) deliverLate(ctx context.Context, to *node, connection *api.Sender, group string, offset int64) {
	p, delay := offsets.PartitionOf(group, s.partitions), s.upTo(3*time.Second)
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
			_ = to.commitOn(ctx, connection, group, offset) // nobody reads the answer
		}
	})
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
