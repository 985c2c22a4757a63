package wire

import (
	"net"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// halfClosing is a pipe that pretends to close its sending side alone, as TCP can.
type halfClosing struct{ net.Conn }

func (halfClosing) CloseWrite() error { return nil }

// An idle client does not notice the end, and so does not close its side.
func TestShutdownWaitsOnlyBrieflyForAnIdleClient(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ln := newPipes()
		s := serveOn(t, ln, Options{}, empty)
		s.reach = func() (net.Conn, error) {
			client, server := net.Pipe()
			ln.accepts <- halfClosing{server}
			return client, nil
		}
		c := s.dial()
		c.send(initRequest(1))
		c.answer()
		began := time.Now()
		if err := s.Shutdown(t.Context()); err != nil || time.Since(began) > 100*time.Millisecond {
			t.Errorf("after %s: %v", time.Since(began), err)
		}
	})
}
