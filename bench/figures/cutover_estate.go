package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	deadGroups = 20_000
	// The subscription of a wide group.
	wideTopics, widePartitions = 200, 10
)

// startCutover returns a daemon that moves the groups of an old Kafka.
func (b *bench) startCutover(ctx context.Context, dir string, kafka *peer) (*daemon, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	return b.startDaemon(ctx, filepath.Join(b.dir, dir), p, append(withZooKeeper(p), "--kafka", kafka.address, "--zookeeper-from", kafka.zookeeper+oldChroot)...)
}

// addOffsets gives the groups of withOldGroups an offset of each partition, in the old ZooKeeper.
func addOffsets(ctx context.Context, kafka *peer, prefix string, groups int) error {
	var next atomic.Int64
	fill := func(z zkSession) (err error) {
		for n := int(next.Add(1)); n <= groups && err == nil; n = int(next.Add(1)) {
			for p := range sharedPartitions {
				err = cmp.Or(err, z.create(fmt.Sprintf("%s/consumers/%s-%d/offsets/%s/%d", oldChroot, prefix, n, sharedTopic, p), "0", zkPersistent))
			}
		}
		return err
	}
	return withSessions(ctx, kafka.zookeeper, openers, fill, func(context.Context, zkSession) error { return nil }, func() error { return nil })
}

func (d *daemon) takeIdle(ctx context.Context) error {
	_, err := d.b.capture(ctx, 3*companyLimit, "take", d.client("cutover", "take", "--all-idle", "--idle-after", "0s")...)
	return err
}

// measureDeadGroups takes more groups than a small daemon has room for. Consumers must start afterwards.
func (b *bench) measureDeadGroups(ctx context.Context) error {
	kafka, err := b.startOldKafka(ctx, "forceSync=no")
	if err != nil {
		return err
	}
	defer kafka.kill()
	if err := errors.Join(createMany(ctx, kafka.address, companyPartitions(1)), addOffsets(ctx, kafka, "console-consumer", deadGroups), addOffsets(ctx, kafka, "monthly", 1)); err != nil {
		return err
	}
	capped, remove, err := b.withMemoryCap(companyCap)
	if err != nil {
		return err
	}
	defer remove()
	d, err := capped.startCutover(ctx, "dead", kafka)
	if err != nil {
		return err
	}
	defer d.Kill()
	d.b = b // the commands have no cap
	began := time.Now()
	err = d.takeIdle(ctx)
	b.figure("cutover", "take --all-idle of 20,000 groups under 512 MiB ends or refuses", "s").addTime(time.Since(began))
	if err != nil && strings.Contains(err.Error(), "MiB of memory") && strings.Contains(err.Error(), "cutover ignore") {
		b.progress("%v", err)
		err = errors.Join(b.call(ctx, "ignore", d.client("cutover", "ignore", "console-consumer-*")...), d.takeIdle(ctx))
	}
	if err != nil {
		return err
	}
	return withOldGroups(ctx, d.zookeeper, "monthly", "static", 1, func(time.Duration) error {
		peak, err := d.memory("VmHWM")
		b.figure("cutover", "… VmHWM when a moved group has started", "MiB").target(companyCap >> 20).add(peak)
		return err
	})
}

// measureRestarts compares the CPU for groups that have offsets with that of -baseline. In front of Kafka,
// the daemon always reckons with __consumer_offsets.
func (b *bench) measureRestarts(ctx context.Context) error {
	builds, err := b.builds()
	if err != nil {
		return err
	}
	names := []string{"2,000 groups start after a take", "2,000 groups restart"}
	row := func(name string, build int) *figure {
		return b.figure("cutover", name+", CPU, "+buildNames[build], "s")
	}
	for i, build := range slices.Backward(builds) {
		if i == 0 && b.baseline == "" {
			return nil
		}
		if err := build.timeRestarts(ctx, fmt.Sprint("restarts-", i), row(names[0], i), row(names[1], i)); err != nil {
			return fmt.Errorf("%s: %w", buildNames[i], err)
		}
	}
	for _, name := range names {
		b.figure("cutover", name+", of the baseline's CPU", "times").target(0.75).add(row(name, 1).Median / row(name, 0).Median)
	}
	return nil
}

// timeRestarts leaves out the stops, for each of which etcd syncs its database.
func (b *bench) timeRestarts(ctx context.Context, dir string, first, again *figure) error {
	kafka, err := b.startOldKafka(ctx, "forceSync=no")
	if err != nil {
		return err
	}
	defer kafka.kill()
	if err := errors.Join(createMany(ctx, kafka.address, companyPartitions(1)), addOffsets(ctx, kafka, "group", companyGroups)); err != nil {
		return err
	}
	d, err := b.startCutover(ctx, dir, kafka)
	if err != nil {
		return err
	}
	defer d.Kill()
	if err := errors.Join(d.takeIdle(ctx), sleep(ctx, settleFor)); err != nil {
		return err
	}
	for run, f := range append([]*figure{first}, slices.Repeat([]*figure{again}, b.runs)...) {
		before, err := d.cpu()
		if err != nil {
			return err
		}
		measured := false
		err = withOldGroups(ctx, d.zookeeper, "group", "static", companyGroups, func(time.Duration) error {
			after, err := d.cpu()
			f.addTime(after - before)
			if measured = err == nil && run == b.runs; measured {
				d.Kill() // which saves the last stop
			}
			return err
		})
		if measured {
			break
		}
		if err := errors.Join(err, sleep(ctx, settleFor/2)); err != nil {
			return err
		}
	}
	return nil
}

// measureBlocker takes the CPU for the start of a console consumer of Kafka 1.1.1 in the old ZooKeeper: alone, and
// while a member with two streams has its group at Muster.
func (b *bench) measureBlocker(ctx context.Context) error {
	jars, err := rig.Jars(ctx, b.progress, "kafka-1.1")
	if err != nil {
		return err
	}
	kafka, err := b.startOldKafka(ctx, "forceSync=no")
	if err != nil {
		return err
	}
	defer kafka.kill()
	partitions := map[string]int{}
	for i := range wideTopics {
		partitions[fmt.Sprint("ev-", i)] = widePartitions
	}
	if err := createMany(ctx, kafka.address, partitions); err != nil {
		return err
	}
	old := kafka.zookeeper + oldChroot
	start := func(group string) (time.Duration, error) {
		var started atomic.Bool
		const log = "-Dorg.slf4j.simpleLogger."
		options := []string{"-XX:TieredStopAtLevel=1", log + "logFile=System.out", log + "defaultLogLevel=warn", log + "log.kafka.consumer.ZookeeperConsumerConnector=info"}
		argv := java(jars, options, "kafka.tools.ConsoleConsumer", "--zookeeper", old, "--whitelist", "ev-.*", "--group", group)
		p, err := b.start(spec{name: "consumer", args: argv, lines: func(line string, _ time.Time) {
			started.CompareAndSwap(false, strings.Contains(line, "end rebalancing"))
		}})
		if err != nil {
			return 0, err
		}
		defer p.Kill()
		if err := until(ctx, 20*time.Millisecond, 2*companyLimit, "the consumer starts", func() (bool, error) { return started.Load(), p.Alive() }); err != nil {
			return 0, err
		}
		return p.cpu()
	}
	alone, err := start("alone")
	if err != nil {
		return err
	}
	d, err := b.startCutover(ctx, "wide", kafka)
	if err != nil {
		return err
	}
	defer d.Kill()
	own := func(z zkSession) error { return z.ownByRange(ctx, "wide", partitions) }
	return withSessions(ctx, d.zookeeper, 1, own, keepAlive, func() error {
		if err := sleep(ctx, settleFor/2); err != nil {
			return err
		}
		beside, err := start("wide")
		b.figure("cutover", "a range consumer of 200 topics starts alone, CPU", "s").addTime(alone)
		b.figure("cutover", "… beside the blocker, of that", "times").target(1.5).add(beside.Seconds() / alone.Seconds())
		return err
	})
}

func keepAlive(ctx context.Context, z zkSession) (err error) {
	for err == nil && sleep(ctx, lease/3) == nil {
		_, err = z.do(zkPing)
	}
	return err
}

// ownByRange registers a member with two streams, each of which claims half of each topic.
func (z zkSession) ownByRange(ctx context.Context, group string, partitions map[string]int) error {
	dir, id := "/consumers/"+group, group+"_host-1700000000000-0123abcd"
	err := z.create(dir+"/ids/"+id, `{"version":1,"subscription":{"ev-.*":2},"pattern":"white_list","timestamp":"1"}`, zkEphemeral)
	for topic, n := range partitions {
		for p := 0; p < n && err == nil; p++ {
			err = until(ctx, time.Second, companyLimit, "the group moves", func() (bool, error) {
				err := z.create(fmt.Sprintf("%s/owners/%s/%d", dir, topic, p), fmt.Sprint(id, "-", 2*p/n), zkEphemeral)
				if errors.Is(err, zkNodeExists) {
					return false, nil
				}
				return true, err
			})
		}
	}
	return err
}
