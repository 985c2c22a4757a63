package consumer_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/rebalance/consumer"
)

func TestOversizedBatchStopsOnlyItsPartition(t *testing.T) {
	t.Parallel()
	for codecName, codec := range map[string]kgo.CompressionCodec{"gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()} {
		t.Run(codecName, func(t *testing.T) {
			if testing.Short() && codecName != "snappy" {
				soak.Only(t, "this codec is slow with the race detector")
			}
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			topic, group := name(t, "t"), name(t, "g")
			ps := createTopic(t, topic, 2)
			produce(t, topic, 2, 0, 1)
			k, err := kgo.NewClient(kgo.SeedBrokers(shared.daemon.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()),
				kgo.ProducerBatchCompression(codec), kgo.ProducerBatchMaxBytes(8<<20))
			must(t, err)
			defer k.Close()
			at := time.Now().Truncate(time.Second)
			sizes := []int{1: 3 << 20, 2: 5 << 20, 3: 1000}
			value := bytes.Repeat([]byte("v"), 5<<20)
			for _, size := range sizes[1:] {
				must(t, k.ProduceSync(ctx, &kgo.Record{Topic: topic, Timestamp: at, Key: []byte("k"), Value: value[:size],
					Headers: []kgo.RecordHeader{{Key: "h", Value: []byte("x")}}}).FirstErr())
			}
			c := start(t, consumer.Config{Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest,
				MaxBatchBytes: 4 << 20, CommitInterval: 20 * time.Millisecond}, func(_ context.Context, r *consumer.Record) error {
				if r.Partition == ps[0] && r.Offset > 0 && r.Offset < 4 && (!bytes.Equal(r.Value, value[:sizes[r.Offset]]) || string(r.Key) != "k" ||
					!r.Timestamp.Equal(at) || len(r.Headers) != 1 || r.Headers[0].Key != "h" || string(r.Headers[0].Value) != "x") {
					t.Errorf("record %d has changed", r.Offset)
				}
				return nil
			})
			err = c.WaitEnd(ctx)
			bad, ok := errors.AsType[*consumer.BatchError](err)
			if !ok || bad.Partition != ps[0] || bad.First != 2 || bad.Next != 3 {
				t.Fatalf("WaitEnd: %v", err)
			}
			produce(t, topic, 2, 1, 2)
			committedAs(t, group, ps[1:], "3")
			committedAs(t, group, ps[:1], "2")
			must(t, c.Seek(bad.Partition, bad.Next))
			committedAs(t, group, ps[:1], "6")
			must(t, c.WaitEnd(ctx))
		})
	}
}
