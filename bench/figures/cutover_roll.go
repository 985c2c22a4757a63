package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	// podStart is how long a deploy gives a new consumer before it stops an old one.
	podStart = 5 * time.Second
	// classicHeartbeat is the default of Java's consumer.
	classicHeartbeat = 3 * time.Second
)

// measureRolls deploys a group of three console consumers with their default settings, one at a time, and
// takes the longest time that a partition goes unread: within ZooKeeper, to Muster, back, and on to Kafka.
func (b *bench) measureRolls(ctx context.Context) error {
	jars, err := rig.Jars(ctx, b.progress, "kafka-4.4")
	if err != nil {
		return err
	}
	kafka, err := b.startOldKafka(ctx)
	if err != nil {
		return err
	}
	defer kafka.kill()
	p, err := freePorts()
	if err != nil {
		return err
	}
	old := kafka.zookeeper + oldChroot
	d, err := b.startDaemon(ctx, b.dir+"/roll", p, append(withZooKeeper(p), "--kafka", kafka.address, "--zookeeper-from", old)...)
	if err != nil {
		return err
	}
	defer d.Kill()
	if err := d.createTopic(ctx, replacementName, replacementPartitions); err != nil {
		return err
	}
	if err := b.warmOldKafka(ctx, kafka, d); err != nil {
		return err
	}
	return b.withReplacement(ctx, kafka.address, old, func(ctx context.Context, l *replacement) error {
		atMuster := l.oldAt(d.zookeeper)
		atKafka := java(jars, nil, "org.apache.kafka.tools.consumer.ConsoleConsumer", "--bootstrap-server", kafka.address,
			"--topic", replacementName, "--group", replacementName)
		row := func(way string) *figure { return b.figure("cutover", "unread in a roll "+way, "s") }
		within, there, back, on := row("within ZooKeeper"), row("to Muster"), row("back to ZooKeeper"), row("from Muster to Kafka")
		type roll struct {
			to []string
			f  *figure
		}
		var rolls []roll
		for run := range b.replacementRuns() {
			if run > 0 {
				rolls = append(rolls, roll{l.old, back})
			}
			rolls = append(rolls, roll{l.old, within}, roll{atMuster, there})
		}
		for _, r := range rolls {
			if err := l.roll(ctx, r.to, r.f); err != nil {
				return err
			}
		}
		if err := b.call(ctx, "migrate", d.client("offsets", "migrate", replacementName)...); err != nil {
			return err
		}
		for run := range b.replacementRuns() {
			if run > 0 {
				if err := l.restart(ctx, atMuster); err != nil {
					return err
				}
			}
			if err := l.roll(ctx, atKafka, on); err != nil {
				return err
			}
		}
		there.kafka(within.Median).target(within.Median + 1)
		on.kafka(within.Median).target(within.Median + classicHeartbeat.Seconds())
		return nil
	})
}

// warmOldKafka gives ZooKeeper and Kafka the requests of a roll, which itself sends too few to warm them up.
// The nodes lie outside of Kafka's chroot, and each turn uses the same groups, so the servers' data hardly grows.
func (b *bench) warmOldKafka(ctx context.Context, kafka *peer, d *daemon) error {
	const groups = 100
	zookeeper := &keeper{b: b, label: zooKeeperLabel, address: kafka.zookeeper}
	if err := errors.Join(zookeeper.imitateTopics(map[string]int{sharedTopic: sharedPartitions}), d.createTopic(ctx, commitTopic, commitOf)); err != nil {
		return err
	}
	err := b.warmUp(ctx, zooKeeperLabel+"starts", func(int) (rate float64, err error) {
		err = withOldGroups(ctx, kafka.zookeeper, "warm", "static", groups, func(took time.Duration) error {
			rate = groups / took.Seconds()
			return nil
		})
		return rate, err
	})
	if err != nil {
		return err
	}
	if err := b.warmRequests(ctx, []*keeper{zookeeper}, "writes", zkSetData, 16); err != nil {
		return err
	}
	commits := (&coordinator{address: kafka.address}).commitLoad("warm", 16)
	if err := commits.warm(ctx); err != nil {
		return err
	}
	err = b.warmUp(ctx, "Kafka 3.9: commits", func(int) (float64, error) {
		r, err := commits.run(warmSample, 0)
		return r.rate(), err
	})
	if err != nil {
		return err
	}
	return b.warmOldRecords(ctx, kafka.address)
}

// warmOldRecords sends single records to Kafka and fetches them, with the requests of Kafka 0.8.2.
func (b *bench) warmOldRecords(ctx context.Context, broker string) error {
	clients, closeAll, err := openClients(1, broker, "", kgo.MaxVersions(kversion.V0_8_2()), kgo.DisableIdempotentWrite(),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{commitTopic: {0: kgo.NewOffset().AtStart()}}))
	if err != nil {
		return err
	}
	defer closeAll()
	return b.warmUp(ctx, "Kafka 3.9: records", func(int) (float64, error) {
		began := time.Now()
		if err := clients[0].ProduceSync(ctx, &kgo.Record{Topic: commitTopic, Value: []byte("warm")}).FirstErr(); err != nil {
			return 0, err
		}
		err := clients[0].PollFetches(ctx).Err()
		return 1 / time.Since(began).Seconds(), err
	})
}

// roll starts a successor and stops the oldest member, until all are replaced.
func (l *replacement) roll(ctx context.Context, successor []string, f *figure) error {
	l.takeLongest()
	for range turns {
		if err := l.startMember(successor); err != nil {
			return err
		}
		// The random part spreads the stops over the heartbeat interval.
		if err := sleep(ctx, podStart+rand.N(classicHeartbeat)); err != nil {
			return err
		}
		if err := l.stopOldest(ctx); err != nil {
			return err
		}
	}
	if err := l.awaitSettled(ctx); err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	longest := l.takeLongest()
	f.addTime(longest)
	l.b.progress("cutover: %s: %.2f s", f.Name, longest.Seconds())
	return nil
}

// restart stops all members, and starts as many others.
func (l *replacement) restart(ctx context.Context, successor []string) error {
	for len(l.members) > 0 {
		if err := l.stopOldest(ctx); err != nil {
			return err
		}
	}
	for range turns {
		if err := l.admit(ctx, successor); err != nil {
			return err
		}
	}
	return nil
}
