//go:build integration

package tests

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// earliest is where the log of a partition starts, as ListOffsets tells.
func earliest(t *testing.T, k *kgo.Client, topic string) int64 {
	t.Helper()
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	part := kmsg.NewListOffsetsRequestTopicPartition()
	part.Timestamp = -2
	in := kmsg.NewListOffsetsRequestTopic()
	in.Topic, in.Partitions = topic, []kmsg.ListOffsetsRequestTopicPartition{part}
	req.Topics = []kmsg.ListOffsetsRequestTopic{in}
	res, err := req.RequestWith(t.Context(), k)
	if err != nil || res.Topics[0].Partitions[0].ErrorCode != 0 {
		return -1
	}
	return res.Topics[0].Partitions[0].Offset
}

func withSettings(t *testing.T, d *broker.Daemon, topic string, settings map[string]string) {
	t.Helper()
	_, err := registry.CreateTopic(t.Context(), openStore(t, d), "", registry.TopicSpec{Name: topic, Partitions: 1, ReplicationFactor: 1, Config: settings}, []int32{1})
	must(t, err)
}

func TestRetention(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.RetentionCheck = 100 * time.Millisecond
	cfg.TopicConfig = map[string]string{"segment.bytes": "1048576"}
	d := daemontest.Start(t, cfg)
	k := producer(t, d)
	withSettings(t, d, "small", map[string]string{"retention.bytes": "2000000"})
	withSettings(t, d, "brief", map[string]string{"retention.ms": "600000"})
	withSettings(t, d, "kept", map[string]string{"retention.ms": "-1"})

	old := time.Now().Add(-time.Hour)
	value := strings.Repeat("x", 300_000)
	for i := range 12 {
		produce(t, k, "small", 0, value)
		for _, topic := range []string{"brief", "kept"} {
			must(t, k.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Value: []byte(fmt.Sprint(i)), Timestamp: old}).FirstErr())
		}
	}
	wait.For(t, func() string {
		// 12 records in segments of 3 take 3.6 MB: one segment can go, and leaves 2.7.
		if at := earliest(t, k, "small"); at != 3 {
			return fmt.Sprint("by size it starts at ", at)
		}
		if at := earliest(t, k, "brief"); at != 12 {
			return fmt.Sprint("by age it starts at ", at)
		}
		if files, err := filepath.Glob(filepath.Join(cfg.DataDir, "logs", "small-0", "*.log")); err != nil || len(files) != 3 {
			return fmt.Sprint("files: ", files, err)
		}
		return ""
	})
	if at := earliest(t, k, "kept"); at != 0 {
		t.Errorf("without a limit it starts at %d", at)
	}
	if err := fetchCode(t, newClient(t, d, kgo.MaxVersions(fetch11())), "brief", 11, 0); !errors.Is(err, kerr.OffsetOutOfRange) {
		t.Errorf("a deleted record: %v", err)
	}
	if at := produce(t, k, "brief", 0, "new"); at != 12 {
		t.Errorf("after what was deleted comes offset %d", at)
	}
	// A limit that comes later is taken in.
	_, err := registry.AlterTopicConfig(t.Context(), openStore(t, d), "", "kept", nil, []string{"retention.ms"})
	must(t, err)
	_, err = registry.AlterTopicConfig(t.Context(), openStore(t, d), "", "kept", map[string]string{"retention.ms": "5000"}, nil)
	must(t, err)
	wait.For(t, func() string {
		if at := earliest(t, k, "kept"); at != 12 {
			return fmt.Sprint("it starts at ", at)
		}
		return ""
	})
}

// A log with one copy takes no new promise of more. A stored value stays, and stops no producer.
func TestMinInSyncReplicas(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	ctx, st := t.Context(), openStore(t, d)
	withSettings(t, d, "careful", map[string]string{"min.insync.replicas": "1"})
	two := map[string]string{"min.insync.replicas": "2"}
	_, created := registry.CreateTopic(ctx, st, "", registry.TopicSpec{Name: "new", Partitions: 1, ReplicationFactor: 1, Config: two}, []int32{1})
	_, altered := registry.AlterTopicConfig(ctx, st, "", "careful", two, nil)
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: "new", NumPartitions: 1, ReplicationFactor: 1,
		Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "min.insync.replicas", Value: new("2")}}}}
	response, err := req.RequestWith(ctx, producer(t, d))
	must(t, err)
	told := *cmp.Or(response.Topics[0].ErrorMessage, new("no error"))
	for way, got := range map[string]any{"create": created, "alter": altered, "Kafka client": told, "default": registry.ValidateTopicDefaults(two)} {
		if !strings.Contains(fmt.Sprint(got), "one copy") {
			t.Errorf("%s: got %v, want a refusal", way, got)
		}
	}

	stored := registry.Put(registry.Root("").TopicConfig("careful"), []byte(`{"version":1,"config":{"min.insync.replicas":"2"}}`), 0)
	_, err = st.Txn(ctx, registry.Txn{Then: []registry.Op{stored}})
	must(t, err)
	if got, err := registry.AlterTopicConfig(ctx, st, "", "careful", map[string]string{"retention.ms": "-1"}, nil); err != nil || got["min.insync.replicas"] != "2" {
		t.Errorf("beside a stored value, another setting gives %v, %v", got, err)
	}
	if at := produce(t, producer(t, d), "careful", 0, "a"); at != 0 {
		t.Errorf("offset %d", at)
	}
}

// With a flush policy, set while it is used, records are as visible as ever.
func TestFlushPolicy(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.TopicConfig = map[string]string{"flush.messages": "9223372036854775807", "segment.bytes": "1048576"}
	d := daemontest.Start(t, cfg)
	withSettings(t, d, "quick", nil)
	k := producer(t, d)
	value := strings.Repeat("x", 300_000)
	for i := range int64(12) {
		switch i {
		case 4:
			_, err := registry.AlterTopicConfig(t.Context(), openStore(t, d), "", "quick", map[string]string{"flush.messages": "1"}, nil)
			must(t, err)
		case 8:
			_, err := registry.AlterTopicConfig(t.Context(), openStore(t, d), "", "quick", map[string]string{"flush.messages": "3", "flush.ms": "10"}, nil)
			must(t, err)
		}
		if at := produce(t, k, "quick", 0, value); at != i {
			t.Fatalf("offset %d, want %d", at, i)
		}
	}
	c := newClient(t, d, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"quick": {0: kgo.NewOffset().AtStart()}}))
	for n := 0; n < 12; {
		fetches := c.PollFetches(t.Context())
		must(t, fetches.Err())
		n += fetches.NumRecords()
	}
}

// What the settings of a topic say of batches holds for what clients send, and they are told.
func TestBatchSettings(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	withSettings(t, d, "stamped", map[string]string{"message.timestamp.type": "LogAppendTime", "compression.type": "zstd"})
	k := producer(t, d)
	before := time.Now().Add(-time.Second)
	must(t, k.ProduceSync(t.Context(), &kgo.Record{Topic: "stamped", Value: []byte("a"), Timestamp: time.UnixMilli(5)}).FirstErr())
	c := newClient(t, d, kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"stamped": {0: kgo.NewOffset().AtStart()}}))
	fetches := c.PollFetches(t.Context())
	must(t, fetches.Err())
	r := fetches.Records()[0]
	if string(r.Value) != "a" || r.Timestamp.Before(before) || r.Attrs.TimestampType() != 1 || r.Attrs.CompressionType() != 4 {
		t.Errorf("%q at %s, timestamp type %d, codec %d", r.Value, r.Timestamp, r.Attrs.TimestampType(), r.Attrs.CompressionType())
	}
	ahead := &kgo.Record{Topic: "plain", Value: []byte("b"), Timestamp: time.Now().Add(2 * time.Hour)}
	withSettings(t, d, "plain", nil)
	produce(t, k, "plain", 0, "a")
	if err := k.ProduceSync(t.Context(), ahead).FirstErr(); !errors.Is(err, kerr.InvalidTimestamp) {
		t.Errorf("two hours ahead: %v", err)
	}
}
