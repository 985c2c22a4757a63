package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// This file walks over a request's body without allocating, before the codec decodes
// it. The codec allocates an array as soon as its claimed length could fit into what
// is left of the frame, and makes 64 bytes and more out of an element's 2 or 3, and
// some 400 out of the 2 of an unknown tagged field: 4 MiB could ask for a gigabyte.

// maxElements bounds the elements of all arrays of a request: topics, partitions,
// names. Handlers keep some hundred bytes for each. One that names 100,000 partitions,
// each in a topic of its own, stays below it.
const maxElements = 200_000

// maxTags bounds the tagged fields of a request header and of each struct. Kafka
// itself has never had more than four in a struct.
const maxTags = 64

// maxString is the longest string that Kafka reads, although the compact encoding has room for more.
// The codec could write a longer one into neither a response nor a record.
const maxString = math.MaxInt16

// maxDecoded bounds the memory that decoding takes beside the frame. Records are not
// copied, so what a Produce request carries is not in it.
const maxDecoded = 32 << 20

// What a tagged field costs that the codec does not know: a map, and its entries.
const (
	costOfTags = 512
	costOfTag  = 64
	// deepTags is what a byte may cost in a tagged field that has arrays.
	deepTags = 64
)

var (
	errShort   = errors.New("it ends too early")
	errHostile = errors.New("it is too large")
)

// measure checks a body: that its arrays are all there, and not too many. cost is the
// memory that decoding it takes, in bytes, the frame itself not counted.
func (l layout) measure(body []byte, flexible bool) (cost int, err error) {
	w := walker{rest: body, flexible: flexible}
	w.structure(l)
	return w.cost, w.err
}

// walker moves over the encoding of a struct; after the first error it stands still.
type walker struct {
	rest     []byte
	flexible bool
	elements int
	cost     int
	err      error
}

func (w *walker) structure(l layout) {
	for i := range l {
		f := &l[i]
		switch f.kind {
		case fieldFixed:
			w.skip(f.width)
		case fieldString:
			n := w.length(2)
			if n > maxString && n <= len(w.rest) {
				w.err = fmt.Errorf("%w: a string of %d bytes, at most %d", errHostile, n, maxString)
			}
			w.cost += n + 2*8 // with a pointer to it, perhaps
			w.skip(n)
		case fieldBytes:
			w.skip(w.length(4)) // not copied
		case fieldArray:
			w.array(f)
		case fieldOptional:
			w.optional(f)
		case fieldTags:
			w.tags(f.deep)
		}
		if w.err != nil {
			return
		}
	}
}

func (w *walker) array(f *field) {
	n := w.length(4)
	w.elements += n
	if n > len(w.rest) {
		w.err = errShort
	} else if w.elements > maxElements {
		w.err = fmt.Errorf("%w: more than %d elements in its arrays", errHostile, maxElements)
	}
	if w.err != nil {
		return
	}
	w.cost += n * f.size
	if len(f.elem) == 1 && f.elem[0].kind == fieldFixed {
		w.skip(n * f.elem[0].width)
		return
	}
	for range n {
		w.structure(f.elem)
		if w.err != nil {
			return
		}
	}
}

func (w *walker) optional(f *field) {
	if len(w.rest) == 0 {
		w.err = errShort
		return
	}
	there := int8(w.rest[0]) >= 0
	w.rest = w.rest[1:]
	if there {
		w.cost += f.size
		w.structure(f.elem)
	}
}

func (w *walker) skip(n int) {
	switch {
	case w.err != nil:
	case n > len(w.rest):
		w.err = errShort
	default:
		w.rest = w.rest[n:]
	}
}

// length reads a length of the given width in the old encoding, or a compact one.
// Null is 0.
func (w *walker) length(width int) int {
	if w.flexible {
		if len(w.rest) > 0 && w.rest[0] < 0x80 { // nearly always
			n := int(w.rest[0])
			w.rest = w.rest[1:]
			return max(n-1, 0)
		}
		n, rest, err := readUvarint(w.rest)
		w.rest, w.err = rest, err
		return max(int(int32(n))-1, 0)
	}
	if len(w.rest) < width {
		w.err = errShort
		return 0
	}
	var n int
	if width == 2 {
		n = int(int16(binary.BigEndian.Uint16(w.rest)))
	} else {
		n = int(int32(binary.BigEndian.Uint32(w.rest)))
	}
	w.rest = w.rest[width:]
	return max(n, 0)
}

func (w *walker) tags(deep bool) {
	if len(w.rest) > 0 && w.rest[0] == 0 { // nearly always
		w.rest = w.rest[1:]
		return
	}
	before := len(w.rest)
	var count int
	count, w.rest, w.err = skipTags(w.rest)
	w.cost += costOfTags + count*costOfTag
	if deep {
		w.cost += (before - len(w.rest)) * deepTags
	}
}

// skipTags moves over a section of tagged fields, and counts them.
func skipTags(b []byte) (int, []byte, error) {
	count, b, err := readUvarint(b)
	if err != nil {
		return 0, nil, fmt.Errorf("count of tagged fields: %w", err)
	}
	if count > maxTags {
		return 0, nil, fmt.Errorf("%d tagged fields, at most %d", count, maxTags)
	}
	for range count {
		var size uint32
		if _, b, err = readUvarint(b); err == nil {
			size, b, err = readUvarint(b)
		}
		if err != nil {
			return 0, nil, fmt.Errorf("tagged field: %w", err)
		}
		if uint64(size) > uint64(len(b)) {
			return 0, nil, fmt.Errorf("tagged field of %d bytes: %w", size, errShort)
		}
		b = b[size:]
	}
	return int(count), b, nil
}

// readUvarint reads an unsigned 32-bit varint of at most 5 bytes.
func readUvarint(b []byte) (uint32, []byte, error) {
	n, width := binary.Uvarint(b[:min(len(b), binary.MaxVarintLen32)])
	if width <= 0 || n > 1<<32-1 {
		return 0, nil, fmt.Errorf("varint: %w", errShort)
	}
	return uint32(n), b[width:], nil
}
