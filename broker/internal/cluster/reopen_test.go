package cluster

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/registry"
)

// oneFrom is oneRecord from an idempotent producer.
func oneFrom(producer uint64, sequence uint32) []byte {
	b := oneRecord()
	binary.BigEndian.PutUint64(b[43:], producer)
	binary.BigEndian.PutUint16(b[51:], 0)
	binary.BigEndian.PutUint32(b[53:], sequence)
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// A partition that has failed, and is opened again for its settings or its leader epoch
// before its disk is looked at, knows what it has refused: what a producer sent after that
// does not get in before it.
func TestAPartitionOpenedForItsSettingsKnowsWhatItRefused(t *testing.T) {
	const (
		topic  = `{"version":1,"partitions":{"0":[9]},"topic_id":"5f8a21f0-0000-4000-8000-000000000001"}`
		state  = `{"controller_epoch":1,"leader":9,"version":1,"leader_epoch":5,"isr":[9]}`
		later  = `{"version":1,"config":{"flush.messages":"1000"}}`
		atOnce = `{"version":1,"config":{}}`
	)
	for what, change := range map[string][2]string{
		"settings":     {"/config/topics/orders", atOnce},
		"leader epoch": {"/brokers/topics/orders/partitions/0/state", state},
	} {
		var bad atomic.Bool
		fs := &storage.FaultFS{FS: storage.OS{}, Before: func(op storage.Op, name string) error {
			if bad.Load() && op == storage.OpSync && strings.HasSuffix(name, ".log") {
				return syscall.EIO
			}
			return nil
		}}
		nd := newNode(t, func(o *logs.Options) { o.FS = fs })
		rev := int64(1)
		put := func(key, value string) {
			rev++
			nd.apply(t.Context(), []registry.Event{{KV: registry.KV{Key: key, Value: []byte(value), CreateRevision: rev, ModRevision: rev}}})
		}
		put("/config/topics/orders", later)
		put("/brokers/topics/orders", topic)
		log := nd.logs.Get(registry.TopicPartition{Topic: "orders"}).Log
		if _, err := log.Append(oneRecord()); err != nil {
			t.Fatal(err)
		}
		bad.Store(true)
		if _, err := log.DeleteRecords(1); !errors.Is(err, syscall.EIO) { // it needs a sync
			t.Fatalf("%s: the sync that failed: %v", what, err)
		}
		if _, err := log.Append(oneFrom(7, 0)); !errors.Is(err, kerr.KafkaStorageError) {
			t.Fatalf("%s: append to a partition that has failed: %v", what, err)
		}
		bad.Store(false)
		put(change[0], change[1])
		p, err := nd.state.Partition("orders", 0)
		if err != nil || p == log {
			t.Fatalf("%s: it is not opened again: %v", what, err)
		}
		if _, err := p.Append(oneFrom(7, 1)); !errors.Is(err, kerr.OutOfOrderSequenceNumber) {
			t.Errorf("%s: the second batch of a producer comes before the first: %v", what, err)
		}
		if _, err := p.Append(oneFrom(7, 0)); err != nil {
			t.Errorf("%s: the first batch: %v", what, err)
		}
		if err := nd.logs.Close(); err != nil {
			t.Error(err)
		}
	}
}
