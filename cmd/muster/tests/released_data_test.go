//go:build integration

package tests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

// TestReleasedData opens a data directory that the binary of commit 214069f left
// after kill -9, reads all of it, and writes to it. testdata/data-214069f.sh says
// what it holds.
func TestReleasedData(t *testing.T) {
	parallel(t)
	dir := unpackArchive(t, "testdata/data-214069f.tar.gz")
	// Commits are synced only in the journal. One of the two partitions loses its
	// own copy, as in a power failure, so that the journal has to be read.
	if err := os.Truncate(filepath.Join(dir, "logs/__consumer_offsets-1/00000000000000000000.log"), 0); err != nil {
		t.Fatal(err)
	}
	u := startUpgraded(t, dir)

	u.prints("topics describe orders", "2 partitions\nmax.message.bytes=20000\nretention.ms=-1\n")
	u.prints("topics describe accounts", "\ncleanup.policy=compact\nmin.cleanable.dirty.ratio=0.01\nsegment.ms=1000\n")
	u.prints("topics describe shards", "3 partitions", "no log")
	u.prints("groups history migrating", "claimed", "joined", "released", " left")

	u.checkRecords()

	u.hasOffsets("registry", "in-registry", 11, 1)
	u.hasOffsets("topic", "in-topic", 22, 2)
	u.hasOffsets("registry", "migrating", 50, 10)
	u.hasOffsets("topic", "migrating", 50, 10)
	u.prints("offsets reset in-registry --shift-by 1 --store registry --execute")
	u.prints("offsets reset in-topic --shift-by 1 --store topic --execute")
	u.hasOffsets("registry", "in-registry", 12, 2)
	u.hasOffsets("topic", "in-topic", 23, 3)
	u.prints("offsets migrate status migrating", "phase dual, to the topic")
	u.prints("offsets migrate advance migrating", "phase dual -> topic")

	u.prints("registry doctor", " 0 findings")
	u.prints("topics create new")
}

// upgraded is a daemon of this version on the data of the released one.
type upgraded struct {
	*broker.Daemon
	t   *testing.T
	ctx context.Context
	dir string
}

func startUpgraded(t *testing.T, dir string) *upgraded {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	const century = 100 * 365 * 24 * time.Hour // the archive's offsets must not expire
	cfg := daemonConfig(t)
	cfg.DataDir = dir
	cfg.ZooKeeperListen = "127.0.0.1:0"
	cfg.OffsetsRetention = century
	d := daemontest.Start(t, cfg)
	return &upgraded{d, t, ctx, dir}
}

// prints runs a command, which must succeed and print all of the parts.
func (u *upgraded) prints(command string, parts ...string) {
	u.t.Helper()
	status, out, stderr := call(u.t, append(strings.Fields(command), "--etcd-endpoints", u.EtcdEndpoints()[0])...)
	if status != 0 || slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(out, p) }) {
		u.t.Errorf("%s: status %d, want 0 and %q in:\n%s%s", command, status, parts, out, stderr)
	}
}

func (u *upgraded) hasOffsets(store, group string, offsets ...int) {
	u.t.Helper()
	var lines []string
	for partition, offset := range offsets {
		lines = append(lines, fmt.Sprintf("/consumers/%s/offsets/orders/1-%d:%d\n", group, partition, offset))
	}
	u.prints("offsets export "+group+" --store "+store, lines...)
}

func (u *upgraded) client(opts ...kgo.Opt) *kgo.Client {
	u.t.Helper()
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(u.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	if err != nil {
		u.t.Fatal(err)
	}
	u.t.Cleanup(client.Close)
	return client
}

func (u *upgraded) checkRecords() {
	var compressed, idempotent []string
	for codec, name := range []string{"none", "gzip", "snappy", "lz4", "zstd"} {
		for i := range 10 {
			compressed = append(compressed, fmt.Sprintf("%d key%d:%s %0100d [{codec %s}] %d", 10*codec+i, i, name, i, name, codec))
		}
	}
	for i := range 10 {
		idempotent = append(idempotent, fmt.Sprintf("%d key%d:idempotent %0100d [] 0", i, i, i))
	}
	u.resendBatch("orders", 1)
	u.appendAndRead("orders", 0, append(compressed, "50 new:record [] 0"))
	u.appendAndRead("orders", 1, append(idempotent, "10 new:record [] 0"))
	u.appendAndRead("accounts", 0, []string{"1 b:1 [] 0", "3 a:3 [] 0", "4 c:1 [] 0", "5 new:record [] 0"})

	large := &kgo.Record{Topic: "orders", Value: make([]byte, 20_001)}
	err := u.client(kgo.ProducerBatchCompression(kgo.NoCompression())).ProduceSync(u.ctx, large).FirstErr()
	if !errors.Is(err, kerr.MessageTooLarge) {
		u.t.Errorf("a record above the topic's max.message.bytes: %v", err)
	}
}

// appendAndRead writes one record and compares the whole partition with want,
// which has "offset key:value headers codec" for each record.
func (u *upgraded) appendAndRead(topic string, partition int32, want []string) {
	u.t.Helper()
	client := u.client(kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().AtStart()}}))
	added := &kgo.Record{Topic: topic, Partition: partition, Key: []byte("new"), Value: []byte("record")}
	if err := client.ProduceSync(u.ctx, added).FirstErr(); err != nil {
		u.t.Fatalf("produce to %s-%d: %v", topic, partition, err)
	}
	var got []string
	for last := int64(-1); last < added.Offset; {
		fetches := client.PollFetches(u.ctx)
		if err := fetches.Err(); err != nil {
			u.t.Fatalf("fetch from %s-%d: %v", topic, partition, err)
		}
		for _, r := range fetches.Records() {
			got = append(got, fmt.Sprintf("%d %s:%s %s %d", r.Offset, r.Key, r.Value, r.Headers, r.Attrs.CompressionType()))
			last = r.Offset
		}
	}
	if !slices.Equal(got, want) {
		u.t.Errorf("%s-%d has:\n%s\nwant:\n%s", topic, partition, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// resendBatch sends a partition's only batch again, as its idempotent producer
// would after the crash. The daemon must answer with the offset that it has already.
func (u *upgraded) resendBatch(topic string, partition int32) {
	u.t.Helper()
	batch, err := os.ReadFile(filepath.Join(u.dir, "logs", fmt.Sprintf("%s-%d", topic, partition), "00000000000000000000.log"))
	if err != nil {
		u.t.Fatal(err)
	}
	req := kmsg.NewPtrProduceRequest()
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch}}}}
	res, err := req.RequestWith(u.ctx, u.client(kgo.MaxVersions(kversion.V2_8_0()))) // later versions want the topic's id
	if err != nil {
		u.t.Fatal(err)
	}
	if p := res.Topics[0].Partitions[0]; p.ErrorCode != 0 || p.BaseOffset != 0 {
		u.t.Errorf("a repeated batch got error %d and offset %d, want 0 and 0", p.ErrorCode, p.BaseOffset)
	}
}
