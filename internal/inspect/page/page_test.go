package page

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

const patience = time.Minute

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fakeObserver knows what the test tells it. Streams notice at their next heartbeat.
type fakeObserver struct {
	mu          sync.Mutex
	latest      *groups.Observation
	subscribers int
}

func observe(list ...*groups.Facts) *fakeObserver {
	return &fakeObserver{latest: &groups.Observation{At: time.Now(), Groups: list}}
}

func (o *fakeObserver) Latest() *groups.Observation {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.latest
}

func (o *fakeObserver) set(latest *groups.Observation) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.latest = latest
}

func (o *fakeObserver) Subscribe(string) (<-chan struct{}, func()) {
	o.count(1)
	return nil, func() { o.count(-1) }
}

func (o *fakeObserver) count(n int) int {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.subscribers += n
	return o.subscribers
}

// request sends a request with headers given as names and values.
func request(t *testing.T, method, url string, headers ...string) *http.Response {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	t.Cleanup(cancel)
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	must(t, err)
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host, req.Close = req.Header.Get("Host"), true
	res, err := http.DefaultClient.Do(req)
	must(t, err)
	t.Cleanup(func() { res.Body.Close() })
	return res
}

// wantAnswer checks the status and the first bytes of a body, which may never end.
func wantAnswer(t *testing.T, res *http.Response, status int, start string) {
	t.Helper()
	got, _ := io.ReadAll(io.LimitReader(res.Body, int64(len(start))))
	if res.StatusCode != status || string(got) != start {
		t.Errorf("%s %s for %q: %d %q, want %d %q", res.Request.Method, res.Request.URL.Path, res.Request.Host, res.StatusCode, got, status, start)
	}
}

func startDaemon(t *testing.T, address string, httpPage bool) (url string) {
	h := New()
	d := daemontest.Start(t, daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = "127.0.0.1:0"
		c.SessionTimeout = patience
		c.EtcdListenClient = "http://" + daemontest.Address(t)
		c.EtcdListenPeer = "http://" + daemontest.Address(t)
		c.HTTP = address
		c.Page = h
		c.HTTPPage = httpPage
	}))
	h.Start(Sources{Observer: d.Observer(), Store: d.Registry()})
	t.Cleanup(h.Close)
	_, port, _ := net.SplitHostPort(d.HTTPAddress())
	return "http://127.0.0.1:" + port
}

func TestLoopbackAnswersOnlyLocalHosts(t *testing.T) {
	t.Parallel()
	url := startDaemon(t, "127.0.0.1:0", true)
	for _, host := range strings.Fields("localhost localhost:8080 LOCALHOST. muster.localhost:1 127.0.0.1:8080 127.1.2.3 [::1] [::1]:8080") {
		wantAnswer(t, request(t, "GET", url+"/", "Host", host), 200, "<!doctype html>")
		wantAnswer(t, request(t, "GET", url+"/events", "Host", host), 200, "data: {")
	}
	for _, host := range strings.Fields("example.test example.test:8080 localhost.example.test 127.0.0.1.example.test notlocalhost 192.0.2.1 0.0.0.0") {
		for _, path := range []string{"/", "/events", "/static/main.js"} {
			wantAnswer(t, request(t, "GET", url+path, "Host", host), 403, "On a loopback address, the page answers only")
		}
		wantAnswer(t, request(t, "GET", url+"/metrics", "Host", host), 200, "# HELP")
		wantAnswer(t, request(t, "GET", url+"/healthz", "Host", host), 200, "healthy\n")
		wantAnswer(t, request(t, "GET", url+"/readyz", "Host", host), 200, "ready\n")
	}
}

func TestBeyondLoopbackNeedsTheFlag(t *testing.T) {
	t.Parallel()
	url := startDaemon(t, "0.0.0.0:0", false)
	wantAnswer(t, request(t, "GET", url+"/"), 200, "muster broker 1: /metrics /healthz /readyz\nThe page is off")
	wantAnswer(t, request(t, "GET", url+"/events"), 404, "")
	wantAnswer(t, request(t, "GET", url+"/static/main.js"), 404, "")

	url = startDaemon(t, "0.0.0.0:0", true)
	wantAnswer(t, request(t, "GET", url+"/", "Host", "example.test"), 200, "<!doctype html>")
	wantAnswer(t, request(t, "GET", url+"/events", "Host", "example.test"), 200, "data: {")

	if _, err := daemontest.TryStart(t, daemontest.Defaults(func(c *broker.Config) {
		c.DataDir = t.TempDir()
		c.Listen = "127.0.0.1:0"
		c.HTTPPage = true
	})); !strings.Contains(fmt.Sprint(err), "--http-page needs --http") {
		t.Errorf("without --http: %v", err)
	}
}

func TestMethodsAndFiles(t *testing.T) {
	h := New()
	for path, kind := range map[string]string{"/": "text/html", "/static/main.js": "text/javascript", "/static/page.css": "text/css", "/static/icon.svg": "image/svg+xml",
		"/events": "", "/static/": "", "/static/index.html": "", "/other": ""} {
		for _, method := range strings.Fields("GET HEAD POST PUT PATCH DELETE OPTIONS") {
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequest(method, path, nil))
			reads := method == "GET" || method == "HEAD"
			served := w.Code == 200 && strings.HasPrefix(w.Header().Get("Content-Type"), kind)
			if served != (reads && kind != "") || reads == (w.Code == 405) || w.Header().Get("Content-Security-Policy") != policy {
				t.Errorf("%s %s: %d %v", method, path, w.Code, w.Header())
			}
		}
	}
}

func TestStartLimitAndClose(t *testing.T) {
	t.Parallel()
	// With 1,024 open files, the daemon's server takes fewer connections than the page takes streams.
	h := New()
	server := httptest.NewServer(h)
	defer server.Close()
	defer h.Close()
	url := server.URL
	wantAnswer(t, request(t, "GET", url+"/"), 200, "<!doctype html>")
	wantAnswer(t, request(t, "GET", url+"/events"), 503, "the daemon is starting")

	o := observe()
	h.Start(Sources{Observer: o})
	wantAnswer(t, request(t, "GET", url+"/events", "Sec-Fetch-Site", "cross-site"), 403, "only the page itself")
	var streams []*http.Response
	for range maxStreams {
		streams = append(streams, request(t, "GET", url+"/events"))
		wantAnswer(t, streams[len(streams)-1], 200, "data: ")
	}
	wantAnswer(t, request(t, "GET", url+"/events"), 503, "64 pages are open")
	streams[0].Body.Close()
	wait.Until(t, "the closed stream no longer counts", func() bool { return request(t, "GET", url+"/events").StatusCode == 200 })

	h.Close()
	if n := o.count(0); n != 0 {
		t.Errorf("%d subscriptions are left", n)
	}
	wantAnswer(t, request(t, "GET", url+"/events"), 503, "the daemon is stopping")
}

// The server's own timeouts are for whole requests and responses, and must not end a stream.
func TestStreamOutlivesServerTimeouts(t *testing.T) {
	t.Parallel()
	h := New()
	h.Start(Sources{Observer: observe()})
	server := httptest.NewUnstartedServer(h)
	server.Config.ReadHeaderTimeout, server.Config.ReadTimeout, server.Config.WriteTimeout = patience, time.Millisecond, time.Millisecond
	server.Start()
	defer server.Close()
	defer h.Close()
	lines := bufio.NewScanner(request(t, "GET", server.URL+"/events").Body)
	for frames := 0; frames < 3; {
		if !lines.Scan() {
			t.Fatalf("the stream ended after %d frames: %v", frames, lines.Err())
		}
		if data, ok := strings.CutPrefix(lines.Text(), "data: "); ok && json.Valid([]byte(data)) {
			frames++
		}
	}
}
