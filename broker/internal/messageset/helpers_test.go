package messageset_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
)

// entry is a record as clients see it. In format 0 the timestamp is -1.
type entry struct {
	offset, timestamp int64
	key, value        []byte
}

func (e entry) String() string {
	return fmt.Sprintf("%d@%d %.10q=%.10q (null: %v %v)", e.offset, e.timestamp, e.key, e.value, e.key == nil, e.value == nil)
}

func same(a, b entry) bool {
	return a.offset == b.offset && a.timestamp == b.timestamp &&
		bytes.Equal(a.key, b.key) && bytes.Equal(a.value, b.value) &&
		(a.key == nil) == (b.key == nil) && (a.value == nil) == (b.value == nil)
}

func compare(t *testing.T, what string, got, want []entry) {
	t.Helper()
	if len(got) != len(want) {
		t.Fatalf("%s: %d records, want %d, which begin with\n%v\n%v", what, len(got), len(want), got[:min(3, len(got))], want[:min(3, len(want))])
	}
	for i := range got {
		if !same(got[i], want[i]) {
			t.Fatalf("%s: record %d is %v, want %v", what, i, got[i], want[i])
		}
	}
}

// randomEntries are n records from an offset on, with gaps of up to the given size.
func randomEntries(r *rand.Rand, n int, from int64, gap int) []entry {
	field := func() []byte {
		switch r.IntN(5) {
		case 0:
			return nil
		case 1:
			return []byte{}
		case 2:
			return bytes.Repeat([]byte{byte('a' + r.IntN(26))}, r.IntN(3000))
		}
		b := make([]byte, r.IntN(60))
		for i := range b {
			b[i] = byte(r.Uint32())
		}
		return b
	}
	all := make([]entry, n)
	for i := range all {
		from += int64(r.IntN(gap + 1))
		all[i] = entry{from, 1_700_000_000_000 + r.Int64N(1e9), field(), field()}
		if r.IntN(10) == 0 {
			all[i].timestamp = -1
		}
		from++
	}
	return all
}

// oldMessage encodes a message with kmsg, which is not what the package does.
func oldMessage(magic, attributes int8, e entry) []byte {
	var b []byte
	if magic == 0 {
		m := kmsg.MessageV0{Offset: e.offset, Magic: magic, Attributes: attributes, Key: e.key, Value: e.value}
		b = m.AppendTo(nil)
	} else {
		m := kmsg.MessageV1{Offset: e.offset, Magic: magic, Attributes: attributes, Timestamp: e.timestamp, Key: e.key, Value: e.value}
		b = m.AppendTo(nil)
	}
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	return recrc(b)
}

func recrc(message []byte) []byte {
	binary.BigEndian.PutUint32(message[12:], crc32.ChecksumIEEE(message[16:]))
	return message
}

// oldSet encodes records as a producer does: offsets count from 0. With a codec they are
// in one wrapper.
func oldSet(t testing.TB, magic, codec int8, entries []entry) []byte {
	t.Helper()
	var set []byte
	for i, e := range entries {
		e.offset = int64(i)
		set = append(set, oldMessage(magic, 0, e)...)
	}
	if codec == 0 {
		return set
	}
	b, err := storage.Compress(codec, set)
	if err != nil {
		t.Fatal(err)
	}
	if magic == 0 && codec == storage.CodecLz4 {
		b[6] ^= 0xff // nobody checks it
	}
	return oldMessage(magic, codec, entry{int64(len(entries) - 1), entries[0].timestamp, nil, b})
}

// readOld reads a message set as an old consumer does: what is cut off at the end it
// passes over, and offsets before the one that it wants.
func readOld(t *testing.T, magic int8, set []byte, from int64) []entry {
	t.Helper()
	var all []entry
	for _, m := range oldMessages(t, magic, set, false) {
		if codec := m.Attributes & 7; codec != 0 {
			b := m.Value
			if codec == storage.CodecLz4 && b[4] != 0x60 {
				t.Fatalf("lz4 flags %x, of which old clients know only 60", b[4])
			}
			if magic == 0 && codec == storage.CodecLz4 {
				t.Fatal("an lz4 frame in format 0")
			}
			inner, err := storage.Decompress(codec, b, 1<<30)
			if err != nil {
				t.Fatalf("decompress what came: %v", err)
			}
			wrapped := oldMessages(t, magic, inner, true)
			last := wrapped[len(wrapped)-1].Offset
			latest := int64(-1)
			for _, w := range wrapped {
				latest = max(latest, w.Timestamp)
				if magic == 1 {
					w.Offset += m.Offset - last
				}
				if m.Attributes&8 != 0 {
					w.Timestamp = m.Timestamp
				}
				all = append(all, entry{w.Offset, w.Timestamp, w.Key, w.Value})
			}
			if magic == 0 && m.Offset != last || magic == 1 && m.Timestamp != latest {
				t.Fatalf("a wrapper with offset %d and time %d around messages to offset %d and time %d", m.Offset, m.Timestamp, last, latest)
			}
			continue
		}
		all = append(all, entry{m.Offset, m.Timestamp, m.Key, m.Value})
	}
	for len(all) > 0 && all[0].offset < from {
		all = all[1:]
	}
	return all
}

func oldMessages(t *testing.T, magic int8, set []byte, whole bool) []kmsg.MessageV1 {
	t.Helper()
	var all []kmsg.MessageV1
	for len(set) >= 12 {
		n := int(binary.BigEndian.Uint32(set[8:])) + 12
		if n > len(set) {
			break
		}
		var m kmsg.MessageV1
		var err error
		if magic == 0 {
			var old kmsg.MessageV0
			err = old.ReadFrom(set[:n])
			m = kmsg.MessageV1{Offset: old.Offset, CRC: old.CRC, Magic: old.Magic, Attributes: old.Attributes, Timestamp: -1, Key: old.Key, Value: old.Value}
		} else {
			err = m.ReadFrom(set[:n])
		}
		if err != nil || m.Magic != magic || uint32(m.CRC) != crc32.ChecksumIEEE(set[16:n]) {
			t.Fatalf("a message that an old client cannot read: %+v, %v", m, err)
		}
		all = append(all, m)
		set = set[n:]
	}
	if whole && len(set) != 0 {
		t.Fatalf("%d bytes are left in a wrapper", len(set))
	}
	return all
}

// newBatch encodes records with kmsg. Headers are added, for old clients to miss.
func newBatch(t testing.TB, attributes int16, last int64, entries []entry) []byte {
	t.Helper()
	batch := kmsg.RecordBatch{
		FirstOffset: entries[0].offset, Magic: 2, Attributes: attributes, LastOffsetDelta: int32(last - entries[0].offset),
		FirstTimestamp: entries[0].timestamp, MaxTimestamp: entries[0].timestamp,
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: int32(len(entries)),
	}
	var records []byte
	for i, e := range entries {
		batch.MaxTimestamp = max(batch.MaxTimestamp, e.timestamp)
		r := kmsg.Record{
			TimestampDelta64: e.timestamp - batch.FirstTimestamp, OffsetDelta: int32(e.offset - batch.FirstOffset), Key: e.key, Value: e.value,
		}
		if i%2 == 0 {
			r.Headers = []kmsg.Header{{Key: "h", Value: []byte("x")}}
		}
		r.Length = int32(len(r.AppendTo(nil)) - 1)
		records = r.AppendTo(records)
	}
	b, err := storage.Compress(int8(attributes&7), records)
	if err != nil {
		t.Fatal(err)
	}
	batch.Records = b
	return seal(batch.AppendTo(nil))
}

func seal(b []byte) []byte {
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// readNew reads record batches as a client of today does.
func readNew(t *testing.T, b []byte) (all []entry, codecs []int8) {
	t.Helper()
	next := int64(0)
	for len(b) > 0 {
		n := int(binary.BigEndian.Uint32(b[8:])) + 12
		var batch kmsg.RecordBatch
		if err := batch.ReadFrom(b[:n]); err != nil {
			t.Fatal(err)
		}
		if uint32(batch.CRC) != crc32.Checksum(b[21:n], crc32.MakeTable(crc32.Castagnoli)) {
			t.Fatal("the CRC of a batch is wrong")
		}
		codec := int8(batch.Attributes & 7)
		records := b[61:n]
		if codec != 0 {
			var err error
			if records, err = storage.Decompress(codec, records, 1<<30); err != nil {
				t.Fatal(err)
			}
		}
		latest := int64(-1)
		for range batch.NumRecords {
			var r kmsg.Record
			size, prefix := binary.Varint(records)
			if err := r.ReadFrom(records[:prefix+int(size)]); err != nil {
				t.Fatal(err)
			}
			records = records[prefix+int(size):]
			e := entry{next + int64(r.OffsetDelta), batch.FirstTimestamp + r.TimestampDelta64, r.Key, r.Value}
			latest = max(latest, e.timestamp)
			all = append(all, e)
		}
		if len(records) != 0 || latest != batch.MaxTimestamp || batch.LastOffsetDelta != batch.NumRecords-1 {
			t.Fatalf("%d bytes are left of %+v, whose latest record is of %d", len(records), batch, latest)
		}
		codecs = append(codecs, codec)
		next += int64(batch.NumRecords)
		b = b[n:]
	}
	return all, codecs
}
