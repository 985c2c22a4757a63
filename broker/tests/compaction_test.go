//go:build integration

package tests

import (
	"context"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// diskUse is what the files below a directory take; -1 while they change.
func diskUse(dir string) int64 {
	total := int64(0)
	err := filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			total += info.Size()
		}
		return err
	})
	if err != nil {
		return -1
	}
	return total
}

// A million records to a thousand keys, in segments that are far from full: the log
// stays small while it is written and read, and says the same in the end.
func TestACompactedTopicStaysSmall(t *testing.T) {
	t.Parallel()
	const keyCount, valueBytes, most = 1000, 90, 4 << 20
	records := 1_000_000
	if !soak.Enabled() || race.Enabled {
		records = 100_000
	}
	cfg := config(t)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	_, err := registry.CreateTopic(t.Context(), st, cfg.Root, registry.TopicSpec{Name: "state", Partitions: 1, ReplicationFactor: 1,
		Config: map[string]string{"cleanup.policy": "compact", "delete.retention.ms": "3600000"}}, []int32{1})
	must(t, err)
	k := newClient(t, d, kgo.DefaultProduceTopic("state"), kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	wait.For(t, func() string {
		if _, err := endOffset(t.Context(), k); err != nil {
			return err.Error()
		}
		return ""
	})
	dir := filepath.Join(cfg.DataDir, "logs", "state-0")

	reading, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { // over and over again from the start
		for reading.Err() == nil {
			if _, err := fold(reading, d.Address(), keyCount/2); err != nil && reading.Err() == nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	want := map[string]string{}
	rng := rand.New(rand.NewPCG(1, 2))
	for sent := 0; sent < records; {
		var batch []*kgo.Record
		for range 10_000 {
			r := &kgo.Record{Key: fmt.Appendf(nil, "key-%d", rng.IntN(keyCount))}
			if rng.IntN(20) == 0 {
				delete(want, string(r.Key))
			} else {
				r.Value = fmt.Appendf(nil, "%0*d", valueBytes, sent)
				want[string(r.Key)] = string(r.Value)
			}
			batch = append(batch, r)
			sent++
		}
		must(t, k.ProduceSync(t.Context(), batch...).FirstErr())
		wait.For(t, func() string {
			if n := diskUse(dir); n < 0 || n > most {
				return fmt.Sprintf("%d bytes on disk after %d records", n, sent)
			}
			return ""
		})
	}
	stop()
	must(t, <-done)
	got, err := fold(t.Context(), d.Address(), 0)
	must(t, err)
	if len(got) != len(want) {
		t.Errorf("%d keys, want %d", len(got), len(want))
	}
	for key, value := range want {
		if got[key] != value {
			t.Errorf("%s is %s, not %s", key, got[key], value)
		}
	}
	if err := k.ProduceSync(t.Context(), &kgo.Record{Value: []byte("without a key")}).FirstErr(); err != kerr.InvalidRecord {
		t.Errorf("without a key: %v", err)
	}
}

// A million offsets committed for the same partitions: __consumer_offsets stays small
// though its segments are of 100 MiB.
func TestTheOffsetsTopicStaysSmall(t *testing.T) {
	t.Parallel()
	const partitions, most = 200, 4 << 20
	commits := 5000
	if !soak.Enabled() || race.Enabled {
		commits = 500
	}
	cfg := config(t)
	cfg.OffsetsTopicPartitions = 1
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "t", partitions, 1)
	k := newClient(t, d, kgo.MaxVersions(kversion.V3_0_0())) // which names topics
	wait.For(t, func() string {
		if err := commitAll(t.Context(), k, partitions, 0); err != nil {
			return err.Error()
		}
		return ""
	})
	for i := 1; i <= commits; i++ {
		if err := commitAll(t.Context(), k, partitions, int64(i)); err != nil {
			t.Fatalf("commit %d: %v", i, err)
		}
		if i%50 == 0 {
			wait.For(t, func() string {
				if n := diskUse(filepath.Join(cfg.DataDir, "logs", "__consumer_offsets-0")); n <= 0 || n > most {
					return fmt.Sprintf("%d bytes on disk after %d commits", n, i)
				}
				return ""
			})
		}
	}
	fetch := kmsg.NewPtrOffsetFetchRequest()
	fetch.SetVersion(7)
	fetch.Group = "g"
	res, err := k.Request(t.Context(), fetch)
	must(t, err)
	n := 0
	for _, topic := range res.(*kmsg.OffsetFetchResponse).Topics {
		for _, p := range topic.Partitions {
			if n++; p.Offset != int64(commits) {
				t.Errorf("partition %d: %d", p.Partition, p.Offset)
			}
		}
	}
	if n != partitions {
		t.Errorf("%d partitions", n)
	}
}

// commitAll commits an offset for all partitions of topic t.
func commitAll(ctx context.Context, k *kgo.Client, partitions int32, offset int64) error {
	topic := kmsg.NewOffsetCommitRequestTopic()
	topic.Topic = "t"
	for i := range partitions {
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition, p.Offset = i, offset
		topic.Partitions = append(topic.Partitions, p)
	}
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.Generation, req.Topics = "g", -1, []kmsg.OffsetCommitRequestTopic{topic}
	res, err := req.RequestWith(ctx, k)
	if err != nil {
		return err
	}
	for _, p := range res.Topics[0].Partitions {
		if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
			return fmt.Errorf("partition %d: %w", p.Partition, err)
		}
	}
	return nil
}

func endOffset(ctx context.Context, k *kgo.Client) (int64, error) {
	partition := kmsg.NewListOffsetsRequestTopicPartition()
	partition.Timestamp = -1
	topic := kmsg.NewListOffsetsRequestTopic()
	topic.Topic = "state"
	topic.Partitions = append(topic.Partitions, partition)
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = -1
	req.Topics = append(req.Topics, topic)
	res, err := req.RequestWith(ctx, k)
	if err != nil {
		return 0, err
	}
	p := res.Topics[0].Partitions[0]
	return p.Offset, kerr.ErrorForCode(p.ErrorCode)
}

// fold reads the topic to where it ends now. At least so many keys must have a value.
func fold(ctx context.Context, addr string, least int) (map[string]string, error) {
	k, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"state": {0: kgo.NewOffset().AtStart()}}))
	if err != nil {
		return nil, err
	}
	defer k.Close()
	end, err := endOffset(ctx, k)
	if err != nil || end == 0 {
		return nil, err
	}
	state := map[string]string{}
	for next := int64(0); next < end; {
		fetches := k.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return nil, err
		}
		for _, r := range fetches.Records() {
			if r.Offset < next {
				return nil, fmt.Errorf("offset %d after %d", r.Offset, next-1)
			}
			next = r.Offset + 1
			if r.Value == nil {
				delete(state, string(r.Key))
			} else if n, err := strconv.Atoi(string(r.Value)); err != nil || n < 0 {
				return nil, fmt.Errorf("offset %d has value %q", r.Offset, r.Value)
			} else {
				state[string(r.Key)] = string(r.Value)
			}
		}
	}
	if end > 10*int64(least) && len(state) < least {
		return nil, fmt.Errorf("%d keys below offset %d", len(state), end)
	}
	return state, nil
}
