package wire

import (
	"bufio"
	"errors"
	"io"
	"os"
	"time"
)

// This file keeps connections cheap on which nothing happens, of which a broker may have
// thousands: before the first request, and after some seconds of silence, a connection
// is a goroutine that waits for a byte.

// dozeAfter is how long a connection without pending requests keeps its buffer and its
// writer.
const dozeAfter = 5 * time.Second

// input is what a buffer reads from: the byte that has ended a doze, then the connection.
type input struct {
	rest   io.Reader
	first  byte
	pushed bool // first has not been read yet
}

func (i *input) Read(b []byte) (int, error) {
	if i.pushed && len(b) > 0 {
		b[0], i.pushed = i.first, false
		return 1, nil
	}
	return i.rest.Read(b)
}

// await waits for the next frame to begin, for as long as the connection may be idle.
func (c *conn) await() error {
	if c.br != nil && c.br.Buffered() > 0 {
		return nil
	}
	limit, waited := c.srv.opts.IdleTimeout, time.Duration(0)
	for {
		wait := limit - waited
		if c.br != nil {
			wait = min(wait, dozeAfter)
		}
		err := c.awaitByte(wait)
		waited += wait
		switch {
		case err == nil:
			return nil
		case errors.Is(err, errDraining):
			return err
		case !errors.Is(err, os.ErrDeadlineExceeded):
			return c.gone(err)
		case c.isDraining():
			return errDraining
		case waited >= limit && c.idle():
			return errIdle
		case waited >= limit:
			waited = 0
		case c.br != nil && c.pipeline.empty():
			c.doze()
		}
	}
}

// awaitByte waits for the first byte, and wakes the connection if it dozed.
func (c *conn) awaitByte(wait time.Duration) error {
	if err := c.armRead(wait); err != nil {
		return err
	}
	if c.br != nil {
		_, err := c.br.Peek(1)
		return err
	}
	var first [1]byte
	if _, err := c.stream.Read(first[:]); err != nil {
		return err
	}
	c.wake(first[0])
	return nil
}

func (c *conn) doze() {
	c.giveBuffer()
	close(c.queue)
	c.writer.Wait() // for little: it has written everything
	c.queue = nil
}

func (c *conn) wake(first byte) {
	in := &input{rest: c.stream, first: first, pushed: true}
	if br, ok := c.srv.readers.Get().(*bufio.Reader); ok {
		br.Reset(in)
		c.br = br
	} else {
		c.br = bufio.NewReaderSize(in, readBuffer)
	}
	queue := make(chan pending, c.srv.opts.MaxInFlight)
	c.queue = queue
	c.writer.Go(func() { c.write(queue) })
}

func (c *conn) giveBuffer() {
	if c.br != nil {
		c.br.Reset(nil) // keeps nothing of the connection
		c.srv.readers.Put(c.br)
		c.br = nil
	}
}
