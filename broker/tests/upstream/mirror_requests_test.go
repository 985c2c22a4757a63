//go:build integration

package tests

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

// mirrorOffsets asks a daemon about partition 0 of the topic orders.
func mirrorOffsets(t *testing.T, d *upstreamtest.Daemon, version int16, at int64, most int32) kmsg.ListOffsetsResponseTopicPartition {
	t.Helper()
	versions := kversion.Tip()
	versions.SetMaxKeyVersion(int16(kmsg.ListOffsets), version)
	req := &kmsg.ListOffsetsRequest{ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "orders",
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: at, MaxNumOffsets: most}}}}}
	return mirrorAsk[*kmsg.ListOffsetsResponse](t, d, req, kgo.MaxVersions(versions)).Topics[0].Partitions[0]
}

func TestMirrorPassesQuestionsAboutPartitionsOn(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.SeedTopics(1, "orders"))
	base := time.Now().UnixMilli()
	for i := range int64(5) {
		r.must(r.direct.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Timestamp: time.UnixMilli(base + 10*i)}).FirstErr())
	}
	admin := kadm.NewClient(upstreamtest.Client(t, []string{r.daemon.Address()}))
	var below kadm.Offsets
	below.AddOffset("orders", 0, 1, -1)
	deleted, err := admin.DeleteRecords(t.Context(), below)
	if got := deleted["orders"][0]; err != nil || got.Err != nil || got.LowWatermark != 1 {
		t.Fatalf("DeleteRecords: %+v, %v", got, err)
	}

	for _, c := range []struct {
		at   int64
		most int32
		want []int64
	}{{-1, 1, []int64{5}}, {-1, 9, []int64{5, 1}}, {-2, 9, []int64{1}}, {base + 25, 9, []int64{3}}, {base + 99, 1, []int64{5}}, {-1, 0, nil}} {
		if got := mirrorOffsets(t, r.daemon, 0, c.at, c.most); got.ErrorCode != 0 || !slices.Equal(got.OldStyleOffsets, c.want) {
			t.Errorf("version 0, %+v: got %+v", c, got)
		}
	}
	for version := int16(1); version <= 11; version++ {
		for at, want := range map[int64]int64{-1: 5, -2: 1, base + 25: 3, base + 99: -1} {
			if got := mirrorOffsets(t, r.daemon, version, at, 1); got.ErrorCode != 0 || got.Offset != want {
				t.Errorf("version %d, time %d: got %+v, want %d", version, at, got, want)
			}
		}
		if got := mirrorOffsets(t, r.daemon, version, -3, 1); (got.ErrorCode == 0) != (version >= 7) {
			t.Errorf("version %d, largest time: %+v", version, got)
		}
	}

	var epochs kadm.OffsetForLeaderEpochRequest
	epochs.Add("orders", 0, 0)
	ends, err := admin.OffsetForLeaderEpoch(t.Context(), epochs)
	if got := ends["orders"][0]; err != nil || got.Err != nil || got.EndOffset != 5 {
		t.Errorf("OffsetForLeaderEpoch: %+v, %v", got, err)
	}
	asked := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeProducers}, Observe: true})
	producers, err := admin.DescribeProducers(t.Context(), kadm.TopicsSet{"orders": {0: {}}})
	if got := producers["orders"].Partitions[0]; err != nil || got.Err != nil || asked.Hits() == 0 {
		t.Errorf("DescribeProducers: %+v, %v", got, err)
	}
	dirs := mirrorAsk[*kmsg.DescribeLogDirsResponse](t, r.daemon, kmsg.NewPtrDescribeLogDirsRequest()).Dirs
	if !slices.ContainsFunc(dirs, func(d kmsg.DescribeLogDirsResponseDir) bool {
		return strings.HasPrefix(d.Dir, "kafka-") && len(d.Topics) == 1
	}) {
		t.Errorf("DescribeLogDirs: %+v", dirs)
	}

	// The second question of version 0 fails, and the first one's offset must not reach the client.
	r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Err: kerr.OffsetNotAvailable, Count: -1, When: func(req kmsg.Request) bool {
		return req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp >= 0
	}})
	for version := range int16(2) {
		if got := mirrorOffsets(t, r.daemon, version, base, 1); got.ErrorCode != kerr.NotLeaderForPartition.Code || len(got.OldStyleOffsets) > 0 {
			t.Errorf("version %d, while Kafka has no answer: %+v", version, got)
		}
	}
}

func TestMirrorAsksAnOlderKafkaNothingThatItMisreads(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.SeedTopics(1, "orders"), kfake.MaxVersions(kversion.V2_8_0()))
	if got := mirrorOffsets(t, r.daemon, 7, -3, 1); got.ErrorCode != kerr.UnsupportedVersion.Code {
		t.Errorf("got %+v", got)
	}
}

func TestMirrorAdministersTopicsInKafka(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t)
	ctx, admin := t.Context(), kadm.NewClient(upstreamtest.Client(t, []string{r.daemon.Address()}))
	made, err := admin.CreateTopic(ctx, 2, 3, map[string]*string{"retention.ms": new("1000")}, "orders")
	r.must(err)
	if in := r.kafka.TopicInfo("orders"); in.NumReplicas != 3 || in.TopicID != made.ID || r.record("orders").ID() != in.TopicID {
		t.Errorf("Kafka has %+v, the client got %+v", in, made)
	}
	for name, c := range map[string]struct {
		partitions int32
		want       error
	}{"orders": {1, kerr.TopicAlreadyExists}, "huge": {registry.MaxPartitions + 1, kerr.InvalidPartitions}, "__transaction_state": {1, kerr.PolicyViolation}} {
		if got, _ := admin.CreateTopics(ctx, c.partitions, -1, nil, name); got[name].Err != c.want {
			t.Errorf("create %s: %+v", name, got[name])
		}
	}
	grown, err := admin.UpdatePartitions(ctx, 4, "orders")
	if err != nil || grown.Error() != nil || len(r.record("orders").Partitions) != 4 {
		t.Errorf("growth: %+v, %v", grown, err)
	}
	page := mirrorAsk[*kmsg.DescribeTopicPartitionsResponse](t, r.daemon, &kmsg.DescribeTopicPartitionsRequest{ResponsePartitionLimit: 3})
	if got := page.Topics[0].Partitions; len(got) != 3 || got[2].LeaderID != 1 || page.NextCursor.Partition != 3 {
		t.Errorf("DescribeTopicPartitions: %+v", page)
	}

	for value, alter := range map[string]func([]kadm.AlterConfig) (kadm.AlterConfigsResponses, error){
		"2000": func(c []kadm.AlterConfig) (kadm.AlterConfigsResponses, error) {
			return admin.AlterTopicConfigs(ctx, c, "orders")
		},
		"3000": func(c []kadm.AlterConfig) (kadm.AlterConfigsResponses, error) {
			return admin.AlterTopicConfigsState(ctx, c, "orders")
		},
	} {
		_, err := alter([]kadm.AlterConfig{{Name: "retention.ms", Value: &value}})
		r.must(err)
		got, err := admin.DescribeTopicConfigs(ctx, "orders", "missing")
		r.must(err)
		has := func(c kadm.Config) bool { return c.Key == "retention.ms" && c.MaybeValue() == value }
		if !slices.ContainsFunc(got[0].Configs, has) || got[1].Err != kerr.UnknownTopicOrPartition {
			t.Errorf("want retention.ms=%s, got %+v", value, got)
		}
	}

	kept := r.commit("orders")
	_, err = admin.DeleteTopic(ctx, "orders")
	if err != nil || r.kafka.TopicInfo("orders") != nil || r.record("orders").Kafka || kept() {
		t.Errorf("deletion: %v, record %+v, offset kept: %v", err, r.record("orders"), kept())
	}
}
