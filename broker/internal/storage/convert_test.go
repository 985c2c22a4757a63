package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/storage"
)

// However batches come, they are stored as the topic says, with the same records.
func TestRecompression(t *testing.T) {
	plainBatch := plain(20, 5000, 300)
	want := plainBatch[61:]
	for codec := range int16(5) {
		sent := makeBatch(batchSpec{times: timesFrom(5000, 20), size: 300, pid: -1, epoch: -1, sequence: -1, codec: codec, payload: func(records []byte) []byte {
			out, err := storage.Compress(int8(codec), records)
			if err != nil {
				t.Fatal(err)
			}
			return out
		}})
		for to := range int8(5) {
			for _, level := range []int{0, 1, 9, 17} {
				if to == storage.CodecGzip && level > 9 {
					continue
				}
				l, _ := open(t, storage.NewMemFS(), storage.Options{Compression: &storage.Compression{Codec: to, Level: level}})
				appendDurably(t, l, append(bytes.Clone(sent), plainBatch...))
				got, err := readAll(l, 0, 100_000)
				if err != nil {
					t.Fatal(err)
				}
				for offset := uint64(0); len(got) > 0; offset += 20 {
					size := 12 + binary.BigEndian.Uint32(got[8:])
					records, err := got[61:size], error(nil)
					if to != storage.CodecNone {
						records, err = storage.Decompress(to, records, 1<<20)
					}
					if err != nil || !bytes.Equal(records, want) || int8(got[22]&7) != to || binary.BigEndian.Uint64(got) != offset {
						t.Errorf("from codec %d to %d at level %d, offset %d: codec %d, %v", codec, to, level, offset, got[22]&7, err)
					}
					got = got[size:]
				}
				closeLog(t, l)
			}
		}
	}
	l, _ := open(t, storage.NewMemFS(), storage.Options{Compression: &storage.Compression{}})
	defer closeLog(t, l)
	bad := makeBatch(batchSpec{times: []int64{1}, pid: -1, epoch: -1, sequence: -1, codec: storage.CodecZstd, payload: func([]byte) []byte { return []byte("nonsense") }})
	if _, err := l.Append(bad, 0, 0); !errors.Is(err, kerr.CorruptMessage) || l.End() != 0 {
		t.Errorf("records that cannot be read: %v, the log ends at %d", err, l.End())
	}
}

func timesFrom(first int64, n int) []int64 {
	times := make([]int64, n)
	for i := range times {
		times[i] = first + int64(i)
	}
	return times
}

// With LogAppendTime all records have the time of the append, and one that is sent again is
// answered with that of the first time.
func TestLogAppendTime(t *testing.T) {
	l, _ := open(t, storage.NewMemFS(), storage.Options{Times: storage.Times{LogAppend: true, Ahead: time.Second}})
	defer closeLog(t, l)
	for i, now := range []int64{70_000, 80_000} {
		at, err := l.Append(idempotent(5, 0, 0, 3), 0, now)
		if err != nil || at.LogAppendTime != 70_000 || at.Duplicate != (i == 1) {
			t.Errorf("at %d: %+v, %v", now, at, err)
		}
	}
	await(t, l, 3)
	if at, ok, err := l.OffsetForTime(60_000); err != nil || !ok || at.Offset != 0 || at.Timestamp != 70_000 {
		t.Errorf("%+v, %v, %v", at, ok, err)
	}
	b, err := l.Read(0, 3, 1000)
	if err != nil || b[22]&8 == 0 || binary.BigEndian.Uint64(b[35:]) != 70_000 {
		t.Errorf("%x, %v", b, err)
	}
}

func TestTimestampLimits(t *testing.T) {
	const now = 1_000_000
	l, _ := open(t, storage.NewMemFS(), storage.Options{Times: storage.Times{Ahead: time.Second, Behind: 2 * time.Second}})
	defer closeLog(t, l)
	for ts, refused := range map[int64]bool{now + 1000: false, now + 1001: true, now - 2000: false, now - 2001: true, -1: false} {
		if _, err := l.Append(plain(1, ts, 1), 0, now); errors.Is(err, kerr.InvalidTimestamp) != refused {
			t.Errorf("%d: %v", ts-now, err)
		}
	}
}
