package storage_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/storage"
)

// keyed is a record as the model of compaction knows it.
type keyed struct {
	offset int64
	ts     int64
	key    string // "" for none
	value  string // "" for a tombstone
}

// keyedBatch encodes with franz-go's encoder and compressor.
func keyedBatch(codec int16, pid int64, sequence int32, records []keyed) []byte {
	var raw []byte
	b := kmsg.RecordBatch{
		Magic: 2, LastOffsetDelta: int32(len(records) - 1), FirstTimestamp: records[0].ts, MaxTimestamp: records[0].ts,
		ProducerID: pid, ProducerEpoch: -1, FirstSequence: sequence, NumRecords: int32(len(records)), PartitionLeaderEpoch: -1,
	}
	if pid >= 0 {
		b.ProducerEpoch = 0
	}
	for i, rec := range records {
		b.MaxTimestamp = max(b.MaxTimestamp, rec.ts)
		r := kmsg.Record{TimestampDelta64: rec.ts - b.FirstTimestamp, OffsetDelta: int32(i)}
		if rec.key != "" {
			r.Key = []byte(rec.key)
		}
		if rec.value != "" {
			r.Value = []byte(rec.value)
			r.Headers = []kmsg.Header{{Key: "of", Value: []byte(rec.value[:1])}}
		}
		body := r.AppendTo(nil)
		r.Length = int32(len(body) - 1)
		raw = append(binary.AppendVarint(raw, int64(r.Length)), body[1:]...)
	}
	b.Records = raw
	if codec != storage.CodecNone {
		list := []kgo.CompressionCodec{{}, kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
		c, err := kgo.DefaultCompressor(list[codec])
		if err != nil {
			panic(err)
		}
		packed, used := c.Compress(new(bytes.Buffer), raw)
		b.Records, b.Attributes = bytes.Clone(packed), int16(used)
	}
	b.Length = int32(49 + len(b.Records))
	out := b.AppendTo(nil)
	fixCRC(out)
	return out
}

// storedBatch is a batch that was read back.
type storedBatch struct {
	kmsg.RecordBatch
	records []keyed
}

func (b *storedBatch) next() int64 { return b.FirstOffset + int64(b.LastOffsetDelta) + 1 }

// decodeBatches decodes with franz-go.
func decodeBatches(b []byte) ([]storedBatch, error) {
	var list []storedBatch
	d := kgo.DefaultDecompressor() // one: each keeps megabytes
	for len(b) > 0 {
		size := 12 + int(binary.BigEndian.Uint32(b[8:]))
		var s storedBatch
		if err := s.ReadFrom(b[:size]); err != nil {
			return nil, err
		}
		b = b[size:]
		raw := s.Records
		if codec := s.Attributes & 7; codec != 0 {
			var err error
			if raw, err = d.Decompress(raw, kgo.CompressionCodecType(codec)); err != nil {
				return nil, fmt.Errorf("batch at %d: %w", s.FirstOffset, err)
			}
		}
		for range s.NumRecords {
			var r kmsg.Record
			length, n := binary.Varint(raw)
			if err := r.ReadFrom(raw[:n+int(length)]); err != nil {
				return nil, fmt.Errorf("batch at %d: %w", s.FirstOffset, err)
			}
			raw = raw[n+int(length):]
			rec := keyed{offset: s.FirstOffset + int64(r.OffsetDelta), ts: s.FirstTimestamp + r.TimestampDelta64, key: string(r.Key), value: string(r.Value)}
			if r.Value != nil && (len(r.Headers) != 1 || string(r.Headers[0].Value) != rec.value[:1]) {
				return nil, fmt.Errorf("record at %d has lost its header", rec.offset)
			}
			s.records = append(s.records, rec)
		}
		if len(raw) > 0 {
			return nil, fmt.Errorf("batch at %d: %d bytes are left over", s.FirstOffset, len(raw))
		}
		list = append(list, s)
	}
	return list, nil
}

// allBatches reads a log from an offset on, and checks that offsets grow and lead to
// the durable end.
func allBatches(l *storage.Log, from int64, maxBytes int) ([]storedBatch, error) {
	b, err := readAll(l, from, maxBytes)
	if err != nil {
		return nil, err
	}
	list, err := decodeBatches(b)
	if err != nil {
		return nil, err
	}
	next := from
	for i := range list {
		if i > 0 && list[i].FirstOffset < next || list[i].next() <= next {
			return nil, fmt.Errorf("after offset %d comes a batch from %d to %d", next, list[i].FirstOffset, list[i].next())
		}
		next = list[i].next()
	}
	return list, nil
}

// keyedModel is what a compacted log must hold: all that was ever appended, and what
// was asked of it.
type keyedModel struct {
	appended []keyed // by offset
	grace    int64
	// When a compaction that could reach a tombstone was first tried, and when one was
	// first done: from the one and the other its grace may count.
	tried, done map[int64]int64
}

func newKeyedModel(grace int64) *keyedModel {
	return &keyedModel{grace: grace, tried: map[int64]int64{}, done: map[int64]int64{}}
}

// try notes that a compaction begins that may reach all that is not younger than lag.
func (m *keyedModel) try(now, lag int64) {
	for _, r := range m.appended {
		if _, seen := m.tried[r.offset]; !seen && (lag == 0 || r.ts <= now-lag) {
			m.tried[r.offset] = now
		}
	}
}

func (m *keyedModel) finish(end, now int64) {
	for _, r := range m.appended {
		if _, seen := m.done[r.offset]; !seen && r.offset < end {
			m.done[r.offset] = now
		}
	}
}

// check compares a log with the model. now is the time of the last compaction that was
// tried. Below clean each key is there once, and no tombstone whose time was over at
// cleaned, when the last compaction was done.
func (m *keyedModel) check(l *storage.Log, clean, now, cleaned int64) error {
	batches, err := allBatches(l, l.Start(), 700)
	if err != nil {
		return err
	}
	present := map[int64]keyed{}
	for _, b := range batches {
		for _, r := range b.records {
			present[r.offset] = r
		}
	}
	newest, newestClean := map[string]int64{}, map[string]int64{}
	for _, r := range m.appended[:min(l.Durable(), int64(len(m.appended)))] {
		newest[r.key] = r.offset
		if r.offset < clean {
			newestClean[r.key] = r.offset
		}
	}
	for _, r := range m.appended[:min(l.Durable(), int64(len(m.appended)))] {
		have, there := present[r.offset]
		delete(present, r.offset)
		if there && have != r {
			return fmt.Errorf("record %+v is %+v", r, have)
		}
		tried, reached := m.tried[r.offset]
		needed := r.key != "" && newest[r.key] == r.offset || !reached
		over := r.value == "" && reached && tried+m.grace <= now
		if needed && !there && !over {
			return fmt.Errorf("record %+v is gone (tried at %d, now %d)", r, tried, now)
		}
		if !there || r.offset >= clean {
			continue
		}
		if r.key == "" || newestClean[r.key] > r.offset {
			return fmt.Errorf("record %+v is there, below %d, and should not be", r, clean)
		}
		if done, ok := m.done[r.offset]; r.value == "" && ok && done < cleaned && done+m.grace <= cleaned {
			return fmt.Errorf("tombstone %+v is there, done at %d, cleaned at %d", r, done, cleaned)
		}
	}
	for offset := range present {
		return fmt.Errorf("offset %d was never appended", offset)
	}
	return m.checkTimes(l, batches)
}

func (m *keyedModel) checkTimes(l *storage.Log, batches []storedBatch) error {
	var all []keyed
	for _, b := range batches {
		all = append(all, b.records...)
	}
	best := -1
	for i, r := range all {
		if best < 0 || r.ts > all[best].ts {
			best = i
		}
	}
	at, ok, err := l.MaxTimestamp()
	if err != nil || ok != (best >= 0) || ok && (at.Timestamp != all[best].ts || at.Offset != all[best].offset) {
		return fmt.Errorf("largest time is %+v %v %v, want %+v", at, ok, err, all[max(best, 0)])
	}
	rng := rand.New(rand.NewPCG(uint64(len(all)), 7))
	for range 5 {
		if len(all) == 0 {
			break
		}
		ts := all[rng.IntN(len(all))].ts + int64(rng.IntN(3)) - 1
		i := slices.IndexFunc(all, func(r keyed) bool { return r.ts >= ts })
		at, ok, err := l.OffsetForTime(ts)
		if err != nil || ok != (i >= 0) || ok && at.Offset != all[i].offset {
			return fmt.Errorf("time %d: %+v %v %v, the model says index %d", ts, at, ok, err, i)
		}
	}
	return nil
}

// everyOffset reads from every offset.
func everyOffset(t *testing.T, l *storage.Log) {
	t.Helper()
	end := l.Durable()
	whole, err := allBatches(l, l.Start(), 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	for from := l.Start(); from < end; from++ {
		b, err := l.Read(from, end, 1)
		if err != nil {
			t.Fatalf("read from %d: %v", from, err)
		}
		got, err := decodeBatches(b)
		if err != nil || len(got) != 1 {
			t.Fatalf("read from %d: %d batches, %v", from, len(got), err)
		}
		i := slices.IndexFunc(whole, func(b storedBatch) bool { return b.next() > from })
		if got[0].FirstOffset != whole[i].FirstOffset || got[0].next() != whole[i].next() {
			t.Fatalf("read from %d: batch %d to %d, want %d to %d", from, got[0].FirstOffset, got[0].next(), whole[i].FirstOffset, whole[i].next())
		}
	}
}
