package fetchcache

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const (
	// A chunk has a mark of markSize bytes about every markDistance bytes.
	markDistance, markSize = 4 << 10, 16
	// minEntry is the size of an empty message of format 0. Its first 17 bytes are laid out like those
	// of a batch.
	minEntry = 26
	atMagic  = 16
	// abortedSize is what an aborted transaction takes in memory.
	abortedSize = 24
	// windowBytes bounds the chunks of one partition and format that a session has brought.
	windowBytes = 4 << 20
)

// A chunk holds all records of a partition with offsets in [from, to), as whole entries: batches,
// or messages of the old formats. Its contents never change.
type chunk struct {
	*block
	from, to  int64
	marks     []mark
	aborted   []transaction
	zstd, old bool  // it has such entries
	err       error // the records cannot be converted; the chunk has none

	fetched  time.Time // when its records came from Kafka
	window   bool      // a session has brought it
	onward   bool      // a reader has come to it from the chunk before
	finished bool      // a reader has read to its end
	reads    int
	pins     int
	used     time.Time
	promises int       // to readers and conversions that have not come yet
	until    time.Time // when those lapse

	shelf         *shelf // nil once it is dropped
	queue         *queue
	before, after *chunk
}

// A mark is the position of an entry, and the offset after the entry before it.
type mark struct {
	at     int
	offset int64
}

// A Transaction is one that was aborted.
type Transaction struct {
	Producer int64
	First    int64 // offset of its first record
}

type transaction struct {
	Transaction
	marker int64 // offset of its end; MaxInt64 if that is not in the chunk
}

// entryAt returns the size of the entry at the start of b, and the offset after its last record.
func entryAt(b []byte) (size int, next int64) {
	size = recordbatch.LengthPrefix + int(binary.BigEndian.Uint32(b[8:]))
	next = int64(binary.BigEndian.Uint64(b)) + 1
	if b[atMagic] == recordbatch.Magic {
		next += int64(binary.BigEndian.Uint32(b[23:]))
	}
	return size, next
}

// newChunk indexes the entries in b, which begin with the one that holds offset. It leaves out a
// partial entry at the end, and a malformed one unless that is the first.
func newChunk(b *block, offset int64, aborted []Transaction) (*chunk, error) {
	c := &chunk{block: b, from: offset, to: offset, marks: make([]mark, 0, len(b.bytes)/markDistance+1)}
	var markers map[int64][]int64 // by producer
	at := 0
	for len(b.bytes)-at >= minEntry {
		entry := b.bytes[at:]
		h, err := checkEntry(entry)
		if err != nil && at == 0 {
			b.bytes = b.bytes[:0] // a chunk has only checked entries
			return c, fmt.Errorf("the records at offset %d are malformed: %v: %w", offset, err, kerr.CorruptMessage)
		}
		if err != nil || h.Size() > int64(len(entry)) || at > 0 && h.Next() <= c.to {
			break
		}
		if at == 0 {
			c.from = min(offset, h.BaseOffset)
			c.to = c.from
		}
		if at >= len(c.marks)*markDistance {
			c.marks = append(c.marks, mark{at, c.to})
		}
		if len(aborted) > 0 && h.Attributes&recordbatch.Control != 0 {
			if markers == nil {
				markers = map[int64][]int64{}
			}
			markers[h.ProducerID] = append(markers[h.ProducerID], h.BaseOffset)
		}
		c.old = c.old || entry[atMagic] != recordbatch.Magic
		c.zstd = c.zstd || h.Codec() == recordbatch.Zstd
		at, c.to = at+int(h.Size()), h.Next()
	}
	b.bytes = b.bytes[:at]
	c.aborted = make([]transaction, len(aborted))
	for i, t := range aborted {
		c.aborted[i] = transaction{t, math.MaxInt64}
		if n, _ := slices.BinarySearch(markers[t.Producer], t.First); n < len(markers[t.Producer]) {
			c.aborted[i].marker = markers[t.Producer][n]
		}
	}
	return c, nil
}

// checkEntry returns the header of the entry at the start of b. For an old message, and for a batch
// whose header is cut off, only the offset and the length are set.
func checkEntry(b []byte) (h recordbatch.Header, err error) {
	h.BaseOffset, h.Length = int64(binary.BigEndian.Uint64(b)), int32(binary.BigEndian.Uint32(b[8:]))
	switch magic := b[atMagic]; {
	case magic > recordbatch.Magic:
		err = fmt.Errorf("unknown format %d", magic)
	case h.BaseOffset < 0 || h.BaseOffset > math.MaxInt64-math.MaxInt32:
		err = fmt.Errorf("offset %d", h.BaseOffset)
	case h.Size() < minEntry || magic == recordbatch.Magic && h.Size() < recordbatch.HeaderSize:
		err = fmt.Errorf("length %d", h.Length)
	case magic == recordbatch.Magic && len(b) >= recordbatch.HeaderSize:
		err = h.Parse(b)
	}
	return h, err
}

// seek returns the mark of the first entry that has records from offset on, or that of the end.
func (c *chunk) seek(offset int64) mark {
	m := mark{0, c.from}
	if n := sort.Search(len(c.marks), func(i int) bool { return c.marks[i].offset > offset }); n > 0 {
		m = c.marks[n-1]
	}
	for m.at < len(c.bytes) {
		size, next := entryAt(c.bytes[m.at:])
		if next > offset {
			break
		}
		m = mark{m.at + size, next}
	}
	return m
}

// fit returns the end of the entries from start on that fit into room. It is start if none does.
func (c *chunk) fit(start mark, room int) mark {
	if room >= len(c.bytes)-start.at {
		return mark{len(c.bytes), c.to}
	}
	m, limit := start, start.at+room
	if n := sort.Search(len(c.marks), func(i int) bool { return c.marks[i].at > limit }); n > 0 && c.marks[n-1].at > m.at {
		m = c.marks[n-1]
	}
	for {
		size, next := entryAt(c.bytes[m.at:])
		if m.at+size > limit {
			return m
		}
		m = mark{m.at + size, next}
	}
}

// abortedIn returns the aborted transactions that overlap [from, to). A reader that was told of one
// whose marker it does not get would drop the same producer's next transaction, too.
func (c *chunk) abortedIn(from, to int64) (list []Transaction) {
	for _, t := range c.aborted {
		if t.First < to && t.marker >= from {
			list = append(list, t.Transaction)
		}
	}
	return list
}

// A shelf has the chunks of one partition in one format. They may overlap, but none contains
// another, so they are sorted by both ends.
type shelf struct {
	chunks      []*chunk
	window      []*chunk // oldest first; some may be dropped already
	windowBytes int
}

// after returns the index of the first chunk that ends after offset.
func (s *shelf) after(offset int64) int {
	return sort.Search(len(s.chunks), func(i int) bool { return s.chunks[i].to > offset })
}

// find returns a chunk that covers offset, or nil.
func (s *shelf) find(offset int64) *chunk {
	if i := s.after(offset); i < len(s.chunks) && s.chunks[i].from <= offset {
		return s.chunks[i]
	}
	return nil
}

func (s *shelf) remove(c *chunk) {
	if i := s.after(c.to - 1); i == 0 { // a window loses its first chunk with each new one
		s.chunks[0], s.chunks = nil, s.chunks[1:]
	} else {
		s.chunks = slices.Delete(s.chunks, i, i+1)
	}
	c.shelf = nil
}

// insert adds a chunk, and drops those that it makes useless. It returns the chunk that has c's
// records from now on, which may be one that had them before.
func (s *shelf) insert(c *chunk, b *buffer) *chunk {
	if i := s.after(c.to - 1); i < len(s.chunks) && s.chunks[i].from <= c.from {
		b.discard(c)
		return s.chunks[i]
	}
	i := s.after(c.to)
	for ; i > 0 && s.chunks[i-1].from >= c.from; i-- {
		b.drop(s.chunks[i-1])
	}
	s.chunks, c.shelf = slices.Insert(s.chunks, i, c), s
	if c.window {
		s.window, s.windowBytes = append(s.window, c), s.windowBytes+c.cost
	}
	for s.windowBytes > windowBytes && len(s.window) > 1 {
		oldest := s.window[0]
		s.window[0], s.window, s.windowBytes = nil, s.window[1:], s.windowBytes-oldest.cost
		if oldest.queue != &b.promised {
			b.drop(oldest)
		}
	}
	return c
}

func (s *shelf) clear(b *buffer) {
	for len(s.chunks) > 0 {
		b.drop(s.chunks[0])
	}
	*s = shelf{}
}
