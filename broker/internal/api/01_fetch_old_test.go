package api_test

import (
	"encoding/binary"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// offsetsIn returns the offsets of the whole messages in a set, and how many bytes follow them.
func offsetsIn(set []byte) (offsets []int64, rest int) {
	for len(set) >= 12 {
		n := 12 + int(binary.BigEndian.Uint32(set[8:]))
		if n > len(set) {
			break
		}
		offsets = append(offsets, int64(binary.BigEndian.Uint64(set)))
		set = set[n:]
	}
	return offsets, len(set)
}

func TestFetchOldVersions(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 3)
	b.fill(t, "orders", 0, testBatch(2, 1000, "0123456789"), testBatch(3, 2000, "0123456789"))
	plain, _, _ := recordbatch.Cut(testBatch(1, 5, "v"))
	body, err := recordbatch.Compress(recordbatch.Zstd, 0, plain.Body)
	if err != nil {
		t.Fatal(err)
	}
	plain.Attributes = recordbatch.Zstd
	zstd := plain.Encode(body)
	b.fill(t, "orders", 1, testBatch(1, 1000, "v"), zstd)
	c := b.dial(t)
	for version := range int16(4) {
		magic, size := int8(0), 36
		if version >= 2 {
			magic, size = 1, 44
		}
		fetch := func(number int32, offset int64, maxBytes int32) kmsg.FetchResponseTopicPartition {
			req := fetchRequest(version, b.topic("orders"), fetchFrom{partition: number, offset: offset, maxBytes: maxBytes, epoch: -1})
			return ask[*kmsg.FetchResponse](c, req).Topics[0].Partitions[0]
		}
		got := fetch(0, 1, 10_000)
		if offsets, rest := offsetsIn(got.RecordBatches); len(offsets) != 4 || offsets[0] != 1 || rest != 0 || got.HighWatermark != 5 ||
			int8(got.RecordBatches[16]) != magic {
			t.Errorf("version %d: offsets %v and %d bytes, %+v", version, offsets, rest, got)
		}
		// Only version 3 has whole messages, and the first one always.
		got = fetch(0, 0, int32(size+10))
		if offsets, rest := offsetsIn(got.RecordBatches); len(offsets) != 1 || (rest == 10) != (version < 3) {
			t.Errorf("version %d, too little room for two: offsets %v and %d bytes", version, offsets, rest)
		}
		got = fetch(0, 0, 10)
		if offsets, rest := offsetsIn(got.RecordBatches); version < 3 && rest != 10 || version == 3 && (len(offsets) != 1 || rest != 0) {
			t.Errorf("version %d, too little room for one: offsets %v and %d bytes", version, offsets, rest)
		}
		if got = fetch(1, 0, 10_000); got.ErrorCode != 0 || len(got.RecordBatches) == 0 {
			t.Errorf("version %d: what comes before zstd: %+v", version, got)
		}
		if got = fetch(1, 1, 10_000); got.ErrorCode != 0 || len(got.RecordBatches) != size-9 || got.RecordBatches[17] != recordbatch.None {
			t.Errorf("version %d: zstd: %+v", version, got)
		}
		// Java's client of 0.9 fails with the whole answer where a record set is null.
		if got = fetch(0, 6, 10_000); got.ErrorCode != kerr.OffsetOutOfRange.Code || got.RecordBatches == nil {
			t.Errorf("version %d: past the end: %+v", version, got)
		}
	}
}

func TestFetchOldVersionsWait(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 1)
	c := b.dial(t)
	req := fetchRequest(0, b.topic("orders"), fetchFrom{epoch: -1})
	req.MaxWaitMillis, req.MinBytes = int32(time.Minute.Milliseconds()), 50
	id := c.send(req)
	for range 2 {
		b.fill(t, "orders", 0, testBatch(1, 1000, "v"))
	}
	got := c.receive(req, id).(*kmsg.FetchResponse).Topics[0].Partitions[0]
	if offsets, rest := offsetsIn(got.RecordBatches); len(offsets) != 2 || rest != 0 {
		t.Errorf("offsets %v and %d bytes", offsets, rest)
	}
}
