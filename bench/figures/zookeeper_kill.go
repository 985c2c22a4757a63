package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

const (
	oldGroup      = "old"
	targetOldKill = lease + 3*time.Second
)

func (b *bench) measureOldTakeover(ctx context.Context, servers []*keeper) error {
	for _, s := range servers {
		times, err := s.killOldConsumers(ctx)
		if err != nil {
			return fmt.Errorf("%stakeover: %w", s.label, err)
		}
		for _, took := range times {
			s.record("kill -9 of a 0.8.2.2 consumer: all partitions owned again", "s", targetOldKill.Seconds(), took.Seconds())
		}
	}
	return nil
}

// killOldConsumers kills one of three consumers of Kafka 0.8.2.2 again and again, and returns the
// times until the others own all partitions. ZooKeeper gets a broker of that version.
func (k *keeper) killOldConsumers(ctx context.Context) (times []time.Duration, err error) {
	b, broker := k.b, k.kafka
	if broker == "" {
		p, err := b.startKafka082(ctx, partitions, k.address)
		if err != nil {
			return times, err
		}
		defer p.kill()
		broker = p.address
	} else if err := (&store{name: k.Name, address: broker}).create(ctx, takeoverTopic, partitions, flushDefault); err != nil {
		return times, err
	}
	if err := (&load{address: broker, topic: takeoverTopic, connections: 1, groups: 1, partitions: 1, of: partitions, prefix: "warm"}).warm(ctx); err != nil {
		return times, err
	}
	running := map[string]*process{}
	defer func() {
		for _, p := range running {
			p.Kill()
		}
	}()
	for run := range b.kills {
		for _, name := range members {
			if running[name] != nil {
				continue
			}
			p, err := k.startOldConsumer(ctx, name)
			if err != nil {
				return times, err
			}
			running[name] = p
			if err := k.awaitShares(ctx, running); err != nil {
				return times, err
			}
		}
		if err := awaitKill(ctx, true); err != nil {
			return times, err
		}
		victim, at := members[run%len(members)], time.Now()
		running[victim].Kill()
		delete(running, victim)
		if err := k.awaitShares(ctx, running); err != nil {
			return times, err
		}
		times = append(times, time.Since(at))
	}
	return times, nil
}

// startOldConsumer starts Kafka's ConsoleConsumer with its default settings.
func (k *keeper) startOldConsumer(ctx context.Context, name string) (*process, error) {
	command, err := k.b.java082(ctx)
	if err != nil {
		return nil, err
	}
	conf, err := k.b.writeLines(fmt.Sprintf("old-%d.properties", processNumber.Add(1)), "group.id="+oldGroup, "consumer.id="+name)
	if err != nil {
		return nil, err
	}
	return k.b.start(spec{name: "old-" + name,
		args: command("kafka.tools.ConsoleConsumer", "--zookeeper", k.address, "--topic", takeoverTopic, "--consumer.config", conf)})
}

// awaitShares waits until the running consumers, and only they, own all partitions.
func (k *keeper) awaitShares(ctx context.Context, running map[string]*process) error {
	z, err := dialZooKeeper(k.address)
	if err != nil {
		return err
	}
	defer z.close()
	var want []string
	for name := range running {
		want = append(want, oldGroup+"_"+name+"-0")
	}
	return until(ctx, 20*time.Millisecond, settleLimit, "share the partitions", func() (bool, error) {
		for _, p := range running {
			if err := p.Alive(); err != nil {
				return false, err
			}
		}
		seen := map[string]bool{}
		for n := range partitions {
			owner, err := z.get(fmt.Sprintf("/consumers/%s/owners/%s/%d", oldGroup, takeoverTopic, n), false)
			if err != nil && !errors.Is(err, zkNoNode) {
				return false, err
			}
			if seen[owner] = true; !slices.Contains(want, owner) {
				return false, nil
			}
		}
		return len(seen) == len(want), nil
	})
}
