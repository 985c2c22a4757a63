package demo

import (
	"context"
	"time"
)

// deploy restarts all members of a group twice, and counts the moves without and with a restart window.
func (s *show) deploy(ctx context.Context) error {
	const window = time.Minute
	g := s.group(role{Group: "deploy", Topic: ordersTopic}, ordersPartitions)
	if err := g.ensure(ctx, nodeA, nodeB, nodeC); err != nil {
		return err
	}
	s.announce(g, "In the group \"deploy\", we stop node-a, node-b and node-c in turn, and start each again, as a rolling deploy does.",
		"Each stop and each start moves partitions.")
	// The window of the process that stops decides, so only the second deploy profits from this.
	g.role.RestartWindow = window
	without, err := s.restartAll(ctx, g, "Without a window", g.settle)
	if err != nil {
		return err
	}
	s.say("We do", "The new processes have a restart window of %.0f s (--restart-window). We deploy again.", window.Seconds())
	with, err := s.restartAll(ctx, g, "With the window", func(context.Context) error { return nil })
	if err != nil {
		return err
	}
	first, second := without.tally(), with.tally()
	eachOnce := first.repeated+first.skipped+second.repeated+second.skipped == 0
	return s.explain(without.moves() > 0 && with.moves() == 0 && eachOnce, "moves only without the window, and each record once",
		"A member with a restart window keeps its place when it stops, and the next process with its id gets the same partitions. "+
			"The other members notice nothing. In return, nobody reads those partitions meanwhile. After a crash, they still move.",
		"groups history deploy")
}

// restartAll restarts the members one by one, and shows what moved. It calls whileAway between a stop and its start.
func (s *show) restartAll(ctx context.Context, g *group, headline string, whileAway func(context.Context) error) (outcome, error) {
	g.mark()
	for _, name := range []string{nodeA, nodeB, nodeC} {
		if err := g.stop(ctx, name); err != nil {
			return nil, err
		}
		if err := whileAway(ctx); err != nil {
			return nil, err
		}
		if err := g.start(ctx, name); err != nil {
			return nil, err
		}
		if err := g.settle(ctx); err != nil {
			return nil, err
		}
	}
	o := g.outcome()
	t := o.tally()
	s.say("We see", "%s, partitions moved %d times. Each paused for up to %s in all.\nRecords handled twice: %d. Records skipped: %d.",
		headline, o.moves(), brief(o.longestPause()), t.repeated, t.skipped)
	return o, nil
}
