package messageset_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

var formats = []messageset.Format{{Magic: 0}, {Magic: 1}, {Magic: 0, Plain: true}, {Magic: 1, Plain: true}, {Magic: 2}}

// storedSet encodes records as a segment from before Kafka 0.11 has them.
func storedSet(t *testing.T, magic, codec int8, entries []entry) (set []byte) {
	for _, e := range entries {
		if magic == 1 && codec != 0 {
			e.offset -= entries[0].offset - 2 // compaction has removed the first two
		}
		set = append(set, oldMessage(magic, 0, e)...)
	}
	if codec == 0 {
		return set
	}
	value, err := storage.Compress(codec, set)
	if err != nil {
		t.Fatal(err)
	}
	return oldMessage(magic, codec, entry{entries[len(entries)-1].offset, 7, nil, value})
}

func readBatches(t *testing.T, b []byte) (all []entry) {
	for len(b) > 0 {
		batch, rest, err := recordbatch.Cut(b)
		if err != nil || recordbatch.Checksum(b[:batch.Size()]) != batch.CRC {
			t.Fatalf("a bad batch: %v", err)
		}
		body, _ := batch.Records(1 << 20)
		for range batch.NumRecords {
			var r recordbatch.Record
			if body, err = r.Parse(body); err != nil || batch.Codec() == recordbatch.Zstd {
				t.Fatalf("a record with codec %d: %v", batch.Codec(), err)
			}
			all = append(all, entry{batch.BaseOffset + int64(r.OffsetDelta), batch.FirstTimestamp + r.TimestampDelta, r.Key, r.Value})
		}
		b = rest
	}
	return all
}

// Every stored format and codec gives the same records, at the same offsets, in every format.
func TestConverterKeepsRecordsAndOffsets(t *testing.T) {
	var c messageset.Converter
	entries := randomEntries(rand.New(rand.NewPCG(1, 2)), 40, 1000, 3)
	for range 3 { // more than one wrapper holds
		entries = append(entries, entry{offset: entries[len(entries)-1].offset + 2, timestamp: 7, value: make([]byte, 40<<10)})
	}
	for magic := range int8(3) {
		for codec := range int8(storage.CodecZstd + 1) {
			var log []byte
			if magic == 2 {
				log = newBatch(t, int16(codec), entries[len(entries)-1].offset, entries)
			} else if codec != storage.CodecZstd {
				log = storedSet(t, magic, codec, entries)
			} else {
				continue
			}
			for _, to := range formats {
				var out []byte
				for rest := log; len(rest) > 0; {
					n := 12 + binary.BigEndian.Uint32(rest[8:])
					var err error
					if out, err = c.Append(out, rest[:n], to); err != nil {
						t.Fatal(err)
					}
					rest = rest[n:]
				}
				var got []entry
				if to.Magic == 2 {
					got = readBatches(t, out)
				} else {
					got = readOld(t, to.Magic, out, 0)
				}
				want := append([]entry(nil), entries...)
				for i := range want {
					if magic == 0 || to.Magic == 0 {
						want[i].timestamp = -1
					}
				}
				what := fmt.Sprintf("format %d with codec %d as %+v", magic, codec, to)
				compare(t, what, got, want)
				lacks := codec == storage.CodecZstd || codec == storage.CodecLz4 && to.Magic == 0
				keeps := magic == 2 && codec != storage.CodecNone && !lacks && !to.Plain
				if compressed := len(out) < 100<<10; compressed != keeps {
					t.Errorf("%s: %d bytes", what, len(out))
				}
			}
		}
	}
}

// A new CRC must not hide damage.
func TestConverterChecksCRCs(t *testing.T) {
	one := []entry{{0, 5, nil, []byte("one")}}
	for _, stored := range [][]byte{newBatch(t, 0, 0, one), oldSet(t, 1, 0, one)} {
		stored[len(stored)-2] ^= 1
		for _, to := range formats {
			out, err := new(messageset.Converter).Append([]byte("before"), stored, to)
			if string(out) != "before" || !errors.Is(err, kerr.CorruptMessage) {
				t.Errorf("as %+v: %q, %v", to, out, err)
			}
		}
	}
}

func FuzzConverter(f *testing.F) {
	e := []entry{{0, 5, []byte("k"), []byte("v")}, {1, 6, nil, nil}}
	for _, codec := range oldCodecs {
		f.Add(oldSet(f, 1, codec, e))
		f.Add(newBatch(f, int16(codec), 1, e))
	}
	f.Fuzz(func(_ *testing.T, b []byte) {
		if len(b) > 61 && b[16] == 2 {
			b = seal(b)
		} else if len(b) > 26 {
			b = recrc(b)
		}
		for _, to := range formats {
			_, _ = new(messageset.Converter).Append(nil, b, to)
		}
	})
}
