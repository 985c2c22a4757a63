package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/registry"
)

// A topic with many partitions is opened a slice at a time: meanwhile others are
// served, and it may go, or come back as another, before its turn has come.
func TestLargeTopicHoldsUpNothing(t *testing.T) {
	nd := newNode(t)
	rev := int64(1)
	put := func(topic string, partitions, id int) {
		rev++
		var list []string
		for p := range partitions {
			list = append(list, fmt.Sprintf(`"%d":[9]`, p))
		}
		value := fmt.Sprintf(`{"version":1,"partitions":{%s},"topic_id":"5f8a21f0-0000-4000-8000-%012x"}`, strings.Join(list, ","), id)
		nd.apply(t.Context(), []registry.Event{{KV: registry.KV{Key: "/brokers/topics/" + topic, Value: []byte(value), CreateRevision: rev, ModRevision: rev}}})
	}
	serves := func(topic string, number int32, want error) {
		t.Helper()
		if _, err := nd.state.Partition(topic, number); !errors.Is(err, want) {
			t.Errorf("%s-%d: %v, want %v", topic, number, err, want)
		}
	}
	drain := func() {
		for nd.logs.Backlog() > 0 {
			nd.execute(t.Context(), planBacklog())
		}
	}
	put("large", 3*logs.BatchSize, 1)
	serves("large", 3*logs.BatchSize-1, kerr.NotLeaderForPartition)
	put("large", 3*logs.BatchSize, 1) // nobody gets in line twice
	if nd.logs.Backlog() != 3*logs.BatchSize {
		t.Fatalf("%d in line", nd.logs.Backlog())
	}
	nd.execute(t.Context(), planBacklog())
	serves("large", logs.BatchSize-1, nil)
	serves("large", logs.BatchSize, kerr.NotLeaderForPartition)
	put("large", 2*logs.BatchSize, 2)
	drain()
	serves("large", 0, nil)
	serves("large", 2*logs.BatchSize-1, nil)
	serves("large", 2*logs.BatchSize, kerr.UnknownTopicOrPartition)
	put("other", 2*logs.BatchSize, 3)
	nd.apply(t.Context(), []registry.Event{{KV: registry.KV{Key: "/brokers/topics/other", ModRevision: rev}, Deleted: true}})
	drain()
	serves("other", 0, kerr.UnknownTopicOrPartition)
	put("small", 2, 4)
	serves("small", 1, nil)
	if n := len(nd.logs.Usage().Logs); n != 2*logs.BatchSize+2 || nd.logs.Backlog() != 0 {
		t.Errorf("%d are open, %d wait", n, nd.logs.Backlog())
	}
}

// A start that is broken off does not open all logs before.
func TestLoadCanBeBrokenOff(t *testing.T) {
	nd := newNode(t)
	var list []string
	for p := range 3 * logs.BatchSize {
		list = append(list, fmt.Sprintf(`"%d":[9]`, p))
	}
	value := fmt.Sprintf(`{"version":1,"partitions":{%s},"topic_id":"5f8a21f0-0000-4000-8000-000000000001"}`, strings.Join(list, ","))
	nd.Enqueue(registry.Snapshot{}, []registry.Event{{KV: registry.KV{Key: "/brokers/topics/t", Value: []byte(value), CreateRevision: 2, ModRevision: 2}}})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := nd.Load(ctx, ""); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	if n := len(nd.logs.Usage().Logs); n >= 3*logs.BatchSize {
		t.Errorf("%d logs were opened", n)
	}
}
