package consumer_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

func TestBlockedPartitionsShareTheBudgetAndStarveNoOther(t *testing.T) {
	t.Parallel()
	const partitions, rounds, size, budget = 20, 30, 4000, 400 << 10
	blocked, free := name(t, "blocked"), name(t, "free")
	list := createTopic(t, blocked, partitions)
	createTopic(t, free, 1)
	k := newProducer(t)
	noise := func(n int) []byte {
		value := make([]byte, n)
		_, _ = rand.NewChaCha8([32]byte{}).Read(value) // it never fails
		return value
	}
	for range rounds {
		var records []*kgo.Record
		for p := range int32(partitions) {
			records = append(records, &kgo.Record{Topic: blocked, Partition: p, Value: noise(size)})
		}
		must(t, k.ProduceSync(t.Context(), records...).FirstErr())
	}
	mended := make(chan struct{})
	mend := sync.OnceFunc(func() { close(mended) })
	defer mend()
	var handled atomic.Int64
	cfg := consumer.Config{Group: name(t, "g"), Topics: map[string]int32{blocked: 1, free: 1}, Reset: consumer.Smallest, MaxTotalBytes: budget}
	c := start(t, cfg, func(_ context.Context, r *consumer.Record) error {
		if r.Partition.Topic == blocked {
			<-mended
		}
		handled.Add(1)
		return nil
	})
	fetching := func(p registry.Partition) bool { return !c.BufferFull(p) && c.BufferedBytes(p) < rounds*size }
	wait.Until(t, "the consumer stops fetching", func() bool {
		return len(c.Assigned()) == partitions+1 && !slices.ContainsFunc(list, fetching)
	})
	if held := c.BufferedBytes(list...); held > 2*budget {
		t.Errorf("the consumer holds %d bytes with a budget of %d", held, budget)
	}
	for range 3 {
		must(t, k.ProduceSync(t.Context(), &kgo.Record{Topic: free, Value: noise(2 * budget)}).FirstErr())
	}
	wait.Until(t, "the large records arrive", func() bool { return handled.Load() == 3 })
	mend()
	wait.Until(t, "the backlog arrives", func() bool { return handled.Load() == 3+partitions*rounds })
}
