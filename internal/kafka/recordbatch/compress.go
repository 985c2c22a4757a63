package recordbatch

import (
	"bytes"
	"cmp"
	"compress/gzip"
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
