package consumer_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
)

func TestStartAtOffsetOfOtherStore(t *testing.T) {
	t.Parallel()
	topic := name(t, "t")
	ps := createTopic(t, topic, 1)
	produce(t, topic, 1, 0, 10)
	for _, c := range []struct {
		own, other offsets.Storage
		migrated   bool
		want       int64
	}{
		{offsets.InRegistry, offsets.InTopic, false, 4},
		{offsets.InTopic, offsets.InRegistry, false, 4},
		{offsets.InRegistry, offsets.InTopic, true, 10},
		{offsets.InTopic, offsets.InRegistry, true, 10},
	} {
		t.Run(fmt.Sprint(c.own, "-", c.migrated), func(t *testing.T) {
			t.Parallel()
			group := name(t, "g")
			other, err := offsets.NewManual(c.other, offsets.TopicOptions{Store: shared.store, Group: group, Backoff: 20 * time.Millisecond})
			must(t, err)
			defer other.Close()
			must(t, other.Commit(t.Context(), map[offsets.Claim]int64{{Partition: ps[0]}: 4})[ps[0]])
			if c.migrated {
				migrate(t, group, string(c.own))
			}
			began := make(chan int64, 1)
			start(t, consumer.Config{Group: group, Topics: map[string]int32{topic: 1}, Storage: c.own, Dual: new(false), Reset: consumer.Largest,
				CommitInterval: 20 * time.Millisecond,
				Listener:       consumer.Listener{Assigned: func(_ context.Context, a consumer.Assignment) { began <- a.Offset }},
			}, func(context.Context, *consumer.Record) error { return nil })
			want := map[offsets.Storage]string{c.own: "10", c.other: "4"}
			bothAs(t, group, ps, want[offsets.InRegistry], want[offsets.InTopic])
			if got := <-began; got != c.want {
				t.Errorf("started at %d, want %d", got, c.want)
			}
		})
	}
}

// The group's name is also the client id, and a string in requests to the coordinator.
func TestLongNames(t *testing.T) {
	topic := name(t, "t")
	ps := createTopic(t, topic, 1)
	produce(t, topic, 1, 0, 3)
	if err := (consumer.Config{Group: strings.Repeat("x", 2049), Include: ".*"}).Validate(); err == nil {
		t.Error("a name above the limit is accepted")
	}
	if err := (consumer.Config{Group: "g", ID: strings.Repeat("x", 30_001), Include: ".*"}).Validate(); err == nil {
		t.Error("an id above the limit is accepted")
	}
	for length, storage := range map[int]offsets.Storage{257: offsets.InRegistry, 2048: offsets.InBoth} {
		t.Run(fmt.Sprint(length), func(t *testing.T) {
			t.Parallel()
			long := (name(t, "g") + strings.Repeat("x", length))[:length]
			s := newSequence(t)
			c := start(t, consumer.Config{Group: long, ID: strings.Repeat(long, 14), Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest, Storage: storage}, s.handle)
			s.reach(ps, 3)
			c.stop(t)
			must(t, c.err)
			committedAs(t, long, ps, "3")
		})
	}
}
