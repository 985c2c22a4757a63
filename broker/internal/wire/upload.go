package wire

import (
	"errors"
	"fmt"
	"os"
	"time"
)

// firstPart is the first loan of a frame that borrows as it arrives. Each further one
// doubles it, so a client holds at most twice what it has sent.
const firstPart = 1 << 10

// readBody reads a frame of n bytes, and borrows the memory for it. With an error it
// returns what came before. It uses spare if that is large enough.
func (c *conn) readBody(n int, l *loan, spare []byte) (body []byte, err error) {
	frames := c.srv.frames
	l.bytes += n
	borrows := c.pipeline.hold(n) > ownMemory
	wait := c.srv.opts.IdleTimeout
	if borrows {
		l.frames, wait = frames.advance(n), min(wait, slowestChecks)
	}
	inParts := borrows && l.frames == 0
	if !borrows && n <= cap(spare) {
		body = spare[:0]
	} else if !inParts {
		body = c.srv.memory.get(n)
	}
	if n <= min(cap(body), c.br.Buffered()) && !isClosed(c.srv.draining) { // the usual request needs no clock
		_, err = c.br.Read(body[:n])
		return body[:n], err
	}
	now := time.Now()
	p := pace{began: now, period: now, latest: now}
	for len(body) < n {
		if len(body) == cap(body) {
			size := min(frameCap(n), bodyGrowth*cap(body))
			if inParts {
				size = min(n, max(firstPart, 2*cap(body)))
				asked := time.Now()
				if l.frames, err = frames.extend(c.ctx, l.frames, size, n, c.srv.cutDeaf); err != nil {
					return body, c.ended()
				}
				p.excuse(time.Since(asked))
			}
			body = append(make([]byte, 0, size), body...)
		}
		if err := c.armFill(1, wait); err != nil {
			return body, err
		}
		m, err := c.br.Read(body[len(body):min(n, cap(body))])
		body = body[:len(body)+m]
		switch {
		case borrows && len(body) < n && p.slow(len(body)) && frames.crowded():
			return body, fmt.Errorf("%w: %d of %d bytes: %w", ErrFrameCut, len(body), n, errSlow)
		case err == nil:
			p.latest = time.Now()
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return body, c.gone(err)
		case c.isDraining():
			return body, errDraining
		case time.Since(p.latest) >= c.srv.opts.IdleTimeout:
			return body, fmt.Errorf("%w: %d of %d bytes, then nothing", ErrFrameCut, len(body), n)
		}
	}
	return body, nil
}

// pace measures the arrival of a frame period by period, so that a fast start does not pay
// for a stall.
type pace struct {
	began, period, latest time.Time // of the frame, the current period and the last byte
	before                int       // bytes before the period
}

// excuse discounts time during which the server did not read.
func (p *pace) excuse(d time.Duration) {
	p.began, p.period, p.latest = p.began.Add(d), p.period.Add(d), p.latest.Add(d)
}

// slow reports whether a period has ended in which too little arrived.
func (p *pace) slow(bytes int) bool {
	took := time.Since(p.period)
	if took < slowestChecks {
		return false
	}
	rate := float64(bytes-p.before) / took.Seconds()
	p.period, p.before = time.Now(), bytes
	return rate < slowest || time.Since(p.began) > longestFrame
}
