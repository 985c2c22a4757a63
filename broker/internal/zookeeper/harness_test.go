package zookeeper_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/zookeeper"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

// server is a Server that listens on pipes, so that it can run in virtual time.
type server struct {
	t     testing.TB
	pipes *pipeListener
	port  *zookeeper.Server
	stop  func() // returns when Serve has returned
}

// startServer returns a server that is ready, and stops it when the test ends. Only o.Store is required.
func startServer(t testing.TB, o zookeeper.Options) *server {
	t.Helper()
	pipes := &pipeListener{conns: make(chan net.Conn)}
	pipes.open, pipes.close = context.WithCancel(context.Background())
	port, stop := serveOn(t, pipes, o)
	return &server{t, pipes, port, stop}
}

func serveOn(t testing.TB, l net.Listener, o zookeeper.Options) (_ *zookeeper.Server, stop func()) {
	t.Helper()
	if o.Logger == nil {
		o.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	}
	if o.Metrics == nil {
		o.Metrics = prometheus.NewRegistry()
	}
	s := zookeeper.New(o)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := s.Serve(ctx, l); err != nil && !errors.Is(err, context.Canceled) {
			t.Errorf("Serve: %v", err)
		}
	}()
	stop = sync.OnceFunc(func() {
		cancel()
		<-done
		if s.Connections() != 0 || s.Buffered() != 0 {
			t.Errorf("a stopped server counts %d connections and %d bytes", s.Connections(), s.Buffered())
		}
	})
	t.Cleanup(stop)
	select {
	case <-s.Ready():
	case <-done:
		t.Fatal("Serve returned before the server was ready")
	}
	return s, stop
}

// dial returns a connection on which nothing has been sent.
func (s *server) dial() net.Conn { return s.dialFrom("127.0.0.1") }

// dialFrom is dial for a client that seems to have the given address.
func (s *server) dialFrom(ip string) net.Conn {
	near, far := net.Pipe()
	s.pipes.offer(remoteConn{far, net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(ip), 5000))})
	return near
}

type remoteConn struct {
	net.Conn
	remote net.Addr
}

func (c remoteConn) RemoteAddr() net.Addr { return c.remote }

// attach opens or resumes a session, and does not ping.
func (s *server) attach(session zk.Session) *zk.Client {
	s.t.Helper()
	c := zk.New(s.t, s.dial())
	if code := c.Connect(session); code != zk.OK {
		s.t.Fatalf("connecting with session %#x: error %d", session.ID, code)
	}
	return c
}

// client opens a session of 40 s and keeps it alive.
func (s *server) client() *zk.Client {
	s.t.Helper()
	c := s.attach(zk.Session{})
	c.KeepAlive()
	return c
}

// wantEvents checks the events that all writes so far have caused.
func wantEvents(t testing.TB, c *zk.Client, want ...string) {
	t.Helper()
	c.Must(zk.Sync())
	if got := c.Events(); !slices.Equal(got, want) {
		t.Fatalf("events: %q, want %q", got, want)
	}
}

type pipeListener struct {
	conns chan net.Conn
	open  context.Context
	close context.CancelFunc
}

func (l *pipeListener) offer(conn net.Conn) {
	select {
	case l.conns <- conn:
	case <-l.open.Done():
		conn.Close()
	}
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error { l.close(); return nil }

func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "pipe"} }
