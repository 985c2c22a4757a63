package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// behindParts are the parts of the section behind.
var behindParts = []part{
	{"write", (*bench).behindWrite},
	{"wait", (*bench).behindWait},
	{"read", (*bench).behindRead},
	{"tail", (*bench).behindTail},
	{"crowd", (*bench).behindCrowd},
	{"kill", (*bench).behindKill}, // last, because it ends a broker
}

const (
	behindPartitions = 6
	behindBuffer     = 128 << 20 // the default of --kafka-buffer
)

// front is a daemon in front of three brokers.
type front struct {
	brokers        []*peer
	seeds          string
	muster, direct *store
	topics         int // that were created
}

// measureBehind compares clients of a daemon with --kafka with clients of that Kafka, in turn.
func (b *bench) measureBehind(ctx context.Context) error {
	if !b.kafkas {
		b.progress("behind is left out: it needs -kafka")
		return nil
	}
	if _, err := b.goBuild(ctx, "bench", "./transfer"); err != nil {
		return err
	}
	brokers, err := b.startBrokers(ctx, "log.segment.delete.delay.ms=100")
	if err != nil {
		return err
	}
	var seeds []string
	for _, broker := range brokers {
		defer broker.kill()
		seeds = append(seeds, broker.address)
	}
	b.front = &front{brokers: brokers, seeds: strings.Join(seeds, ",")}
	d, err := b.startFront(ctx, "behind")
	if err != nil {
		return err
	}
	defer d.Kill()
	first := b.front.brokers[0]
	b.front.muster = &store{name: "Muster", address: d.kafka, server: d.process}
	b.front.direct = &store{name: "Kafka 4.4", address: first.address, server: first.server, logs: first.logs}
	return errors.Join(b.runParts(ctx, "behind", behindParts), d.stop(ctx))
}

func (b *bench) startFront(ctx context.Context, dir string) (*daemon, error) {
	p, err := freePorts()
	if err != nil {
		return nil, err
	}
	return b.startDaemon(ctx, filepath.Join(b.dir, dir), p, "--kafka", b.front.seeds)
}

// with creates a topic through the daemon for the time of f. The leader of partition 0 is broker 2.
func (k *front) with(ctx context.Context, partitions, replicas int, f func(topic string) error) error {
	k.topics++
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = "t"+strconv.Itoa(k.topics), -1, -1
	for n := range int32(partitions) {
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{
			Partition: n, Replicas: []int32{(n+1)%3 + 1, (n+2)%3 + 1, n%3 + 1}[:replicas]})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis, req.Topics = int32(startLimit.Milliseconds()), append(req.Topics, topic)
	if err := k.muster.request(ctx, req, func(resp kmsg.Response) int16 { return resp.(*kmsg.CreateTopicsResponse).Topics[0].ErrorCode }); err != nil {
		return err
	}
	return errors.Join(f(topic.Topic), k.direct.discard(ctx, topic.Topic))
}

// kafkaCPU returns the processor time that the three brokers have used.
func (k *front) kafkaCPU() (sum time.Duration, err error) {
	for _, broker := range k.brokers {
		used, cpuErr := broker.server.cpu()
		sum, err = sum+used, errors.Join(err, cpuErr)
	}
	return sum, err
}

// inTurn warms the brokers up with a client, and then runs it through the daemon and directly, -runs
// times. It passes on each pair of results. Clients of Kafka itself cannot be legacy.
func (b *bench) inTurn(ctx context.Context, name, legacy string, run func(s *store, legacy string) (transferred, error), add func(both []transferred)) error {
	stores, releases := []*store{b.front.muster, b.front.direct}, []string{legacy, ""}
	round := func(i int) (both []transferred, err error) {
		both = make([]transferred, 2)
		for _, side := range []int{i % 2, 1 - i%2} {
			if both[side], err = run(stores[side], releases[side]); err != nil {
				break
			}
		}
		return both, err
	}
	// The daemon's requests take other paths in a broker than a client's, so both warm it up.
	err := b.warmUp(ctx, "Kafka 4.4: "+name, func(i int) (float64, error) {
		both, err := round(i)
		return both[0].speed() + both[1].speed(), err
	})
	if err != nil {
		return err
	}
	for i := range b.runs {
		both, err := round(i)
		if err != nil {
			return err
		}
		add(both)
	}
	return nil
}

func atLeast(ratio float64) *judged { return &judged{Target: &ratio, Least: true} }
func atMost(ratio float64) *judged  { return &judged{Target: &ratio} }

// clientName names a client by the release of Kafka whose requests it sends.
func clientName(legacy string) string {
	if legacy == "" {
		return "today's requests"
	}
	return "requests of " + legacy
}

// addSpeed notes a pair of throughputs, and the daemon's processor time.
func (b *bench) addSpeed(name string, target float64, cpuTarget bool) func([]transferred) {
	return func(both []transferred) {
		b.comparison("behind, throughput", name).addBoth("MB/s", atLeast(target), both, func(r transferred) float64 { return r.Bytes / r.Seconds / 1e6 })
		cpu := b.figure("behind", "daemon's CPU, "+name, "s/GB")
		cpu.add(both[0].ServerCPU / both[0].Bytes * 1e9)
		if cpuTarget {
			cpu.target(1.2)
		}
	}
}

// behindWrite measures one producer that writes as fast as it can, each run to a new topic.
func (b *bench) behindWrite(ctx context.Context) (failed error) {
	t := transfer{size: 1000, partitions: behindPartitions, acks: "all"}
	for _, replicas := range []int{1, 3} {
		for _, legacy := range []string{"", "0.10"} {
			name := fmt.Sprintf("produce, replication factor %d, %s", replicas, clientName(legacy))
			if !b.wanted(name) {
				continue
			}
			failed = errors.Join(failed, b.inTurn(ctx, name, legacy, func(s *store, legacy string) (r transferred, err error) {
				err = b.front.with(ctx, t.partitions, replicas, func(topic string) (err error) {
					r, err = b.move(ctx, s, topic, t, "produce", "-legacy", legacy)
					return err
				})
				return r, err
			}, b.addSpeed(name, 0.9, legacy == "")))
		}
	}
	return failed
}

// withStored is like front.with for a topic that is several times as large as the daemon's buffer.
func (b *bench) withStored(ctx context.Context, f func(topic string) error) error {
	return b.front.with(ctx, behindPartitions, 1, func(topic string) error {
		fill := transfer{size: 1000, partitions: behindPartitions, acks: "1", prepared: true}
		if _, err := b.move(ctx, b.front.muster, topic, fill, "produce", "-records", strconv.Itoa(2*stored/fill.size)); err != nil {
			return fmt.Errorf("fill: %w", err)
		}
		return f(topic)
	})
}

// behindRead measures one consumer that reads a topic from start to end, again and again.
func (b *bench) behindRead(ctx context.Context) error {
	t := transfer{size: 1000, partitions: behindPartitions}
	return b.withStored(ctx, func(topic string) (failed error) {
		for _, c := range []struct {
			legacy string
			target float64
		}{{"", 0.8}, {"0.10", 0.5}, {"0.8", 0.5}} {
			if name := "fetch, " + clientName(c.legacy); b.wanted(name) {
				failed = errors.Join(failed, b.inTurn(ctx, name, c.legacy, func(s *store, legacy string) (transferred, error) {
					return b.move(ctx, s, topic, t, "fetch", "-legacy", legacy)
				}, b.addSpeed(name, c.target, c.legacy == "")))
			}
		}
		return failed
	})
}
