package monitor

import (
	"bufio"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
)

// pipes is a listener in virtual time that counts its open connections.
type pipes struct {
	accepted chan net.Conn
	open     atomic.Int64
}

type countedConn struct {
	net.Conn
	of     *pipes
	closed atomic.Bool
}

func (c *countedConn) Close() error {
	if !c.closed.Swap(true) {
		c.of.open.Add(-1)
	}
	return c.Conn.Close()
}

func (p *pipes) Addr() net.Addr { return &net.UnixAddr{} }
func (p *pipes) Close() error   { close(p.accepted); return nil }

func (p *pipes) Accept() (net.Conn, error) {
	if c, ok := <-p.accepted; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

// send opens a connection, and waits until the server has dealt with the text.
func (p *pipes) send(t *testing.T, text string) net.Conn {
	client, server := net.Pipe()
	t.Cleanup(func() { client.Close() })
	p.open.Add(1)
	p.accepted <- &countedConn{Conn: server, of: p}
	go io.WriteString(client, text)
	synctest.Wait()
	return client
}

func statusOf(c net.Conn) int {
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return 0
	}
	return res.StatusCode
}

func request(path, headers string) string {
	return "GET " + path + " HTTP/1.1\r\nHost: localhost\r\n" + headers + "\r\n"
}

func servePipes(t *testing.T) *pipes {
	p := &pipes{accepted: make(chan net.Conn)}
	t.Cleanup(Serve(p, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/stream" {
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		}
	}), slog.New(slog.DiscardHandler)))
	return p
}

func TestNoClientLocksOutAProbe(t *testing.T) {
	limit := maxConnections(OpenFileLimit())
	for name, c := range map[string]struct {
		text        string
		reads, busy bool
	}{
		"silent":      {},
		"slow header": {text: "GET / HTTP/1.1\r\nHo"},
		"idle":        {text: request("/", ""), reads: true},
		"slow body":   {text: request("/", "Content-Length: 1000\r\n"), busy: true},
		"slow reader": {text: request("/", ""), busy: true},
		"stream":      {text: request("/stream", ""), reads: true, busy: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				p := servePipes(t)
				for range limit + 10 {
					if conn := p.send(t, c.text); c.reads {
						statusOf(conn)
						synctest.Wait()
					}
				}
				if n := p.open.Load(); n != int64(limit) {
					t.Fatalf("%d connections are open, want %d", n, limit)
				}
				if c.busy {
					if got := statusOf(p.send(t, request("/", ""))); got != 0 {
						t.Errorf("status %d; want no room while all have just begun", got)
					}
					time.Sleep(slowAfter)
				}
				if got := statusOf(p.send(t, request("/", ""))); got != http.StatusOK {
					t.Errorf("the probe has status %d", got)
				}
			})
		})
	}
}

func TestIdleConnectionsGoBeforeAStream(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		p := servePipes(t)
		stream := p.send(t, request("/stream", ""))
		statusOf(stream)
		time.Sleep(slowAfter)
		for range 2 * maxConnections(OpenFileLimit()) {
			statusOf(p.send(t, request("/", "")))
			synctest.Wait()
		}
		if err := stream.SetDeadline(time.Time{}); err != nil { // it fails on a closed pipe
			t.Errorf("the stream: %v", err)
		}
	})
}

func TestLargeHeaderIsRefused(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		if got := statusOf(servePipes(t).send(t, request("/", "A: "+strings.Repeat("a", 2*headerBytes)+"\r\n"))); got != http.StatusRequestHeaderFieldsTooLarge {
			t.Errorf("status %d", got)
		}
		time.Sleep(time.Second) // the server lingers before it closes
	})
}

func TestShareOfOpenFiles(t *testing.T) {
	for files, want := range map[int]int{64: 4, 300: 9, 1024: 32, 1 << 20: 256} {
		if got := maxConnections(files); got != want {
			t.Errorf("of %d: %d, want %d", files, got, want)
		}
	}
}
