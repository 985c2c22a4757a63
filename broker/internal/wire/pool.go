package wire

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// Memory for requests, over all connections. What takes a connection beyond ownMemory is
// borrowed, and waits until there is some: so a thousand clients with large requests take
// turns in place of taking the memory, while small requests go on.
//
// There are two pools, for frames and for what is decoded from them. A request takes from
// the second while it holds some of the first, never the other way round, and gives both
// back without taking anything more: so nobody waits in a circle.
const (
	ownMemory = 32 << 10

	// When others wait, a frame that has borrowed memory has to arrive at this pace in each
	// period of slowestChecks, and a response has to be read within slowestAfter.
	slowest       = 64 << 10 // bytes a second
	slowestChecks = 5 * time.Second
	slowestAfter  = 10 * time.Second

	// longestFrame is how long it may take at any pace when others wait: clients give a
	// request up before, most after 30 s.
	longestFrame = time.Minute
)

var (
	errSlow = errors.New("it arrives too slowly while others wait for memory")
	errDeaf = errors.New("the client does not take its answers while memory is short")
)

// pool lends bytes. A borrower that fits overtakes those that do not, because they may be
// waiting for a stalled client. So that the first in line does not starve, the pool drains
// for it once twice its size has overtaken: it admits nobody new while memory comes back.
type pool struct {
	size int

	mu        sync.Mutex
	free      int
	waiting   []*borrower
	overtaken int         // bytes lent past the first in line
	drain     *time.Timer // ends a drain; nil while there is none
}

// drainPatience is how long a drain goes on without any memory coming back.
const drainPatience = 500 * time.Millisecond

type borrower struct {
	bytes int
	rest  int           // all that it is going to ask for; it gets that after a drain
	need  int           // must be free before it gets anything
	holds bool          // it has a loan already, which it must complete to repay
	ready chan struct{} // closed when it has the bytes
}

func newPool(size int) *pool { return &pool{size: size, free: size} }

// take waits for n bytes, or all that there are if n is more. It returns what it took.
// While it waits it calls stuck now and then.
func (p *pool) take(ctx context.Context, n int, stuck func()) (int, error) {
	n = min(n, p.size)
	return p.await(ctx, &borrower{bytes: n, rest: n, need: n}, stuck)
}

// advance lends a frame all its n bytes before they arrive, which saves copies. It returns
// 0 unless three quarters of the pool stay free.
func (p *pool) advance(n int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n > maxReusedFrame || len(p.waiting) > 0 || p.free-n < p.size/4*3 {
		return 0
	}
	p.free -= n
	return n
}

// extend raises the loan of an arriving frame from held to want bytes, and returns the loan.
// It waits until all the rest of the frame would fit, so that one frame can always finish
// (the banker's algorithm), and until room would be left for smaller frames.
func (p *pool) extend(ctx context.Context, held, want, frame int, stuck func()) (int, error) {
	want = min(want, p.size)
	if want <= held {
		return held, nil
	}
	claim := min(frame+min(frame, p.size/8), p.size)
	n, err := p.await(ctx, &borrower{bytes: want - held, rest: min(frame, p.size) - held, need: claim - held, holds: held > 0}, stuck)
	return held + n, err
}

func (p *pool) await(ctx context.Context, b *borrower, stuck func()) (int, error) {
	p.mu.Lock()
	if len(p.waiting) == 0 && p.free >= b.need {
		p.free -= b.bytes
		p.mu.Unlock()
		return b.bytes, nil
	}
	b.ready = make(chan struct{})
	p.waiting = append(p.waiting, b)
	p.lend()
	p.mu.Unlock()
	again := time.NewTicker(slowestChecks)
	defer again.Stop()
	for ctx.Err() == nil {
		select {
		case <-b.ready:
			return b.bytes, nil
		case <-again.C:
			stuck()
		case <-ctx.Done():
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	at := slices.Index(p.waiting, b)
	if at < 0 {
		return b.bytes, nil // they came at the same moment
	}
	p.waiting = slices.Delete(p.waiting, at, at+1)
	if at == 0 {
		p.endDrain()
	}
	p.lend()
	return 0, context.Cause(ctx)
}

func (p *pool) give(n int) {
	if n == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free += n
	if p.drain != nil {
		p.drain.Reset(drainPatience)
	}
	p.lend()
}

// lend serves who waits. The caller holds the lock.
func (p *pool) lend() {
	left := p.waiting[:0]
	for _, b := range p.waiting {
		switch first := len(left) == 0; {
		case b.need > p.free || p.drain != nil && !first && !b.holds:
			left = append(left, b)
			continue
		case first:
			if p.drain != nil {
				b.bytes = b.rest
			}
			p.endDrain()
		default:
			p.overtaken += b.bytes
		}
		p.free -= b.bytes
		close(b.ready)
	}
	p.waiting = left
	if p.drain == nil && p.overtaken/2 > p.size {
		p.drain = time.AfterFunc(drainPatience, func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.endDrain()
			p.lend()
		})
	}
}

func (p *pool) endDrain() {
	if p.drain != nil {
		p.drain.Stop()
	}
	p.drain, p.overtaken = nil, 0
}

// crowded tells whether anybody waits.
func (p *pool) crowded() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.waiting) > 0
}

// loan is the memory of one request.
type loan struct {
	bytes           int // on the books of its connection
	frames, decoded int // borrowed from the pools
}

// borrow gets n bytes more for a request, from p where the connection's own do not do.
func (c *conn) borrow(p *pool, l *loan, n int) (int, error) {
	l.bytes += n
	if c.pipeline.hold(n) <= ownMemory {
		return 0, nil
	}
	return p.take(c.ctx, n, c.srv.cutDeaf)
}

// holdResponse counts the memory of a large response until release is called. A response
// never waits for memory: when there are too many, those that nobody reads are dropped.
func (c *conn) holdResponse(n int) (release func()) {
	c.bulky.Store(true)
	if c.srv.responses.Add(int64(n)) > int64(c.srv.opts.MaxRequestMemory) {
		c.srv.cutDeaf()
	}
	return func() {
		c.bulky.Store(false)
		c.srv.responses.Add(-int64(n))
	}
}

// cutDeaf ends the connections that keep much memory since their clients do not read,
// or since they are parked.
func (s *Server) cutDeaf() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.connections {
		began := c.writing.Load()
		if began != 0 && time.Since(time.Unix(0, began)) > slowestAfter && (c.pipeline.hold(0) > ownMemory || c.bulky.Load()) {
			c.abort(errDeaf)
		} else if c.hoards() {
			c.abort(errParked)
		}
	}
}

func (c *conn) repay(l *loan) {
	c.srv.frames.give(l.frames)
	c.srv.decoded.give(l.decoded)
}
