package transfer_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const root registry.Root = "/r"

// world is a registry with topic orders of three partitions, homes 1, 2 and 1.
type world struct {
	t  *testing.T
	st *memory.Store
	transfer.Stores
	logs logs
}

func newWorld(t *testing.T) *world {
	st := memory.New()
	w := &world{t, st, transfer.Stores{Registry: st, Root: root}, logs{}}
	w.put(root.Topic("orders"), `{"version":1,"partitions":{"0":[1],"1":[2],"2":[1]}}`)
	return w
}

func (w *world) put(key, value string) { w.putUnder(key, value, 0) }

func (w *world) putUnder(key, value string, lease registry.LeaseID) int64 {
	w.t.Helper()
	res, err := w.st.Txn(w.t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), lease)}})
	if err != nil {
		w.t.Fatal(err)
	}
	return res.Revision
}

// get is a value, or none.
func (w *world) get(key string) string {
	w.t.Helper()
	kv, _, err := registry.GetKey(w.t.Context(), w.st, key)
	if err != nil {
		w.t.Fatal(err)
	}
	if kv == nil {
		return "none"
	}
	return string(kv.Value)
}

// orders are the offsets of a group in the registry, by partition.
func (w *world) orders(group string) string {
	var list []string
	for n, home := range []int32{1, 2, 1} {
		list = append(list, w.get(root.Group(group).Offset(partition(home, int32(n)))))
	}
	return strings.Join(list, " ")
}

func partition(home, number int32) registry.Partition {
	return registry.Partition{Topic: "orders", Home: home, Number: number}
}

func (w *world) commit(group string, p registry.Partition, offset string) {
	w.put(root.Group(group).Offset(p), offset)
}

func (w *world) lease() registry.LeaseID {
	w.t.Helper()
	lease, err := w.st.Grant(w.t.Context(), time.Hour)
	if err != nil {
		w.t.Fatal(err)
	}
	return lease.ID
}

func (w *world) join(group, member string) {
	w.putUnder(root.Group(group).ID(member), `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, w.lease())
}

// logs tells of logs: first and last offset, and what the partition has from a time on.
type logs map[string][3]int64

func (l logs) Logs(_ context.Context, partitions []registry.TopicPartition, time int64) map[registry.TopicPartition]int64 {
	found := map[registry.TopicPartition]int64{}
	for _, p := range partitions {
		if log, ok := l[p.String()]; ok {
			found[p] = map[int64]int64{groupapi.Earliest: log[0], groupapi.Latest: log[1]}[time]
		}
	}
	return found
}

func (l logs) TimedStarts(_ context.Context, partitions []registry.TopicPartition, _ time.Time) (map[registry.TopicPartition]groupapi.TimedStart, error) {
	found := map[registry.TopicPartition]groupapi.TimedStart{}
	for _, p := range partitions {
		if log, ok := l[p.String()]; ok {
			found[p] = groupapi.TimedStart{Offset: log[2]}
		}
	}
	return found, nil
}

func (l logs) StableEnds(ctx context.Context, partitions []registry.TopicPartition) (map[registry.TopicPartition]int64, error) {
	return l.Logs(ctx, partitions, groupapi.Latest), nil
}

func (l logs) Ends(ctx context.Context, partitions []registry.TopicPartition, _ func(registry.TopicPartition) []int64, _ *groupapi.Probes) (groupapi.Ends, error) {
	return groupapi.Ends{Offsets: l.Logs(ctx, partitions, groupapi.Latest)}, nil
}

func lines(t *testing.T, text string) []transfer.Line {
	t.Helper()
	list, _, err := transfer.Parse(strings.NewReader(text), "")
	if err != nil {
		t.Fatal(err)
	}
	return list
}

func show[T any](v *T) string {
	if v == nil {
		return "-"
	}
	return fmt.Sprint(*v)
}
