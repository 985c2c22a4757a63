package recordbatch

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"sync"
	"weak"
)

// MaxScanned bounds the decompressed records that a producer may send. It is the most that
// franz-go's consumers read by default.
const MaxScanned = 1 << 30

// smallBatch is the most that is decompressed in one piece. With their default settings,
// clients stay below a quarter of it.
const smallBatch = 4 << 20

// Summary is what a log needs to know of the records of a batch.
type Summary struct {
	Bytes      int   // uncompressed
	Earliest   int64 // smallest timestamp from 0 on; MaxInt64 if there is none
	Latest     int64 // largest timestamp
	Keyless    bool  // a record has no key
	OffsetGaps bool  // the offset deltas are not 0, 1, 2, ...
}

// A Visitor is called for each record of a batch. It may be nil.
type Visitor func(offsetDelta int32, timestamp int64)

func (s *Summary) add(h *Header, i int32, r *Record, visit Visitor) {
	ts := h.FirstTimestamp + r.TimestampDelta
	if visit != nil {
		visit(r.OffsetDelta, ts)
	}
	if ts >= 0 {
		s.Earliest = min(s.Earliest, ts)
	}
	s.Latest = max(s.Latest, ts)
	s.Keyless = s.Keyless || r.Key == nil
	s.OffsetGaps = s.OffsetGaps || r.OffsetDelta != i
}

// Summarize checks that b holds exactly h.NumRecords well-formed, uncompressed records.
func Summarize(h *Header, b []byte, visit Visitor) (_ Summary, err error) {
	s := Summary{Bytes: len(b), Earliest: math.MaxInt64, Latest: math.MinInt64}
	var r Record
	for i := range h.NumRecords {
		if b, err = r.Parse(b); err == nil {
			err = r.CheckHeaders()
		}
		if err != nil {
			return s, fmt.Errorf("record %d of %d: %w", i, h.NumRecords, err)
		}
		s.add(h, i, &r, visit)
	}
	if len(b) != 0 {
		return s, errExtraBytes
	}
	return s, nil
}

var errExtraBytes = errors.New("there are bytes after the last record")

// A Scanner summarizes compressed batches in bounded memory, however many goroutines use
// it. Small batches take one buffer per processor. Large ones are streamed one at a time,
// and do not delay the small ones. The zero value is ready for use.
type Scanner struct {
	once         sync.Once
	small, large chan struct{}
	decoders     sync.Pool // of *decoder
	// streamer is the decoder of the last large batch. Its window is too large to keep, and
	// too large to allocate again before it is collected.
	streamer weak.Pointer[decoder]
}

// Scan is Summarize for the body of any batch. Compressed records of more than maxBytes
// are ErrTooLong.
func (s *Scanner) Scan(h *Header, body []byte, maxBytes int, visit Visitor) (Summary, error) {
	if h.Codec() == None {
		return Summarize(h, body, visit)
	}
	s.once.Do(func() { s.small, s.large = make(chan struct{}, runtime.GOMAXPROCS(0)), make(chan struct{}, 1) })
	sum, err := s.scanSmall(h, body, min(maxBytes, smallBatch), visit)
	if !errors.Is(err, ErrTooLong) {
		return sum, err
	}
	s.large <- struct{}{}
	defer func() { <-s.large }()
	d := s.streamer.Value()
	if d == nil {
		d = new(decoder)
		s.streamer = weak.Make(d)
	}
	r, err := d.stream(h.Codec(), body, min(maxBytes, max(maxWindow, maxSnappyRatio*len(body))))
	if err != nil {
		return sum, err
	}
	return summarizeStream(h, r, maxBytes, visit)
}

func (s *Scanner) scanSmall(h *Header, body []byte, maxBytes int, visit Visitor) (Summary, error) {
	s.small <- struct{}{}
	defer func() { <-s.small }()
	d, ok := s.decoders.Get().(*decoder)
	if !ok {
		d = new(decoder)
	}
	defer s.decoders.Put(d)
	records, err := d.decompress(h.Codec(), body, maxBytes)
	if err != nil {
		return Summary{}, err
	}
	return Summarize(h, records, visit)
}

// summarizeStream is Summarize without holding any record in memory.
func summarizeStream(h *Header, r io.Reader, maxBytes int, visit Visitor) (Summary, error) {
	s := Summary{Earliest: math.MaxInt64, Latest: math.MinInt64}
	in := recordStream{r: bufio.NewReaderSize(r, 64<<10)}
	for i := range h.NumRecords {
		record := in.next(int64(maxBytes))
		if in.err != nil {
			return s, fmt.Errorf("record %d of %d: %w", i, h.NumRecords, in.err)
		}
		s.add(h, i, &record, visit)
	}
	s.Bytes = int(in.at)
	switch _, err := in.r.ReadByte(); err {
	case io.EOF:
		return s, nil
	case nil:
		return s, errExtraBytes
	default:
		return s, err
	}
}

// recordStream reads the fields of records until the first error.
type recordStream struct {
	r       *bufio.Reader
	at, end int64 // bytes read; the end of the current record
	fields  int
	err     error
}

// maxFields bounds the keys and values of a batch, including those of headers. Without it
// a few KB could hold 500 million empty headers, which take many seconds to read.
const maxFields = 1 << 25

// next reads a record. Of its key, value and headers it keeps only whether the key is null.
func (s *recordStream) next(maxBytes int64) (r Record) {
	length := s.varint()
	if s.err == nil && length > maxBytes-s.at {
		s.err = ErrTooLong
	}
	s.require(length > 0)
	s.end = s.at + length
	s.skip(1) // attributes
	r.TimestampDelta = s.varint()
	delta := s.varint()
	s.require(delta >= 0 && delta <= math.MaxInt32)
	r.OffsetDelta = int32(delta)
	if s.skipField() {
		r.Key = []byte{}
	}
	s.skipField()
	headers := s.varint()
	for ; headers > 0 && s.err == nil; headers-- {
		s.require(s.skipField())
		s.skipField()
	}
	s.require(headers == 0 && s.at == s.end)
	return r
}

func (s *recordStream) require(ok bool) {
	if !ok && s.err == nil {
		s.err = errors.New("it is malformed")
	}
}

// ReadByte implements io.ByteReader.
func (s *recordStream) ReadByte() (byte, error) {
	s.at++
	return s.r.ReadByte()
}

func (s *recordStream) varint() (n int64) {
	if s.err == nil {
		n, s.err = binary.ReadVarint(s)
	}
	return n
}

func (s *recordStream) skip(n int64) {
	s.require(n >= 0 && n <= s.end-s.at)
	if s.err == nil {
		_, s.err = s.r.Discard(int(n))
		s.at += n
	}
}

// skipField skips a key or value, and reports whether it is not null.
func (s *recordStream) skipField() bool {
	s.fields++
	if s.fields > maxFields && s.err == nil {
		s.err = fmt.Errorf("the batch has more than %d records and headers", maxFields/2)
	}
	n := s.varint()
	if n != -1 {
		s.skip(n)
	}
	return n != -1
}
