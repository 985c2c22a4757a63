package conformance

import (
	"context"
	"fmt"
	"io"
	"maps"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// numbered is a producer of the numbers from 0 on, in each of its partitions, so that each
// has to be at its own offset. It goes on whatever becomes of the daemon.
type numbered struct {
	partitions []int32
	client     *kgo.Client
	acked      atomic.Int64
	mu         sync.Mutex
	count      map[int32]int // acknowledged, by partition
	err        error
}

func newNumbered(t *testing.T, c *cluster, topic string, partitions ...int32) *numbered {
	t.Helper()
	n := &numbered{partitions: partitions, count: map[int32]int{}}
	// It is idempotent unless told otherwise.
	n.client = must(t, func() (*kgo.Client, error) {
		return kgo.NewClient(kgo.SeedBrokers(strings.Split(c.kafka, ",")...), kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerBatchMaxBytes(8<<10), kgo.MaxBufferedRecords(2000), kgo.MetadataMinAge(100*time.Millisecond),
			kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }))
	})
	return n
}

// run sends numbers until ctx ends, and waits for what it has sent.
func (n *numbered) run(ctx context.Context) {
	for i := 0; ctx.Err() == nil; i++ {
		for _, p := range n.partitions {
			n.client.Produce(context.Background(), &kgo.Record{Partition: p, Value: []byte(strconv.Itoa(i))}, n.told)
		}
		if i%20 == 0 {
			time.Sleep(5 * time.Millisecond) // some thousand a second are a load, and can be read back
		}
	}
	if err := n.client.Flush(context.Background()); err != nil {
		n.fail(err)
	}
}

func (n *numbered) told(r *kgo.Record, err error) {
	if err == nil && string(r.Value) != strconv.FormatInt(r.Offset, 10) {
		err = fmt.Errorf("acknowledged at offset %d", r.Offset)
	}
	if err != nil {
		n.fail(fmt.Errorf("partition %d, number %s: %w", r.Partition, r.Value, err))
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.count[r.Partition]++
	n.acked.Add(1)
}

func (n *numbered) fail(err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.err == nil {
		n.err = err
	}
}

// inOrder reads partitions, each of which has to hold the numbers from 0 on, as many as are
// wanted, once and in order. It returns how many those are in all.
func inOrder(t *testing.T, c *cluster, topic string, want map[int32]int) (total int) {
	t.Helper()
	from := map[int32]kgo.Offset{}
	for p := range want {
		from[p] = kgo.NewOffset().AtStart()
	}
	reader := must(t, func() (*kgo.Client, error) {
		return kgo.NewClient(kgo.SeedBrokers(strings.Split(c.kafka, ",")...), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: from}))
	})
	defer reader.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	next := map[int32]int{}
	for !maps.Equal(next, want) {
		fetches := reader.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatalf("%s: read %v: %v", topic, next, err)
		}
		fetches.EachPartition(func(f kgo.FetchTopicPartition) {
			p := f.Partition
			if f.HighWatermark != int64(want[p]) {
				t.Fatalf("%s-%d ends at %d, want %d", topic, p, f.HighWatermark, want[p])
			}
			for _, r := range f.Records {
				if r.Offset != int64(next[p]) || string(r.Value) != strconv.Itoa(next[p]) {
					t.Fatalf("%s-%d: offset %d has number %s, want %d", topic, p, r.Offset, r.Value, next[p])
				}
				next[p]++
				total++
			}
		})
	}
	return total
}

// TestKillUnderProducers: the daemon is killed repeatedly under two idempotent producers,
// franz-go and librdkafka. Each record is there once, in order, where it was acknowledged.
func TestKillUnderProducers(t *testing.T) {
	t.Parallel()
	need(t, "kcat")
	kills := soakRounds(5, 50)
	random := newRandom(t)
	c := newCluster(newSandbox(t))
	c.startDaemon()
	c.tool("topics", "create", "numbers", "--partitions", "5")
	c.tool("topics", "create", "lines", "--partitions", "1")
	n := newNumbered(t, c, "numbers", 0, 1, 2, 3, 4)
	defer n.client.Close()
	stop, cancel := context.WithCancel(t.Context())
	defer cancel()
	var work sync.WaitGroup
	work.Go(func() { n.run(stop) })

	stdin, lines := io.Pipe()
	kcat := c.start("kcat", stdin, nil, "kcat", "-E", "-P", "-b", c.kafka, "-t", "lines", "-p", "0", "-X", "enable.idempotence=true",
		"-X", "message.timeout.ms=600000", "-X", "linger.ms=1", "-X", "reconnect.backoff.ms=20", "-X", "reconnect.backoff.max.ms=100", "-X", "retry.backoff.ms=20")
	sent := 0
	work.Go(func() {
		defer lines.Close()
		for ; stop.Err() == nil; time.Sleep(5 * time.Millisecond) {
			var b strings.Builder
			for range 20 {
				fmt.Fprintln(&b, sent)
				sent++
			}
			if _, err := io.WriteString(lines, b.String()); err != nil {
				n.fail(fmt.Errorf("kcat: %w", err))
				return
			}
		}
	})
	began := time.Now()
	for round := range kills {
		before := n.acked.Load()
		until(t, patience, "records are acknowledged", func() bool { return n.acked.Load() > before })
		time.Sleep(time.Duration(random.IntN(100)) * time.Millisecond) // a kill may come at any time
		c.daemon.Kill()
		c.startDaemon()
		if !kcat.Running() {
			t.Fatalf("round %d: kcat has ended: %s", round, tail(kcat.stderr))
		}
	}
	took := since(began)
	cancel()
	work.Wait()
	kcat.exits(0, patience)
	if n.err != nil {
		t.Fatal(n.err)
	}
	total := inOrder(t, c, "numbers", n.count) + inOrder(t, c, "lines", map[int32]int{0: sent})
	t.Logf("%d kills in %v under %d records", kills, took, total)
}
