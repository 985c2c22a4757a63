package cluster

import (
	"encoding/binary"
	"hash/crc32"
	"os"
	"path/filepath"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/registry"
)

// oneRecord is a record batch as a producer would send it.
func oneRecord() []byte {
	record := []byte{16, 0, 0, 0, 2, 'k', 2, 'v', 0}
	b := kmsg.RecordBatch{Length: int32(49 + len(record)), Magic: 2, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: 1, Records: record, PartitionLeaderEpoch: -1}
	out := b.AppendTo(nil)
	binary.BigEndian.PutUint32(out[17:], crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)))
	return out
}

// serveTopics is a daemon's partitions with two topics, in a data directory.
func serveTopics(t *testing.T, dir string) *node {
	t.Helper()
	nd := newNode(t, func(o *logs.Options) { o.DataDir = dir })
	for i, topic := range []string{"__consumer_offsets", "orders"} {
		value := `{"version":1,"partitions":{"0":[9],"1":[9]},"topic_id":"5f8a21f0-0000-4000-8000-00000000000` + string(rune('1'+i)) + `"}`
		nd.apply(t.Context(), []registry.Event{{KV: registry.KV{Key: "/brokers/topics/" + topic, Value: []byte(value), CreateRevision: 2, ModRevision: 2}}})
	}
	return nd
}

// TestInternalTopicsShareAJournal crashes a daemon: what the logs of the offsets topic have
// lost is in the journal, which is not taken for a log, and goes at a proper stop.
func TestInternalTopicsShareAJournal(t *testing.T) {
	dir := t.TempDir()
	first := serveTopics(t, dir)
	for _, topic := range []string{"__consumer_offsets", "orders"} {
		for number := range int32(2) {
			p, err := first.state.Partition(topic, number)
			if err != nil {
				t.Fatal(err)
			}
			at, err := p.Append(oneRecord())
			if err == nil {
				err = p.AwaitHighWatermark(t.Context(), at.Next)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	crashed := t.TempDir()
	if err := os.CopyFS(crashed, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	stop := func(nd *node) {
		if err := nd.logs.Close(); err != nil {
			t.Error(err)
		}
		if files, err := os.ReadDir(filepath.Join(nd.dir, "journal")); err != nil || len(files) > 0 {
			t.Errorf("the journal leaves %v, %v", files, err)
		}
	}
	stop(first)
	for _, name := range []string{"__consumer_offsets-0", "__consumer_offsets-1", "orders-1"} {
		if err := os.Truncate(filepath.Join(crashed, "logs", name, "00000000000000000000.log"), 0); err != nil {
			t.Fatal(err)
		}
	}
	second := serveTopics(t, crashed)
	for topic, want := range map[string]int64{"__consumer_offsets": 1, "orders": 0} {
		p, err := second.state.Partition(topic, 1)
		if err != nil || p.HighWatermark() != want {
			t.Errorf("%s: %v, high watermark %d, want %d", topic, err, p.HighWatermark(), want)
		}
	}
	if err := second.logs.SetAsideStrays(second.planner.catalog.Stray, logs.Known{}); err != nil {
		t.Error(err)
	}
	stop(second)
}
