package admin

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/registry"
)

// ProducerIDs allocates producer ids. The registry holds the first free id, and each
// daemon reserves a block at a time by compare-and-swap. See blockStart for a registry
// that has gone back.
type ProducerIDs struct {
	store        registry.Store
	key          string
	checkSession func() error
	blocks       prometheus.Counter

	mu        sync.Mutex
	from, end int64 // what is left of the block
}

// producerBlock is the size of a block, as in Kafka.
const producerBlock = 1000

const (
	// maxClockSkew is how far the counter may be ahead of a clock that is still trusted.
	maxClockSkew = time.Minute
	// maxIDJump leaves room for two billion blocks.
	maxIDJump = 1 << 32
)

// blockStart returns the first id of the next block. A restore sets the counter back, and a log
// drops the first batch of a producer whose id it knows. Nothing but the time survives every
// loss, so ids begin at the microseconds since 1970; a block uses up one millisecond. If the
// counter is far ahead, some clock is or was wrong, and a random jump separates the blocks.
func blockStart(counter int64, now time.Time) int64 {
	if counter > now.Add(maxClockSkew).UnixMicro() {
		return counter + rand.Int64N(maxIDJump)
	}
	return max(counter, now.UnixMicro())
}

// NewProducerIDs returns an allocator. checkSession must succeed before each write.
func NewProducerIDs(store registry.Store, root registry.Root, checkSession func() error, metrics prometheus.Registerer) *ProducerIDs {
	return &ProducerIDs{store: store, key: root.ProducerIDs(), checkSession: checkSession,
		blocks: metric.Counter(metrics, "producer_id_blocks_total", "Blocks of producer ids taken from the registry.")}
}

// ProducerID implements api.Cluster.
func (p *ProducerIDs) ProducerID(ctx context.Context) (int64, error) {
	// Hold the lock over the registry call: other callers need the same block.
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.from == p.end {
		if err := p.reserveBlock(ctx); err != nil {
			// Kafka answers the same while it waits for a block; clients retry.
			return 0, fmt.Errorf("%w: take a block of producer ids: %w", kerr.CoordinatorLoadInProgress, err)
		}
	}
	p.from++
	return p.from - 1, nil
}

func (p *ProducerIDs) reserveBlock(ctx context.Context) error {
	if err := p.checkSession(); err != nil {
		return err
	}
	kv, _, err := registry.GetKey(ctx, p.store, p.key)
	for err == nil {
		first, revision := int64(0), int64(0)
		if kv != nil {
			if first, err = registry.ParseOffset(*kv); err != nil {
				return err
			}
			revision = kv.ModRevision
		}
		if first > math.MaxInt64-maxIDJump-producerBlock {
			return fmt.Errorf("%s is %d, which leaves no ids: delete that key", p.key, first)
		}
		first = blockStart(first, time.Now())
		var res registry.TxnResult
		res, err = p.store.Txn(ctx, registry.Txn{
			If:   []registry.Cond{registry.ModifiedAt(p.key, revision)},
			Then: []registry.Op{registry.Put(p.key, strconv.AppendInt(nil, first+producerBlock, 10), 0)},
			Else: []registry.Op{registry.Get(p.key)},
		})
		switch {
		case err != nil:
		case res.Succeeded:
			p.from, p.end = first, first+producerBlock
			p.blocks.Inc()
			return nil
		case len(res.Items[0].KVs) > 0:
			kv = &res.Items[0].KVs[0]
		default:
			kv = nil
		}
	}
	return err
}
