package consumer

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/klauspost/compress/snappy/xerial"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/soak"
)

const (
	rationBudget = 90_000
	// perBatch is how many records each batch of a pantry has, unless the test says otherwise.
	perBatch = 2
)

// A pantry is a consumer of topic t, and the client and broker that it fetches from. Each response has one batch, as
// if all batches were larger than the response's limit. The loop runs only when it is woken, or has polled.
type pantry struct {
	*bench
	loop    *reading
	batch   func(partition int32, first int64) []byte
	batches int64 // in each partition
	records int64 // in each batch
	owned   []*delivery
	next    map[int32]int64 // the offset that the client fetches
	halted  map[int32]bool
	served  []int32
	peak    int64 // of the budget

	mu       sync.Mutex
	handled  map[int32]int64
	blocked  map[int32]chan struct{} // by stream
	pauseAll bool                    // the handler pauses each partition that it sees
	look     func(*Record)           // may be nil
}

func newPantry(t *testing.T, partitions, streams int32, batch func(int32, int64) []byte) *pantry {
	p := &pantry{batch: batch, batches: 3, records: perBatch, next: map[int32]int64{}, halted: map[int32]bool{}, handled: map[int32]int64{}, blocked: map[int32]chan struct{}{}}
	p.bench = newBenchOf(t, Config{MaxTotalBytes: rationBudget / 3 * 4}, func(ctx context.Context, r *Record) error {
		p.handle(ctx, r, r.Partition.Number%streams)
		return nil
	}, nil)
	t.Cleanup(p.close)
	p.loop = newReading(p.d.fetch, p)
	for n := range partitions {
		o := p.own(n, n%streams)
		o.starts <- startAt{}
		p.owned = append(p.owned, o)
	}
	return p
}

// batchesOf returns batches with values of one size.
func batchesOf(size int, codec kgo.CompressionCodecType) func(int32, int64) []byte {
	return longBatchesOf(size, perBatch, codec)
}

func longBatchesOf(size int, count int32, codec kgo.CompressionCodecType) func(int32, int64) []byte {
	var records []byte
	for i := range count {
		records = appendRecord(records, kmsg.Record{OffsetDelta: i, Value: make([]byte, size/int(count))})
	}
	if codec == kgo.CodecSnappy {
		records = xerial.Encode(nil, records)
	}
	return func(_ int32, first int64) []byte { return encodeBatch(first, count, codec, records) }
}

func (p *pantry) handle(ctx context.Context, r *Record, stream int32) {
	p.mu.Lock()
	blocked, number := p.blocked[stream], r.Partition.Number
	if r.Offset != p.handled[number] {
		p.t.Errorf("partition %d delivers offset %d, want %d", number, r.Offset, p.handled[number])
	}
	p.handled[number]++
	if p.look != nil {
		p.look(r)
	}
	if p.pauseAll {
		p.owned[number].pause(true)
	}
	p.mu.Unlock()
	if blocked != nil {
		select {
		case <-blocked:
		case <-ctx.Done():
		}
	}
}

func (p *pantry) block(stream int32, on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.blocked[stream]; c != nil {
		close(c)
	}
	delete(p.blocked, stream)
	if on {
		p.blocked[stream] = make(chan struct{})
	}
}

func (p *pantry) AddConsumePartitions(begin map[string]map[int32]kgo.Offset) {
	for number, at := range begin["t"] {
		p.next[number] = at.EpochOffset().Offset
	}
}

func (p *pantry) RemoveConsumePartitions(ended map[string][]int32) {
	for _, number := range ended["t"] {
		delete(p.next, number)
	}
}

func (p *pantry) PauseFetchPartitions(list map[string][]int32) map[string][]int32 {
	for _, number := range list["t"] {
		p.halted[number] = true
	}
	return nil
}

func (p *pantry) ResumeFetchPartitions(list map[string][]int32) {
	for _, number := range list["t"] {
		delete(p.halted, number)
	}
}

func (*pantry) PurgeTopicsFromConsuming(...string) {}
func (*pantry) UpdateFetchMaxBytes(_, _ int32)     {}

// step lets the loop react once, and reports whether there was anything to react to.
func (p *pantry) step() bool {
	synctest.Wait()
	p.peak = max(p.peak, p.held())
	select {
	case <-p.d.fetch.wake:
		p.loop.reconcile()
		return true
	default:
	}
	numbers := slices.DeleteFunc(slices.Sorted(maps.Keys(p.next)), func(n int32) bool { return p.halted[n] || p.next[n] >= p.batches*p.records })
	if len(numbers) == 0 {
		return false
	}
	p.d.fetch.orderFetch(nil, []string{"t"}, map[string][]int32{"t": numbers})
	number := numbers[0]
	first := p.next[number] / p.records * p.records
	p.next[number] = first + p.records
	p.served = append(p.served, number)
	envelope := &kgo.Record{Offset: first + p.records - 1, Value: p.batch(number, first)}
	p.loop.dispatchAll(p.d.ctx, kgo.Fetches{{Topics: []kgo.FetchTopic{{Topic: "t", Partitions: []kgo.FetchPartition{{Partition: number, Records: []*kgo.Record{envelope}}}}}}})
	p.loop.reconcile()
	return true
}

// settle runs until nothing more happens. Each paused partition may keep its open batch for a moment, one after the other.
func (p *pantry) settle() {
	paused := 0
	for _, o := range p.owned {
		if o.isPaused() {
			paused++
		}
	}
	for quiet := 0; quiet <= paused+1; quiet++ {
		handled, fetched := p.total(), len(p.served)
		for p.step() {
		}
		if p.total() != handled || len(p.served) != fetched {
			quiet = 0
		}
		time.Sleep(idleBatchTime)
	}
}

func (p *pantry) total() (records int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, n := range p.handled {
		records += n
	}
	return records
}

// wantRead requires that the selected partitions have delivered all their records.
func (p *pantry) wantRead(selects func(*delivery) bool) {
	p.t.Helper()
	p.settle()
	for _, o := range p.owned {
		if selects(o) && o.next.Load() != p.batches*p.records {
			p.t.Fatalf("partition %d of stream %d is at offset %d of %d", o.Partition.Number, o.Stream, o.next.Load(), p.batches*p.records)
		}
	}
}

func (p *pantry) wantPeak(most int) {
	p.t.Helper()
	if p.peak > int64(most) {
		p.t.Errorf("the consumer has held %d bytes with a budget of %d, want at most %d", p.peak, rationBudget, most)
	}
}

func (p *pantry) wantAllReadAndFreed() {
	p.t.Helper()
	p.wantRead(func(*delivery) bool { return true })
	if left := p.held(); left != 0 {
		p.t.Errorf("the scheduler still counts %d bytes", left)
	}
}

func TestBlockedStreamDoesNotGrowWithItsPartitions(t *testing.T) {
	for _, size := range []int{rationBudget / 10, 3 * rationBudget} {
		t.Run(fmt.Sprintf("batches of %d bytes", size), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				p := newPantry(t, 100, 2, batchesOf(size, kgo.CodecNone))
				p.block(0, true)
				p.wantRead(func(o *delivery) bool { return o.Stream == 1 })
				p.wantPeak(rationBudget + 2*(size+1000))
				p.block(0, false)
				p.wantAllReadAndFreed()
			})
		})
	}
}

func TestPausedPartitionsNeitherGrowNorStarveTheirStream(t *testing.T) {
	const size = rationBudget / 10
	for _, byHandler := range []bool{false, true} {
		t.Run(fmt.Sprint("by the handler ", byHandler), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				p := newPantry(t, 100, 1, batchesOf(size, kgo.CodecNone))
				p.pauseAll = byHandler
				for _, o := range p.owned {
					o.pause(!byHandler)
				}
				p.settle()
				if fetches := len(p.served); !byHandler && fetches > rationBudget/size {
					t.Errorf("%d fetches for paused partitions", fetches)
				}
				p.pauseAll = false
				last := p.owned[len(p.owned)-1]
				last.pause(false)
				p.wantRead(func(o *delivery) bool { return o == last })
				p.wantPeak(rationBudget + 2*size)
				for _, o := range p.owned {
					o.pause(false)
				}
				p.wantAllReadAndFreed()
			})
		})
	}
}

func TestUnreadableBatchesKeepNoMemory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const size, healthy = rationBudget / 10, 49
		p := newPantry(t, healthy+1, 1, func(number int32, first int64) []byte {
			b := batchesOf(size, kgo.CodecNone)(number, first)
			if number != healthy {
				b[len(b)-1]++
			}
			return b
		})
		p.wantRead(func(o *delivery) bool { return o.Partition.Number == healthy })
		p.wantPeak(rationBudget + 2*size)
	})
}

func TestRationedPartitionsTakeTurns(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const partitions = 20
		p := newPantry(t, partitions, 1, batchesOf(2*rationBudget, kgo.CodecNone))
		for range partitions * p.batches * perBatch {
			p.block(0, true) // lets one record pass
			for p.step() {   // no time passes, so the stream does not count as slow
			}
			if holds := p.held() > 0; holds == p.loop.mayPoll {
				t.Fatalf("the consumer holds a batch: %v, and a poll would drop the next one: %v", holds, p.loop.mayPoll)
			}
		}
		for round := range slices.Chunk(p.served, partitions) {
			if len(slices.Compact(slices.Sorted(slices.Values(round)))) != partitions {
				t.Fatalf("the partitions are served in the order %v", p.served)
			}
		}
	})
}

// workSlowly lets the first stream handle so many records, each in half a second.
func (p *pantry) workSlowly(records int) {
	for range records {
		p.block(0, true) // lets one record pass
		for p.step() {
		}
		time.Sleep(time.Second / 2)
	}
}

// A slow stream would need many minutes for what it holds, and its other partitions would count as stalled.
func TestSlowStreamServesAllItsPartitionsSoon(t *testing.T) {
	for _, codec := range []kgo.CompressionCodecType{kgo.CodecNone, kgo.CodecSnappy} {
		t.Run(fmt.Sprint("codec ", codec), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				const partitions, size, records = 30, rationBudget / 10, 100
				p := newPantry(t, partitions, 1, longBatchesOf(size, records, codec))
				p.batches, p.records = 2, records
				p.workSlowly(6)
				served := len(p.served)
				for range 60 { // the stream is blocked
					for p.step() {
					}
					time.Sleep(time.Second)
				}
				if more := len(p.served) - served; more > 0 {
					t.Errorf("%d more fetches while the stream was blocked", more)
				}
				p.workSlowly(50)
				if len(p.handled) != partitions {
					t.Errorf("after %d records, only these partitions are served: %v", p.total(), p.handled)
				}
				p.workSlowly(1000) // The records that the cuts have kept come to an end.
				p.wantPeak(rationBudget/3*4 + 2*(size+1000))
				p.block(0, false)
				p.wantAllReadAndFreed()
			})
		})
	}
}

// adjoin reports whether two values lie in one batch, with only a record's framing between them.
func adjoin(a, b []byte) bool {
	gap := int(uintptr(unsafe.Pointer(&b[0]))-uintptr(unsafe.Pointer(&a[0]))) - len(a)
	return gap > 0 && gap < 12
}

func TestOnlyASlowStreamCopiesAndFetchesAgain(t *testing.T) {
	for _, slow := range []bool{false, true} {
		bubble.Test(t, func(t *testing.T) {
			const partitions, records = 20, 200
			// A copy of such a value has no room for the framing behind it.
			p := newPantry(t, partitions, 1, longBatchesOf(records*128, records, kgo.CodecSnappy))
			p.batches, p.records = 1, records
			previous, inBatch := map[int32][]byte{}, 0
			p.look = func(r *Record) {
				if r.Offset > 0 && adjoin(previous[r.Partition.Number], r.Value) {
					inBatch++
				}
				previous[r.Partition.Number] = r.Value
			}
			if slow {
				p.workSlowly(partitions * records)
				p.block(0, false)
			}
			p.wantAllReadAndFreed()
			refetches := len(p.served) - partitions
			if slow && (inBatch > 0 || refetches == 0) {
				t.Errorf("a slow stream has left %d records in their batches, and has fetched %d batches again", inBatch, refetches)
			}
			// The stream's first run does not know its speed.
			if !slow && (inBatch < partitions*(records-1)-runRecords || refetches > 0) {
				t.Errorf("a fast stream has left only %d records in their batches, and has fetched %d batches again", inBatch, refetches)
			}
		})
	}
}

func TestRationingUnderRandomEvents(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(10, 1000)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { rationRandomly(t, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func rationRandomly(t *testing.T, r *rand.Rand) {
	partitions, streams := 20+r.Int32N(60), 1+r.Int32N(3)
	largest := []int{rationBudget / 20, rationBudget / 5, 2 * rationBudget}[r.IntN(3)]
	kinds := []func(int32, int64) []byte{batchesOf(100, kgo.CodecNone), batchesOf(largest, kgo.CodecNone), batchesOf(largest, kgo.CodecSnappy)}
	shift := r.Int64N(3)
	p := newPantry(t, partitions, streams, func(number int32, first int64) []byte {
		return kinds[(int64(number)+shift*first)%3](number, first)
	})
	for range 30 {
		switch r.IntN(5) {
		case 0, 1:
			p.block(r.Int32N(streams), r.IntN(3) > 0)
		case 2:
			from, on := r.Int32N(partitions), r.IntN(3) > 0
			for _, o := range p.owned[from : from+r.Int32N(partitions-from)] {
				o.pause(on)
			}
		case 3:
			p.batches++
		case 4:
			p.wantRead(func(o *delivery) bool { return p.blocked[o.Stream] == nil && !o.isPaused() })
		}
		for range r.IntN(40) {
			p.step()
		}
	}
	// Paused partitions may fill the budget once more. Each stream may add a fetch, and a decompressed batch.
	p.wantPeak(2*rationBudget + rationBudget/8 + int(2*streams+1)*(largest+1000))
	for stream := range streams {
		p.block(stream, false)
	}
	for _, o := range p.owned {
		o.pause(false)
	}
	p.wantAllReadAndFreed()
}
