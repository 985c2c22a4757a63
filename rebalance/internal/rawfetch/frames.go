package rawfetch

import (
	"bytes"
	"sync"
)

// frames has the buffers that responses are read into. A fetch response has the batches of many partitions,
// and those of one may wait for long. They get their own memory, or they would keep the whole response
// alive. The buffer then serves the next response, so the copy costs about as much as clearing a new buffer would.
type frames struct{ pool sync.Pool }

// take returns a buffer of that size. Put it back when nothing points into it.
func (f *frames) take(size int) *[]byte {
	if buffer, _ := f.pool.Get().(*[]byte); buffer != nil && cap(*buffer) >= size {
		*buffer = (*buffer)[:size]
		return buffer
	}
	return new(make([]byte, size))
}

func (f *frames) putBack(buffer *[]byte) {
	if *buffer != nil {
		f.pool.Put(buffer)
	}
}

// extract returns a part of a buffer as memory that the caller may keep. A part that is nearly all of
// the buffer takes the buffer with it, so that a huge batch does not exist twice.
func extract(buffer *[]byte, part []byte) []byte {
	if size := cap(*buffer); size > 0 && len(part) >= size-size/8 {
		*buffer = nil
		return part
	}
	return bytes.Clone(part)
}
