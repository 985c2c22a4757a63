package fetchcache

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

var modelID = uuid.UUID{1}

// A modelLog is a partition in Kafka. It has one transactional producer.
type modelLog struct {
	batches       []modelBatch
	end           int64
	open          int64 // first offset of the open transaction, or -1
	aborted       []transaction
	leader, epoch int32
	// A cold log has records only for the first partition of a request, and a stuck one has none.
	cold, stuck bool
}

type modelBatch struct {
	recordbatch.Header
	bytes   []byte
	offsets []int64 // of its records
}

func (l *modelLog) stable() int64 {
	if l.open >= 0 {
		return l.open
	}
	return l.end
}

// add appends a batch whose values begin with their offsets. Like compaction, it leaves gaps.
func (l *modelLog) add(rng *rand.Rand, attributes int16, records, size int) {
	b := modelBatch{Header: recordbatch.Header{BaseOffset: l.end + int64(rng.IntN(2)), Attributes: attributes, NumRecords: int32(records), ProducerID: 7}}
	var body []byte
	for i := range records {
		b.LastOffsetDelta += int32(min(i, 1+rng.IntN(2)))
		offset := b.BaseOffset + int64(b.LastOffsetDelta)
		value := binary.BigEndian.AppendUint64(make([]byte, 0, 8+size), uint64(offset))
		body = (&recordbatch.Record{OffsetDelta: b.LastOffsetDelta, Value: value[:8+size]}).Append(body)
		b.offsets = append(b.offsets, offset)
	}
	body, _ = recordbatch.Compress(b.Codec(), 1, body)
	b.bytes = b.Encode(body)
	l.batches, l.end = append(l.batches, b), b.Next()
}

func (l *modelLog) grow(rng *rand.Rand) {
	attributes := []int16{0, 0, 0, 0, 0, 0, recordbatch.Snappy, recordbatch.Snappy, recordbatch.Zstd}[rng.IntN(9)]
	switch rng.IntN(6) {
	case 0:
		l.endTransaction(rng)
		return
	case 1:
		attributes |= recordbatch.Transactional
	}
	l.add(rng, attributes, 1+rng.IntN(20), rng.IntN([]int{10, 1000, 10_000}[rng.IntN(3)]))
	if attributes&recordbatch.Transactional != 0 && l.open < 0 {
		l.open = l.batches[len(l.batches)-1].BaseOffset
	}
}

func (l *modelLog) endTransaction(rng *rand.Rand) {
	if l.open < 0 {
		return
	}
	l.add(rng, recordbatch.Transactional|recordbatch.Control, 1, 0)
	if rng.IntN(2) == 0 {
		l.aborted = append(l.aborted, transaction{Transaction{7, l.open}, l.end - 1})
	}
	l.open = -1
}

// records returns the offsets from one on that a reader's application must get.
func (l *modelLog) records(from int64, committed bool) (offsets []int64) {
	for _, b := range l.batches {
		aborted := slices.ContainsFunc(l.aborted, func(t transaction) bool { return t.First <= b.BaseOffset && b.BaseOffset < t.marker })
		if b.Attributes&recordbatch.Control == 0 && !(committed && aborted && b.Attributes&recordbatch.Transactional != 0) {
			offsets = append(offsets, b.offsets...)
		}
	}
	return offsets[sort.Search(len(offsets), func(i int) bool { return offsets[i] >= from }):]
}

// A modelAnswer is one partition of a response that is on its way.
type modelAnswer struct {
	answer
	records []byte
	aborted []Transaction
}

// fetch answers as Kafka does: cut at the limit, unless the first batch of the response is larger.
func (l *modelLog) fetch(w *want, from sourceKey, room int, first bool) modelAnswer {
	a := modelAnswer{answer: answer{id: modelID, number: w.Number, Bounds: noBounds}}
	switch {
	case from.broker != l.leader:
		a.err = kerr.NotLeaderForPartition
	case w.epoch != l.epoch:
		a.err = kerr.FencedLeaderEpoch
	case w.offset > l.end:
		a.err = kerr.OffsetOutOfRange
	}
	if a.err != nil {
		return a
	}
	a.Bounds, room = Bounds{0, l.stable(), l.end}, min(room, w.maxBytes)
	next := w.offset
	for _, b := range l.batches[sort.Search(len(l.batches), func(i int) bool { return l.batches[i].Next() > w.offset }):] {
		if first && len(a.records) == 0 {
			room = max(room, len(b.bytes))
		}
		if len(a.records) >= room || from.committed && b.BaseOffset >= l.stable() {
			break
		}
		a.records, next = append(a.records, b.bytes[:min(len(b.bytes), room-len(a.records))]...), b.Next()
	}
	for _, t := range l.aborted {
		if from.committed && t.marker >= w.offset && t.First < next {
			a.aborted = append(a.aborted, t.Transaction)
		}
	}
	return a
}

// A modelConn is a connection of the driver, together with Kafka's side of it.
type modelConn struct {
	source   *source
	kind     requestKind
	session  map[int32]*want // Kafka's
	epoch    int32
	request  *request
	deadline time.Time
	answers  []modelAnswer // nil while Kafka holds the request
	claim    *claim
}

// step does the next thing that the connection can do, and reports whether there was one.
func (c *modelConn) step(w *world) bool {
	m := w.machine
	switch {
	case c.request == nil:
		return c.send(w)
	case c.claim == nil && w.faulty && w.rng.IntN(100) == 0:
		c.finish(w, errors.New("the connection broke"))
	case c.answers == nil:
		return c.respond(w)
	case len(c.answers) == 0:
		c.finish(w, nil)
	case len(c.answers[0].records) > 0 && c.claim == nil:
		c.claim = m.claim(len(c.answers[0].records), 0)
	case c.claim != nil && len(c.claim.granted) == 0:
		return false
	default:
		a := &c.answers[0]
		want := c.request.find(&a.answer)
		if want == nil {
			w.t.Fatalf("Kafka's session still has partition %d", a.number)
		}
		if c.claim != nil {
			b := <-c.claim.granted
			w.fetched += copy(b.bytes, a.records)
			a.chunk, a.err = newChunk(b, want.offset, a.aborted)
		}
		m.answered(c.request, want, &a.answer, w.now)
		c.answers, c.claim = c.answers[1:], nil
	}
	return true
}

func (c *modelConn) send(w *world) bool {
	r := w.machine.next(c.source, c.kind, w.now)
	if r == nil {
		return false
	}
	c.request, c.deadline = r, w.now.Add(r.wait)
	if r.epoch > 0 && w.faulty && w.rng.IntN(50) == 0 {
		c.finish(w, kerr.FetchSessionIDNotFound)
		return true
	}
	if r.epoch <= 0 {
		c.session = map[int32]*want{}
	} else if r.epoch != c.epoch+1 {
		w.t.Fatalf("session epoch %d after %d", r.epoch, c.epoch)
	}
	c.epoch = r.epoch
	for _, want := range r.wants {
		c.session[want.Number] = want
	}
	for _, want := range r.forgets {
		delete(c.session, want.Number)
	}
	return true
}

func (c *modelConn) respond(w *world) bool {
	wants := slices.Clone(c.request.wants)
	for number := range int32(len(w.logs)) {
		if want := c.session[number]; want != nil && !slices.Contains(wants, want) {
			wants = append(wants, want)
		}
	}
	answers, size, failed := []modelAnswer{}, 0, false
	for _, want := range wants {
		a := w.logs[want.Number].fetch(want, c.source.sourceKey, c.request.maxBytes-size, size == 0)
		if l := w.logs[want.Number]; l.stuck || l.cold && want != wants[0] {
			a.records = nil
		}
		answers, size, failed = append(answers, a), size+len(a.records), failed || a.err != nil
	}
	if size >= int(c.request.encode(maxVersion).MinBytes) || failed || !w.now.Before(c.deadline) {
		c.answers = answers
	}
	return c.answers != nil
}

func (c *modelConn) finish(w *world, err error) {
	w.machine.finish(c.request, 1, err, w.now)
	c.request, c.answers = nil, nil
}

// offsetsIn returns the records that a client takes from a region, and the offset that it goes on from.
func offsetsIn(b []byte, from int64, aborted []Transaction) (offsets []int64, next int64, err error) {
	add := func(offset int64, value []byte) {
		if int64(binary.BigEndian.Uint64(value)) != offset {
			err = fmt.Errorf("offset %d has the value of %d", offset, binary.BigEndian.Uint64(value))
		}
		if offset >= from {
			offsets = append(offsets, offset)
		}
	}
	skipping := false
	for next = from; len(b) >= minEntry && int(binary.BigEndian.Uint32(b[8:]))+12 <= len(b); {
		size, end := entryAt(b)
		entry := b[:size]
		b, next = b[size:], end
		if entry[atMagic] != recordbatch.Magic {
			eachMessage(entry, 0, add)
			continue
		}
		batch, _, _ := recordbatch.Cut(entry)
		for len(aborted) > 0 && aborted[0].First < end {
			skipping, aborted = true, aborted[1:]
		}
		control := batch.Attributes&recordbatch.Control != 0
		skipping = skipping && !control
		if control || skipping && batch.Attributes&recordbatch.Transactional != 0 {
			continue
		}
		records, _ := batch.Records(1 << 30)
		for range batch.NumRecords {
			var r recordbatch.Record
			records, _ = r.Parse(records)
			add(batch.BaseOffset+int64(r.OffsetDelta), r.Value)
		}
	}
	return offsets, next, err
}

// eachMessage visits a message without a key, or those that it wraps.
func eachMessage(message []byte, base int64, visit func(offset int64, value []byte)) {
	offset, codec := int64(binary.BigEndian.Uint64(message)), int8(message[atMagic+1]&recordbatch.CodecMask)
	value := message[minEntry+8*int(message[atMagic]):]
	if codec == recordbatch.None {
		visit(base+offset, value)
		return
	}
	var inner [][]byte
	for rest, _ := recordbatch.Decompress(codec, value, 1<<30); len(rest) > 0; {
		size, _ := entryAt(rest)
		inner, rest = append(inner, rest[:size]), rest[size:]
	}
	for _, m := range inner {
		eachMessage(m, offset-int64(binary.BigEndian.Uint64(inner[len(inner)-1])), visit)
	}
}
