package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// measureStaticRolls restarts static members of franz-go at Kafka 4.4, with the classic protocol. With
// the consumer protocol, Kafka refuses franz-go's successor until the session of its predecessor has ended.
func (b *bench) measureStaticRolls(ctx context.Context) error {
	k, err := b.startKafka44(ctx, deployPartitions, false)
	if err != nil {
		return err
	}
	defer k.kill()
	producer, err := kgo.NewClient(kgo.SeedBrokers(k.address), kgo.AllowAutoTopicCreation(), kgo.UnknownTopicRetries(100))
	if err != nil {
		return err
	}
	defer producer.Close()
	if err := producer.ProduceSync(ctx, &kgo.Record{Topic: deployTopic}).FirstErr(); err != nil {
		return fmt.Errorf("create a topic in Kafka: %w", err)
	}
	b.progress("deploys: Kafka 4.4 …")
	g := &staticGroup{b: b, address: k.address}
	defer func() {
		for _, m := range g.members {
			m.close()
		}
	}()
	return g.measure(ctx)
}

// staticGroup is a group of franz-go clients with instance ids, and otherwise stock settings.
type staticGroup struct {
	b       *bench
	address string
	members [deployMembers]*staticMember

	mu     sync.Mutex // also for the fields of the members
	claims int
	last   time.Time // of any change of an assignment
}

type staticMember struct {
	client   *kgo.Client
	polls    sync.WaitGroup
	owned    int
	assigned time.Time // when it first got partitions
	ended    time.Time // when it first had none again
}

func (m *staticMember) close() {
	if m != nil {
		m.client.Close()
		m.polls.Wait()
	}
}

func (g *staticGroup) start(ctx context.Context, i int) (_ *staticMember, err error) {
	m := &staticMember{}
	change := func(sign int) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			g.mu.Lock()
			defer g.mu.Unlock()
			n := len(partitions[deployTopic])
			if n == 0 {
				return
			}
			m.owned, g.claims, g.last = m.owned+sign*n, g.claims+max(sign*n, 0), time.Now()
			switch {
			case m.assigned.IsZero():
				m.assigned = g.last
			case m.owned == 0 && m.ended.IsZero():
				m.ended = g.last
			}
		}
	}
	options := []kgo.Opt{kgo.SeedBrokers(g.address), kgo.ConsumerGroup("static"), kgo.ConsumeTopics(deployTopic), kgo.InstanceID(deployedID(i)),
		kgo.OnPartitionsAssigned(change(1)), kgo.OnPartitionsRevoked(change(-1)), kgo.OnPartitionsLost(change(-1))}
	if m.client, err = kgo.NewClient(options...); err != nil {
		return nil, err
	}
	m.polls.Go(func() {
		for ctx.Err() == nil && !m.client.PollFetches(ctx).IsClientClosed() {
		}
	})
	return m, nil
}

// settle waits until each member has its share, and no assignment has changed for the time quiet.
func (g *staticGroup) settle(ctx context.Context, quiet time.Duration) error {
	return until(ctx, 10*time.Millisecond, 2*time.Minute, "share the partitions", func() (bool, error) {
		g.mu.Lock()
		defer g.mu.Unlock()
		for _, m := range g.members {
			if m.owned != deployPartitions/deployMembers {
				return false, nil
			}
		}
		return time.Since(g.last) >= quiet, nil
	})
}

func (g *staticGroup) measure(ctx context.Context) (err error) {
	for i := range g.members {
		if g.members[i], err = g.start(ctx, i); err != nil {
			return err
		}
	}
	if err := g.settle(ctx, calm); err != nil {
		return err
	}
	err = g.b.warmUp(ctx, "Kafka 4.4: restarts", func(n int) (float64, error) {
		gap, err := g.restart(ctx, n%len(g.members), false, 0)
		return 1 / gap.Seconds(), err
	})
	if err != nil {
		return err
	}
	for _, successorFirst := range []bool{false, true} {
		name := "Kafka 4.4, " + rollOrders[successorFirst]
		g.mu.Lock()
		g.claims = 0
		g.mu.Unlock()
		for i := range g.members {
			gap, err := g.restart(ctx, i, successorFirst, calm)
			if err != nil {
				return err
			}
			g.b.figure("deploys", name+": pause of a member's partitions", "s").addTime(max(gap, 0))
			g.b.figure("deploys", name+": time with two owners", "s").addTime(max(-gap, 0))
		}
		g.mu.Lock()
		g.b.figure("deploys", name+": claims", "count").add(float64(g.claims))
		g.mu.Unlock()
	}
	return nil
}

// restart replaces a member, and returns the time from the end of its ownership to the start of its
// successor's. That time is negative if they overlap.
func (g *staticGroup) restart(ctx context.Context, i int, successorFirst bool, quiet time.Duration) (gap time.Duration, err error) {
	old := g.members[i]
	if !successorFirst {
		old.close()
	}
	if g.members[i], err = g.start(ctx, i); err == nil && successorFirst {
		err = sleep(ctx, successorLead)
	}
	if successorFirst {
		old.close()
	}
	if err == nil {
		err = g.settle(ctx, quiet)
	}
	if err != nil {
		return 0, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.members[i].assigned.Sub(old.ended), nil
}
