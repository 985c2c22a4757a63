package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry/etcdclient"
)

const (
	slowCall = 10 * time.Millisecond
	slowRun  = time.Minute
	// Partition 0 gets a record at this interval, which is longer than a round of turns, and no multiple of slowCall.
	quietFrom, quietEvery = 15 * time.Second, 3003 * time.Millisecond
)

// readSlowly reads a backlog with a slow handler, and writes to its quiet partition. It prints how many other
// partitions were served and the median wait of those writes, and then stays until it is killed.
func (r *reading) readSlowly(ctx context.Context) error {
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{r.etcd}})
	if err != nil {
		return err
	}
	defer store.Close()
	writer, err := kgo.NewClient(kgo.SeedBrokers(r.kafka), kgo.DefaultProduceTopic(r.topic), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	if err != nil {
		return err
	}
	defer writer.Close()

	var mu sync.Mutex
	served, arrived, handled := map[int32]bool{}, map[int64]time.Time{}, 0
	cfg := consumer.Config{Store: store, Group: r.group, Topics: map[string]int32{r.topic: 1}, Reset: consumer.Smallest}
	c, err := consumer.New(cfg, func(_ context.Context, record *consumer.Record) error {
		mu.Lock()
		handled++
		if n := record.Partition.Number; n > 0 {
			served[n] = true
		} else {
			arrived[record.Offset] = time.Now()
		}
		mu.Unlock()
		time.Sleep(slowCall)
		return nil
	})
	if err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()

	end, sent := time.Now().Add(slowRun), map[int64]time.Time{}
	for time.Sleep(quietFrom); time.Until(end) > quietFrom; time.Sleep(quietEvery) {
		at := time.Now()
		record, err := writer.ProduceSync(ctx, kgo.SliceRecord(make([]byte, 300))).First()
		if err != nil {
			return fmt.Errorf("write to the quiet partition: %w", err)
		}
		sent[record.Offset] = at
	}
	time.Sleep(time.Until(end))

	mu.Lock()
	var waits []float64
	for offset, at := range sent {
		came, ok := arrived[offset]
		if !ok {
			came = end // so the wait is a lower bound
		}
		waits = append(waits, came.Sub(at).Seconds())
	}
	slices.Sort(waits)
	err = json.NewEncoder(os.Stdout).Encode(struct {
		Served, Handled int
		Wait            float64
	}{len(served), handled, waits[len(waits)/2]})
	mu.Unlock()
	if err != nil {
		return err
	}
	return <-ended
}
