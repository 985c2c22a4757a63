package rawfetch

import (
	"fmt"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

type plenty struct{}

func (plenty) AwaitTurn() error    { return nil }
func (plenty) TryReserve(int) bool { return true }
func (plenty) Reserve(int) error   { return nil }

// sparseBatch has a record at every second offset, as after a compaction.
func sparseBatch(t *testing.T, first int64, records int32, codec int8) []byte {
	var body []byte
	for i := range records {
		body = (&recordbatch.Record{OffsetDelta: 2 * i, TimestampDelta: int64(i), Value: make([]byte, 100)}).Append(body)
	}
	if codec != recordbatch.None {
		var err error
		if body, err = recordbatch.Compress(codec, 1, body); err != nil {
			t.Fatal(err)
		}
	}
	return (&recordbatch.Header{BaseOffset: first, Attributes: int16(codec), LastOffsetDelta: 2*records - 1, NumRecords: records, FirstTimestamp: first}).Encode(body)
}

// listRecords returns the offset and the time of each record.
func listRecords(t *testing.T, data []byte) (list []string) {
	for b, rest := Cut(data); b != nil; b, rest = Cut(rest) {
		c, err := NewOpener(1<<20).Open(t.Context(), b, plenty{})
		if err != nil || b.Verify() != nil {
			t.Fatal(err, b.Verify())
		}
		for ; c.Valid; c.Advance() {
			list = append(list, fmt.Sprint(c.Offset, "@", c.Timestamp().UnixMilli()))
		}
	}
	return list
}

func TestExcerptHasTheNextRecordsWithoutAGap(t *testing.T) {
	open, rest := sparseBatch(t, 100, 5, recordbatch.Gzip), slices.Concat(sparseBatch(t, 110, 3, recordbatch.None), sparseBatch(t, 116, 1, recordbatch.Gzip))
	all := listRecords(t, slices.Concat(open, rest))
	c, err := NewOpener(1<<20).Open(t.Context(), open, plenty{})
	if err != nil {
		t.Fatal(err)
	}
	for delivered := range 6 {
		var got []string
		for limit := -10; limit < 1200; limit += 10 {
			kept := c.Excerpt(rest, limit)
			got = listRecords(t, kept)
			if len(kept) > max(limit, 0) || !slices.Equal(got, all[delivered:][:len(got)]) {
				t.Fatalf("after %d records, %d bytes with a limit of %d have %s", delivered, len(kept), limit, got)
			}
		}
		if len(got) != len(all)-delivered {
			t.Errorf("after %d records, a large limit keeps only %s", delivered, got)
		}
		c.Advance()
	}
}
