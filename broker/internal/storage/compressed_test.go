package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

func withBody(codec int16, times []int64, body func([]byte) []byte) []byte {
	return makeBatch(batchSpec{times: times, size: 10, pid: -1, epoch: -1, sequence: -1, codec: codec, payload: body})
}

func compressed(t testing.TB, codec int16, times ...int64) []byte {
	return withBody(codec, times, func(records []byte) []byte {
		body, err := storage.Compress(int8(codec), records)
		if err != nil {
			t.Fatal(err)
		}
		return body
	})
}

func withMaxTimestamp(batch []byte, ts int64) []byte {
	return changed(batch, 35, binary.BigEndian.AppendUint64(nil, uint64(ts))...)
}

func withCount(batch []byte, n byte) []byte { return changed(changed(batch, 60, n), 26, n-1) }

// writeSegment stores batches unchecked, as the first release did, and returns the next offset.
func writeSegment(t testing.TB, fs storage.FS, base int64, batches ...[]byte) int64 {
	next := base
	for _, b := range batches {
		binary.BigEndian.PutUint64(b, uint64(next))
		binary.BigEndian.PutUint32(b[12:], 0)
		next += int64(binary.BigEndian.Uint32(b[23:])) + 1
	}
	putFile(t, fs, fmt.Sprintf("%020d.log", base), slices.Concat(batches...))
	return next
}

func putFile(t testing.TB, fs storage.FS, name string, data []byte) {
	t.Helper()
	if err := fs.MkdirAll(testDir); err != nil {
		t.Fatal(err)
	}
	f, err := fs.Create(testDir + "/" + name)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.WriteAt(data, 0)
	if err := errors.Join(err, f.Sync(), f.Close(), fs.SyncDir(testDir)); err != nil {
		t.Fatal(err)
	}
}

func TestCompressedBatchesGetTheirTrueMaxTimestamp(t *testing.T) {
	for codec := range int16(5) {
		want := changed(compressed(t, codec, 200, 230, 210), 12, 0, 0, 0, 0)
		for _, claimed := range []int64{-1, 210, 1 << 60} {
			l, _ := open(t, storage.NewMemFS(), storage.Options{})
			appendDurably(t, l, withMaxTimestamp(want, claimed))
			if at, ok, err := l.OffsetForTime(220); err != nil || !ok || at.Offset != 1 {
				t.Errorf("codec %d, header %d: time 220 is at %+v, %v, %v", codec, claimed, at, ok, err)
			}
			if got, err := readAll(l, 0, 1000); err != nil || !bytes.Equal(got, want) {
				t.Errorf("codec %d, header %d: the stored batch differs: %v", codec, claimed, err)
			}
			closeLog(t, l)
		}
	}
}

func TestCompressedBatchesAreChecked(t *testing.T) {
	const now = 1_000_000
	l, _ := open(t, storage.NewMemFS(), storage.Options{Times: storage.Times{Ahead: time.Second, Behind: time.Second}})
	defer closeLog(t, l)
	for codec := range int16(5) {
		times := []int64{now, now, now}
		good := compressed(t, codec, times...)
		for name, c := range map[string]struct {
			sent []byte
			want error
		}{
			"garbage":        {withBody(codec, times, func([]byte) []byte { return []byte("this is not compressed") }), kerr.InvalidRecord},
			"cut off":        {withBody(codec, times, func([]byte) []byte { return good[61 : len(good)-9] }), kerr.InvalidRecord},
			"count too high": {withCount(good, 4), kerr.InvalidRecord},
			"count too low":  {withCount(good, 2), kerr.InvalidRecord},
			"too new":        {withMaxTimestamp(compressed(t, codec, now, now+1001, now), now), kerr.InvalidTimestamp},
			"too old":        {compressed(t, codec, now, now-1001, now), kerr.InvalidTimestamp},
			"good":           {good, nil},
		} {
			if _, err := l.Append(c.sent, 0, now); !errors.Is(err, c.want) {
				t.Errorf("codec %d, %s: %v", codec, name, err)
			}
		}
	}
}

// zeros returns a small zstd batch of one record, whose value has so many MiB.
func zeros(t *testing.T, mib int) []byte {
	z, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false))
	if err != nil {
		t.Fatal(err)
	}
	size := int64(mib) << 20
	fields := binary.AppendVarint([]byte{0, 0, 0, 2, 'k'}, size)
	start := append(binary.AppendVarint(nil, int64(len(fields))+size+1), fields...)
	return withBody(storage.CodecZstd, []int64{5}, func([]byte) []byte {
		return slices.Concat(z.EncodeAll(start, nil), bytes.Repeat(z.EncodeAll(make([]byte, 1<<20), nil), mib), z.EncodeAll([]byte{0}, nil))
	})
}

func TestDecompressedSizeIsLimited(t *testing.T) {
	large := zeros(t, 129)
	for name, c := range map[string]struct {
		sent      []byte
		compacted bool
		want      error
	}{
		"129 MiB":            {large, false, nil},
		"129 MiB, compacted": {large, true, kerr.MessageTooLarge},
		"2 GiB":              {zeros(t, 2047), false, kerr.MessageTooLarge},
		"two batches":        {slices.Concat(zeros(t, 2), zeros(t, 1023)), false, kerr.MessageTooLarge},
	} {
		l, _ := open(t, storage.NewMemFS(), storage.Options{Compacted: c.compacted,
			Listener: storage.Listener{BatchUndecodable: func(b storage.BatchUndecodable) { t.Error(b) }}})
		if _, err := l.Append(c.sent, 0, 0); !errors.Is(err, c.want) {
			t.Errorf("%s: %v", name, err)
		}
		await(t, l, l.End())
		if _, ok, err := l.OffsetForTime(5); err != nil || ok != (c.want == nil) {
			t.Errorf("%s: lookup by time: %v, %v", name, ok, err)
		}
		closeLog(t, l)
	}
}

// A producer's delete horizon would let compaction drop its tombstones at once.
func TestUnknownAttributesAreStoredWithoutDeleteHorizon(t *testing.T) {
	l, _ := open(t, storage.NewMemFS(), storage.Options{})
	defer closeLog(t, l)
	appendDurably(t, l, changed(plain(1, 5, 1), 21, 0xff, 0xc0))
	if b, err := readAll(l, 0, 1000); err != nil || b[21] != 0xff || b[22] != 0x80 {
		t.Errorf("%x, %v", b, err)
	}
}

func TestStoredBatchesWithoutMaxTimestamp(t *testing.T) {
	mem := storage.NewMemFS()
	unset := func(times ...int64) []byte { return withMaxTimestamp(compressed(t, storage.CodecGzip, times...), -1) }
	first, hidden := plain(1, 100, 1), unset(500, 900, 600)
	next := writeSegment(t, mem, 0, first, hidden, plain(1, 50, 1))
	// The indexes believe the headers, and their last entry lies after the batch.
	putFile(t, mem, "00000000000000000000.index", binary.BigEndian.AppendUint32([]byte{0, 0, 0, 4}, uint32(len(first)+len(hidden))))
	putFile(t, mem, "00000000000000000000.timeindex", []byte{7: 100, 11: 0})
	writeSegment(t, mem, next, unset(1000, 1100))

	check := func(l *storage.Log, when string) {
		for ts, want := range map[int64]int64{101: 1, 501: 2, 901: 5, 1100: 6} {
			if at, ok, err := l.OffsetForTime(ts); err != nil || !ok || at.Offset != want {
				t.Errorf("%s: time %d is at %+v, %v, %v", when, ts, at, ok, err)
			}
		}
		if at, _, err := l.MaxTimestamp(); err != nil || at.Offset != 6 {
			t.Errorf("%s: the largest time is at %+v, %v", when, at, err)
		}
		if s, err := l.Segments(nil); err != nil || s[0].Newest != 900 || s[1].Newest != 1100 {
			t.Errorf("%s: retention sees %+v, %v", when, s, err)
		}
		closeLog(t, l)
	}
	l, _ := open(t, mem, storage.Options{})
	crashed, _ := open(t, mem.CrashClone(1), storage.Options{})
	check(l, "first open")
	check(crashed, "after a crash")
	l, recovery := open(t, mem, storage.Options{Listener: storage.Listener{Repaired: func(r storage.Repaired) { t.Error(r) }}})
	if !recovery.Clean {
		t.Error(recovery)
	}
	check(l, "second open")
}

// BenchmarkAppendCompressed appends batches of JSON records, compressed by franz-go, to the
// page cache. The rate counts uncompressed bytes.
func BenchmarkAppendCompressed(b *testing.B) {
	codecs := []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
	for codec, name := range []string{"none", "gzip", "snappy", "lz4", "zstd"} {
		for _, n := range []int32{10, 1000} {
			b.Run(fmt.Sprintf("%s/records=%d", name, n), func(b *testing.B) {
				var body []byte
				rng := rand.New(rand.NewPCG(1, 1))
				for i := range n {
					value := fmt.Appendf(nil, `{"order":%d,"customer":"%x","status":"shipped","currency":"EUR","cents":%d}`, i, rng.Uint64(), rng.IntN(1e5))
					body = (&recordbatch.Record{OffsetDelta: i, Value: value}).Append(body)
				}
				b.SetBytes(int64(len(body)))
				if c, _ := kgo.DefaultCompressor(codecs[codec]); c != nil {
					body, _ = c.Compress(new(bytes.Buffer), body)
				}
				batch := withBody(int16(codec), make([]int64, n), func([]byte) []byte { return body })
				l := openBench(b, b.TempDir())
				b.ReportAllocs()
				for b.Loop() {
					if _, err := l.Append(batch, 0, 0); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}
