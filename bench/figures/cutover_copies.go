package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// restFor covers two comparisons of all offsets with Kafka's.
const restFor = 2 * time.Minute

// measureResting takes what 2,000 stopped groups cost that have moved to Muster.
func (b *bench) measureResting(ctx context.Context) error {
	return b.withTakenGroup(ctx, b.compareRest)
}

// measureCopies takes what copying costs a commit.
func (b *bench) measureCopies(ctx context.Context) error {
	return b.withTakenGroup(ctx, func(ctx context.Context, d *daemon, _ *peer) error { return d.timeCommitsBesideCopies(ctx) })
}

func (b *bench) withTakenGroup(ctx context.Context, measure func(context.Context, *daemon, *peer) error) error {
	kafka, err := b.startOldKafka(ctx, "forceSync=no")
	if err != nil {
		return err
	}
	defer kafka.kill()
	if err := errors.Join(createMany(ctx, kafka.address, companyPartitions(1)), addOffsets(ctx, kafka, "running", 1)); err != nil {
		return err
	}
	d, err := b.startCutover(ctx, "resting", kafka)
	if err != nil {
		return err
	}
	defer d.Kill()
	if err := d.takeIdle(ctx); err != nil {
		return err
	}
	return measure(ctx, d, kafka)
}

func (b *bench) compareRest(ctx context.Context, d *daemon, kafka *peer) (err error) {
	var cost [2][3]float64
	for i, groups := range []int{0, companyGroups} {
		if err := errors.Join(addOffsets(ctx, kafka, "group", groups), d.takeIdle(ctx), sleep(ctx, restFor/2)); err != nil {
			return err
		}
		if cost[i], err = d.costAtRest(ctx, kafka); err != nil {
			return err
		}
	}
	b.figure("cutover", "2,000 resting groups, CPU of the daemon over none", "% of a core").target(3).add(cost[1][0] - cost[0][0])
	b.figure("cutover", "… of the broker", "% of a core").target(3).add(cost[1][1] - cost[0][1])
	b.figure("cutover", "… writes to the registry, Kafka and ZooKeeper", "writes").add(cost[1][2])
	return nil
}

// costAtRest returns the percent of a core that the daemon and the broker use, and the number of writes.
func (d *daemon) costAtRest(ctx context.Context, kafka *peer) (cost [3]float64, _ error) {
	before, err := d.countWrites(ctx, kafka)
	meters := []func() (time.Duration, error){d.cpuMeter(), kafka.processes[len(kafka.processes)-1].cpuMeter()}
	errs := []error{err, sleep(ctx, restFor)}
	for i, meter := range meters {
		used, err := meter()
		cost[i], errs = 100*used.Seconds()/restFor.Seconds(), append(errs, err)
	}
	after, err := d.countWrites(ctx, kafka)
	cost[2] = float64(after - before)
	return cost, errors.Join(append(errs, err)...)
}

// countWrites sums the last transaction of ZooKeeper, the registry's revision, and the ends of Kafka's offsets topic.
func (d *daemon) countWrites(ctx context.Context, kafka *peer) (sum int64, _ error) {
	for _, address := range []string{kafka.zookeeper, d.zookeeper} {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return 0, err
		}
		_, _ = io.WriteString(conn, "srvr") // a failure leaves no answer
		answer, _ := io.ReadAll(conn)
		conn.Close()
		var zxid int64
		_, rest, _ := strings.Cut(string(answer), "Zxid:")
		if _, err := fmt.Sscan(rest, &zxid); err != nil {
			return 0, fmt.Errorf("%s answers srvr with %q: %w", address, answer, err)
		}
		sum += zxid
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(kafka.address))
	if err != nil {
		return 0, err
	}
	defer client.Close()
	req := &kmsg.ListOffsetsRequest{ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "__consumer_offsets"}}}
	for p := range int32(5) { // see startOldKafka
		req.Topics[0].Partitions = append(req.Topics[0].Partitions, kmsg.ListOffsetsRequestTopicPartition{Partition: p, CurrentLeaderEpoch: -1, Timestamp: -1})
	}
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return 0, err
	}
	for _, p := range resp.Topics[0].Partitions {
		sum, err = sum+p.Offset, errors.Join(err, kerr.ErrorForCode(p.ErrorCode))
	}
	return sum, err
}

// timeCommitsBesideCopies commits in turns of a second. Every other turn begins with a copy of the group's
// offsets, which is otherwise due once a minute.
func (d *daemon) timeCommitsBesideCopies(ctx context.Context) error {
	z, err := dialZooKeeper(d.zookeeper)
	if err != nil {
		return err
	}
	defer z.close()
	const dir = "/consumers/running-1"
	f, offset := d.b.figure("cutover", "a commit beside a copy, over one without", "times"), 0
	for range 10 * d.b.runs {
		var each [2]float64
		for copies := range each {
			if copies == 1 { // the last member leaves
				err = z.create(dir+"/ids/running-1_a", `{"version":1,"subscription":{"`+sharedTopic+`":1},"pattern":"static","timestamp":"1"}`, zkEphemeral)
				_, errDelete := z.do(zkDelete, dir+"/ids/running-1_a", -1)
				err = errors.Join(err, errDelete)
			}
			began, first := time.Now(), offset
			for ; err == nil && time.Since(began) < time.Second; offset++ {
				_, err = z.do(zkSetData, dir+"/offsets/"+sharedTopic+"/0", fmt.Sprint(offset), -1)
			}
			if err := errors.Join(err, ctx.Err()); err != nil {
				return err
			}
			each[copies] = time.Since(began).Seconds() / float64(offset-first)
		}
		f.add(each[1] / each[0])
	}
	return nil
}
