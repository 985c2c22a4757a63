package consumer_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/muster-io/muster/rebalance/consumer"
)

func TestNothingIsCommittedAfterBeforeCommitHasFailed(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	p := createTopic(t, topic, 1)[0]
	produce(t, topic, 1, 0, 5)
	var handled, failed atomic.Bool
	errDisk := errors.New("the disk has failed")
	cfg := consumer.Config{Store: shared.store, Group: group, Topics: map[string]int32{topic: 1}, Logger: logOnFailure(t)}
	cfg.BeforeCommit = func() error {
		if handled.Load() && !failed.Swap(true) { // as with fsync, a second call would succeed
			return errDisk
		}
		return nil
	}
	c, err := consumer.New(cfg, func(context.Context, *consumer.Record) error {
		handled.Store(true)
		return nil
	})
	must(t, err)
	if err := c.Run(t.Context()); !errors.Is(err, errDisk) {
		t.Errorf("Run returned %v", err)
	}
	if got := committed(t, group, p); got != "0" && got != "none" {
		t.Errorf("offset %s is committed", got)
	}
}

func TestASecondRecordFollowsAHeldOneOfAnySize(t *testing.T) {
	t.Parallel()
	topic := name(t, "t")
	createTopic(t, topic, 1)
	produce(t, topic, 1, 0, 5)
	held := make(chan func(error), 5)
	start(t, consumer.Config{Group: name(t, "g"), Topics: map[string]int32{topic: 1}, MaxBufferedBytes: 1}, func(_ context.Context, r *consumer.Record) error {
		held <- r.Hold()
		return nil
	})
	earlier := receive(t, "the first record", held)
	for range 4 {
		next := receive(t, "the next record", held)
		earlier(nil)
		earlier = next
	}
	earlier(nil)
}
