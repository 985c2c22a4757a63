// Command readcost fills a topic, or reads it once in a new group and prints what that cost this
// process. bench/figures runs it.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/pprof"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry/etcdclient"
)

// reading is one run. It measures from the assignment to the last record, so the join does not count.
type reading struct {
	kafka, etcd, topic, group string
	records                   int64

	blocked     bool // the handler never returns
	zstd, quiet bool

	started time.Time // of the assignment
	seen    atomic.Int64
	first   sync.Once
	began   time.Duration // processor time at the assignment
	stop    context.CancelFunc
	cost    struct {
		Micros  float64 // of processor time for a record
		Rate    float64 // records a second
		HeapMiB float64 // live at the last record
		// These are for a record too, and include the join.
		Allocations, AllocatedBytes float64
	}
}

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

func run() error {
	r := &reading{group: fmt.Sprint("readcost-", time.Now().UnixNano())}
	flag.StringVar(&r.kafka, "kafka", "", "host:port of the daemon")
	flag.StringVar(&r.etcd, "etcd", "", "URL of its etcd")
	flag.StringVar(&r.topic, "topic", "", "the topic")
	flag.Int64Var(&r.records, "records", 0, "how many records the topic has")
	flag.BoolVar(&r.blocked, "blocked", false, "block the handler, print a line, and run until killed")
	size := flag.Int("size", 100, "bytes of a value, for fill")
	batch := flag.Int("batch", 0, "records that fill writes to one partition at once; 0 spreads them as they come")
	flag.BoolVar(&r.zstd, "zstd", false, "fill compresses its batches")
	flag.BoolVar(&r.quiet, "quiet", false, "with -batch, fill leaves partition 0 empty, and writes values that compress as logs do")
	way := flag.String("way", "", "fill, franz-go, batches, singly, held, sparse or slowly")
	profile := flag.String("cpuprofile", "", "write a profile to this file")
	flag.Parse()
	if *profile != "" {
		f, err := os.Create(*profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	r.stop = stop
	var err error
	switch *way {
	case "fill":
		return r.fill(ctx, *size, *batch)
	case "slowly":
		return r.readSlowly(ctx)
	case "franz-go":
		err = r.readWithFranz(ctx)
	default:
		err = r.readWithMuster(ctx, *way)
	}
	if err != nil {
		return err
	}
	if seen := r.seen.Load(); seen != r.records {
		return fmt.Errorf("read %d records, want %d", seen, r.records)
	}
	return json.NewEncoder(os.Stdout).Encode(r.cost)
}

func (r *reading) fill(ctx context.Context, size, batch int) error {
	options := []kgo.Opt{kgo.SeedBrokers(r.kafka), kgo.DefaultProduceTopic(r.topic),
		kgo.RecordPartitioner(kgo.RoundRobinPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression())}
	if batch > 0 {
		options = append(options, kgo.RecordPartitioner(inRuns(batch, r.quiet)), kgo.ProducerLinger(time.Minute))
	}
	if r.zstd {
		options = append(options, kgo.ProducerBatchCompression(kgo.ZstdCompression()))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	defer client.Close()
	value, results := make([]byte, size), kgo.AbortingFirstErrPromise(client)
	noise := rand.NewChaCha8([32]byte{})
	for n := range r.records {
		if r.quiet {
			value = make([]byte, size)
			_, _ = noise.Read(value[:size/16]) // it never fails
		}
		client.Produce(ctx, kgo.SliceRecord(value), results.Promise())
		endsBatch := batch > 0 && (n+1)%int64(batch) == 0
		if endsBatch || n+1 == r.records {
			if err := client.Flush(ctx); err != nil {
				return err
			}
		}
	}
	return results.Err()
}

// inRuns gives each partition in turn so many records. With quiet, partition 0 gets none.
func inRuns(records int, quiet bool) kgo.Partitioner {
	return kgo.BasicConsistentPartitioner(func(string) func(*kgo.Record, int) int {
		written := -1
		return func(_ *kgo.Record, partitions int) int {
			written++
			if quiet {
				return 1 + written/records%(partitions-1)
			}
			return written / records % partitions
		}
	})
}

func processorTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for bad arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// begin starts the measurement, when the first partition is assigned.
func (r *reading) begin() {
	r.first.Do(func() {
		r.began = processorTime()
		r.started = time.Now()
	})
}

// count notes n records, and reports whether they were the last.
func (r *reading) count(n int) bool {
	if r.blocked {
		fmt.Println("blocked")
		select {}
	}
	if r.seen.Add(int64(n)) != r.records {
		return false
	}
	r.cost.Micros = float64((processorTime() - r.began).Microseconds()) / float64(r.records)
	r.cost.Rate = float64(r.records) / time.Since(r.started).Seconds()
	var memory runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&memory)
	r.cost.HeapMiB = float64(memory.HeapAlloc) / (1 << 20)
	r.cost.Allocations = float64(memory.Mallocs) / float64(r.records)
	r.cost.AllocatedBytes = float64(memory.TotalAlloc) / float64(r.records)
	r.stop()
	return true
}

func (r *reading) readWithFranz(ctx context.Context) error {
	client, err := kgo.NewClient(kgo.SeedBrokers(r.kafka), kgo.ConsumerGroup(r.group), kgo.ConsumeTopics(r.topic),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { r.begin() }))
	if err != nil {
		return err
	}
	defer client.Close()
	for {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil || r.count(fetches.NumRecords()) {
			return err
		}
	}
}

func (r *reading) readWithMuster(ctx context.Context, way string) error {
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{r.etcd}})
	if err != nil {
		return err
	}
	defer store.Close()
	cfg := consumer.Config{Store: store, Group: r.group, Topics: map[string]int32{r.topic: 1}, Reset: consumer.Smallest}
	cfg.Listener.Assigned = func(context.Context, consumer.Assignment) { r.begin() }
	var c *consumer.Consumer
	switch way {
	case "batches":
		c, err = consumer.NewBatch(cfg, consumer.Batching{}, func(_ context.Context, batch []*consumer.Record) error {
			r.count(len(batch))
			return nil
		})
	case "singly", "held":
		hold, done := way == "held", func(error) {}
		c, err = consumer.New(cfg, func(_ context.Context, record *consumer.Record) error {
			if hold {
				hold, done = false, record.Hold()
			}
			if r.count(1) {
				done(nil)
			}
			return nil
		})
	case "sparse": // it holds every thousandth record until the end
		var kept []*consumer.Record
		var dones []func(error)
		c, err = consumer.New(cfg, func(_ context.Context, record *consumer.Record) error {
			if record.Offset%1000 == 0 {
				kept, dones = append(kept, record), append(dones, record.Hold())
			}
			if r.count(1) {
				for _, done := range dones {
					done(nil)
				}
			}
			return nil
		})
	default:
		err = errors.New("-way: want fill, franz-go, batches, singly, held, sparse or slowly")
	}
	if err != nil {
		return err
	}
	return c.Run(ctx)
}
