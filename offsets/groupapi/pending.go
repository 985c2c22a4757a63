package groupapi

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// ErrPending means that an open transaction may still change a group's offsets.
var ErrPending = errors.New("pending in an open transaction")

// Pending has the oldest open transaction for each partition in which a group has a pending offset.
type Pending map[registry.TopicPartition]*OpenTransaction

// FetchPending is like Fetch, but also returns the pending offsets, by group. Only Muster's
// daemons tell them.
func (c *Client) FetchPending(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]Offset, map[string]Pending, error) {
	f, err := c.fetch(ctx, groups, false)
	return f.found, f.pending, err
}

// FetchStable is like Fetch, but first waits for the transactions that have pending offsets. After
// 15 s, or half of the context's time, it fails with ErrPending.
func (c *Client) FetchStable(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]Offset, error) {
	f, err := c.fetch(ctx, groups, true)
	if err != nil || len(f.pending) == 0 {
		return f.found, err
	}
	limit := client.Patience(ctx)
	client.Repeat(ctx, limit, func() bool {
		var later *fetching
		if later, err = c.fetch(ctx, slices.Collect(maps.Keys(f.pending)), true); err == nil {
			f.settle(later)
		}
		return err == nil && len(f.pending) > 0
	})
	if err == nil && len(f.pending) > 0 {
		err = c.stillPending(ctx, f.pending, limit)
	}
	if err != nil {
		return nil, err
	}
	return f.found, nil
}

// settle takes the offsets that have become stable. Each partition settles by itself, because a
// busy group may never be without a transaction.
func (f *fetching) settle(later *fetching) {
	for group, pending := range f.pending {
		for p := range pending {
			if t, still := later.pending[group][p]; still {
				pending[p] = t
				continue
			}
			delete(pending, p)
			if o, committed := later.found[group][p]; committed {
				put(f.found, group, p, o)
			}
		}
		if len(pending) == 0 {
			delete(f.pending, group)
		}
	}
}

func put[M ~map[registry.TopicPartition]V, V any](groups map[string]M, group string, p registry.TopicPartition, v V) {
	if groups[group] == nil {
		groups[group] = M{}
	}
	groups[group][p] = v
}

// stillPending returns the error about the first of the pending offsets.
func (c *Client) stillPending(ctx context.Context, pending map[string]Pending, waited time.Duration) error {
	group := slices.Min(slices.Collect(maps.Keys(pending)))
	partitions := slices.SortedFunc(maps.Keys(pending[group]), ComparePartitions)
	t := pending[group][partitions[0]]
	c.Identify(ctx, t)
	return fmt.Errorf("after %v, the offset of group %s for %s is still %w of %s; %s", waited, group,
		safetext.More(safetext.Partition(partitions[0].Topic, partitions[0].Number), len(partitions)-1), ErrPending, t.Producer(), t.Remedy())
}
