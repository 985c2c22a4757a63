package consumer

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"hash/crc32"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/snappy/xerial"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

func appendRecord(b []byte, r kmsg.Record) []byte {
	r.Length = int32(len(r.AppendTo(nil)) - 1)
	return r.AppendTo(b)
}

func encodeBatch(first int64, count int32, codec kgo.CompressionCodecType, records []byte) []byte {
	return sealBatch(kmsg.RecordBatch{FirstOffset: first, Attributes: int16(codec), LastOffsetDelta: count - 1, NumRecords: count, Records: records})
}

func sealBatch(h kmsg.RecordBatch) []byte {
	h.Length, h.Magic = int32(49+len(h.Records)), 2
	b := h.AppendTo(nil)
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

func (b *bench) startAt(n int32, from int64) *delivery {
	o := b.own(n, 0)
	o.starts <- startAt{from: from}
	synctest.Wait()
	return o
}

// held returns the bytes of all batches.
func (b *bench) held() int64 {
	defer b.d.turns.lock().unlock()
	return b.d.turns.Bytes()
}

// occupy takes the handler of a stream as another partition would, until release.
func (b *bench) occupy(stream int32) (release func()) {
	other := &delivery{d: b.d}
	b.d.turns.add(other, streamID{"t", stream})
	other.beginRun()
	return func() { other.endRun(0, 0) }
}

// push queues batches for the fetch that is under way, and lets the workers run.
func (b *bench) push(o *delivery, batches ...[]byte) {
	synctest.Wait()
	o.queue.push(queued{number: b.d.fetch.want[o.number()].number, batches: slices.Concat(batches...)})
	synctest.Wait()
}

// Daemons refuse such batches, but a log may still hold them.
func TestMalformedBatchStopsItsPartition(t *testing.T) {
	one := appendRecord(nil, kmsg.Record{Value: []byte("v")})
	damaged := encodeBatch(1, 1, 0, one)
	damaged[len(damaged)-2]++
	for name, bad := range map[string][]byte{
		"crc":           damaged,
		"gzip":          encodeBatch(1, 1, kgo.CodecGzip, one),
		"snappy":        encodeBatch(1, 1, kgo.CodecSnappy, one),
		"framed snappy": encodeBatch(1, 1, kgo.CodecSnappy, xerial.Encode(nil, one)[:22]),
		"lz4":           encodeBatch(1, 1, kgo.CodecLz4, one),
		"zstd":          encodeBatch(1, 1, kgo.CodecZstd, one),
		"codec":         encodeBatch(1, 1, 7, one),
		"huge count":    encodeBatch(1, math.MaxInt32, 0, one),
		"low count":     encodeBatch(1, 1, 0, bytes.Repeat(one, 2)),
		"same offset":   encodeBatch(1, 2, 0, bytes.Repeat(one, 2)),
		"far offset":    encodeBatch(1, 1, 0, appendRecord(nil, kmsg.Record{OffsetDelta: 100})),
		"many headers":  encodeBatch(1, 1, 0, appendRecord(nil, kmsg.Record{Headers: make([]kmsg.Header, 100)})),
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				b := newBenchOf(t, Config{MaxBatchBytes: 1000}, quiet, nil)
				defer b.close()
				o := b.startAt(0, 0)
				b.push(o, encodeBatch(0, 1, 0, one), bad, encodeBatch(2, 1, 0, one))
				b.says("muster offsets reset g --topic t:0 --to-offset")
				time.Sleep(refetchPause)
				synctest.Wait()
				if next, from := o.next.Load(), b.d.fetch.want[o.number()].offset; next != 1 || from != 1 {
					t.Errorf("consumed to %d and fetching again from %d, want 1", next, from)
				}
				b.push(o, encodeBatch(1, 1, kgo.CodecSnappy, xerial.Encode(nil, one)))
				if next, held := o.next.Load(), b.held(); next != 2 || held != 0 {
					t.Errorf("after a good batch: consumed to %d, holding %d bytes", next, held)
				}
			})
		})
	}
}

func TestOpenBatchesShareTheBudget(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var count atomic.Int64
		proceed := make(chan struct{})
		b := newBenchOf(t, Config{MaxTotalBytes: 1000}, func(context.Context, *Record) error {
			<-proceed
			count.Add(1)
			return nil
		}, nil)
		defer b.close()
		records := appendRecord(appendRecord(nil, kmsg.Record{Value: make([]byte, 5000)}), kmsg.Record{OffsetDelta: 1})
		packed := xerial.Encode(nil, records)
		for n := range int32(4) {
			b.push(b.startAt(n, 0), encodeBatch(0, 2, kgo.CodecSnappy, packed), encodeBatch(2, 2, kgo.CodecSnappy, packed))
		}
		if got := b.held(); got != int64(len(records)) {
			t.Errorf("%d bytes are open, want one batch of %d", got, len(records))
		}
		// A pause in the middle of the open batch must not block the other partitions.
		for _, step := range []struct {
			paused bool
			want   int64
		}{{true, 13}, {false, 16}} {
			b.d.table.get(part(0)).pause(step.paused)
			if step.paused {
				close(proceed)
			}
			time.Sleep(2 * idleBatchTime)
			if got := count.Load(); got != step.want {
				t.Errorf("paused %v: %d records, want %d", step.paused, got, step.want)
			}
		}
	})
}

// Compaction leaves gaps inside batches, and batches without records.
func TestGapsAndControlBatches(t *testing.T) {
	sparse := func(first int64, attributes int16, deltas ...int32) []byte {
		h := kmsg.RecordBatch{FirstOffset: first, Attributes: attributes, LastOffsetDelta: 9, NumRecords: int32(len(deltas))}
		for _, delta := range deltas {
			h.Records = appendRecord(h.Records, kmsg.Record{OffsetDelta: delta})
		}
		return sealBatch(h)
	}
	bubble.Test(t, func(t *testing.T) {
		var h handed
		b := newBench(t, time.Hour, h.handle, nil)
		defer b.close()
		o := b.startAt(0, 3)
		const control = 0x20
		b.push(o, sparse(0, 0, 1, 4, 7), sparse(10, control, 0), sparse(30, 0, 2), sparse(40, 0))
		h.is(t, "[0@4 0@7 0@32]")
		if !o.reached(50) || o.reached(51) {
			t.Errorf("passed %d, want 50", o.passed)
		}
	})
}

func TestDamagedLogIsReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, time.Hour, quiet, nil)
		defer b.close()
		o := b.startAt(0, 10)
		r := newReading(b.d.fetch, nil)
		r.active[o.number()] = b.d.fetch.want[o.number()]
		r.dispatch(b.d.ctx, kgo.FetchTopicPartition{Topic: "t", FetchPartition: kgo.FetchPartition{Err: kerr.InvalidRecord}})
		time.Sleep(refetchPause)
		synctest.Wait()
		b.says("--to-offset 11")
		if from := b.d.fetch.want[o.number()].offset; from != 10 {
			t.Errorf("fetching again from %d, want 10", from)
		}
	})
}

// reportLoss dispatches a poll in which the client has gone back to an offset. The client
// puts the error after the records that it has fetched since.
func (b *bench) reportLoss(o *delivery, to int64, since ...*kgo.Record) {
	r := newReading(b.d.fetch, nil)
	r.active[o.number()] = b.d.fetch.want[o.number()]
	r.dispatchAll(b.d.ctx, kgo.Fetches{{Topics: []kgo.FetchTopic{{Topic: "t",
		Partitions: []kgo.FetchPartition{{Records: since}, {Err: &kgo.ErrDataLoss{ResetTo: to}}}}}}})
	synctest.Wait()
}

func TestOffsetsReusedAfterDataLossAreDelivered(t *testing.T) {
	batch := encodeBatch(4, 1, 0, appendRecord(nil, kmsg.Record{}))
	for _, since := range [][]*kgo.Record{nil, {{Offset: 4, Value: batch}}} {
		bubble.Test(t, func(t *testing.T) {
			var h handed
			b := newBench(t, time.Hour, h.handle, nil)
			defer b.close()
			o := b.startAt(0, 10)
			b.reportLoss(o, 4, since...)
			b.push(o, batch)
			b.says("lost records")
			h.is(t, "[0@4]")
			if next := o.next.Load(); next != 5 {
				t.Errorf("consumed to %d, want 5", next)
			}
		})
	}
}

func TestDataLossDoesNotFinishHeldRecords(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		held := make(chan func(error), 1)
		b := newBench(t, time.Hour, func(_ context.Context, r *Record) error {
			if r.Offset == 2 {
				held <- r.Hold()
			}
			return nil
		}, nil)
		defer b.close()
		o := b.startAt(0, 0)
		o.feed(0, 10)
		defer (<-held)(nil)
		b.reportLoss(o, 4)
		if next := o.next.Load(); next != 2 {
			t.Errorf("would commit %d while record 2 is unfinished", next)
		}
	})
}

// Batches that wait for the budget must not stay decompressed, however many partitions wait.
func TestWaitingBatchesStayCompressed(t *testing.T) {
	if race.Enabled {
		soak.Only(t, "decompressing 96 MiB is slow with the race detector")
	}
	t.Run("large", func(t *testing.T) { waitCompressed(t, 64, 3<<19) })
	t.Run("many", func(t *testing.T) { waitCompressed(t, 1000, 60<<10) })
}

func waitCompressed(t *testing.T, partitions, size int) {
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	z.Write(appendRecord(nil, kmsg.Record{Value: make([]byte, size)}))
	z.Close()
	bubble.Test(t, func(t *testing.T) {
		sizes := make(chan int)
		b := newBenchOf(t, Config{MaxTotalBytes: 4 << 20}, func(_ context.Context, r *Record) error {
			sizes <- len(r.Value)
			return nil
		}, nil)
		defer b.close()
		before := liveHeap()
		for n := range int32(partitions) {
			b.push(b.startAt(n, 0), encodeBatch(0, 1, kgo.CodecGzip, packed.Bytes()))
		}
		if grown := liveHeap() - before; grown > int64(partitions*size*2/3) {
			t.Errorf("the heap has grown by %d MiB with a budget of 4", grown>>20)
		}
		for range partitions {
			if got := <-sizes; got != size {
				t.Errorf("a value of %d bytes, want %d", got, size)
			}
		}
		if synctest.Wait(); b.held() != 0 {
			t.Errorf("%d bytes are still reserved", b.held())
		}
	})
}
