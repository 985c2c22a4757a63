package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	targetShareCPU      = 0.5 // times Kafka's, at most
	targetAcknowledge   = 1.2 // times an offset commit, at most
	targetFirstRecord   = 0.3 // seconds, as the next two
	targetShareCrowd    = 3.0
	targetShareTakeover = 0.1
)

// measureShare runs each load on Muster and then on Kafka, with a new group each time.
func (b *bench) measureShare(ctx context.Context) error {
	p, err := freePorts()
	if err != nil {
		return err
	}
	d, err := b.startDaemon(ctx, filepath.Join(b.dir, "share"), p, "--group-share-min-heartbeat-interval-ms", quickHeartbeatMs)
	if err != nil {
		return err
	}
	defer d.Kill()
	stores := []*store{{name: "Muster", address: d.kafka, server: d.process}}
	if b.kafkas {
		k, err := b.startKafka44(ctx, 1, false, "share.coordinator.state.topic.replication.factor=1", "share.coordinator.state.topic.min.isr=1",
			"group.share.min.heartbeat.interval.ms="+quickHeartbeatMs, fmt.Sprint("group.share.max.size=", shareCrowd))
		if err != nil {
			return err
		}
		defer k.kill()
		stores = append(stores, &store{name: "Kafka 4.4", address: k.address, server: k.server})
	}
	if err := b.warmShare(ctx, stores); err != nil {
		return err
	}
	for run := range b.runs {
		b.progress("share: run %d …", run+1)
		for _, l := range b.shareLoads(run) {
			if err := l.compare(ctx, stores); err != nil {
				return fmt.Errorf("%s: %w", l.name, err)
			}
		}
	}
	return d.stop(ctx)
}

// warmShare fills the topics, has the servers create their internal ones, and warms them up.
func (b *bench) warmShare(ctx context.Context, stores []*store) error {
	for _, s := range stores {
		if err := errors.Join(fillShareTopic(ctx, s, 1), fillShareTopic(ctx, s, 16)); err != nil {
			return fmt.Errorf("fill %s: %w", s.name, err)
		}
		if _, err := (shareLoad{partitions: 1, measure: (*shareGroup).firstRecord}).run(ctx, s); err != nil {
			return fmt.Errorf("read the first record of %s: %w", s.name, err)
		}
	}
	syscall.Sync() // or Muster's syncs would wait for Kafka's dirty pages
	for _, l := range []shareLoad{b.drainLoad(16, 16), b.drainLoad(1, 1)} {
		err := b.warmStores(ctx, stores, l.name, func(s *store) (float64, error) {
			r, err := l.run(ctx, s)
			return r[0], err
		})
		if err != nil {
			return err
		}
	}
	return b.warmStores(ctx, stores, "acknowledgements and commits", func(s *store) (float64, error) {
		r, err := shareLoad{partitions: 1, measure: (*shareGroup).acknowledge}.run(ctx, s)
		return 1000 / (r[0] + r[1]), err
	})
}

// A shareLoad measures one or two values with a group of its own.
type shareLoad struct {
	name       string
	partitions int
	measure    func(*shareGroup, context.Context) ([2]float64, error)
	record     func(name string, ours [2]float64, theirs [2]*float64) // theirs are nil without -kafka
}

func (b *bench) shareLoads(run int) []shareLoad {
	loads := []shareLoad{
		b.drainLoad(1, 1), b.drainLoad(16, 1), b.drainLoad(1, 16), b.drainLoad(16, 16),
		{"one client, p50", 1, (*shareGroup).acknowledge, b.recordAcknowledge},
		{"from a member's start to its first record", 1, (*shareGroup).firstRecord, b.recordShareWait(targetFirstRecord)},
		{"until each of 1,000 new members has a record", 16, (*shareGroup).crowd, b.recordShareWait(targetShareCrowd)},
		{"from kill -9 until another member has the records", 1, b.shareTakeover, b.recordShareWait(targetShareTakeover)},
	}
	if b.kafkas && run < 3 { // these take as long as all others
		loads = append(loads, b.perfTestLoad(1), b.perfTestLoad(4))
	}
	return loads
}

func (l shareLoad) run(ctx context.Context, s *store) ([2]float64, error) {
	ctx, cancel := context.WithTimeout(ctx, transferLimit)
	defer cancel()
	g, err := newShareGroup(ctx, s, l.partitions)
	if err != nil {
		return [2]float64{}, err
	}
	defer g.close()
	return l.measure(g, ctx)
}

func (l shareLoad) compare(ctx context.Context, stores []*store) (err error) {
	var results [2][2]float64
	for i, s := range stores {
		if results[i], err = l.run(ctx, s); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	var theirs [2]*float64
	if len(stores) > 1 {
		theirs = [2]*float64{&results[1][0], &results[1][1]}
	}
	l.record(l.name, results[0], theirs)
	return nil
}

func (b *bench) recordShareRate(name string, ours [2]float64, theirs [2]*float64) {
	c := b.comparison("share groups, fsync : page cache", name)
	c.measure("accepted records/s", &judged{Target: new(targetOfKafka), Least: true}).add(ours[0], theirs[0])
	c.measure("server's CPU, µs a record", &judged{Target: new(targetShareCPU)}).add(ours[1], theirs[1])
}

func (b *bench) recordAcknowledge(name string, ours [2]float64, theirs [2]*float64) {
	c := b.comparison("share groups, requests", name)
	c.measure("acknowledgement, ms", nil).add(ours[0], theirs[0])
	c.measure("offset commit, ms", nil).add(ours[1], theirs[1])
	b.figure("share", "an acknowledgement, of an offset commit's time", "ratio").target(targetAcknowledge).add(ours[0] / ours[1])
}

func (b *bench) recordShareWait(target float64) func(string, [2]float64, [2]*float64) {
	return func(name string, ours [2]float64, theirs [2]*float64) {
		b.comparison("share groups, waits", name).measure("s", nil).add(ours[0], theirs[0])
		b.figure("share", name, "s").target(target).add(ours[0])
	}
}

// drainLoad has franz-go members accept records. It ends before a partition runs dry.
func (b *bench) drainLoad(members, partitions int) shareLoad {
	drain := func(g *shareGroup, ctx context.Context) (result [2]float64, err error) {
		if err := g.startAt(ctx, 0); err != nil {
			return result, err
		}
		if err := g.assemble(ctx, members); err != nil {
			return result, err
		}
		return g.rate(ctx, func() (time.Duration, error) {
			ctx, cancel := context.WithTimeout(ctx, 3*b.runLength())
			defer cancel()
			var polled atomic.Int64
			began := time.Now()
			err := together(members, func(i int) error {
				for ctx.Err() == nil {
					fetches := g.members[i].PollFetches(ctx) // accepts the records of the last poll
					if err := fetches.Err(); err != nil && ctx.Err() == nil {
						return err
					}
					if polled.Add(int64(fetches.NumRecords())) > shareRecords*4/5 {
						cancel()
					}
				}
				return nil
			})
			return time.Since(began), err
		})
	}
	return shareLoad{fmt.Sprintf("franz-go, members: %d, partitions: %d", members, partitions), partitions, drain, b.recordShareRate}
}

// perfTestLoad runs kafka-share-consumer-perf-test, and takes the time that it reports.
func (b *bench) perfTestLoad(threads int) shareLoad {
	perfTest := func(g *shareGroup, ctx context.Context) (result [2]float64, err error) {
		jars, err := rig.Jars(ctx, b.progress, "kafka-4.4")
		if err != nil {
			return result, err
		}
		if err := g.startAt(ctx, 0); err != nil {
			return result, err
		}
		return g.rate(ctx, func() (time.Duration, error) {
			out, err := b.capture(ctx, transferLimit, "share-perf-test", java(jars, []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"},
				"org.apache.kafka.tools.ShareConsumerPerformance", "--bootstrap-server", g.address, "--topic", g.topic, "--group", g.id,
				"--num-records", strconv.Itoa(shareRecords), "--threads", strconv.Itoa(threads),
				"--timeout", fmt.Sprint(transferLimit.Milliseconds()))...) // for the whole run, whatever its help says
			if err != nil {
				return 0, err
			}
			if strings.Contains(out, "WARNING") {
				return 0, fmt.Errorf("the tool gave up: %s", out)
			}
			return time.ParseDuration(strings.TrimSpace(out[strings.LastIndex(out, ",")+1:]) + "ms") // fetch.time.ms
		})
	}
	return shareLoad{fmt.Sprint("kafka-share-consumer-perf-test, threads: ", threads), 1, perfTest, b.recordShareRate}
}

// fillShareTopic writes records of 1 KB in batches of 16 KB, the default of Java's producer.
func fillShareTopic(ctx context.Context, s *store, partitions int) error {
	if err := s.create(ctx, shareTopic(partitions), partitions, flushDefault); err != nil {
		return err
	}
	producer, err := kgo.NewClient(kgo.SeedBrokers(s.address), kgo.DefaultProduceTopic(shareTopic(partitions)), kgo.ProducerBatchMaxBytes(16<<10),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		return err
	}
	defer producer.Close()
	first, value := kgo.AbortingFirstErrPromise(producer), make([]byte, 1000)
	for i := range shareRecords {
		producer.Produce(ctx, &kgo.Record{Partition: int32(i % partitions), Value: value}, first.Promise())
	}
	return first.Err()
}
