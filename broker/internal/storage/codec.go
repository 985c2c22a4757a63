package storage

import (
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// Codecs of records, as in the attributes of a batch.
const (
	CodecNone   = recordbatch.None
	CodecGzip   = recordbatch.Gzip
	CodecSnappy = recordbatch.Snappy
	CodecLz4    = recordbatch.Lz4
	CodecZstd   = recordbatch.Zstd
)

// Decompressor returns the records of a batch, or an error when they are malformed
// or longer than maxBytes. It must not take more memory than a small multiple of
// maxBytes whatever src holds.
type Decompressor func(codec int8, src []byte, maxBytes int) ([]byte, error)

// Decompress is the default Decompressor.
func Decompress(codec int8, src []byte, maxBytes int) ([]byte, error) {
	return recordbatch.Decompress(codec, src, maxBytes)
}

// Compress is the reverse of Decompress. Every client can read its output.
func Compress(codec int8, records []byte) ([]byte, error) {
	return recordbatch.Compress(codec, 0, records)
}

// records returns the uncompressed records of a batch.
func (o *Options) records(batch []byte, h *Header) ([]byte, error) {
	if h.codec() == CodecNone {
		return batch[headerSize:], nil
	}
	if o.Decompress == nil {
		return Decompress(h.codec(), batch[headerSize:], recordbatch.MaxDecompressed)
	}
	return o.Decompress(h.codec(), batch[headerSize:], recordbatch.MaxDecompressed)
}

// Decoders holds the memory in which logs check compressed batches. Logs that share it
// share one bound. The zero value is ready for use.
type Decoders struct{ scanner recordbatch.Scanner }

// summarize reads all records of a batch.
func (o *Options) summarize(batch []byte, h *Header, maxBytes int, visit recordbatch.Visitor) (recordbatch.Summary, error) {
	if o.Decompress == nil || h.codec() == CodecNone {
		return o.Decoders.scanner.Scan(h.format(), batch[headerSize:], maxBytes, visit)
	}
	records, err := o.Decompress(h.codec(), batch[headerSize:], maxBytes)
	if err != nil {
		return recordbatch.Summary{}, err
	}
	return recordbatch.Summarize(h.format(), records, visit)
}
