package recordbatch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

const (
	// MaxDecompressed bounds the records that are held in memory whole. A batch of the
	// default size that compresses a hundredfold still fits.
	MaxDecompressed = 128 << 20
	// maxWindow bounds the history of a stream. It is the window of zstd's highest level.
	maxWindow = 128 << 20
	// maxSnappyRatio is the most that snappy compresses: 64 bytes to 3.
	maxSnappyRatio = 22
)

// ErrTooLong reports records that decompress to more than the limit.
var ErrTooLong = errors.New("the records are longer than the limit")

// Decompress fails if src is malformed or holds more than maxBytes. It never takes more
// memory than a small multiple of maxBytes.
func Decompress(codec int8, src []byte, maxBytes int) ([]byte, error) {
	return new(decoder).decompress(codec, src, maxBytes)
}

// decoder keeps the buffers and tables of the codecs from one batch to the next. It starts
// no goroutines, and needs no closing.
type decoder struct {
	out    bytes.Buffer
	src    bytes.Reader
	gzip   gzip.Reader
	snappy snappyReader
	lz4    *lz4.Reader

	zstd, zstdStream *zstd.Decoder
}

// decompress returns records that are valid until the next call.
func (d *decoder) decompress(codec int8, src []byte, maxBytes int) ([]byte, error) {
	d.out.Reset()
	if codec == Zstd {
		return d.decompressZstd(src, maxBytes)
	}
	r, err := d.stream(codec, src, maxBytes)
	if err != nil {
		return nil, err
	}
	if _, err := d.out.ReadFrom(io.LimitReader(r, int64(maxBytes)+1)); err != nil {
		return nil, err
	}
	if d.out.Len() > maxBytes {
		return nil, ErrTooLong
	}
	return d.out.Bytes(), nil
}

// decompressZstd tries ever larger buffers. A stream would allocate the whole window that
// the producer announces, which may be 128 MiB for a batch of a few bytes.
func (d *decoder) decompressZstd(src []byte, maxBytes int) (out []byte, err error) {
	if d.zstd == nil {
		if d.zstd, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecodeAllCapLimit(true)); err != nil {
			return nil, fmt.Errorf("zstd: %w", err)
		}
	}
	for size := max(d.out.Cap(), 8*len(src), 4<<10); ; size *= 4 {
		size = min(size, maxBytes)
		d.out.Grow(size)
		out, err = d.zstd.DecodeAll(src, d.out.AvailableBuffer()[:0:size])
		// The library reports a full buffer in several ways.
		switch full := len(out) > size || errors.Is(err, zstd.ErrDecoderSizeExceeded) || err != nil && len(out)+zstdBlock > size; {
		case full && size == maxBytes:
			return nil, ErrTooLong
		case full:
		case err != nil:
			return nil, fmt.Errorf("zstd: %w", err)
		default:
			return out, nil
		}
	}
}

// zstdBlock is the most that one block of a zstd frame holds.
const zstdBlock = 128 << 10

// stream returns a reader of the records. maxBlock bounds a block of snappy, which can
// only be decoded whole.
func (d *decoder) stream(codec int8, src []byte, maxBlock int) (_ io.Reader, err error) {
	d.src.Reset(src)
	switch codec {
	case Gzip:
		return &d.gzip, d.gzip.Reset(&d.src)
	case Snappy:
		d.snappy = snappyReader{blocks: NewSnappyBlocks(src), maxBlock: maxBlock, buf: d.snappy.buf}
		return &d.snappy, nil
	case Lz4:
		if d.lz4 == nil {
			d.lz4 = lz4.NewReader(nil)
		}
		d.lz4.Reset(&d.src)
		return d.lz4, nil
	case Zstd:
		if d.zstdStream != nil {
			return d.zstdStream, d.zstdStream.Reset(&d.src)
		}
		// The mode for low memory would move the whole window for each MiB.
		d.zstdStream, err = zstd.NewReader(&d.src, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(false), zstd.WithDecoderMaxMemory(maxWindow))
		return d.zstdStream, err
	}
	return nil, fmt.Errorf("codec %d cannot be decompressed", codec)
}

// The framing that Java producers put around snappy: a magic, two versions, then
// blocks behind their length.
const (
	xerialMagic  = "\x82SNAPPY\x00"
	xerialHeader = len(xerialMagic) + 8
)

// SnappyBlocks splits compressed records into blocks. They are one bare block, or have the
// framing of Java producers.
type SnappyBlocks struct {
	rest   []byte
	framed bool
}

// NewSnappyBlocks returns the blocks of src.
func NewSnappyBlocks(src []byte) SnappyBlocks {
	if len(src) >= xerialHeader && string(src[:len(xerialMagic)]) == xerialMagic {
		return SnappyBlocks{src[xerialHeader:], true}
	}
	return SnappyBlocks{src, false}
}

// More reports whether any bytes are left.
func (s *SnappyBlocks) More() bool { return len(s.rest) > 0 }

// Next returns the next block and its decompressed size.
func (s *SnappyBlocks) Next() (block []byte, size int, err error) {
	block, rest := s.rest, []byte(nil)
	if s.framed {
		if len(block) < 4 || uint64(binary.BigEndian.Uint32(block)) > uint64(len(block)-4) {
			return nil, 0, errors.New("a block is cut off")
		}
		end := 4 + int(binary.BigEndian.Uint32(block))
		block, rest = block[4:end], block[end:]
	}
	s.rest = rest
	size, err = snappy.DecodedLen(block)
	return block, size, err
}

// snappyReader decompresses one block at a time.
type snappyReader struct {
	blocks      SnappyBlocks
	maxBlock    int
	buf, unread []byte
}

func (r *snappyReader) Read(b []byte) (int, error) {
	for len(r.unread) == 0 {
		if !r.blocks.More() {
			return 0, io.EOF
		}
		if err := r.decodeBlock(); err != nil {
			return 0, fmt.Errorf("snappy: %w", err)
		}
	}
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *snappyReader) decodeBlock() error {
	block, n, err := r.blocks.Next()
	if err != nil {
		return err
	}
	if n > r.maxBlock {
		return ErrTooLong
	}
	r.buf, err = snappy.Decode(r.buf[:cap(r.buf)], block)
	r.unread = r.buf
	return err
}
