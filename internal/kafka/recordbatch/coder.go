package recordbatch

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/pierrec/lz4/v4"
)

// A Coder compresses and decompresses many batches. It keeps the tables and buffers of the
// codecs, which cost more to set up than a small batch costs to convert. The zero value is
// ready for use by one goroutine.
type Coder struct {
	decoder decoder
	out     bytes.Buffer
	gzip    *gzip.Writer
	lz4     *lz4.Writer
}

// Size returns the bytes in the buffers that grow with the batches.
func (c *Coder) Size() int { return c.out.Cap() + c.decoder.out.Cap() + cap(c.decoder.snappy.buf) }

// Decompress is like the function of that name. The result is valid until its next call.
func (c *Coder) Decompress(codec int8, src []byte, maxBytes int) ([]byte, error) {
	return c.decoder.decompress(codec, src, maxBytes)
}

// Compress is like the function of that name, at a fast level. The result is valid until
// its next call.
func (c *Coder) Compress(codec int8, records []byte) ([]byte, error) {
	c.out.Reset()
	var w io.WriteCloser
	switch codec {
	case Snappy:
		c.out.Grow(max(s2.MaxEncodedLen(len(records)), 0))
		return s2.EncodeSnappy(c.out.AvailableBuffer(), records), nil
	case Gzip:
		if c.gzip == nil {
			c.gzip = gzip.NewWriter(nil)
		}
		c.gzip.Reset(&c.out)
		w = c.gzip
	case Lz4:
		if c.lz4 == nil {
			c.lz4 = lz4.NewWriter(nil)
		}
		c.lz4.Reset(&c.out)
		// Compress gives the reasons for these options.
		if err := c.lz4.Apply(lz4.ChecksumOption(false), lz4.BlockSizeOption(lz4.Block64Kb)); err != nil {
			return nil, fmt.Errorf("lz4: %w", err)
		}
		w = c.lz4
	default:
		return Compress(codec, 0, records)
	}
	_, err := w.Write(records)
	if err = errors.Join(err, w.Close()); err != nil {
		return nil, fmt.Errorf("compress with codec %d: %w", codec, err)
	}
	return c.out.Bytes(), nil
}
