package consumer_test

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"testing"

	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// countToEnd runs a consumer to the end of its logs, and returns how many records it has got of each partition.
func countToEnd(t *testing.T, cfg consumer.Config) map[int32]int {
	var mu sync.Mutex
	got := map[int32]int{}
	c := start(t, cfg, func(_ context.Context, r *consumer.Record) error {
		mu.Lock()
		defer mu.Unlock()
		got[r.Partition.Number]++
		return nil
	})
	must(t, c.WaitEnd(t.Context()))
	c.stop(t)
	return got
}

func TestEmptyResetStartsAtTheStartOfTheLog(t *testing.T) {
	t.Parallel()
	for _, offset := range []string{"", "1000"} {
		cfg, ps := filled(t, 5)
		cfg.Reset = ""
		_, err := shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.Group(cfg.Group).Offset(ps[0]), []byte(offset), 0)}})
		must(t, err)
		if got := countToEnd(t, cfg); got[0] != 5 {
			t.Errorf("with the offset %q, the group got %d of 5 records", offset, got[0])
		}
	}
}

func TestSeekPastTheEndMeansTheEnd(t *testing.T) {
	t.Parallel()
	for _, stops := range []bool{false, true} {
		cfg, ps := filled(t, 5)
		cfg.Reset = ""
		consumers, sought := make(chan *running, 1), make(chan error, 1)
		cfg.Listener.Assigned = func(context.Context, consumer.Assignment) {
			c := <-consumers
			err := c.Seek(ps[0], 1<<60)
			if stops {
				c.cancel()
			}
			sought <- err
		}
		j := newJournal(t)
		c := start(t, cfg, j.handler("c", nil))
		consumers <- c
		must(t, receive(t, "the seek", sought))
		committedAs(t, cfg.Group, ps, "5")
		if !stops {
			produce(t, ps[0].Topic, 1, 5, 1)
			committedAs(t, cfg.Group, ps, "6")
		}
		c.stop(t)
		if got, want := j.total(), map[bool]int{false: 1}[stops]; got != want {
			t.Errorf("got %d records, want %d", got, want)
		}
	}
}

func TestLargestStartsOnlyYoungerPartitionsAtTheirStart(t *testing.T) {
	t.Parallel()
	grow := func(topic string, total int32) {
		_, err := registry.AddPartitions(t.Context(), shared.store, root, topic, total, []int32{1})
		must(t, err)
	}
	old, first, young := name(t, "old"), name(t, "first"), name(t, "young")
	read := func(group, topic string, want map[int32]int) {
		t.Helper()
		if got := countToEnd(t, consumer.Config{Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Largest}); !maps.Equal(got, want) {
			t.Errorf("group %s got %v of %s, want %v", group, got, topic, want)
		}
	}
	createTopic(t, old, 1)
	grow(old, 2)
	createTopic(t, first, 1)
	forgetful, early := name(t, "forgetful"), name(t, "early")
	read(forgetful, first, nil)
	c := start(t, consumer.Config{Group: early, ID: "c", Topics: map[string]int32{young: 1}, Reset: consumer.Largest}, accept)
	wait.For(t, func() string {
		if kv, _, err := registry.GetKey(t.Context(), shared.store, root.Group(early).ID("c")); kv == nil {
			return fmt.Sprint("the consumer has not joined: ", err)
		}
		return ""
	})
	c.stop(t)

	grow(old, 3)
	createTopic(t, young, 1)
	produce(t, young, 1, 0, 4) // a daemon that knows this topic also knows the new partition
	produce(t, old, 3, 0, 4)
	// The deletion of a topic deletes the group's offsets of that topic.
	_, err := shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: root.Group(forgetful).Offsets(), Prefix: true}}})
	must(t, err)
	for _, group := range []string{forgetful, early} {
		read(group, young, map[int32]int{0: 4})
		read(group, old, map[int32]int{2: 4})
	}
}
