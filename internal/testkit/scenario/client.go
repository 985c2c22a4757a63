package scenario

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// largestAnswer limits the size of a response.
const largestAnswer = 16 << 20

// A client is one connection and what a group member or a producer remembers between requests.
type client struct {
	name string
	dial func(addr string) (net.Conn, error)
	addr string
	conn net.Conn
	sent int32

	pending chan answer // the answer that is still to come, if any
	request kmsg.Request
	sentAt  time.Time

	member     string
	instance   *string
	generation int32
	kind       *string // protocol type
	protocol   *string
	session    int32 // the next epoch of its share session

	producer producer
}

type answer struct {
	response kmsg.Response
	err      error
	at       time.Time
}

func newClient(name string, dial func(addr string) (net.Conn, error)) *client {
	kind := "consumer"
	return &client{name: name, dial: dial, generation: -1, kind: &kind, producer: producer{id: -1, epoch: -1, next: map[stream]int32{}}}
}

// send writes the request and leaves its answer to c.pending.
func (c *client) send(r kmsg.Request) error {
	if c.pending != nil {
		return fmt.Errorf("%s still waits for an answer", c.name)
	}
	if c.conn == nil {
		conn, err := c.dial(c.addr)
		if err != nil {
			return err
		}
		c.conn = conn
	}
	c.sent++
	frame := kmsg.NewRequestFormatter(kmsg.FormatterClientID(c.name)).AppendRequest(nil, r, c.sent)
	c.request, c.sentAt, c.pending = r, time.Now(), make(chan answer, 1)
	if _, err := c.conn.Write(frame); err != nil {
		c.pending <- answer{err: err, at: time.Now()}
		return nil
	}
	go func(conn net.Conn, pending chan<- answer, correlation int32) {
		response, err := readAnswer(conn, r, correlation)
		pending <- answer{response, err, time.Now()}
	}(c.conn, c.pending, c.sent)
	return nil
}

func readAnswer(conn io.Reader, r kmsg.Request, correlation int32) (kmsg.Response, error) {
	var size [4]byte
	if _, err := io.ReadFull(conn, size[:]); err != nil {
		return nil, errors.New("the broker closed the connection")
	}
	length := binary.BigEndian.Uint32(size[:])
	if length < 4 || length > largestAnswer {
		return nil, fmt.Errorf("an answer of %d bytes", length)
	}
	body := make([]byte, length)
	if _, err := io.ReadFull(conn, body); err != nil {
		return nil, errors.New("the broker closed the connection within an answer")
	}
	b := kbin.Reader{Src: body}
	if got := b.Int32(); got != correlation {
		return nil, fmt.Errorf("an answer to request %d in place of %d", got, correlation)
	}
	response := r.ResponseKind()
	// ApiVersions keeps the oldest header, since its sender does not know yet what the broker speaks.
	if response.IsFlexible() && r.Key() != kmsg.ApiVersions.Int16() {
		kmsg.SkipTags(&b)
	}
	if err := response.ReadFrom(b.Src); err != nil {
		return nil, fmt.Errorf("an answer that cannot be read: %w", err)
	}
	return response, nil
}

// wait returns the pending answer, or an error if it takes longer than the limit.
func (c *client) wait(limit time.Duration) (answer, error) {
	select {
	case a := <-c.pending:
		c.pending = nil
		if a.err != nil {
			c.close()
		}
		return a, nil
	case <-time.After(limit):
		return answer{}, errors.New("no answer")
	}
}

func (c *client) close() {
	if c.conn != nil {
		c.conn.Close()
	}
	c.conn, c.pending = nil, nil
}
