package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// openClients returns n clients, and a function that closes them. legacy is "" or "0.10".
func openClients(n int, address, legacy string, opts ...kgo.Opt) (clients []*kgo.Client, closeAll func(), err error) {
	opts = append(opts, kgo.SeedBrokers(address), kgo.MetadataMinAge(100*time.Millisecond), kgo.DisableClientMetrics(),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if legacy != "" {
		opts = append(opts, kgo.MaxVersions(kversion.V0_10_0()), kgo.DisableIdempotentWrite())
	}
	closeAll = func() { _ = together(len(clients), func(i int) error { clients[i].Close(); return nil }) }
	for range n {
		client, err := kgo.NewClient(opts...)
		if err != nil {
			closeAll()
			return nil, nil, err
		}
		clients = append(clients, client)
	}
	return clients, closeAll, nil
}

// stamped returns a value of 1 KB that begins with a number.
func stamped(n int64) []byte {
	return binary.BigEndian.AppendUint64(make([]byte, 0, 1000), uint64(n))[:1000]
}

func stamp(value []byte) int64 { return int64(binary.BigEndian.Uint64(value)) }

// samples collects durations from several goroutines.
type samples struct {
	mu   sync.Mutex
	list []time.Duration
}

func (s *samples) add(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = append(s.list, d)
}

// result returns their number and median.
func (s *samples) result(took time.Duration) transferred {
	slices.Sort(s.list)
	return transferred{Records: float64(len(s.list)), Seconds: took.Seconds(), P50: s.list[len(s.list)/2].Seconds() * 1000}
}

func medianLatency(r transferred) float64 { return r.P50 }

// behindWait measures producers that wait for the acknowledgement of each record.
func (b *bench) behindWait(ctx context.Context) (failed error) {
	for _, c := range []struct {
		producers, replicas int
		target              float64
	}{{1, 1, 1.5}, {1, 3, 1.2}, {32, 3, 0.9}} {
		name := fmt.Sprintf("%d that wait for each record, replication factor %d", c.producers, c.replicas)
		if !b.wanted(name) {
			continue
		}
		failed = errors.Join(failed, b.front.with(ctx, behindPartitions, c.replicas, func(topic string) error {
			return b.inTurn(ctx, name, "0.10", func(s *store, legacy string) (transferred, error) {
				return b.produceOneByOne(ctx, s.address, legacy, topic, c.producers)
			}, func(both []transferred) {
				latency, rate := atMost(c.target), new(judged)
				if c.producers > 1 {
					latency, rate = new(judged), atLeast(c.target)
				}
				row := b.comparison("behind, producers", name)
				row.addBoth("p50, ms", latency, both, medianLatency)
				row.addBoth(recordsMeasure, rate, both, transferred.thousands)
			})
		}))
	}
	return failed
}

func (b *bench) produceOneByOne(ctx context.Context, address, legacy, topic string, producers int) (transferred, error) {
	clients, closeAll, err := openClients(producers, address, legacy)
	if err != nil {
		return transferred{}, err
	}
	defer closeAll()
	produce := func(i int) error {
		return clients[i].ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: int32(i % behindPartitions), Value: stamped(0)}).FirstErr()
	}
	if err := together(producers, produce); err != nil { // connects
		return transferred{}, err
	}
	var latencies samples
	began := time.Now()
	err = together(producers, func(i int) (err error) {
		for err == nil && time.Since(began).Seconds() < b.seconds {
			sent := time.Now()
			err = produce(i)
			latencies.add(time.Since(sent))
		}
		return err
	})
	return latencies.result(time.Since(began)), err
}

const tailReaders, tailRate = 50, 200

// behindTail measures readers at the end of a partition to which a direct producer writes. Kafka's
// processor time includes that of the writes.
func (b *bench) behindTail(ctx context.Context) error {
	return b.inTurn(ctx, "readers at the end", "0.10", func(s *store, legacy string) (r transferred, err error) {
		err = b.front.with(ctx, 1, 1, func(topic string) (err error) {
			r, err = b.readAtEnd(ctx, s.address, legacy, topic)
			return err
		})
		return r, err
	}, func(both []transferred) {
		row := b.comparison("behind, readers at the end", fmt.Sprintf("%d readers, %d records/s", tailReaders, tailRate))
		row.addBoth("Kafka's CPU, %", atMost(0.25), both, func(r transferred) float64 { return 100 * r.ServerCPU / r.Seconds })
		row.addBoth("p50 from send to receipt, ms", atMost(1), both, medianLatency)
	})
}

func (b *bench) readAtEnd(ctx context.Context, address, legacy, topic string) (transferred, error) {
	ctx, cancel := context.WithTimeout(ctx, transferLimit)
	defer cancel()
	readers, closeReaders, err := openClients(tailReaders, address, legacy, kgo.FetchMaxWait(500*time.Millisecond),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(0)}}))
	if err != nil {
		return transferred{}, err
	}
	defer closeReaders()
	producer, closeProducer, err := openClients(1, b.front.direct.address, "", kgo.DefaultProduceTopic(topic))
	if err != nil {
		return transferred{}, err
	}
	defer closeProducer()
	var latencies *samples
	var began time.Time
	var before time.Duration
	for _, records := range []int{tailRate / 2, int(3 * b.seconds * tailRate)} { // the first round lets all connect
		latencies, began = new(samples), time.Now()
		if before, err = b.front.kafkaCPU(); err != nil {
			return transferred{}, err
		}
		err = together(tailReaders+1, func(i int) (err error) {
			for n := 0; i == tailReaders && n < records && err == nil; n++ {
				time.Sleep(time.Until(began.Add(time.Duration(n) * time.Second / tailRate)))
				err = producer[0].ProduceSync(ctx, &kgo.Record{Value: stamped(int64(time.Since(began)))}).FirstErr()
			}
			for n := 0; i < tailReaders && n < records && err == nil; {
				fetches := readers[i].PollFetches(ctx)
				fetches.EachRecord(func(r *kgo.Record) { latencies.add(time.Since(began) - time.Duration(stamp(r.Value))) })
				n, err = n+fetches.NumRecords(), fetches.Err()
			}
			return err
		})
		if err != nil {
			return transferred{}, err
		}
	}
	r := latencies.result(time.Since(began))
	after, err := b.front.kafkaCPU()
	r.ServerCPU = (after - before).Seconds()
	return r, err
}

const crowdReaders, crowdFetches = 1000, 5

// behindCrowd measures the peak memory of a new daemon while readers all over a large topic fetch
// 1 MiB at a time, half of them in format 1.
func (b *bench) behindCrowd(ctx context.Context) error {
	return b.withStored(ctx, func(topic string) error {
		for run := range min(b.runs, 3) {
			d, err := b.startFront(ctx, fmt.Sprintf("crowd-%d", run))
			if err != nil {
				return err
			}
			began := time.Now()
			bytes, err := readAllOver(ctx, d.kafka, topic)
			took := time.Since(began)
			peak, memoryErr := d.memory("VmHWM")
			if err = errors.Join(err, memoryErr, d.stop(ctx)); err != nil {
				return err
			}
			b.figure("behind", "daemon's peak memory with 1,000 readers", "MB").target(behindBuffer/1e6 + 100).add(peak * (1 << 20) / 1e6)
			b.figure("behind", "what these readers get together", "MB/s").add(float64(bytes) / 1e6 / took.Seconds())
		}
		return nil
	})
}

func readAllOver(ctx context.Context, address, topic string) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, transferLimit)
	defer cancel()
	links, err := dialLinks(ctx, address, crowdReaders)
	if err != nil {
		return 0, err
	}
	var bytes atomic.Int64
	err = together(crowdReaders, func(i int) error {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition, p.FetchOffset, p.PartitionMaxBytes = int32(i%behindPartitions), int64(i)*150, 1<<20
		req := kmsg.NewPtrFetchRequest()
		req.Version, req.MaxWaitMillis, req.MinBytes = []int16{12, 2}[i/behindPartitions%2], 500, 1
		for fetched := 0; fetched < crowdFetches; {
			req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
			resps, err := exchange[*kmsg.FetchResponse](links[i], req)
			if err != nil {
				return err
			}
			got := resps[0].Topics[0].Partitions[0]
			if err := kerr.ErrorForCode(got.ErrorCode); err != nil && err != kerr.NotLeaderForPartition { // its turn has not come
				return fmt.Errorf("reader %d at offset %d: %w", i, p.FetchOffset, err)
			}
			if n := len(got.RecordBatches); n > 0 {
				bytes.Add(int64(n))
				fetched, p.FetchOffset = fetched+1, p.FetchOffset+int64(n/1040)
			}
		}
		return nil
	})
	return bytes.Load(), err
}

// behindKill kills a partition's leader under a producer of Kafka 0.10 that never retries. A direct
// producer, which does, writes to the same partition.
func (b *bench) behindKill(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, transferLimit)
	defer cancel()
	return b.front.with(ctx, 1, 3, func(topic string) error {
		links, err := dialLinks(ctx, b.front.muster.address, 1)
		if err != nil {
			return err
		}
		direct, closeAll, err := openClients(1, b.front.direct.address, "", kgo.DefaultProduceTopic(topic))
		if err != nil {
			return err
		}
		defer closeAll()
		const records = 4000
		var longest [2]time.Duration
		var refused float64
		err = together(2, func(i int) error {
			for n := int64(0); n < records; n++ {
				if i == 0 && n == records/4 {
					b.front.brokers[1].kill()
				}
				sent := time.Now()
				if i == 1 {
					if err := direct[0].ProduceSync(ctx, &kgo.Record{Value: stamped(-1)}).FirstErr(); err != nil {
						return err
					}
				} else if resps, err := exchange[*kmsg.ProduceResponse](links[0], produceMessage(topic, stamped(n))); err != nil {
					return err
				} else if resps[0].Topics[0].Partitions[0].ErrorCode != 0 {
					refused++
				}
				longest[i] = max(longest[i], time.Since(sent))
			}
			return nil
		})
		if err != nil {
			return err
		}
		wait := longest[1].Seconds()
		b.comparison("behind, kill -9 of the leader", "one producer").measure("longest wait, s", new(judged)).add(longest[0].Seconds(), &wait)
		b.figure("behind", "kill -9 of the leader: errors", "records").target(0).add(refused)
		return b.checkSequence(ctx, direct[0], topic, records)
	})
}

// produceMessage returns a request with one message of format 1.
func produceMessage(topic string, value []byte) *kmsg.ProduceRequest {
	const beforeLength, beforeChecksum = 12, 16
	m := kmsg.MessageV1{Magic: 1, Timestamp: time.Now().UnixMilli(), Value: value}
	plain := m.AppendTo(nil)
	m.MessageSize, m.CRC = int32(len(plain)-beforeLength), int32(crc32.ChecksumIEEE(plain[beforeChecksum:]))
	return &kmsg.ProduceRequest{Version: 2, Acks: -1, TimeoutMillis: 30_000,
		Topics: []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: m.AppendTo(nil)}}}}}
}

// checkSequence reads partition 0, and counts the faults among the records numbered from 0.
func (b *bench) checkSequence(ctx context.Context, client *kgo.Client, topic string, records int) error {
	end, err := client.ProduceSync(ctx, &kgo.Record{Value: stamped(-1)}).First()
	if err != nil {
		return err
	}
	client.AddConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}})
	seen := map[int64]bool{}
	var twice, late float64
	for offset, highest := int64(-1), int64(-1); offset < end.Offset; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for r := range fetches.RecordsAll() {
			n := stamp(r.Value)
			switch {
			case n < 0:
			case seen[n]:
				twice++
			case n < highest:
				late++
			}
			seen[n], offset, highest = true, r.Offset, max(highest, n)
		}
	}
	delete(seen, -1)
	b.figure("behind", "kill -9 of the leader: lost", "records").target(0).add(float64(records - len(seen)))
	b.figure("behind", "kill -9 of the leader: stored twice", "records").target(0).add(twice)
	b.figure("behind", "kill -9 of the leader: out of order", "records").target(0).add(late)
	return nil
}
