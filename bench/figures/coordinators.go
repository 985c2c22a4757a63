package main

import (
	"context"
	"fmt"
	"slices"
	"time"
)

const (
	busyGroups = 64

	movedOffsets = 100_000
	movedGroups  = movedOffsets / commitOf
	targetMoved  = 1.5 // seconds

	liveGroups = 300
	idleWindow = 10 * time.Second // longer than a daemon's lease
)

// coordinatorParts measure three daemons that store __consumer_offsets in etcd.
var coordinatorParts = []part{
	{"failover", (*bench).measureFailover},
	{"commits", (*bench).measureClusterCommits},
	{"load", (*bench).measureMovedOffsets},
	{"idle", (*bench).measureIdleWrites},
}

func (b *bench) measureCoordinators(ctx context.Context) error {
	return b.runParts(ctx, "coordinators", coordinatorParts)
}

// forGroups calls f for each group, at its coordinator, with that many clients at the same time.
func (c *cluster) forGroups(ctx context.Context, clients int, members []*member, f func(*link, int) error) error {
	return together(clients, func(client int) error {
		r := c.newRouter()
		for i := client; i < len(members); i += clients {
			if err := r.do(ctx, members[i].group, func(l *link) error { return f(l, i) }); err != nil {
				return err
			}
		}
		return nil
	})
}

// fill has each group commit offset 1. Pipelining would not help: the first commit of a group
// reads its settings from etcd, and a connection does one such read at a time.
func (c *cluster) fill(ctx context.Context, members []*member) error {
	return c.forGroups(ctx, 250, members, func(l *link, i int) error { return l.commit(1, members[i]) })
}

func (b *bench) measureMovedOffsets(ctx context.Context) error {
	for range b.runs {
		if err := b.withCluster(ctx, b.moveOffsets); err != nil {
			return err
		}
	}
	return nil
}

// moveOffsets kills a daemon that has all the offsets, and fetches them from the others.
func (b *bench) moveOffsets(ctx context.Context, c *cluster) error {
	victim, err := c.chooseVictim(ctx, false)
	if err != nil {
		return err
	}
	located, err := c.newRouter().locate(ctx, simpleGroups("moved", 50*movedGroups, commitOf)) // enough if it leads few partitions
	if err != nil {
		return err
	}
	members := located[victim.kafka]
	if len(members) < movedGroups {
		return fmt.Errorf("the daemon to kill coordinates %d groups, want %d", len(members), movedGroups)
	}
	members = members[:movedGroups]
	if err := c.fill(ctx, members); err != nil {
		return err
	}
	if err := sleep(ctx, calm); err != nil {
		return err
	}
	const clients = 20
	took := make([]time.Duration, len(members))
	at := time.Now()
	victim.Kill()
	err = c.forGroups(ctx, clients, members, func(l *link, i int) error {
		err := l.checkOffsets(1, members[i])
		took[i] = time.Since(at)
		return err
	})
	if err != nil {
		return err
	}
	b.figure("coordinators", "kill -9 until 100,000 offsets are fetched", "s").target(targetMoved).addTime(slices.Max(took))
	b.figure("coordinators", "… until the first of them are", "s").addTime(slices.Min(took))
	return nil
}

// measureIdleWrites counts the writes to etcd while many groups have offsets and commit
// nothing, and the members of some others send heartbeats.
func (b *bench) measureIdleWrites(ctx context.Context) error {
	return b.withCluster(ctx, func(ctx context.Context, c *cluster) error {
		live, err := c.joinGroups(ctx)
		if err != nil {
			return err
		}
		if err := c.fill(ctx, simpleGroups("idle", b.groups, 1)); err != nil {
			return err
		}
		if err := live.heartbeat(beats[0]); err != nil { // while the history of the joins is written
			return err
		}
		before, err := c.revision(ctx)
		for began := time.Now(); err == nil && time.Since(began) < idleWindow; {
			err = live.heartbeat(beats[0])
		}
		if err != nil {
			return err
		}
		after, err := c.revision(ctx)
		if err != nil {
			return err
		}
		b.figure("coordinators", fmt.Sprintf("writes of %d idle groups in %s", b.groups, idleWindow), "revisions").target(0).add(float64(after - before))
		return nil
	})
}

// joinGroups forms classic groups of one member each, which commit once.
func (c *cluster) joinGroups(ctx context.Context) (*crowd, error) {
	located, err := c.newRouter().locate(ctx, simpleGroups("live", liveGroups, 0))
	if err != nil {
		return nil, err
	}
	live := &crowd{}
	for address, all := range located {
		for members := range slices.Chunk(all, groupsPerLink) {
			links, err := dialLinks(ctx, address, 1)
			if err != nil {
				return nil, err
			}
			live.links, live.members = append(live.links, links...), append(live.members, members)
		}
	}
	err = together(len(live.links), func(i int) error {
		for _, m := range live.members[i] {
			m.generation = 0
		}
		if err := live.links[i].identify(live.members[i]...); err != nil {
			return err
		}
		return live.links[i].join(offsetsPerGroup, live.members[i]...)
	})
	if err != nil {
		return nil, err
	}
	return live, live.commit(ctx)
}
