package keys_test

import (
	"reflect"
	"testing"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestMarksOfLostLogsCountOnlyForTheirTopic(t *testing.T) {
	const id = "5f8a0c86-7a6e-4a3b-9a57-0d3a4f6c1b11"
	kv := func(key, value string) registry.KV {
		return registry.KV{Key: key, Value: []byte(value), ModRevision: 1}
	}
	topics := keys.IndexTopics("", []registry.KV{kv("/brokers/topics/t", `{"version":1,"partitions":{"2":[1],"3":[1],"10":[1]},"topic_id":"`+id+`"}`)}, nil)
	g := keys.Parse("", "g", []registry.KV{
		kv("/consumers/g/lost_logs/deleted/1-0", `{"version":1,"topic_id":"`+id+`"}`),
		kv("/consumers/g/lost_logs/t/1-10", `{"version":1,"topic_id":"`+id+`"}`),
		kv("/consumers/g/lost_logs/t/1-2", "unreadable"),
		kv("/consumers/g/lost_logs/t/1-3", `{"version":1,"topic_id":"of a former topic"}`),
	})
	if got, want := g.LostPartitions(topics), map[string][]int32{"t": {2, 10}}; !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestResetSparesTheMarkOfALaterLoss(t *testing.T) {
	st, paths := memory.New(), registry.Root("").Group("g")
	mark := func(number int32) {
		t.Helper()
		put := registry.Put(paths.LostLog(registry.Partition{Topic: "t", Home: 1, Number: number}), []byte("{}"), 0)
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{put}}); err != nil {
			t.Fatal(err)
		}
	}
	read := func() []keys.Key[keys.LostLog] {
		t.Helper()
		kvs, _, err := registry.List(t.Context(), st, paths.Prefix(), 0)
		if err != nil {
			t.Fatal(err)
		}
		return keys.Parse("", "g", kvs).LostLogs
	}
	for number := range int32(2 * registry.MaxTxnOps) {
		mark(number)
	}
	planned := read()
	mark(7)
	if err := keys.DeleteLostLogs(t.Context(), st, planned, func(registry.Partition) bool { return true }); err != nil {
		t.Fatal(err)
	}
	if left := read(); len(left) != 1 || left[0].Partition.Number != 7 {
		t.Errorf("these marks are left: %v", left)
	}
}
