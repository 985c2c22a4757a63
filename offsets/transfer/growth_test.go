package transfer_test

import (
	"context"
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
