package rawfetch

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

// echoes are Links to a broker that answers each request after a second, with its correlation id and no error.
type echoes struct {
	*Links
	t *testing.T
}

func withEchoes(t *testing.T, test func(*testing.T, echoes)) {
	bubble.Test(t, func(t *testing.T) {
		e := echoes{NewLinks(slog.New(slog.DiscardHandler)), t}
		e.SetRegistered([]string{"a"})
		test(t, e)
		e.SetRegistered(nil)
		time.Sleep(time.Minute) // for the broker's goroutines
	})
}

func (e echoes) connect() *conn {
	dial := func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		go func() {
			for request := make([]byte, 12); ; {
				if _, err := io.ReadFull(far, request); err != nil {
					return
				}
				time.Sleep(time.Second)
				_, _ = far.Write([]byte{0, 0, 0, 6, 0, 0, 0, request[11], 0, 0})
			}
		}()
		return near, nil
	}
	c, err := e.dial(e.t.Context(), client.Dialer{Dial: dial}, "tcp", "a")
	if err != nil {
		e.t.Fatal(err)
	}
	return c
}

func send(c *conn, key kmsg.Key, id byte) (int, error) {
	return c.Write([]byte{0, 0, 0, 8, 0, byte(key), 0, 0, 0, 0, 0, id})
}

// ask returns how long the response to a request takes.
func (e echoes) ask(c *conn, key kmsg.Key, id byte) time.Duration {
	e.t.Helper()
	began, response := time.Now(), make([]byte, 10)
	_, err := send(c, key, id)
	if err == nil {
		_, err = io.ReadFull(c, response)
	}
	if err != nil || binary.BigEndian.Uint32(response[4:]) != uint32(id) {
		e.t.Fatalf("%s %d: response %x, error %v", key.Name(), id, response, err)
	}
	return time.Since(began)
}

func TestNextDialTakesTheSocketOfAnAnsweredLookup(t *testing.T) {
	withEchoes(t, func(t *testing.T, e echoes) {
		first := e.connect()
		e.ask(first, kmsg.ApiVersions, 1)
		e.ask(first, kmsg.ListOffsets, 2)
		_ = first.SetReadDeadline(time.Now())
		second := e.connect()
		if second.socket != first.socket {
			t.Fatal("the dial has opened a socket")
		}
		if n, err := send(first, kmsg.ListOffsets, 3); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("the former connection has written %d bytes, with error %v", n, err)
		}
		_ = first.SetDeadline(time.Now())
		first.Close()
		if took := e.ask(second, kmsg.ApiVersions, 4); took != 0 {
			t.Error("the broker was asked for its versions again")
		}
		time.Sleep(2 * spareTime)
		e.ask(second, kmsg.ListOffsets, 5)
	})
}

func TestSocketThatIsInUseOrClosedIsNotTaken(t *testing.T) {
	for name, use := range map[string]func(echoes, *conn){
		"handshake": func(e echoes, c *conn) { e.ask(c, kmsg.ApiVersions, 1) },
		"unanswered request": func(e echoes, c *conn) {
			e.ask(c, kmsg.ListOffsets, 1)
			_, _ = send(c, kmsg.ListOffsets, 2)
		},
		"closed": func(e echoes, c *conn) {
			e.ask(c, kmsg.ListOffsets, 1)
			c.Close()
		},
		"expired": func(e echoes, c *conn) {
			e.ask(c, kmsg.ListOffsets, 1)
			time.Sleep(spareTime + time.Second)
		},
		"former registration": func(e echoes, c *conn) {
			e.ask(c, kmsg.ListOffsets, 1)
			e.SetRegistered(nil)
			e.SetRegistered([]string{"a"})
		},
	} {
		withEchoes(t, func(t *testing.T, e echoes) {
			c := e.connect()
			use(e, c)
			if e.connect().socket == c.socket {
				t.Errorf("%s: the socket was taken", name)
			}
		})
	}
}

func TestBrokerHasOneSpare(t *testing.T) {
	withEchoes(t, func(t *testing.T, e echoes) {
		first, second := e.connect(), e.connect()
		e.ask(first, kmsg.ListOffsets, 1)
		e.ask(second, kmsg.ListOffsets, 1)
		if first.open.Err() == nil || second.open.Err() != nil {
			t.Errorf("the first socket has error %v, and the second %v", first.open.Err(), second.open.Err())
		}
	})
}

func TestPauseBeforeAFetchEndsWithTheConnection(t *testing.T) {
	withEchoes(t, func(t *testing.T, e echoes) {
		c, began := e.connect(), time.Now()
		c.awaitPause()
		c.setPause(shortWait)
		time.AfterFunc(time.Millisecond, func() { c.Close() })
		if _, err := send(c, kmsg.Fetch, 1); !errors.Is(err, net.ErrClosed) || time.Since(began) != time.Millisecond {
			t.Errorf("error %v after %s", err, time.Since(began))
		}
	})
}

// fetching returns a connection on which the client has sent a fetch. The fetch is unanswered unless done is set.
func (e echoes) fetching(done bool) *conn {
	c := e.connect()
	c.beginRequest(1, requestKind{key: kmsg.Fetch})
	c.awaitPause()
	e.beginFetch(c)
	if done {
		c.endRequest(1)
	}
	return c
}

func TestBrokerKeepsOneConnectionAfterALookup(t *testing.T) {
	isOpen := func(c *conn) bool { return c.open.Err() == nil }
	for _, heldUp := range []bool{false, true} {
		withEchoes(t, func(t *testing.T, e echoes) {
			fetches, lookups := e.fetching(heldUp), e.connect()
			e.ask(lookups, kmsg.ListOffsets, 1)
			time.Sleep(spareGrace + time.Millisecond)
			if isOpen(fetches) == heldUp || isOpen(lookups) != heldUp {
				t.Errorf("fetches are held up: %t; their connection is open: %t, and that of lookups: %t", heldUp, isOpen(fetches), isOpen(lookups))
			}
		})
	}
	// With SASL, the first fetch does not get the socket of the spare.
	withEchoes(t, func(t *testing.T, e echoes) {
		fetches, lookups := e.connect(), e.connect()
		e.ask(lookups, kmsg.ListOffsets, 1)
		time.Sleep(3*spareGrace + time.Millisecond)
		if !isOpen(lookups) {
			t.Fatal("the only connection was closed early")
		}
		fetches.beginRequest(1, requestKind{key: kmsg.Fetch})
		e.beginFetch(fetches)
		time.Sleep(spareGrace)
		if isOpen(lookups) {
			t.Error("the spare has stayed open beside the connection of fetches")
		}
	})
}
