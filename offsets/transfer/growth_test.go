package transfer_test

import (
	"context"
	"fmt"
	"runtime"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// wideWorld has a topic of so many partitions, with an offset of group g in the topic for each. The lines have later ones.
func wideWorld(t *testing.T, partitions int32) (*world, []transfer.Line) {
	w := newWorld(t)
	rec := registry.TopicRecord{Version: 1, Partitions: map[int32][]int32{}}
	committed := map[registry.TopicPartition]int64{}
	var list []transfer.Line
	for n := range partitions {
		p := registry.TopicPartition{Topic: "wide", Number: n}
		rec.Partitions[n], committed[p], w.logs[p.String()] = []int32{1}, 1, [3]int64{0, 10}
		list = append(list, transfer.Line{Group: "g", Topic: p.Topic, Partition: n, Offset: 5})
	}
	value, err := registry.Encode(rec)
	if err != nil {
		t.Fatal(err)
	}
	w.put(root.Topic("wide"), string(value))
	w.Topic = &topic{logs: w.logs, groups: map[string]map[registry.TopicPartition]int64{"g": committed}}
	return w, list
}

func bytesAllocatedBy(f func()) float64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return float64(after.TotalAlloc - before.TotalAlloc)
}

func TestAllocationsGrowNoFasterThanThePartitions(t *testing.T) {
	for name, run := range map[string]func(context.Context, *world, []transfer.Line) error{
		"import": func(ctx context.Context, w *world, list []transfer.Line) error {
			_, err := w.Import(ctx, transfer.Import{Lines: list, DryRun: true})
			return err
		},
		"lag": func(ctx context.Context, w *world, _ []transfer.Line) error {
			_, _, err := w.Lag(ctx, "g", w.logs)
			return err
		},
		"reset from a file": func(ctx context.Context, w *world, list []transfer.Line) error {
			aim, only := transfer.FromLines("g", list)
			_, _, err := w.PlanReset(ctx, transfer.Reset{Group: "g", Aim: aim, Only: only}, w.logs)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			cost := func(partitions int32) float64 {
				w, list := wideWorld(t, partitions)
				return bytesAllocatedBy(func() {
					if err := run(t.Context(), w, list); err != nil {
						t.Fatal(err)
					}
				})
			}
			if ratio := cost(2000) / cost(200); ratio > 20 {
				t.Errorf("ten times the partitions allocate %.0f times the bytes", ratio)
			}
		})
	}
}

// keyCounter is a store that counts the keys that its ranges return.
type keyCounter struct {
	registry.Store
	keys int
}

func (c *keyCounter) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := c.Store.Range(ctx, r)
	c.keys += len(res.KVs)
	return res, err
}

// A command for all groups would otherwise cost the product of groups and topics.
func TestAGroupIsReadWithoutTheTopicsOfOthers(t *testing.T) {
	w, _ := wideWorld(t, 3)
	w.commit("g", partition(1, 0), "5")
	for i := range 1000 {
		w.put(root.Topic(fmt.Sprint("other", i)), `{"version":1,"partitions":{"0":[1]}}`)
	}
	store := &keyCounter{Store: w.st}
	w.Registry = store
	lag, _, err := w.Lag(t.Context(), "g", w.logs)
	if err != nil || len(lag.Rows) != 6 {
		t.Fatalf("lag: %+v, %v; want the partitions of orders and of wide", lag, err)
	}
	for _, topics := range []int{1, 100} { // few are read one by one, and many all at once
		if store.keys > 20 {
			t.Errorf("%d keys were read", store.keys)
		}
		reset := transfer.Reset{Group: "g", Aim: transfer.ToEarliest}
		for i := range topics {
			reset.Only = append(reset.Only, transfer.Selection{Topic: fmt.Sprint("other", i)})
		}
		if plan, _, err := w.PlanReset(t.Context(), reset, w.logs); err != nil || len(plan.Rows) != topics {
			t.Fatalf("reset of %d other topics: %+v, %v", topics, plan, err)
		}
	}
}
