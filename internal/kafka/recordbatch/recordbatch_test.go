package recordbatch

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The reference for these tests is franz-go, which shares no code with this package.

func referenceRecords(records ...kmsg.Record) (b []byte) {
	for _, r := range records {
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		b = r.AppendTo(b)
	}
	return b
}

func referenceBatch(b kmsg.RecordBatch) []byte {
	b.Magic, b.Length = 2, int32(49+len(b.Records))
	b.CRC = int32(crc32.Checksum(b.AppendTo(nil)[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b.AppendTo(nil)
}

func sampleRecords() []kmsg.Record {
	list := []kmsg.Record{
		{},
		{Key: []byte{}, Value: []byte{}},
		{Attributes: 3, OffsetDelta: math.MaxInt32, Headers: []kmsg.Header{{Key: "h", Value: []byte("v")}, {}}},
	}
	for i := range 64 { // both sides of every size of varint
		list = append(list, kmsg.Record{TimestampDelta64: 1 << i, Key: make([]byte, i+1)},
			kmsg.Record{TimestampDelta64: 1<<i - 1}, kmsg.Record{TimestampDelta64: -1 << i, Value: make([]byte, 200*i)})
	}
	return list
}

func sampleBatch() kmsg.RecordBatch {
	return kmsg.RecordBatch{FirstOffset: 1, PartitionLeaderEpoch: 2, Attributes: 8, LastOffsetDelta: 4, FirstTimestamp: 5,
		MaxTimestamp: 6, ProducerID: 7, ProducerEpoch: 9, FirstSequence: 10, NumRecords: 3, Records: referenceRecords(sampleRecords()[:3]...)}
}

// same tells null from empty.
func same(r Record, k kmsg.Record) bool {
	return r.TimestampDelta == k.TimestampDelta64 && r.OffsetDelta == k.OffsetDelta && reflect.DeepEqual(r.Key, k.Key) && reflect.DeepEqual(r.Value, k.Value)
}

func TestRecord(t *testing.T) {
	for i, want := range sampleRecords() {
		b := referenceRecords(want)
		var r Record
		rest, err := r.Parse(append(b, "next"...))
		if err = cmp.Or(err, r.CheckHeaders()); err != nil || string(rest) != "next" || !same(r, want) {
			t.Errorf("record %d: parsed %+v, rest %q, error %v", i, r, rest, err)
		}
		if got := r.Append(nil); !bytes.Equal(got, b) {
			t.Errorf("record %d: encoded %x, want %x", i, got, b)
		}
	}
}

func TestMalformedRecord(t *testing.T) {
	huge := string(binary.AppendVarint(nil, math.MaxInt64))
	overflow := strings.Repeat("\x80", 9) + "\x02"
	const deltas, fields = "\x00\x00\x00", "\x00\x00\x00\x01\x01"
	var r Record
	for _, b := range []string{"", "\x80", "\x01", "\x04x", huge, overflow} {
		if rest, err := r.Parse([]byte(b)); err == nil || len(rest) > 0 {
			t.Errorf("length %q: rest %q, error %v", b, rest, err)
		}
	}
	for want, bodies := range map[string][]string{
		"attributes":   {""},
		"deltas":       {"\x00", "\x00\x00", "\x00\x00\x01", "\x00\x00" + huge, "\x00" + overflow + "\x00"},
		"its key":      {deltas, deltas + "\x03", deltas + "\x04x", deltas + huge},
		"its value":    {deltas + "\x01", deltas + "\x01\x03", deltas + "\x01" + huge},
		"count":        {fields, fields + "\x01"},
		"header key":   {fields + huge, fields + "\x02\x01\x01"},
		"header value": {fields + "\x02\x00", fields + "\x02\x00\x02"},
		"left over":    {fields + "\x00\x00"},
	} {
		for _, body := range bodies {
			rest, err := r.Parse(append(binary.AppendVarint(nil, int64(len(body))), body+"next"...))
			if err = cmp.Or(err, r.CheckHeaders()); err == nil || !strings.Contains(err.Error(), want) || string(rest) != "next" {
				t.Errorf("record %q: rest %q, error %v, want %q", body, rest, err, want)
			}
		}
	}
}

func TestHeader(t *testing.T) {
	k := sampleBatch()
	b := referenceBatch(k)
	batch, rest, err := Cut(append(b, "next"...))
	want := Header{1, int32(len(b) - 12), 2, Checksum(b), 8, 4, 5, 6, 7, 9, 10, 3}
	if err != nil || batch.Header != want || batch.Next() != 6 || string(rest) != "next" {
		t.Fatalf("Cut = %+v, %q, %v, want %+v", batch, rest, err, want)
	}
	if got := batch.Encode(batch.Body); !bytes.Equal(got, b) {
		t.Errorf("Encode = %x, want %x", got, b)
	}
	for _, timestamp := range []int64{6, 60} {
		k.FirstOffset, k.PartitionLeaderEpoch, k.MaxTimestamp = 100, 20, timestamp
		batch.BaseOffset, batch.LeaderEpoch, batch.MaxTimestamp = 100, 20, timestamp
		if batch.Stamp(b); !bytes.Equal(b, referenceBatch(k)) {
			t.Errorf("Stamp with time %d wrote %x, want %x", timestamp, b, referenceBatch(k))
		}
	}
}

func TestMalformedBatch(t *testing.T) {
	good := referenceBatch(sampleBatch())
	for n := range good {
		if _, _, err := Cut(good[:n]); err == nil {
			t.Errorf("accepted %d of %d bytes", n, len(good))
		}
	}
	for at, values := range map[int][]int32{
		atLength: {-1, 48, math.MaxInt32}, atMagic: {1 << 24, 3 << 24}, atLastOffsetDelta: {-1, math.MaxInt32}, atNumRecords: {-1},
	} {
		for _, v := range values {
			b := bytes.Clone(good)
			binary.BigEndian.PutUint32(b[at:], uint32(v))
			if _, _, err := Cut(b); err == nil || errors.Is(err, ErrLastOffsetDelta) != (at == atLastOffsetDelta) {
				t.Errorf("%d at position %d: error %v", v, at, err)
			}
		}
	}
}

func TestBuilder(t *testing.T) {
	value := make([]byte, 100)
	reference := func(codec int8, timestamps ...int64) []byte {
		var records []byte
		for i, ts := range timestamps {
			records = append(records, referenceRecords(kmsg.Record{OffsetDelta: int32(i), TimestampDelta64: ts - timestamps[0], Value: value})...)
		}
		records, _ = Compress(codec, 0, records)
		n := int32(len(timestamps))
		return referenceBatch(kmsg.RecordBatch{Attributes: int16(codec), NumRecords: n, LastOffsetDelta: n - 1, Records: records,
			FirstTimestamp: timestamps[0], MaxTimestamp: slices.Max(timestamps), PartitionLeaderEpoch: -1, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1})
	}
	b, inner := Builder{MaxBytes: 450}, Builder{MaxBytes: math.MaxInt}
	for _, ts := range []int64{5, 9, 1, 7} {
		b.Add(ts, nil, value)
		inner.Add(ts, nil, value)
	}
	if err := b.AddCompressed(Snappy, &inner); err != nil || inner.Len() != 0 {
		t.Fatalf("AddCompressed = %v, and left %d bytes", err, inner.Len())
	}
	b.Add(-1, nil, value)
	want := slices.Concat(reference(None, 5, 9, 1), reference(None, 7), reference(Snappy, 5, 9, 1, 7), reference(None, -1))
	if n, got := b.Len(), b.Finish(); n != len(want) || !bytes.Equal(got, want) {
		t.Errorf("built %d bytes %x, want %x", n, got, want)
	}
}

func TestCompression(t *testing.T) {
	plain := bytes.Repeat([]byte("muster "), 20_000)
	for codec := int8(Gzip); codec <= Zstd; codec++ {
		body, err := Compress(codec, 0, plain)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := kgo.DefaultDecompressor().Decompress(body, kgo.CompressionCodecType(codec)); err != nil || !bytes.Equal(got, plain) {
			t.Errorf("codec %d: franz-go read %d bytes, error %v", codec, len(got), err)
		}
		b := Batch{Header{Attributes: int16(codec)}, body}
		if got, err := b.Records(MaxDecompressed); err != nil || !bytes.Equal(got, plain) {
			t.Errorf("codec %d: read %d bytes, error %v", codec, len(got), err)
		}
		if _, err := b.Records(len(plain) - 1); err == nil {
			t.Errorf("codec %d: exceeded the limit", codec)
		}
	}
}

func TestParsingDoesNotAllocate(t *testing.T) {
	b := referenceBatch(sampleBatch())
	allocs := testing.AllocsPerRun(100, func() {
		batch, _, _ := Cut(b)
		var r Record
		for records, _ := batch.Records(0); len(records) > 0; {
			records, _ = r.Parse(records)
			_ = r.CheckHeaders()
		}
	})
	if allocs > 0 {
		t.Errorf("%v allocations per batch", allocs)
	}
}

// FuzzBatch checks that no input panics, and that accepted input survives encoding.
func FuzzBatch(f *testing.F) {
	for codec := range int8(Zstd + 1) {
		k := sampleBatch()
		k.Attributes = int16(codec)
		k.Records, _ = Compress(codec, 0, k.Records)
		f.Add(referenceBatch(k))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		batch, _, err := Cut(b)
		if err != nil {
			return
		}
		var k kmsg.RecordBatch
		if err := k.ReadFrom(b[:batch.Size()]); err != nil || !bytes.Equal(batch.Encode(batch.Body), referenceBatch(k)) {
			t.Fatalf("read %+v, franz-go read %+v, error %v", batch, k, err)
		}
		for records, _ := batch.Records(1 << 16); len(records) > 0; {
			var r Record
			if records, err = r.Parse(records); err != nil || r.CheckHeaders() != nil {
				continue
			}
			r.Headers = nil // they may hold padded varints, which franz-go refuses
			var k kmsg.Record
			if err := k.ReadFrom(r.Append(nil)); err != nil || !same(r, k) {
				t.Fatalf("wrote %+v, franz-go read %+v, error %v", r, k, err)
			}
		}
	})
}
