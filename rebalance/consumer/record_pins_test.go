package consumer

import (
	"context"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/klauspost/compress/snappy/xerial"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // empties the pools
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// A holder is an application that holds every so many records, and keeps them.
type holder struct {
	every int64
	kept  []*Record
	done  []func(error)
}

func (h *holder) take(_ context.Context, r *Record) error {
	if r.Offset%h.every == 0 {
		h.kept, h.done = append(h.kept, r), append(h.done, r.Hold())
	}
	return nil
}

func (h *holder) finish() {
	for _, done := range h.done {
		done(nil)
	}
	h.kept, h.done = nil, nil
	synctest.Wait()
}

// holderWays are the ways in which a consumer can pass its records to take. Call them before the first ownership.
var holderWays = map[string]func(b *bench, take Handler){
	"handler": func(b *bench, take Handler) { b.d.c.handler = take },
	"slow handler": func(b *bench, take Handler) {
		b.d.c.handler = func(ctx context.Context, r *Record) error {
			time.Sleep(70 * time.Microsecond)
			return take(ctx, r)
		}
	},
	"stream": func(b *bench, take Handler) {
		go func() {
			for r := range b.d.c.streams[streamID{"t", 0}].All(b.d.ctx) {
				_ = take(b.d.ctx, r)
			}
		}()
	},
	"batches": func(b *bench, take Handler) {
		b.d.c.batcher = &batcher{Batching: Batching{Records: 4, Bytes: 1 << 20, Wait: time.Millisecond}, handler: func(ctx context.Context, list []*Record) error {
			for _, r := range list {
				_ = take(ctx, r)
			}
			return nil
		}}
	},
}

// A batchShape is a producer's batch whose records each have a key, a value and a header.
type batchShape struct {
	records, valueBytes int
	codec               kgo.CompressionCodecType
}

func (s batchShape) body() (body []byte) {
	for i := range s.records {
		body = appendRecord(body, kmsg.Record{OffsetDelta: int32(i), Key: []byte("k"), Value: make([]byte, s.valueBytes),
			Headers: []kmsg.Header{{Key: "h", Value: []byte("v")}}})
	}
	if s.codec == kgo.CodecSnappy {
		return xerial.Encode(nil, body)
	}
	return body
}

// deliverBatches pushes so many fetches of one batch, and returns when all their records are delivered.
func (b *bench) deliverBatches(o *delivery, s batchShape, first, batches int) {
	body := s.body()
	for i := first; i < first+batches; i++ {
		b.push(o, encodeBatch(int64(i*s.records), int32(s.records), s.codec, body))
		time.Sleep(time.Second)
	}
	synctest.Wait()
	if !o.passedTo(int64((first + batches) * s.records)) {
		b.t.Fatal("the partition waits, although its held records are few")
	}
}

func (p *progress) passedTo(offset int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.passed == offset
}

func TestHeldRecordsKeepNoMoreThanTheLimitsSay(t *testing.T) {
	const total, batches, batchBytes = 4 << 20, 100, 300 << 10
	// A batch of NewBatch may lie across two fetches.
	const limit = DefaultBufferedBytes + total/8 + 2*batchBytes
	for way, connect := range holderWays {
		for name, c := range map[string]struct {
			batchShape
			every int64
		}{
			"plain":      {batchShape{128, 2000, kgo.CodecNone}, 128},
			"compressed": {batchShape{128, 2000, kgo.CodecSnappy}, 128},
			"tiny":       {batchShape{256, 1, kgo.CodecNone}, 64}, // their neighbours weigh more than their batch
		} {
			t.Run(way+"/"+name, func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					b, h := newBenchOf(t, Config{MaxTotalBytes: total}, nil, nil), &holder{every: c.every}
					defer b.close()
					defer h.finish()
					connect(b, h.take)
					o := b.startAt(0, 0)
					before := liveHeap()
					b.deliverBatches(o, c.batchShape, 0, batches)
					if grown := liveHeap() - before; grown > limit {
						t.Errorf("%d held records keep %d KiB alive, want at most %d", len(h.kept), grown>>10, limit>>10)
					}
					for i, r := range h.kept {
						got := fmt.Sprintf("%d %s %d %s", r.Offset, r.Key, len(r.Value), r.Headers)
						if want := fmt.Sprintf("%d k %d [{h v}]", int64(i)*c.every, c.valueBytes); got != want {
							t.Fatalf("a held record is %s, want %s", got, want)
						}
					}
					h.finish()
					b.commitsAt(o, int64(batches*c.records))
				})
			})
		}
	}
}

// The copies end with the holds that have made them necessary.
func TestRecordsAreCopiedOnlyWhileMuchIsHeld(t *testing.T) {
	shape := batchShape{records: 1024, valueBytes: 200}
	for _, way := range []string{"handler", "batches"} {
		t.Run(way, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				b, h := newBenchOf(t, Config{MaxTotalBytes: 8 << 20}, nil, nil), &holder{every: 1 << 60}
				defer b.close()
				defer h.finish()
				holderWays[way](b, h.take)
				o, pushed := b.startAt(0, 0), 0
				allocations := func() float64 {
					var before, after runtime.MemStats
					runtime.ReadMemStats(&before)
					b.deliverBatches(o, shape, pushed, 8)
					runtime.ReadMemStats(&after)
					pushed += 8
					return float64(after.Mallocs-before.Mallocs) / float64(8*shape.records)
				}
				oneHeld := allocations()
				h.every = int64(shape.records)
				allocations()
				manyHeld := allocations()
				h.every = 1 << 60
				h.finish()
				noneHeld := allocations()
				if manyHeld < oneHeld+3 || noneHeld > oneHeld+0.5 {
					t.Errorf("allocations for a record: %.1f with one held, %.1f with many, and then %.1f with none", oneHeld, manyHeld, noneHeld)
				}
			})
		})
	}
}
