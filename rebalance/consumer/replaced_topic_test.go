package consumer_test

import (
	"bytes"
	"context"
	"log/slog"
	"testing"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// The consumer has a registry of its own, in which the topic has been replaced. So the daemon stays behind for good.
func TestDaemonWithTheFormerTopicStartsNoPartition(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 1)
	produce(t, topic, 1, 0, 3)
	s := newSequence(t)
	first := start(t, consumer.Config{Group: group, Topics: map[string]int32{topic: 1}, Storage: offsets.InTopic}, s.handle)
	s.reach(ps, 3)
	first.stop(t)

	for what, c := range map[string]struct {
		storage offsets.Storage
		also    []string // keys that the consumer's registry has
		warning string
	}{
		"log's start": {offsets.InRegistry, nil, "cannot find where to start"},
		"own offset":  {offsets.InTopic, nil, "until its offset can be read"},
		"other store": {offsets.InRegistry, []string{root.Topic("__consumer_offsets")}, "other store cannot be read"},
	} {
		t.Run(what, func(t *testing.T) {
			ahead := registryWithNewID(t, topic, c.also...)
			var log locked.Buffer
			started := make(chan int64, 1)
			start(t, consumer.Config{Store: ahead, Group: group, Topics: map[string]int32{topic: 1}, Storage: c.storage, Dual: new(false),
				Logger:   slog.New(slog.NewTextHandler(&log, nil)),
				Listener: consumer.Listener{Assigned: func(_ context.Context, a consumer.Assignment) { started <- a.Offset }},
			}, func(context.Context, *consumer.Record) error { return nil })
			wait.Until(t, "the consumer starts or is refused", func() bool { return len(started) > 0 || log.HasLine("UNKNOWN_TOPIC_ID") })
			if len(started) > 0 || !log.HasLine(c.warning, "UNKNOWN_TOPIC_ID") {
				t.Errorf("want no start, and the warning %q:\n%s", c.warning, log.String())
			}
		})
	}
}

// registryWithNewID copies the cluster's id, its broker, a topic and further keys, and gives the topic another id.
func registryWithNewID(t *testing.T, topic string, keys ...string) registry.Store {
	st := memory.New()
	for _, key := range append(keys, root.ClusterID(), root.Broker(1), root.Topic(topic)) {
		kv, _, err := registry.GetKey(t.Context(), shared.store, key)
		must(t, err)
		value := kv.Value
		if key == root.Topic(topic) {
			_, rec, _, err := root.ParseTopic(*kv)
			must(t, err)
			value = bytes.ReplaceAll(value, []byte(rec.TopicID), []byte(uuid.NewString()))
		}
		_, err = st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, value, 0)}})
		must(t, err)
	}
	return st
}
