package messageset_test

import (
	"fmt"
	"testing"

	"github.com/muster-io/muster/broker/internal/messageset"
)

// BenchmarkConvert is what a set of 1000 messages of 100 bytes costs, both ways.
func BenchmarkConvert(b *testing.B) {
	entries := make([]entry, 1000)
	for i := range entries {
		entries[i] = entry{offset: int64(i), timestamp: 5, value: fmt.Appendf(nil, "%0100d", i*7919)}
	}
	for _, codec := range oldCodecs {
		set := oldSet(b, 0, codec, entries)
		b.Run(fmt.Sprintf("in/codec=%d", codec), func(b *testing.B) {
			b.SetBytes(100 * 1000)
			b.ReportAllocs()
			for b.Loop() {
				if _, err := messageset.ToBatches(set, 1<<20); err != nil {
					b.Fatal(err)
				}
			}
		})
		batch := newBatch(b, int16(codec), 999, entries)
		b.Run(fmt.Sprintf("out/codec=%d", codec), func(b *testing.B) {
			b.SetBytes(100 * 1000)
			b.ReportAllocs()
			for b.Loop() {
				if _, err := messageset.FromBatches(batch, messageset.Wanted{MaxBytes: 1 << 20}); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
