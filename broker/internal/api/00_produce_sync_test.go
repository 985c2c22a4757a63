package api_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

// delayedPartition runs a function before each append.
type delayedPartition struct {
	partition.Partition
	before func()
}

func (p delayedPartition) Append(b []byte) (partition.Appended, error) {
	p.before()
	return p.Partition.Append(b)
}

// produceToThree sends one record to each of three partitions, without a connection.
func produceToThree(t *testing.T, c *fakeCluster, acks int16) {
	srv := wire.New(wire.Options{})
	api.Register(srv, c, api.Options{})
	req := produceRequest(9, acks, c.topic("orders"), map[int32][]byte{0: testBatch(1, 5, "a"), 1: testBatch(1, 5, "b"), 2: testBatch(1, 5, "c")})
	if _, err := srv.Do(t.Context(), new(kmsg.RequestFormatter).AppendRequest(nil, req, 1)[4:], "127.0.0.1:1"); err != nil {
		t.Error(err)
	}
}

func TestProduceSyncsItsPartitionsTogether(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.addTopic("orders", 3)
		stuck := newStuck(c.partitions["orders"][0])
		c.partitions["orders"][0] = stuck
		go produceToThree(t, c, -1)
		synctest.Wait()
		for i, p := range c.partitions["orders"][1:] {
			if p.HighWatermark() != 1 {
				t.Errorf("the sync of partition %d waits for partition 0", i+1)
			}
		}
		close(stuck.acknowledge)
		synctest.Wait()
	})
}

func TestOnlyAnEarlierRequestDelaysTheSyncOfAnAnswer(t *testing.T) {
	for _, test := range []struct {
		acks         int16
		earlierWaits bool
		synced       int64
	}{{-1, true, 1}, {-1, false, 2}, {0, true, 2}, {1, true, 1}, {1, false, 2}} {
		bubble.Test(t, func(t *testing.T) {
			c := newCluster(t)
			c.addTopic("orders", 3)
			all := c.partitions["orders"]
			last := all[2]
			stuck := newStuck(last)
			all[2] = stuck
			go produceToThree(t, c, -1)
			synctest.Wait()
			if test.earlierWaits {
				defer close(stuck.acknowledge)
			} else {
				close(stuck.acknowledge)
			}
			synced := int64(-1)
			all[2] = delayedPartition{last, func() {
				time.Sleep(11 * time.Millisecond)
				synced = all[0].HighWatermark()
			}}
			produceToThree(t, c, test.acks)
			if synced != test.synced {
				t.Errorf("%+v: %d records are synced after 11 ms", test, synced)
			}
		})
	}
}
