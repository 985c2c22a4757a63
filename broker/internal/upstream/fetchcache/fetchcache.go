package fetchcache

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/broker/internal/metric"
	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

const (
	// chunkConnections is the number of requests for chunks that a source has under way; see hasRoom.
	chunkConnections = 5
	// maxConverters bounds the conversions under way. Each needs a few times the size of a
	// decompressed batch, on the heap.
	maxConverters = 4
	// maxScratch is the most that a converter keeps for its next result.
	maxScratch = 4 << 20
	// maxReserve bounds the eighth of the buffer that is set aside for what the converters keep.
	maxReserve = 16 << 20
)

// Options configure a Cache. All fields are required.
type Options struct {
	Kafka   *upstream.Cluster
	Buffer  int64 // bytes
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// A Cache serves the readers of a daemon while Run runs. It is safe for concurrent use.
type Cache struct {
	kafka *upstream.Cluster
	log   *slog.Logger
	limit int

	denials upstream.Denials

	fromWindow, fromChunk, fromKafka, convertedBytes prometheus.Counter

	wake     chan struct{} // for Run
	convert  chan struct{} // for the converters
	settings chan struct{} // for followSettings

	mu      sync.Mutex
	machine *machine
	signals map[*source]*signals
	added   []*source // that have no connections yet
	resting bool      // Run does not tick
}

// signals wake the connections of a source, by the kind of their requests.
type signals [forJoiners + 1]chan struct{}

// New returns an empty Cache.
func New(o Options) *Cache {
	limit := int(min(o.Buffer, math.MaxInt))
	w := &Cache{kafka: o.Kafka, log: o.Logger, limit: limit, machine: newMachine(limit-min(limit/8, maxReserve), mapMemory, unmapMemory),
		wake: make(chan struct{}, 1), convert: make(chan struct{}, 1), signals: map[*source]*signals{}, convertedBytes: o.Kafka.Converted("fetch")}
	w.settings = make(chan struct{}, 1)
	read := metric.Counters(o.Metrics, "kafka_read_bytes_total", "Bytes of records that readers got from the fetch cache, and that the daemon fetched from Kafka.", "from")
	w.fromWindow, w.fromChunk, w.fromKafka = read.WithLabelValues("window"), read.WithLabelValues("chunk"), read.WithLabelValues("kafka")
	metric.GaugeFunc(o.Metrics, "kafka_buffer_bytes", "Bytes of --kafka-buffer used by the fetch cache and by responses in flight.", func() (used int) {
		w.do(func(m *machine, _ time.Time) { used = m.used })
		return used
	})
	return w
}

// do passes an event to the machine, and carries out its actions.
func (w *Cache) do(event func(m *machine, now time.Time)) {
	w.mu.Lock()
	m := w.machine
	m.setRoutes(w.kafka.Routes())
	event(m, time.Now())
	m.settle()
	out := m.out
	for _, s := range out.sources {
		s.kicked = false
		w.signal(s)
	}
	m.out = actions{sources: out.sources[:0]}
	if w.resting && !m.idle() {
		w.resting = false
		pause.Signal(w.wake)
	}
	w.mu.Unlock()
	if out.convert {
		pause.Signal(w.convert)
	}
	if out.askSettings {
		pause.Signal(w.settings)
	}
	for _, topic := range out.leaderless {
		w.kafka.NoteDelay(upstream.NoLeader, topic)
	}
	for _, a := range out.attempts {
		w.kafka.NoteAttempt(a.subject, a.failure)
	}
	for _, topic := range out.stale {
		w.kafka.Stale(topic)
	}
	for _, holder := range out.drop {
		holder.Drop()
	}
}

func (w *Cache) signal(s *source) {
	to := w.signals[s]
	if to == nil {
		to = &signals{make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{}, 1)}
		w.signals[s], w.added = to, append(w.added, s)
		pause.Signal(w.wake)
	}
	for kind, work := range [...]int{forChunks: len(s.jobs), forSession: len(s.followed), forJoiners: len(s.joiners)} {
		if work > 0 {
			pause.Signal(to[kind])
		}
	}
}

// MaxResponse returns how many bytes of records one response should have at most, so that a few
// slow clients cannot hold all memory.
func (w *Cache) MaxResponse() int { return w.limit / 8 }

// Read returns records from one chunk, or says why there are none. It never waits for Kafka.
func (w *Cache) Read(q *Query) (r Result) {
	w.do(func(m *machine, now time.Time) { r = m.read(q, now) })
	if r.Region == nil {
		return r
	}
	r.Region.owner = w
	if r.Region.chunk.window {
		w.fromWindow.Add(float64(r.Region.Size()))
	} else {
		w.fromChunk.Add(float64(r.Region.Size()))
	}
	return r
}

// Stop ends the wait of a reader.
func (w *Cache) Stop(waiter *Waiter) {
	w.do(func(m *machine, now time.Time) {
		waiter.stop()
		m.redeem(&waiter.promise, now)
	})
}

// Trimmed says that Kafka has deleted the records of a partition before start.
func (w *Cache) Trimmed(topic string, partition int32, start int64) {
	w.do(func(m *machine, _ time.Time) {
		m.trimmed(registry.TopicPartition{Topic: topic, Number: partition}, start)
	})
}

// Listed says that Kafka has told a client that a partition's log reaches an offset.
func (w *Cache) Listed(topic string, partition int32, end int64) {
	w.do(func(m *machine, now time.Time) {
		m.listed(registry.TopicPartition{Topic: topic, Number: partition}, end, now)
	})
}

// Run fetches and converts until ctx ends, and then frees the buffer.
func (w *Cache) Run(ctx context.Context) {
	var workers sync.WaitGroup
	defer w.do(func(m *machine, _ time.Time) { m.close() })
	defer workers.Wait()
	for range min(runtime.GOMAXPROCS(0), maxConverters) {
		workers.Go(func() { w.runConverter(ctx) })
	}
	workers.Go(func() { w.followSettings(ctx) })
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	for {
		changed, ticks := w.kafka.Changed(), ticker.C
		w.do(func(m *machine, _ time.Time) {
			for _, s := range w.added {
				w.connect(ctx, &workers, s)
			}
			w.added, w.resting = nil, m.idle()
			if w.resting {
				ticks = nil
			}
		})
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-w.wake:
		case <-ticks:
			w.do((*machine).tick)
		}
	}
}

// connect starts the connections of a source. Each dials when it has its first request.
func (w *Cache) connect(ctx context.Context, workers *sync.WaitGroup, s *source) {
	kinds := [chunkConnections + 2]requestKind{forSession, forJoiners} // the rest is forChunks
	failed := new(atomic.Bool)
	for _, kind := range kinds {
		c := &conn{windows: w, source: s, kind: kind, work: w.signals[s][kind], failed: failed}
		workers.Go(func() { c.run(ctx) })
	}
}

// allocate waits for a block of size bytes, for a chunk with so many aborted transactions.
func (w *Cache) allocate(ctx context.Context, size, aborted int) (*block, error) {
	var c *claim
	w.do(func(m *machine, _ time.Time) { c = m.claim(size, aborted*abortedSize) })
	select {
	case b := <-c.granted:
		return b, nil
	case <-ctx.Done():
		w.do(func(m *machine, _ time.Time) { m.withdraw(c) })
		return nil, context.Cause(ctx)
	}
}

func (w *Cache) runConverter(ctx context.Context) {
	converter := new(messageset.Converter)
	var out []byte
	for ctx.Err() == nil {
		var c *conversion
		w.do(func(m *machine, now time.Time) { c = m.nextConversion(now) })
		if c == nil {
			select {
			case <-ctx.Done():
			case <-w.convert:
			}
			continue
		}
		out = c.run(converter, out)
		w.do(func(m *machine, now time.Time) { m.converted(c, now) })
		w.convertedBytes.Add(float64(c.end.at - c.start.at))
		if c.err != nil {
			w.log.Error("cannot convert records for an old client", "topic", c.job.part.Topic, "partition", c.job.part.Number, "offset", c.job.offset, "error", c.err)
		}
		b, err := w.allocate(ctx, len(out), len(c.aborted))
		if err != nil {
			return
		}
		copy(b.bytes, out)
		made := c.result(b)
		w.do(func(m *machine, now time.Time) { m.shelve(c, made, now) })
		if cap(out) > maxScratch {
			out = nil
		}
	}
}

// A Region is records in the buffer, which stay valid until Release. It implements
// partition.Region and wire.Memory.
type Region struct {
	owner    *Cache
	chunk    *chunk
	bytes    []byte
	next     int64
	holder   Holder
	recalled time.Time
}

// Bytes returns the records. They must not be changed.
func (r *Region) Bytes() []byte { return r.bytes }

// Size returns their length.
func (r *Region) Size() int { return len(r.bytes) }

// Next returns the offset after the last whole record.
func (r *Region) Next() int64 { return r.next }

// Compacted reports true, because Kafka does not tell which parts of a log it has compacted.
func (r *Region) Compacted() bool { return true }

// File returns nil, because the region is in memory.
func (r *Region) File() (*os.File, int64) { return nil, 0 }

// String names the region in errors.
func (r *Region) String() string { return fmt.Sprintf("records from Kafka before offset %d", r.next) }

// ReadAt implements io.ReaderAt.
func (r *Region) ReadAt(b []byte, at int64) (int, error) {
	if at < 0 || at+int64(len(b)) > int64(len(r.bytes)) {
		return 0, fmt.Errorf("read %d bytes at %d of %s: %w", len(b), at, r, io.ErrUnexpectedEOF)
	}
	return copy(b, r.bytes[at:]), nil
}

// Release gives the memory back. It must be called exactly once.
func (r *Region) Release() { r.owner.do(func(m *machine, now time.Time) { m.release(r, now) }) }
