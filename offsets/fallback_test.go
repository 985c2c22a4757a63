package offsets_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/offsetstest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestResumeFromTheTopic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c, st := offsetstest.New(), memory.New()
		defer c.Close()
		m, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: st, Group: "g", Brokers: c.Brokers, Dial: c.Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		p := partition(0)
		c.Set(p.Topic, 0, 7)
		expect := func(p registry.Partition, want int64) {
			t.Helper()
			if got, err := m.Resume(ctx, offsets.Claim{Partition: p}); err != nil || got[p] != want {
				t.Errorf("%s: got %v, %v; want %d", p, got, err, want)
			}
		}
		expect(p, offsets.None)
		for _, spec := range []registry.TopicSpec{{Name: "__consumer_offsets", Partitions: 1, ReplicationFactor: 1}, {Name: "shards", Partitions: 1, NoLog: true}} {
			if _, err := registry.CreateTopic(ctx, st, "", spec, []int32{1}); err != nil {
				t.Fatal(err)
			}
		}
		expect(registry.Partition{Topic: "shards"}, offsets.None)
		if c.Dials() != 0 {
			t.Error("a daemon was asked before __consumer_offsets existed, or about a topic without a log")
		}
		expect(p, 7)
		dials := c.Dials()
		expect(p, 7)
		if c.Dials() == dials {
			t.Error("a reader that commits to the registry has kept its connection to the coordinator")
		}
		c.Script(fetchKey, offsetstest.Codes(3)...)
		if got, err := m.Resume(ctx, offsets.Claim{Partition: p}); err == nil {
			t.Errorf("got %v after an error code", got)
		}
		m.Commit(ctx, map[offsets.Claim]int64{{Partition: p}: 2})
		c.Close()
		expect(p, 2)
		if got, err := m.Resume(ctx, offsets.Claim{Partition: partition(1)}); err == nil {
			t.Errorf("got %v without a coordinator", got)
		}
	})
}

// unwritable is a store whose writes fail with err.
type unwritable struct {
	registry.Store
	err error
}

func (s unwritable) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	for _, op := range t.Then {
		if op.Kind != registry.OpGet {
			return registry.TxnResult{}, s.err
		}
	}
	return s.Store.Txn(ctx, t)
}

func TestResumeNeedsTheSupersededRecordUnlessEtcdIsFull(t *testing.T) {
	t.Parallel()
	lost := errors.New("the write is lost")
	for failure, want := range map[error]error{lost: lost, registry.ErrNoSpace: nil} {
		bubble.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			c, st := offsetstest.New(), memory.New()
			defer c.Close()
			if _, err := registry.CreateTopic(ctx, st, "", registry.TopicSpec{Name: "__consumer_offsets", Partitions: 1, ReplicationFactor: 1}, []int32{1}); err != nil {
				t.Fatal(err)
			}
			m, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: unwritable{st, failure}, Group: "g", Brokers: c.Brokers, Dial: c.Dial})
			if err != nil {
				t.Fatal(err)
			}
			defer m.Close()
			p := partition(0)
			c.Set(p.Topic, 0, 7)
			if got, err := m.Resume(ctx, offsets.Claim{Partition: p}); !errors.Is(err, want) || err == nil && got[p] != 7 {
				t.Errorf("after %q: got %v, %v; want error %v", failure, got, err, want)
			}
		})
	}
}
