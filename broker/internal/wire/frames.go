package wire

import (
	"math/bits"
	"sync"
)

// minReusedFrame is the size from which on the memory of a request is used again. To
// allocate as much costs more than to read it: it is cleared, its pages are new to the
// process, and the garbage collector comes sooner.
const minReusedFrame = 32 << 10

// maxReusedFrame is the largest of which the memory is kept. Clients that fill requests
// up to the limit are few, and would leave the process large.
const maxReusedFrame = 16 << 20

// recycled is the memory that a Server uses again. It is allocated apart, because the runtime keeps
// whatever contains a sync.Pool for two more collections, and a Server refers to its whole daemon.
type recycled struct {
	buffers sync.Pool // of *[]byte, for responses
	readers sync.Pool // of *bufio.Reader
	spare   sync.Pool // of *Request, after Respond
	memory  framePool // of large requests
}

// framePool is memory of large requests that nobody uses any more, by the order of its
// size, so that a small request does not sit on the memory of a large one.
type framePool [bits.UintSize + 1]sync.Pool // of *[]byte

// get returns empty memory for a request of n bytes: of its order if there is some, else
// as much as may be allocated before anything of it has come.
func (p *framePool) get(n int) []byte {
	if n >= minReusedFrame {
		if b, ok := p[bits.Len(uint(n))].Get().(*[]byte); ok {
			return (*b)[:0]
		}
	}
	return make([]byte, 0, min(frameCap(n), firstBody))
}

// frameCap is how much to allocate for a frame of n bytes. What can be used again gets the
// most that its order has, or the next one would be a little longer, and be copied.
func frameCap(n int) int {
	if n < minReusedFrame || n >= maxReusedFrame {
		return n
	}
	return 1<<bits.Len(uint(n)) - 1
}

func (p *framePool) put(b []byte) {
	if cap(b) >= minReusedFrame && cap(b) <= maxReusedFrame {
		p[bits.Len(uint(cap(b)))].Put(&b)
	}
}
