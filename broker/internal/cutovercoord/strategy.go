package cutovercoord

import (
	"cmp"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// An old consumer sorts the blocker's streams once for each topic, which takes minutes in a wide group.
// range needs far fewer streams than roundrobin, but consumers do not register their strategy. So the blocker
// shrinks only when the owners at Muster have excluded roundrobin, which a single stream never does. A stray
// that has roundrobin nevertheless fails at the blocker's owner nodes, and reads nothing.

type strategy int

const (
	unjudged strategy = iota
	anyStrategy
	byRange
)

const (
	// rangeMark is the timestamp of a small blocker, from which the next coordinator learns the strategy.
	rangeMark = "1"
	// wideFrom is how many streams a small blocker must save, over all topics.
	wideFrom = 2000
	// Each member of roundrobin gets every n-th partition in the order of their hashes. That gives a stream
	// two neighbours only by chance.
	minNeighbours = 16
)

// judgeStrategy updates what is known of the group's strategy.
func (t *turn) judgeStrategy() error {
	g, s := t.group, t.toBlock()
	if all, largest := s.partitions(); len(s.topics)*(all-largest) < wideFrom {
		return nil
	}
	if g.strategy == unjudged {
		blocker, err := t.readBlocker()
		if err != nil {
			return err
		}
		g.strategy = anyStrategy
		if rec, _ := registry.ParseConsumer(registry.KV{Value: blocker.Value}); rec.Timestamp == rangeMark {
			g.strategy = byRange
		}
	}
	streams, joined := jvmStreams(t.here.IDs)
	if streams < 2 {
		return nil
	}
	// The JVM claims everything anew after a join. No change of an owner wakes the group.
	all, _ := subscriptionOf(t.here.IDs, t.topics).partitions()
	t.awaitsOwners = len(t.here.Owners) < all || slices.ContainsFunc(t.here.Owners, func(o keys.Key[string]) bool { return o.CreateRevision < joined })
	if !t.awaitsOwners {
		g.strategy = strategyOf(t.here.Owners, streams)
	}
	return nil
}

// jvmStreams counts the members' streams, and returns the revision of the last join. It returns 0 unless
// all are JVM consumers with one subscription.
func jvmStreams(members []registry.KV) (streams int, joined int64) {
	var first []string
	for i, kv := range members {
		rec, client := keys.ParseZooKeeperMember(kv)
		topics := slices.Sorted(maps.Keys(rec.Subscription))
		if i == 0 {
			first = topics
		}
		if client != keys.ClientJVM || len(rec.Strategy) > 0 || len(topics) == 0 || !slices.Equal(topics, first) {
			return 0, 0
		}
		streams += int(slices.Min(slices.Collect(maps.Values(rec.Subscription))))
		joined = max(joined, kv.CreateRevision)
	}
	return streams, joined
}

// strategyOf takes the owners of all partitions. range gives each topic to the streams in their order.
// roundrobin could do so too, but only with even shares and without neighbours.
func strategyOf(owners []keys.Key[string], streams int) strategy {
	owners = slices.SortedFunc(slices.Values(owners), func(a, b keys.Key[string]) int {
		return cmp.Or(cmp.Compare(a.Partition.Topic, b.Partition.Topic), cmp.Compare(a.Partition.Number, b.Partition.Number))
	})
	shares, largest, neighbours := map[string]int{}, 0, 0
	for i, o := range owners {
		shares[o.Record]++
		largest = max(largest, shares[o.Record])
		switch {
		case i == 0 || owners[i-1].Partition.Topic != o.Partition.Topic:
		case owners[i-1].Record > o.Record:
			return anyStrategy
		case owners[i-1].Record == o.Record:
			neighbours++
		}
	}
	if uneven := largest > (len(owners)+streams-1)/streams; uneven || neighbours >= minNeighbours {
		return byRange
	}
	return anyStrategy
}
