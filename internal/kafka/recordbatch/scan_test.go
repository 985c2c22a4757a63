package recordbatch

import (
	"bytes"
	"errors"
	"testing"
)

// The streaming parser must agree with the one for buffers.
func FuzzSummarizeStream(f *testing.F) {
	records := (&Record{TimestampDelta: -9, Key: []byte("k"), Headers: []byte("\x04\x02h\x02v\x00\x01")}).Append(nil)
	f.Add((&Record{OffsetDelta: 1, TimestampDelta: 300, Value: []byte("v")}).Append(records), int32(2))
	f.Fuzz(func(t *testing.T, records []byte, n int32) {
		compare := func(b []byte) {
			h := &Header{NumRecords: n, FirstTimestamp: 5}
			want, wantErr := Summarize(h, b, nil)
			got, err := summarizeStream(h, bytes.NewReader(b), MaxScanned, nil)
			if (err == nil) != (wantErr == nil) || err == nil && got != want {
				t.Fatalf("%x: got %+v, %v, want %+v, %v", b, got, err, want, wantErr)
			}
		}
		for i := range min(len(records), 32) {
			compare(records[:i+1])
			for bit := range 8 {
				b := bytes.Clone(records)
				b[i] ^= 1 << bit
				compare(b)
			}
		}
	})
}

func TestScannerAtItsLimits(t *testing.T) {
	var s Scanner // shared, so that each decoder is reused after an error
	for _, size := range []int{100, 200 << 10, smallBatch} {
		records := (&Record{TimestampDelta: 7, Value: bytes.Repeat([]byte("abcd"), size/4)}).Append(nil)
		for codec := int8(Gzip); codec <= Zstd; codec++ {
			h := &Header{Attributes: int16(codec), NumRecords: 1}
			body, err := Compress(codec, 0, records)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := s.Scan(h, body[:len(body)/2], MaxScanned, nil); err == nil {
				t.Errorf("codec %d, %d bytes: half of the body was accepted", codec, size)
			}
			if _, err := s.Scan(h, body, len(records)-1, nil); !errors.Is(err, ErrTooLong) {
				t.Errorf("codec %d, %d bytes, above the limit: %v", codec, size, err)
			}
			want := Summary{Bytes: len(records), Earliest: 7, Latest: 7, Keyless: true}
			if got, err := s.Scan(h, body, len(records), nil); err != nil || got != want {
				t.Errorf("codec %d, %d bytes: %+v, %v", codec, size, got, err)
			}
		}
	}
}
