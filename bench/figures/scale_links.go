package main

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
)

// peerLinks carries the traffic among etcd's members, and can cut one off. Clients still reach them all.
type peerLinks struct {
	mu    sync.Mutex
	nodes []*peerLink
}

type peerLink struct {
	server *httptest.Server
	open   context.Context // ends when the node is cut off
	cut    context.CancelFunc
}

// add returns the port that the next node must advertise in place of its own peer port.
func (l *peerLinks) add(port int) int {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: loopback(port)})
	proxy.FlushInterval = -1
	proxy.ErrorLog = log.New(io.Discard, "", 0)
	l.mu.Lock()
	defer l.mu.Unlock()
	to := &peerLink{}
	to.open, to.cut = context.WithCancel(context.Background())
	to.server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		for _, open := range l.bothEnds(to, r) {
			if open.Err() != nil {
				panic(http.ErrAbortHandler) // that closes the connection without an answer
			}
			defer context.AfterFunc(open, cancel)()
		}
		proxy.ServeHTTP(w, r.WithContext(ctx))
	}))
	l.nodes = append(l.nodes, to)
	return to.server.Listener.Addr().(*net.TCPAddr).Port
}

// bothEnds returns the contexts of a request's receiver and of its sender, which etcd names in a header.
func (l *peerLinks) bothEnds(to *peerLink, r *http.Request) (ends []context.Context) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range l.nodes {
		if n == to || n.server.URL == r.Header.Get("X-PeerURLs") {
			ends = append(ends, n.open)
		}
	}
	return ends
}

func (l *peerLinks) cutOff(node int) (mend func()) {
	n := l.nodes[node]
	n.cut()
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		n.open, n.cut = context.WithCancel(context.Background())
	}
}

func (l *peerLinks) close() {
	for _, n := range l.nodes {
		n.cut()
		n.server.Close()
	}
}
