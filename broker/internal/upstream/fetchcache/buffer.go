package fetchcache

import (
	"maps"
	"math/bits"
	"slices"
	"time"
)

const (
	// minMapped is the size from which a block lies outside the heap. On the heap, the garbage
	// collector would let the process grow to twice the buffer.
	minMapped = 16 << 10
	// chunkOverhead is what a chunk takes on the heap beside its block.
	chunkOverhead = 384
	// pageSize is a multiple of the page size of common systems.
	pageSize = 16 << 10

	// promiseTime is how long a new chunk cannot be evicted before those who wait for it read it.
	promiseTime = time.Second
	// unreadTime is how long a chunk is preferred because a reader may come back for the rest of it.
	unreadTime = 10 * time.Second
	// keepTime is how long memory is kept that nobody uses.
	keepTime = time.Minute
)

// A block is the memory of one chunk.
type block struct {
	bytes  []byte
	mapped bool
	cost   int // what the buffer counts for it
}

// A claim waits for a block.
type claim struct {
	size    int
	extra   int         // bytes that the chunk takes on the heap
	granted chan *block // has room for one
}

// blockSize rounds a size up to a power of two, or one and a half times one. With so few sizes,
// most blocks can be used again.
func blockSize(size int) int {
	if size < minMapped {
		return size
	}
	step := max(1<<(bits.Len(uint(size))-2), pageSize)
	return (size + step - 1) / step * step
}

// cost counts the heap twice, for the garbage collector's headroom.
func (c *claim) cost() int {
	heap := chunkOverhead + c.extra + c.size/markDistance*markSize
	if c.size < minMapped {
		return 2 * (heap + c.size)
	}
	return 2*heap + blockSize(c.size)
}

// A queue lists chunks in the order in which they were last used.
type queue struct {
	first, last *chunk
	bytes       int
}

func (q *queue) push(c *chunk) {
	c.queue, c.before, c.after = q, q.last, nil
	if q.last == nil {
		q.first = c
	} else {
		q.last.after = c
	}
	q.last = c
	q.bytes += c.cost
}

func (c *chunk) unqueue() {
	q := c.queue
	if q == nil {
		return
	}
	if c.before == nil {
		q.first = c.after
	} else {
		c.before.after = c.after
	}
	if c.after == nil {
		q.last = c.before
	} else {
		c.after.before = c.before
	}
	q.bytes -= c.cost
	c.queue, c.before, c.after = nil, nil, nil
}

// A buffer hands out blocks, and evicts chunks to stay within its limit.
type buffer struct {
	limit int
	used  int // by blocks that are handed out
	asked int // the most that the fetch jobs under way will bring

	// Each chunk is in one queue. Only the first two can be evicted, and in this order.
	spent    queue // a reader has read to its end, or nobody has come for the rest
	unread   queue
	promised queue // readers have been woken for it, or a conversion is queued
	pinned   queue // responses or conversions refer to it

	claims []*claim

	spare      map[int][][]byte // mapped blocks by size; they count toward the limit, too
	spareBytes int
	mapMemory  func(size int) []byte
	unmap      func([]byte)
}

// roomy reports whether there is memory for records that nobody has asked for yet.
func (b *buffer) roomy() bool { return b.used-b.spent.bytes+b.asked < b.limit/2 }

// admits reports whether another fetch job may start. The last quarter is left to the sessions
// and to the conversions, without which old readers could not take the chunks that they wait for.
func (b *buffer) admits() bool {
	return len(b.claims) == 0 && b.used-b.spent.bytes-b.unread.bytes+b.asked < b.limit/4*3
}

// claim asks for a block. The claim is granted as soon as those before it are and there is room.
func (b *buffer) claim(size, extra int) *claim {
	c := &claim{size: size, extra: extra, granted: make(chan *block, 1)}
	b.claims = append(b.claims, c)
	b.grant()
	return c
}

// withdraw ends a claim whose block was not taken.
func (b *buffer) withdraw(c *claim) {
	b.claims = slices.DeleteFunc(b.claims, func(other *claim) bool { return other == c })
	select {
	case granted := <-c.granted:
		b.free(granted)
	default:
	}
}

func (b *buffer) grant() {
	for len(b.claims) > 0 {
		c := b.claims[0]
		for b.used > 0 && b.used+c.cost() > b.limit {
			if !b.evict(&b.spent) && !b.evict(&b.unread) {
				return
			}
		}
		c.granted <- b.allocate(c)
		b.claims = slices.Delete(b.claims, 0, 1)
	}
}

func (b *buffer) evict(q *queue) bool {
	if q.first == nil {
		return false
	}
	b.drop(q.first)
	return true
}

func (b *buffer) allocate(c *claim) *block {
	size, made := blockSize(c.size), &block{cost: c.cost()}
	// New pages cost more than their contents do, so look among the oldest chunks for this size.
	for size >= minMapped && len(b.spare[size]) == 0 && b.used+made.cost+b.spareBytes > b.limit && b.spareBytes < b.limit/8 && b.spent.first != nil {
		b.drop(b.spent.first)
	}
	b.used += made.cost
	if len(b.spare[size]) > 0 {
		made.bytes = b.takeSpare(size)
	}
	b.shed(b.limit - b.used)
	if made.bytes == nil && size >= minMapped {
		made.bytes = b.mapMemory(size)
	}
	made.mapped = made.bytes != nil
	if !made.mapped {
		made.bytes = make([]byte, c.size)
	}
	made.bytes = made.bytes[:c.size]
	return made
}

func (b *buffer) takeSpare(size int) []byte {
	list := b.spare[size]
	b.spare[size], b.spareBytes = list[:len(list)-1], b.spareBytes-size
	return list[len(list)-1]
}

// shed returns spare blocks to the system until at most keep bytes of them are left.
func (b *buffer) shed(keep int) {
	if b.spareBytes <= keep {
		return
	}
	for _, size := range slices.Sorted(maps.Keys(b.spare)) { // small ones are the cheapest to replace
		for len(b.spare[size]) > 0 && b.spareBytes > keep {
			b.unmap(b.takeSpare(size))
		}
	}
}

func (b *buffer) free(freed *block) {
	b.used -= freed.cost
	if size := cap(freed.bytes); freed.mapped {
		b.spare[size], b.spareBytes = append(b.spare[size], freed.bytes[:size]), b.spareBytes+size
		b.shed(b.limit - b.used)
	}
	freed.bytes = nil
}

// drop takes a chunk from its partition. Its memory is freed when nothing refers to it any more.
func (b *buffer) drop(c *chunk) {
	if c.shelf == nil {
		return
	}
	c.shelf.remove(c)
	if c.pins == 0 {
		b.discard(c)
	}
}

func (b *buffer) discard(c *chunk) {
	c.unqueue()
	b.free(c.block)
	c.marks, c.aborted = nil, nil
}

func (b *buffer) move(c *chunk, to *queue, now time.Time) {
	c.unqueue()
	c.used = now
	to.push(c)
}

func (b *buffer) pin(c *chunk, now time.Time) {
	c.pins++
	b.move(c, &b.pinned, now)
}

func (b *buffer) unpin(c *chunk, now time.Time) {
	c.pins--
	if c.pins == 0 && c.shelf == nil {
		b.discard(c)
	} else {
		b.requeue(c, now)
	}
}

// requeue puts a chunk on a shelf at the end of the queue for its state.
func (b *buffer) requeue(c *chunk, now time.Time) {
	switch {
	case c.pins > 0 || c.shelf == nil:
	case c.promises > 0 && now.Before(c.until):
		b.move(c, &b.promised, now)
	case c.finished:
		b.move(c, &b.spent, now)
	default:
		b.move(c, &b.unread, now)
	}
}

// A promise keeps a chunk from eviction until its holder comes for it, or promiseTime has passed.
type promise struct{ chunk *chunk }

func (b *buffer) promise(p *promise, c *chunk, now time.Time) {
	b.redeem(p, now)
	p.chunk, c.promises, c.until = c, c.promises+1, now.Add(promiseTime)
	b.requeue(c, now)
}

func (b *buffer) redeem(p *promise, now time.Time) {
	if c := p.chunk; c != nil {
		p.chunk, c.promises = nil, c.promises-1
		b.requeue(c, now)
	}
}

// age moves the chunks that nobody has come for one queue down.
func (b *buffer) age(now time.Time) {
	for c := b.promised.first; c != nil && now.Sub(c.used) >= promiseTime; c = b.promised.first {
		b.move(c, &b.unread, now)
	}
	for c := b.unread.first; c != nil && now.Sub(c.used) >= unreadTime; c = b.unread.first {
		b.move(c, &b.spent, now)
	}
	for c := b.spent.first; c != nil && now.Sub(c.used) >= keepTime; c = b.spent.first {
		b.drop(c)
		b.shed(0)
	}
}
