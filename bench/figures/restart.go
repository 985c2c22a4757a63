package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// measureRolling restarts one of three daemons in order, and takes the time for which its
// partitions are away.
func (b *bench) measureRolling(ctx context.Context) error {
	return b.withCluster(ctx, func(ctx context.Context, c *cluster) error {
		for range b.runs {
			for _, leadsEtcd := range []bool{false, true} {
				if err := c.restart(ctx, leadsEtcd); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

func (c *cluster) restart(ctx context.Context, leadsEtcd bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	old, err := c.chooseVictim(ctx, leadsEtcd)
	if err != nil {
		return err
	}
	// A consumer on the daemon's host has streams open on its etcd.
	consumer, err := c.b.start(spec{name: "consume", args: old.client("consume", "--topic", commitTopic, "--group", "restart")})
	if err != nil {
		return err
	}
	defer consumer.Kill()
	if err := sleep(ctx, 2*time.Second); err != nil {
		return err
	}
	links, err := dialLinks(ctx, old.kafka, 1)
	if err != nil {
		return err
	}
	closing := make(chan time.Time, 1)
	go func() {
		_, _ = io.Copy(io.Discard, links[0]) // any end counts
		closing <- time.Now()
	}()
	signalled := time.Now()
	if err := old.stop(ctx); err != nil {
		return err
	}
	exited, closed := time.Now(), <-closing
	d, err := old.again()
	if err != nil {
		return err
	}
	c.daemons[slices.Index(c.daemons, old)] = d
	c.victim.Store(d)
	if err := d.awaitReady(ctx); err != nil {
		return err
	}
	if err := c.awaitLeaders(ctx); err != nil {
		return err
	}
	role := map[bool]string{false: "follower", true: "leader"}[leadsEtcd]
	figure := func(name string) *figure { return c.b.figure("restart", fmt.Sprintf("etcd's %s: %s", role, name), "s") }
	figure("port closed to serving again").addTime(time.Since(closed))
	figure("port closed to exit").addTime(exited.Sub(closed))
	figure("SIGTERM to port closed").addTime(closed.Sub(signalled))
	return consumer.stop(ctx)
}

// awaitLeaders returns when every daemon names a leader for each partition of commitTopic.
func (c *cluster) awaitLeaders(ctx context.Context) error {
	return together(len(c.daemons), func(i int) error {
		links, err := dialLinks(ctx, c.daemons[i].kafka, 1)
		if err != nil {
			return err
		}
		request := &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: new(commitTopic)}}}
		return until(ctx, 5*time.Millisecond, startLimit, "find a leader for each partition", func() (bool, error) {
			r, err := exchange[*kmsg.MetadataResponse](links[0], request)
			if err != nil {
				return false, err
			}
			partitions := r[0].Topics[0].Partitions
			away := slices.ContainsFunc(partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader < 0 })
			return len(partitions) > 0 && !away, nil
		})
	})
}
