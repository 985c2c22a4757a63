package wire

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Region is a part of an answer that lies in a file, and is sent from there without a
// copy where the system can do that. Its size must not change any more: it stands in
// the frame before the first byte is read.
type Region interface {
	io.ReaderAt  // from positions in the region
	fmt.Stringer // where it is, for errors
	Size() int   // in bytes
	Release()    // called once, when the region is sent or is not needed any more

	// File is the open file in which the region begins at a position, nil if there is none.
	File() (f *os.File, position int64)
}

// Scattered is a response of which parts are regions.
type Scattered interface {
	kmsg.Response

	// AppendAround appends the encoding without its regions to dst, and returns where
	// they belong, in order. The regions are released by who calls it.
	AppendAround(dst []byte) ([]byte, []Insert)
}

// Insert is a region with its place: before the byte at a position of what lies around.
type Insert struct {
	At     int
	Region Region
	Memory Memory // the bytes of the region, if they are in memory; else nil
}

// Memory is a region that can be sent without a copy.
type Memory interface {
	Bytes() []byte // valid until the region is released
}

func releaseAll(inserts []Insert) {
	for _, i := range inserts {
		i.Region.Release()
	}
}

// Drop ends the connection because its client does not take a response whose regions hold
// memory that others need. Any goroutine may call it until those regions are released. It
// waits for a write in progress to fail.
func (r *Request) Drop() {
	if r.conn != nil {
		r.conn.abort(errDeaf)
	}
}

// errNoSendfile: the system does not send from this file to this connection.
var errNoSendfile = errors.New("sendfile is not available")

// socket is what is needed to send without Go's help; nil where the connection has none.
func socket(nc net.Conn) syscall.RawConn {
	tcp, ok := nc.(*net.TCPConn)
	if !ok || !sendsFiles {
		return nil
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil
	}
	return raw
}

// sendsRaw reports whether responses may bypass c.stream.
func (c *conn) sendsRaw() bool { return c.raw != nil && c.tls == nil }

// writeAround writes an answer with its regions, and returns how many bytes went out.
func (c *conn) writeAround(b []byte, inserts []Insert, more bool) (int, error) {
	written, from := 0, 0
	for _, i := range inserts {
		n, err := c.writeBytes(b[from:i.At], true)
		written, from = written+n, i.At
		if err != nil {
			return written, err
		}
		if i.Memory != nil {
			n, err = c.writeBytes(i.Memory.Bytes(), i.At < len(b))
		} else {
			n, err = c.writeRegion(i.Region)
		}
		written += n
		if err != nil {
			return written, err
		}
	}
	n, err := c.writeBytes(b[from:], more)
	c.mu.Lock()
	c.lastWrite = time.Now()
	c.mu.Unlock()
	return written + n, err
}

// writeBytes writes all of b. With more, what is left over of a packet may wait for
// what comes next.
func (c *conn) writeBytes(b []byte, more bool) (int, error) {
	written := 0
	for written < len(b) {
		if err := c.armWrite(); err != nil {
			return written, err
		}
		chunk := b[written:min(len(b), written+writeChunk)]
		var n int
		var err error
		if more && c.sendsRaw() {
			n, err = sendMore(c.raw, chunk)
		} else {
			n, err = c.stream.Write(chunk)
		}
		written += n
		if err != nil {
			return written, c.gone(err)
		}
	}
	return written, nil
}

func (c *conn) armWrite() error {
	if c.tls != nil { // which clears the deadline after each write
		c.writeDeadline = deadline{}
	}
	if at, moved := c.writeDeadline.renew(c.srv.opts.IdleTimeout); moved {
		if err := c.nc.SetWriteDeadline(at); err != nil {
			return c.gone(err)
		}
	}
	return nil
}

// writeRegion sends a region. The frame has told its size: an error of the file ends
// the connection.
func (c *conn) writeRegion(r Region) (int, error) {
	written := 0
	if f, at := r.File(); f != nil && c.sendsRaw() {
		for written < r.Size() {
			if err := c.armWrite(); err != nil {
				return written, err
			}
			n, fileErr, err := sendFile(c.raw, f, at+int64(written), r.Size()-written)
			written += n
			if errors.Is(fileErr, errNoSendfile) {
				break
			}
			if fileErr != nil {
				return written, fmt.Errorf("send %s: %w", r, fileErr)
			}
			if err != nil {
				return written, c.gone(err)
			}
		}
	}
	return c.copyRegion(r, written)
}

// copyRegion sends what follows the first bytes of a region through a buffer.
func (c *conn) copyRegion(r Region, written int) (int, error) {
	if written == r.Size() {
		return written, nil
	}
	buf := c.srv.buffer()
	defer c.srv.release(buf)
	if cap(*buf) < writeChunk {
		*buf = make([]byte, writeChunk)
	}
	for written < r.Size() {
		b := (*buf)[:min(writeChunk, r.Size()-written)]
		if _, err := r.ReadAt(b, int64(written)); err != nil {
			return written, fmt.Errorf("send %s: %w", r, err)
		}
		n, err := c.writeBytes(b, false)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}
