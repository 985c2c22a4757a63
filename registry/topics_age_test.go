package registry_test

import (
	"testing"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestEachPartitionKeepsItsAge(t *testing.T) {
	st, root := memory.New(), registry.Root("")
	if _, err := registry.CreateTopic(t.Context(), st, root, registry.TopicSpec{Name: "t", Partitions: 1, NoLog: true}, nil); err != nil {
		t.Fatal(err)
	}
	var born []int64
	var kv *registry.KV
	var rec registry.TopicRecord
	for total := int32(2); total < 50; total++ {
		kv, _, _ = registry.GetKey(t.Context(), st, root.Topic("t"))
		_, rec, _, _ = root.ParseTopic(*kv)
		born = append(born, kv.ModRevision)
		for number, want := range born {
			got, forgotten := rec.PartitionSince(*kv, int32(number)), number < len(born)-32
			if got < want || got > want && !forgotten {
				t.Fatalf("partition %d of %d is of revision %d, want %d", number, len(born), got, want)
			}
		}
		if _, err := registry.AddPartitions(t.Context(), st, root, "t", total, nil); err != nil {
			t.Fatal(err)
		}
	}
	for _, restored := range []int64{1, 1000} {
		kv.CreateRevision, kv.ModRevision = restored, restored
		if got := rec.PartitionSince(*kv, 0); got != restored {
			t.Errorf("after a restore at revision %d, the first partition is of revision %d", restored, got)
		}
	}
}
