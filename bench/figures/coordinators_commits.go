package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// trio is three servers under a load of commits.
type trio struct {
	name      string
	seed      string
	processes []*process
	load      load
}

// measureClusterCommits lets three daemons take turns with three brokers of Kafka, which keep
// three replicas and sync nothing.
func (b *bench) measureClusterCommits(ctx context.Context) error {
	return b.withCluster(ctx, func(ctx context.Context, c *cluster) error {
		own := &trio{name: "muster", seed: c.survivor().kafka}
		for _, d := range c.daemons {
			own.processes = append(own.processes, d.process)
		}
		trios := []*trio{own}
		if b.kafkas {
			brokers, err := b.startBrokers(ctx, "offsets.topic.replication.factor=3", fmt.Sprint("num.partitions=", commitOf))
			if err != nil {
				return err
			}
			kafka := &trio{name: "Kafka 4.4", seed: brokers[0].address}
			for _, broker := range brokers {
				defer broker.kill()
				kafka.processes = append(kafka.processes, broker.server)
			}
			if err := b.warmTrio(ctx, kafka); err != nil {
				return err
			}
			if err := checkReplicas(ctx, kafka.seed); err != nil {
				return err
			}
			trios = append(trios, kafka)
		}
		if err := b.warmTrio(ctx, own); err != nil {
			return err
		}
		return b.commitInTurns(trios)
	})
}

func (b *bench) commitInTurns(trios []*trio) error {
	const kind = "64 connections, 64 groups"
	for range b.runs {
		var rates []float64
		for _, t := range trios {
			before, err1 := t.cpu()
			r, err2 := t.load.run(b.commits, 0)
			after, err3 := t.cpu()
			if err := cmp.Or(err1, err2, err3); err != nil {
				return err
			}
			b.addCommits("coordinators", t.name, kind, 1, 0, r, after-before)
			rates = append(rates, r.rate())
		}
		if len(rates) > 1 {
			b.figure("coordinators", kind+", of Kafka 4.4", "times").atLeast(1).add(rates[0] / rates[1])
		}
	}
	return nil
}

// warmTrio connects each group with its coordinator, and warms the servers up.
func (b *bench) warmTrio(ctx context.Context, t *trio) error {
	if _, err := ask(t.seed, 3, 0, append([]byte{0, 0, 0, 1}, text(commitTopic)...)); err != nil { // Kafka creates the topic
		return err
	}
	r := newRouter(func() string { return t.seed })
	if err := r.awaitCoordinators(ctx); err != nil {
		return err
	}
	located, err := r.locate(ctx, simpleGroups("group", busyGroups, 1))
	if err != nil {
		return err
	}
	t.load = load{address: t.name, version: 2, topic: commitTopic, connections: busyGroups, groups: busyGroups, partitions: 1, of: commitOf}
	for address, members := range located {
		t.load.members = append(t.load.members, members...)
		t.load.addresses = append(t.load.addresses, slices.Repeat([]string{address}, len(members))...)
	}
	return b.warmServer(ctx, t.processes[0], t.name+": commits", func(int) (float64, error) {
		r, err := t.load.run(b.commits, 0)
		return r.rate(), err
	})
}

// cpu is the time that all three have used.
func (t *trio) cpu() (sum time.Duration, err error) {
	for _, p := range t.processes {
		used, err := p.cpu()
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// checkReplicas fails unless each commit waits for three replicas.
func checkReplicas(ctx context.Context, address string) error {
	links, err := dialLinks(ctx, address, 1)
	if err != nil {
		return err
	}
	resps, err := exchange[*kmsg.MetadataResponse](links[0], &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: new("__consumer_offsets")}}})
	if err != nil {
		return err
	}
	for _, p := range resps[0].Topics[0].Partitions {
		if len(p.ISR) != 3 {
			return fmt.Errorf("partition %d of __consumer_offsets has %d replicas in sync, want 3", p.Partition, len(p.ISR))
		}
	}
	return nil
}
