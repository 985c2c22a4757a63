package demo

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

const secondBrokerID int32 = 2

// daemonDies kills and restarts a second daemon. The first one has etcd and the page, so it stays.
func (s *show) daemonDies(ctx context.Context) error {
	const topic, away = "payments", 5 * time.Second
	address, err := s.reserveAddress()
	if err != nil {
		return err
	}
	second, err := s.startSecondDaemon(ctx, address)
	if err != nil {
		return err
	}
	if err := s.createTopic(ctx, topic, ordersPartitions, brokerID, secondBrokerID); err != nil {
		return err
	}
	s.work.Go(func() { s.keepProducing(ctx, topic) })
	g := s.group(role{Group: topic, Topic: topic}, ordersPartitions)
	if err := g.ensure(ctx, nodeA, nodeB); err != nil {
		return err
	}
	s.announce(g, "A second daemon has joined, and stores half of the topic \"payments\". We kill it with kill -9.",
		"After a few seconds, half of the partitions have a broker that is down.")
	if err := second.signal(ctx, syscall.SIGKILL); err != nil {
		return err
	}
	if err := s.awaitSecondDaemon(ctx, false); err != nil {
		return err
	}
	g.mark()
	if !pause.Sleep(ctx, away) {
		return ctx.Err()
	}
	var read, waiting []int64
	err = waitFor(ctx, func(context.Context) error {
		read, waiting = g.outcome().flowing()
		if len(read) != len(waiting) {
			return fmt.Errorf("records flow in partitions %s, not in half of them", list(read))
		}
		return nil
	})
	if err != nil {
		return err
	}
	s.say("We see", "Its session has expired. Partitions %s go on, and %s wait.", list(read), list(waiting))

	s.say("We do", "We start it again, on the same data directory.")
	if _, err := s.startSecondDaemon(ctx, address); err != nil {
		return err
	}
	if err := g.settle(ctx); err != nil {
		return err
	}
	t := g.outcome().tally()
	s.say("We see", "All partitions go on. %d moved.\nRecords handled twice: %d. Records skipped: %d.", t.moved, t.repeated, t.skipped)
	return s.explain(t == tally{}, "that nothing moves, and each record once",
		"Owners and offsets are in etcd, so the group does not need the dead daemon. Its records are only on its disk, so the producer and "+
			"the members wait for them. In front of Kafka, the other daemons would serve them.", "brokers list")
}

func (c *cluster) startSecondDaemon(ctx context.Context, address string) (*process, error) {
	p, err := c.spawnDaemon("the second daemon", "--broker-id", fmt.Sprint(secondBrokerID),
		"--data-dir", filepath.Join(c.dir, "second"), "--listen", address, "--etcd-external", c.etcd)
	if err != nil {
		return nil, err
	}
	return p, c.awaitSecondDaemon(ctx, true)
}

func (c *cluster) awaitSecondDaemon(ctx context.Context, registered bool) error {
	return waitFor(ctx, func(ctx context.Context) error {
		kv, _, err := registry.GetKey(ctx, c.store, root.Broker(secondBrokerID))
		switch {
		case err != nil:
			return err
		case kv == nil && registered:
			return errors.New("the second daemon has not registered")
		case kv != nil && !registered:
			return errors.New("the second daemon is still registered")
		}
		return nil
	})
}
