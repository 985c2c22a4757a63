package migrate_test

import (
	"context"
	"fmt"
	"maps"
	"testing"

	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// counter is a store and an offsets topic that count their requests.
type counter struct {
	registry.Store
	inTopic  map[registry.TopicPartition]migrate.Value
	requests int
}

func (c *counter) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	c.requests++
	return c.Store.Range(ctx, r)
}

func (c *counter) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	c.requests++
	return c.Store.Txn(ctx, t)
}

// atCoordinator is what one call to a coordinator costs: the search for it, and the request.
const atCoordinator = 2

func (c *counter) Fetch(context.Context, string) (map[registry.TopicPartition]migrate.Value, error) {
	c.requests += atCoordinator
	return maps.Clone(c.inTopic), nil
}

func (c *counter) Commit(_ context.Context, _ string, writes []migrate.Write) ([]error, error) {
	c.requests += atCoordinator
	for _, w := range writes {
		c.inTopic[w.TopicPartition()] = migrate.Value{Offset: w.Offset}
	}
	return make([]error, len(writes)), nil
}

func TestTheMigrationOfAStoppedGroupTakesFewRequests(t *testing.T) {
	for topics, most := range map[int]int{1: 33, 100: 33, 1000: 65} {
		w, m := still(t)
		for i := range topics {
			p := registry.Partition{Topic: fmt.Sprint("t", i), Home: 1}
			w.put(w.root.Topic(p.Topic), registry.TopicRecord{Version: 1, Partitions: map[int32][]int32{0: {1}}})
			w.putText(w.paths.Offset(p), "5")
		}
		c := &counter{Store: w.st, inTopic: map[registry.TopicPartition]migrate.Value{}}
		m.Store, m.Topic = c, c
		r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
		if err != nil || r.Phase != registry.StorageTopic || len(c.inTopic) != topics {
			t.Fatalf("%d topics: %d offsets copied, error %v", topics, len(c.inTopic), err)
		}
		if c.requests > most {
			t.Errorf("%d topics: %d requests, want at most %d", topics, c.requests, most)
		}
	}
}
