package api_test

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

func TestFetchBeforeVersion10GetsZstdUncompressed(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 1)
	plain, _, _ := recordbatch.Cut(testBatch(50, 5, strings.Repeat("v", 1000)))
	body, err := recordbatch.Compress(recordbatch.Zstd, 0, plain.Body)
	if err != nil {
		t.Fatal(err)
	}
	plain.Attributes = recordbatch.Zstd
	b.fill(t, "orders", 0, testBatch(1, 5, "small"), testBatch(30, 5, strings.Repeat("v", 1000)), plain.Encode(body), plain.Encode(body))
	c := b.dial(t)
	for _, tt := range []struct {
		version  int16
		offset   int64
		maxBytes int32
		want     []int8
	}{{4, 0, 1 << 20, []int8{0, 0, 0, 0}}, {9, 0, 100_000, []int8{0, 0, 0}}, {9, 40, 10, []int8{0}}, {10, 0, 1 << 20, []int8{0, 0, 4, 4}}} {
		req := fetchRequest(tt.version, b.topic("orders"), fetchFrom{offset: tt.offset, maxBytes: tt.maxBytes, epoch: -1})
		var codecs []int8
		for rest := ask[*kmsg.FetchResponse](c, req).Topics[0].Partitions[0].RecordBatches; len(rest) > 0; {
			batch, next, err := recordbatch.Cut(rest)
			if err != nil || recordbatch.Checksum(rest[:batch.Size()]) != batch.CRC {
				t.Fatalf("%+v: a bad batch: %v", tt, err)
			}
			if records, _ := batch.Records(1 << 20); batch.NumRecords == 50 && !bytes.Equal(records, plain.Body) {
				t.Errorf("%+v: other records at offset %d", tt, batch.BaseOffset)
			}
			codecs, rest = append(codecs, batch.Codec()), next
		}
		if !slices.Equal(codecs, tt.want) {
			t.Errorf("%+v: codecs %v", tt, codecs)
		}
	}
}
