package monitor

import (
	"log/slog"
	"math"
	"net"
	"net/http"
	"sync"
	"syscall"
	"time"

	"golang.org/x/time/rate"
)

// OpenFileLimit returns the process's limit of open files, which the Go runtime has raised to
// the maximum.
func OpenFileLimit() int {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return math.MaxInt32
	}
	return int(min(uint64(l.Cur), math.MaxInt32))
}

// maxConnections returns the share that HTTP has of a limit of open files. The upper bound
// is for the memory of connections, and leaves room beside the streams of the page.
func maxConnections(openFiles int) int { return min(max(openFiles/32, 4), 256) }

// slowAfter is how long a connection may take for a request, or for its answer, before it
// has to make room for another.
const slowAfter = time.Second

// connections keeps a server within its limit. A new connection takes the place of an idle or
// slow one, because a server that only refused would let those lock out the probes.
type connections struct {
	limit    int
	log      *slog.Logger
	warnings rate.Sometimes

	mu   sync.Mutex
	open map[net.Conn]phase
}

// phase is the state of a connection, and when that began. A connection is active once the
// header of its request is complete.
type phase struct {
	state http.ConnState
	since time.Time
}

// worth orders the connections that may be closed. It is negative for one that may not.
func (p phase) worth(now time.Time) int {
	switch slow := now.Sub(p.since) >= slowAfter; {
	case p.state == http.StateIdle, p.state == http.StateNew && slow:
		return 0
	case slow: // a stream, or a client that does not read
		return 1
	case p.state == http.StateNew: // in a flood, a probe has as long as the others take to arrive
		return 2
	}
	return -1
}

func newConnections(limit int, log *slog.Logger) *connections {
	return &connections{limit: limit, log: log, warnings: rate.Sometimes{Interval: time.Minute}, open: map[net.Conn]phase{}}
}

// track is a hook for http.Server.ConnState. The server reports a new connection before it
// accepts the next.
func (c *connections) track(conn net.Conn, state http.ConnState) {
	if surplus := c.note(conn, state); surplus != nil {
		_ = surplus.Close() // its client may have been first
		c.warnings.Do(func() {
			c.log.Warn("too many HTTP connections; idle, slow or new ones are closed", "limit", c.limit, "client", surplus.RemoteAddr().String())
		})
	}
}

// note records the state, and returns the connection that has to close, if any.
func (c *connections) note(conn net.Conn, state http.ConnState) (surplus net.Conn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	switch _, known := c.open[conn]; {
	case state == http.StateClosed || state == http.StateHijacked:
		delete(c.open, conn)
		return nil
	case state != http.StateNew && !known: // it has been closed
		return nil
	case state == http.StateNew && len(c.open) >= c.limit:
		surplus = c.leastWorth(now)
		if surplus == nil {
			return conn
		}
		delete(c.open, surplus)
	}
	c.open[conn] = phase{state, now}
	return surplus
}

// leastWorth returns the oldest of the connections that are worth least, or nil if none may close.
func (c *connections) leastWorth(now time.Time) (found net.Conn) {
	least, oldest := math.MaxInt, now
	for conn, p := range c.open {
		if worth := p.worth(now); worth >= 0 && (worth < least || worth == least && p.since.Before(oldest)) {
			found, least, oldest = conn, worth, p.since
		}
	}
	return found
}
