package recordbatch

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
)

// Codecs of records, as in the attributes of a batch.
const (
	None   = 0
	Gzip   = 1
	Snappy = 2
	Lz4    = 3
	Zstd   = 4
)

// MaxDecompressed bounds the records of a stored batch. A batch of the default size that
// compresses a hundredfold still fits.
const MaxDecompressed = 128 << 20

// ErrTooLong reports records that decompress to more than the limit.
var ErrTooLong = errors.New("the records are longer than the limit")

// Decompress fails if src is malformed or holds more than maxBytes. It never takes more
// memory than a small multiple of maxBytes.
func Decompress(codec int8, src []byte, maxBytes int) ([]byte, error) {
	switch codec {
	case Gzip:
		r, err := gzip.NewReader(bytes.NewReader(src))
		if err != nil {
			return nil, fmt.Errorf("gzip: %w", err)
		}
		return readBounded(r, maxBytes)
	case Snappy:
		return decompressSnappy(src, maxBytes)
	case Lz4:
		return readBounded(lz4.NewReader(bytes.NewReader(src)), maxBytes)
	case Zstd:
		r, err := zstd.NewReader(bytes.NewReader(src), zstd.WithDecoderConcurrency(1),
			zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxMemory(uint64(maxBytes)))
		if err != nil {
			return nil, fmt.Errorf("zstd: %w", err)
		}
		defer r.Close()
		return readBounded(r, maxBytes)
	}
	return nil, fmt.Errorf("codec %d cannot be decompressed", codec)
}

// The framing that Java producers put around snappy: a magic, two versions, then
// blocks behind their length.
const (
	xerialMagic  = "\x82SNAPPY\x00"
	xerialHeader = len(xerialMagic) + 8
)

func decompressSnappy(src []byte, maxBytes int) ([]byte, error) {
	if len(src) < xerialHeader || string(src[:len(xerialMagic)]) != xerialMagic {
		return appendSnappy(nil, src, maxBytes)
	}
	var out []byte
	for src = src[xerialHeader:]; len(src) > 0; {
		if len(src) < 4 {
			return nil, errors.New("snappy: the length of a block is cut off")
		}
		n := binary.BigEndian.Uint32(src)
		if src = src[4:]; uint64(n) > uint64(len(src)) {
			return nil, errors.New("snappy: a block is cut off")
		}
		var err error
		if out, err = appendSnappy(out, src[:n], maxBytes); err != nil {
			return nil, err
		}
		src = src[n:]
	}
	return out, nil
}

func appendSnappy(out, block []byte, maxBytes int) ([]byte, error) {
	n, err := snappy.DecodedLen(block)
	if err != nil {
		return nil, fmt.Errorf("snappy: %w", err)
	}
	if n > maxBytes-len(out) {
		return nil, ErrTooLong
	}
	decoded, err := snappy.Decode(nil, block)
	if err != nil {
		return nil, fmt.Errorf("snappy: %w", err)
	}
	return append(out, decoded...), nil
}

// kafkaFastLz4 is the level that selects the fast compressor in Kafka. All others select LZ4 HC.
const kafkaFastLz4 = 9

// Compress compresses records in a form that every client can read. Levels are Kafka's;
// 0 selects the codec's default.
func Compress(codec int8, level int, records []byte) ([]byte, error) {
	var out bytes.Buffer
	var w io.WriteCloser
	switch codec {
	case None:
		return records, nil
	case Gzip:
		z, err := gzip.NewWriterLevel(&out, cmp.Or(level, gzip.DefaultCompression))
		if err != nil {
			return nil, fmt.Errorf("gzip: %w", err)
		}
		w = z
	case Snappy:
		return snappy.Encode(nil, records), nil
	case Lz4:
		z := lz4.NewWriter(&out)
		// Clients of Kafka 0.8 refuse frames with a checksum of the content. Batches have one
		// of their own.
		options := []lz4.Option{lz4.ChecksumOption(false)}
		if len(records) <= 64<<10 {
			// Readers allocate a whole block, however small the batch is.
			options = append(options, lz4.BlockSizeOption(lz4.Block64Kb))
		}
		if err := z.Apply(options...); err != nil {
			return nil, fmt.Errorf("lz4: %w", err)
		}
		if level > 0 && level != kafkaFastLz4 {
			// This library's levels end at 9, and are powers of two.
			if err := z.Apply(lz4.CompressionLevelOption(lz4.Level1 << (min(level, 9) - 1))); err != nil {
				return nil, fmt.Errorf("lz4: %w", err)
			}
		}
		w = z
	case Zstd:
		z, err := zstd.NewWriter(&out, zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true),
			zstd.WithEncoderLevel(zstd.EncoderLevelFromZstd(cmp.Or(level, 3))))
		if err != nil {
			return nil, fmt.Errorf("zstd: %w", err)
		}
		w = z
	default:
		return nil, fmt.Errorf("codec %d cannot be compressed", codec)
	}
	_, err := w.Write(records)
	if err = errors.Join(err, w.Close()); err != nil {
		return nil, fmt.Errorf("compress with codec %d: %w", codec, err)
	}
	return out.Bytes(), nil
}

func readBounded(r io.Reader, maxBytes int) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, int64(maxBytes)+1))
	if err == nil && len(b) > maxBytes {
		err = ErrTooLong
	}
	if err != nil {
		return nil, err
	}
	return b, nil
}
