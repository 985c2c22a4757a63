package rawfetch

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// ErrTooLarge reports a batch that exceeds the limit of an [Opener].
var ErrTooLarge = errors.New("it decodes to more than the limit")

const (
	// onePassBytes is the most that is decompressed before its size is known. A larger batch
	// is decompressed twice: first to measure it, then to keep it.
	onePassBytes = 2 << 20
	// waitingBytes is the most that stays decompressed of all batches that wait for memory, which all
	// partitions may do at once. The others are decompressed again.
	waitingBytes = 4 << 20
	// maxWindow is the largest zstd window, which is also the default limit of libzstd.
	maxWindow = 128 << 20
	// maxDecoders limits the batches that are decompressed at a time, and so the windows.
	maxDecoders = 2
)

// Opener decompresses and validates batches. It is safe for concurrent use.
type Opener struct {
	limit    int
	waiting  atomic.Int64 // the bytes that stay decompressed while they wait for memory
	slots    chan struct{}
	decoders sync.Pool
}

// NewOpener returns an Opener for batches that decompress to at most limit bytes.
func NewOpener(limit int) *Opener {
	return &Opener{limit: limit, slots: make(chan struct{}, maxDecoders), decoders: sync.Pool{New: func() any { return new(decoder) }}}
}

// Memory grants the space for one decompressed batch.
type Memory interface {
	AwaitTurn() error // waits until the batch may be decompressed at all
	TryReserve(size int) bool
	Reserve(size int) error // waits
}

// Open returns a cursor at the first record. If b is compressed, Open reserves its
// decompressed size.
func (o *Opener) Open(ctx context.Context, b Batch, memory Memory) (c Cursor, err error) {
	c.header.Load(b)
	if c.header.Attributes&recordbatch.Control != 0 {
		return c, nil
	}
	body, codec := b[recordbatch.HeaderSize:], c.header.Codec()
	if codec != recordbatch.None {
		if err := memory.AwaitTurn(); err != nil {
			return Cursor{}, err
		}
	}
	switch codec {
	case recordbatch.None:
		c.data = body
	case recordbatch.Snappy:
		c.data, err = o.decompressSnappy(body, memory)
	default:
		c.data, err = o.decompressStream(ctx, codec, body, memory)
	}
	if err == nil {
		err = c.validate(o.limit)
	}
	if err != nil {
		return Cursor{}, err
	}
	c.Advance()
	return c, nil
}

func (o *Opener) decompressStream(ctx context.Context, codec int8, src []byte, memory Memory) (out []byte, err error) {
	var size int64
	err = o.withReader(ctx, codec, src, func(r io.Reader, scratch *bytes.Buffer) (err error) {
		r = io.LimitReader(r, min(int64(o.limit), math.MaxInt64-1)+1)
		if size, err = scratch.ReadFrom(io.LimitReader(r, onePassBytes)); err != nil || size < onePassBytes {
			out = bytes.Clone(scratch.Bytes())
			return err
		}
		more, err := io.Copy(io.Discard, r)
		size += more
		return err
	})
	if err != nil {
		return nil, err
	}
	if size > int64(o.limit) {
		return nil, ErrTooLarge
	}
	if !memory.TryReserve(int(size)) {
		kept := int64(len(out))
		if o.waiting.Add(kept) > waitingBytes {
			o.waiting.Add(-kept)
			out, kept = nil, 0
		}
		err = memory.Reserve(int(size))
		o.waiting.Add(-kept)
	}
	if err != nil || out != nil {
		return out, err
	}
	out = make([]byte, size)
	return out, o.withReader(ctx, codec, src, func(r io.Reader, _ *bytes.Buffer) error {
		_, err := io.ReadFull(r, out)
		return err
	})
}

// withReader calls read with the decompressed stream of src and an empty buffer.
func (o *Opener) withReader(ctx context.Context, codec int8, src []byte, read func(io.Reader, *bytes.Buffer) error) error {
	select {
	case o.slots <- struct{}{}:
		defer func() { <-o.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	d := o.decoders.Get().(*decoder)
	defer o.decoders.Put(d)
	r, err := d.reset(codec, bytes.NewReader(src))
	if err == nil {
		err = read(r, &d.scratch)
	}
	if err != nil {
		return fmt.Errorf("decompress: %w", err)
	}
	return nil
}

// decoder keeps the buffers of the codecs between batches.
type decoder struct {
	scratch bytes.Buffer
	gzip    gzip.Reader
	lz4     *lz4.Reader
	zstd    *zstd.Decoder // has no goroutines, so it needs no Close
}

func (d *decoder) reset(codec int8, src io.Reader) (_ io.Reader, err error) {
	d.scratch.Reset()
	switch codec {
	case recordbatch.Gzip:
		return &d.gzip, d.gzip.Reset(src)
	case recordbatch.Lz4:
		if d.lz4 == nil {
			d.lz4 = lz4.NewReader(nil)
		}
		d.lz4.Reset(src)
		return d.lz4, nil
	case recordbatch.Zstd:
		if d.zstd == nil {
			d.zstd, err = zstd.NewReader(src, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxWindow))
			return d.zstd, err
		}
		return d.zstd, d.zstd.Reset(src)
	}
	return nil, fmt.Errorf("codec %d is unknown", codec)
}

// decompressSnappy needs no pass to measure, because each block states its size.
func (o *Opener) decompressSnappy(src []byte, memory Memory) ([]byte, error) {
	size := 0
	for blocks := recordbatch.NewSnappyBlocks(src); blocks.More(); {
		_, n, err := blocks.Next()
		if err != nil {
			return nil, err
		}
		if n > o.limit-size {
			return nil, ErrTooLarge
		}
		size += n
	}
	if err := memory.Reserve(size); err != nil {
		return nil, err
	}
	out := make([]byte, size)
	for blocks, free := recordbatch.NewSnappyBlocks(src), out; blocks.More(); {
		block, n, _ := blocks.Next() // the first pass has checked it
		if _, err := s2.Decode(free, block); err != nil {
			return nil, err
		}
		free = free[n:]
	}
	return out, nil
}
