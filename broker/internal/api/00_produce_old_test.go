package api_test

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
)

// oldMessage is a message of format 0 without a key.
func oldMessage(value string) []byte {
	m := kmsg.MessageV0{Value: []byte(value)}
	b := m.AppendTo(nil)
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	binary.BigEndian.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:]))
	return b
}

func TestProduceOldVersions(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 1)
	c := b.dial(t)
	messages := append(oldMessage("a"), oldMessage("b")...)
	broken := oldMessage("c")
	broken[20]++
	next := int64(0)
	for version := range int16(3) {
		produce := func(acks int16, records []byte) kmsg.ProduceResponseTopicPartition {
			req := produceRequest(version, acks, b.topic("orders"), map[int32][]byte{0: records})
			req.TimeoutMillis = 50
			if acks < 0 {
				req.TimeoutMillis = int32(patience.Milliseconds())
			}
			return ask[*kmsg.ProduceResponse](c, req).Topics[0].Partitions[0]
		}
		for _, acks := range []int16{-1, 1} {
			if got := produce(acks, messages); got.ErrorCode != 0 || got.BaseOffset != next || got.LogAppendTime != -1 {
				t.Fatalf("version %d acks %d: %+v, want offset %d", version, acks, got, next)
			}
			next += 2
		}
		for what, want := range map[string]struct {
			records []byte
			code    int16
		}{
			"nothing":      {nil, 0},
			"a wrong CRC":  {broken, kerr.CorruptMessage.Code},
			"record batch": {testBatch(1, 5, "v"), kerr.CorruptMessage.Code},
		} {
			if got := produce(1, want.records); got.ErrorCode != want.code || got.BaseOffset != -1 {
				t.Errorf("version %d, %s: %+v", version, what, got)
			}
		}
		refusal := kerr.InvalidRequiredAcks
		if version == 0 {
			refusal = kerr.NotEnoughReplicas
		}
		if got := produce(2, messages); got.ErrorCode != refusal.Code || got.BaseOffset != -1 {
			t.Errorf("version %d, 2 acknowledgements: %+v", version, got)
		}
	}
}

// Clients are told errors that came after them as those that they know.
func TestProduceOldVersionsKnowOnlyOldErrors(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 3)
	b.replace("orders", 2, func(p partition.Partition) partition.Partition { return unsynced{p} })
	for number, err := range []error{kerr.KafkaStorageError, kerr.InvalidRecord} {
		b.replace("orders", number, func(p partition.Partition) partition.Partition { return refusing{p, err} })
	}
	c := b.dial(t)
	for version, want := range [][2]*kerr.Error{
		{kerr.NotLeaderForPartition, kerr.CorruptMessage}, {kerr.NotLeaderForPartition, kerr.CorruptMessage},
		{kerr.NotLeaderForPartition, kerr.CorruptMessage}, {kerr.NotLeaderForPartition, kerr.InvalidRecord},
		{kerr.KafkaStorageError, kerr.InvalidRecord},
	} {
		records := oldMessage("v")
		if version >= 3 {
			records = testBatch(1, 5, "v")
		}
		resp := ask[*kmsg.ProduceResponse](c, produceRequest(int16(version), 1, b.topic("orders"), map[int32][]byte{0: records, 1: records}))
		for i, p := range resp.Topics[0].Partitions {
			if p.ErrorCode != want[i].Code {
				t.Errorf("version %d: %d, want %v", version, p.ErrorCode, want[i])
			}
		}
		req := produceRequest(int16(version), -1, b.topic("orders"), map[int32][]byte{2: records})
		req.TimeoutMillis = 60_000
		if p := ask[*kmsg.ProduceResponse](c, req).Topics[0].Partitions[0]; p.ErrorCode != want[0].Code {
			t.Errorf("version %d, after the append: %d, want %v", version, p.ErrorCode, want[0])
		}
	}
}

type refusing struct {
	partition.Partition
	why error
}

// unsynced is a partition whose disk fails after each append.
type unsynced struct{ partition.Partition }

func (unsynced) HighWatermark() int64 { return 0 }

func (unsynced) AwaitHighWatermark(context.Context, int64) error { return kerr.KafkaStorageError }

func (r refusing) Append([]byte) (partition.Appended, error) { return partition.Appended{}, r.why }

// segmented is a partition whose segments are said to be others.
type segmented struct {
	partition.Partition
	starts []storage.SegmentInfo
}

func (s segmented) Segments([]storage.SegmentInfo) ([]storage.SegmentInfo, error) {
	return s.starts, nil
}

// Version 0 lists where segments begin, the last first.
func TestListOffsetsOfSegments(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 2)
	b.fill(t, "orders", 0, testBatch(10, 1000, "v"))
	at := func(offset, second int64) storage.SegmentInfo {
		return storage.SegmentInfo{Base: offset, Newest: second * 1000}
	}

	b.replace("orders", 0, func(p partition.Partition) partition.Partition {
		return segmented{p, []storage.SegmentInfo{at(0, 100), at(4, 200), at(7, 300)}}
	})
	c := b.dial(t)
	for _, test := range []struct {
		number   int32
		question int64
		most     int32
		want     []int64
	}{
		{0, -1, 1, []int64{10}},
		{0, -1, 2, []int64{10, 7}},
		{0, -1, 100, []int64{10, 7, 4, 0}},
		{0, -1, 0, nil},
		{0, -1, -5, nil},
		{0, -2, 5, []int64{0}},
		{0, time.Now().Add(time.Hour).UnixMilli(), 2, []int64{10, 7}},
		{0, 299_999, 9, []int64{4, 0}},
		{0, 200_000, 1, []int64{4}},
		{0, 99_999, 9, nil},
		{0, -3, 9, nil},
		{1, -1, 9, []int64{0}},
		{1, -2, 9, []int64{0}},
		{2, -1, 9, nil},
	} {
		req := listRequest(0, "orders", test.number, test.question, -1)
		req.Topics[0].Partitions[0].MaxNumOffsets = test.most
		got := ask[*kmsg.ListOffsetsResponse](c, req).Topics[0].Partitions[0]
		if !slices.Equal(got.OldStyleOffsets, test.want) || (got.ErrorCode != 0) != (test.number == 2) {
			t.Errorf("partition %d question %d, at most %d: %+v, want %v", test.number, test.question, test.most, got, test.want)
		}
	}
	b.replace("orders", 0, func(p partition.Partition) partition.Partition {
		if _, err := p.DeleteRecords(5); err != nil {
			t.Error(err)
		}
		return p
	})
	req := listRequest(0, "orders", 0, -1, -1)
	req.Topics[0].Partitions[0].MaxNumOffsets = 9
	if got := ask[*kmsg.ListOffsetsResponse](c, req).Topics[0].Partitions[0].OldStyleOffsets; !slices.Equal(got, []int64{10, 7, 5}) {
		t.Errorf("after the first 5 were deleted: %v", got)
	}
}

func TestListOffsetsOfSegmentsSkipsNoLaterRecord(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 2)
	b.fill(t, "orders", 0, testBatch(10, 1000, "v"))
	b.replace("orders", 0, func(p partition.Partition) partition.Partition {
		return segmented{p, []storage.SegmentInfo{
			{Base: 0, Next: 2, Newest: 100}, {Base: 2, Next: 4, Newest: 150}, {Base: 4, Next: 7, Newest: 300}, {Base: 7, Next: 10, Newest: 200}}}
	})
	c := b.dial(t)
	for question, want := range map[int64]int64{250: 2, 300: 4, 301: 7} {
		req := listRequest(0, "orders", 0, question, -1)
		req.Topics[0].Partitions[0].MaxNumOffsets = 1
		if got := ask[*kmsg.ListOffsetsResponse](c, req).Topics[0].Partitions[0].OldStyleOffsets; !slices.Equal(got, []int64{want}) {
			t.Errorf("time %d: got %v, want %d", question, got, want)
		}
	}
}
