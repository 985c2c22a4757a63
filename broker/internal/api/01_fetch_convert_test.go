package api_test

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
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

// openWith puts a log with these options in the place of partition 0 of orders.
func (b *broker) openWith(t *testing.T, o partition.LocalOptions) *partition.Local {
	t.Helper()
	b.addTopic("orders", 1)
	o.Dir, o.TopicID, o.LeaderEpoch = filepath.Join(b.dir, "other"), storage.TopicID(b.topic("orders").ID), 7
	p, _, err := partition.OpenLocal(o)
	if err != nil {
		t.Fatal(err)
	}
	b.replace("orders", 0, func(old partition.Partition) partition.Partition {
		_ = old.Close()
		return p
	})
	return p
}

// keyedBatch has one record. Its producer is idempotent unless it is -1.
func keyedBatch(key string, producer int64, sequence int32) []byte {
	h := recordbatch.Header{NumRecords: 1, FirstTimestamp: 5, MaxTimestamp: 5, ProducerID: producer, BaseSequence: sequence}
	if producer < 0 {
		h.ProducerEpoch, h.BaseSequence = -1, -1
	}
	return h.Encode((&recordbatch.Record{Key: []byte(key), Value: []byte("v")}).Append(nil))
}

// headersOf returns the headers of the batches in a response for one partition.
func headersOf(t *testing.T, resp *kmsg.FetchResponse) (headers []recordbatch.Header) {
	t.Helper()
	got := resp.Topics[0].Partitions[0]
	if got.ErrorCode != 0 {
		t.Fatalf("error %d", got.ErrorCode)
	}
	for rest := got.RecordBatches; len(rest) > 0; {
		batch, next, err := recordbatch.Cut(rest)
		if err != nil || recordbatch.Checksum(rest[:batch.Size()]) != batch.CRC {
			t.Fatalf("a bad batch: %v", err)
		}
		headers, rest = append(headers, batch.Header), next
	}
	return headers
}

func TestFetchLeavesOutTheEmptyBatchesOfACompactedLog(t *testing.T) {
	b := start(t, api.Options{})
	p := b.openWith(t, partition.LocalOptions{SegmentBytes: 700})
	random := rand.New(rand.NewPCG(1, 1))
	newest := map[string]int64{}
	for offset := range int64(200) { // 25 producers, whose last five batches stay
		key := strconv.Itoa(random.IntN(30))
		b.fill(t, "orders", 0, keyedBatch(key, offset/8, int32(offset%8)))
		newest[key] = offset
	}
	if err := p.Roll(); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Compact(t.Context(), storage.CompactOptions{Now: time.Now().UnixMilli()}); err != nil {
		t.Fatal(err)
	}
	left := slices.Sorted(maps.Values(newest))
	c := b.dial(t)
	for _, version := range []int16{4, 10, 11, 18} {
		for _, maxBytes := range []int32{1, 200, 1 << 20} {
			for from := range p.End() {
				req := fetchRequest(version, b.topic("orders"), fetchFrom{offset: from, maxBytes: maxBytes, epoch: -1})
				req.IsolationLevel = int8(from % 2)
				var got []int64
				for _, h := range headersOf(t, ask[*kmsg.FetchResponse](c, req)) {
					got = append(got, h.BaseOffset)
				}
				first, _ := slices.BinarySearch(left, from)
				if want := left[first:]; len(got) == 0 || !slices.Equal(got, want[:min(len(got), len(want))]) {
					t.Fatalf("version %d, %d bytes from %d: batches at %v, but the records are at %v", version, maxBytes, from, got, want)
				}
			}
		}
	}
}

func TestFetchOfAReplacedLog(t *testing.T) {
	const gapEnd = 2_000_000_000
	b := start(t, api.Options{})
	b.openWith(t, partition.LocalOptions{FirstOffset: gapEnd})
	c := b.dial(t)
	request := func(version int16, wait time.Duration) *kmsg.FetchRequest {
		req := fetchRequest(version, b.topic("orders"), fetchFrom{offset: 100, epoch: -1})
		req.MaxWaitMillis = int32(wait.Milliseconds())
		return req
	}
	if got := headersOf(t, ask[*kmsg.FetchResponse](c, request(4, 0))); len(got) > 0 {
		t.Errorf("version 4, whose clients crash at an empty batch, gets %+v", got)
	}
	const wait = 50 * time.Millisecond
	for version := int16(5); version <= 18; version++ {
		req, began := request(version, wait), time.Now()
		if version >= 12 {
			req = request(version, time.Minute) // longer than the test's patience
		}
		got := headersOf(t, ask[*kmsg.FetchResponse](c, req))
		if len(got) != 1 || got[0].Next() != gapEnd {
			t.Errorf("version %d gets %+v, which does not lead to the end", version, got)
		}
		if version < 12 && time.Since(began) < wait {
			t.Errorf("version %d is answered without the wait, so its clients spin", version)
		}
	}

	waiting := b.dial(t)
	req := request(11, time.Minute)
	id := waiting.send(req)
	b.fill(t, "orders", 0, keyedBatch("k", -1, 0))
	responses := []*kmsg.FetchResponse{waiting.receive(req, id).(*kmsg.FetchResponse)}
	for version := int16(4); version <= 18; version++ {
		responses = append(responses, ask[*kmsg.FetchResponse](c, request(version, time.Minute)))
	}
	for _, resp := range responses {
		if got := headersOf(t, resp); len(got) != 1 || got[0].BaseOffset != gapEnd {
			t.Errorf("version %d gets %+v, and not just the first record", resp.Version, got)
		}
	}
}
