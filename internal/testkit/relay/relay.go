// Package relay forwards TCP connections, so that a test can cut, redirect or delay them.
package relay

import (
	"cmp"
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/pause"
)

// Options are the settings of a Relay.
type Options struct {
	To     string        // the server's address, with or without http://
	Others []string      // further servers, which take turns with that one, as behind a load balancer
	Listen string        // the relay's address; the default is a free port on loopback
	Delay  time.Duration // how long each connection withholds what follows the server's greeting
}

// A Relay forwards each connection to a server. When one side of a connection ends, so does the other.
type Relay struct {
	Endpoint string // the relay's address, with http://
	Close    func() // frees the port and ends all connections; it may be called more than once

	mu   sync.Mutex
	to   []string // the next is first
	open []net.Conn
}

// Start starts a relay, which is closed when the test ends.
func Start(t testing.TB, opts Options) *Relay {
	t.Helper()
	ln, err := forksafe.Listen("tcp", cmp.Or(opts.Listen, "127.0.0.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	r := &Relay{Endpoint: "http://" + ln.Addr().String(), to: append([]string{opts.To}, opts.Others...)}
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	work.Go(func() {
		defer r.Cut() // only now can no further connection open
		for client, err := ln.Accept(); err == nil; client, err = ln.Accept() {
			server, err := r.dialFor(client)
			if err != nil {
				client.Close()
				continue
			}
			work.Go(func() { forward(ctx, server, client, 0) })
			work.Go(func() { forward(ctx, client, server, opts.Delay) })
		}
	})
	r.Close = func() { ln.Close(); cancel(); work.Wait() }
	t.Cleanup(r.Close)
	return r
}

// dialFor holds the lock while it dials, so that no connection reaches the old server after Redirect.
func (r *Relay) dialFor(client net.Conn) (net.Conn, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	server, err := net.Dial("tcp", strings.TrimPrefix(r.to[0], "http://"))
	r.to = append(r.to[1:], r.to[0])
	if err == nil {
		r.open = append(r.open, client, server)
	}
	return server, err
}

func forward(ctx context.Context, dst, src net.Conn, delay time.Duration) {
	defer dst.Close()
	if delay > 0 {
		greeting := make([]byte, 1<<10)
		n, _ := src.Read(greeting) // after an error, the copy below fails too
		_, _ = dst.Write(greeting[:n])
		pause.Sleep(ctx, delay)
	}
	_, _ = io.Copy(dst, src)
}

// Cut ends the open connections. The relay still accepts new ones.
func (r *Relay) Cut() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.open {
		c.Close()
	}
	r.open = nil
}

// Redirect ends the open connections, and forwards new ones to another server.
func (r *Relay) Redirect(to string) {
	r.mu.Lock()
	r.to = []string{to}
	r.mu.Unlock()
	r.Cut()
}
