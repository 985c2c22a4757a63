// Package proxytest has an HTTP proxy on loopback, for tests of the variables that name one.
package proxytest

import (
	"cmp"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
)

const childVariable = "MUSTER_TEST_PROXY_CHILD"

// InChild reports whether the test has a process to itself, without variables for proxies. If not, it runs
// the test in one, in parallel with other tests. net/http reads those variables only once in a process.
func InChild(t *testing.T) bool {
	t.Helper()
	if os.Getenv(childVariable) != "" {
		return true
	}
	t.Parallel()
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run="+pattern)
	child.Env = append(os.Environ(), childVariable+"=1", "HTTPS_PROXY=", "https_proxy=", "HTTP_PROXY=", "http_proxy=", "NO_PROXY=", "no_proxy=")
	if out, err := child.CombinedOutput(); err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()+" ") {
		t.Errorf("the child has ended with %v:\n%s", err, out)
	}
	return false
}

// Hide spells the addresses of loopback in a text so that net/http uses a proxy for them. It exempts
// only the lower case of that name.
func Hide(text string) string { return strings.ReplaceAll(text, "127.0.0.1", "LOCALHOST") }

// A Mode is what a Proxy does with its requests.
type Mode string

const (
	Forwards Mode = "forwards" // to the same port of loopback
	Refuses  Mode = "refuses"  // with a page that repeats the login
	Hangs    Mode = "hangs"
	HangsUp  Mode = "hangs up" // once it has accepted a request for a tunnel
	IsDown   Mode = "is down"  // for good
)

// Failures are the modes in which no connection gets through.
var Failures = []Mode{Refuses, Hangs, HangsUp, IsDown}

// The Proxy wants a password. login is its header for the user ann.
const password, login = "hush", "YW5uOmh1c2g="

// A Proxy serves until its test ends.
type Proxy struct {
	variable string
	server   *httptest.Server
	now      atomic.Pointer[phase]
}

// A phase lasts until the mode changes.
type phase struct {
	mode Mode
	ctx  context.Context
	end  context.CancelFunc
}

// Start starts a Proxy, and names it in a variable. The test must be InChild.
func Start(t *testing.T, variable string, mode Mode) *Proxy {
	p := &Proxy{variable: variable}
	p.server = httptest.NewServer(http.HandlerFunc(p.serve))
	p.Set(mode)
	t.Cleanup(func() { p.Set(IsDown) })
	t.Setenv(variable, "http://ann:"+password+"@"+p.server.Listener.Addr().String())
	return p
}

// Set changes the mode, and ends the requests and tunnels so far.
func (p *Proxy) Set(mode Mode) {
	next := &phase{mode: mode}
	next.ctx, next.end = context.WithCancel(context.Background())
	if former := p.now.Swap(next); former != nil {
		former.end()
	}
	if mode == IsDown {
		p.server.Close()
	}
}

func (p *Proxy) serve(w http.ResponseWriter, r *http.Request) {
	now, given := p.now.Load(), r.Header.Get("Proxy-Authorization")
	_, port, _ := net.SplitHostPort(r.Host)
	target := net.JoinHostPort("127.0.0.1", port)
	switch {
	case now.mode == Hangs:
		<-now.ctx.Done()
	case now.mode == Refuses || now.mode == IsDown || given != "Basic "+login:
		http.Error(w, "no entry for "+given, http.StatusForbidden)
	case r.Method == http.MethodConnect:
		tunnel(now, w, target)
	case now.mode == HangsUp:
		panic(http.ErrAbortHandler)
	default:
		forward := httputil.ReverseProxy{Transport: &http.Transport{DisableKeepAlives: true}, FlushInterval: -1,
			Rewrite: func(r *httputil.ProxyRequest) { r.Out.URL.Host = target }}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		defer context.AfterFunc(now.ctx, cancel)()
		forward.ServeHTTP(w, r.WithContext(ctx))
	}
}

func tunnel(now *phase, w http.ResponseWriter, target string) {
	near, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer near.Close()
	if _, err := io.WriteString(near, "HTTP/1.1 200 OK\r\n\r\n"); err != nil || now.mode == HangsUp {
		return
	}
	far, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer context.AfterFunc(now.ctx, func() { far.Close() })()
	go func() { // ends with near
		_, _ = io.Copy(far, near)
		far.Close()
	}()
	_, _ = io.Copy(near, far)
}

// Check fails the test unless a message names the proxy, its variable and NO_PROXY. The message must
// not have the password, or advice for another cause.
func (p *Proxy) Check(t *testing.T, message string) {
	t.Helper()
	fault := ""
	for _, wanted := range []string{p.variable, p.server.URL, "NO_PROXY"} {
		if !strings.Contains(message, wanted) {
			fault = cmp.Or(fault, "lacks "+wanted)
		}
	}
	for _, unwanted := range []string{password, login, "recover", "has removed", "start the daemon", "load balancer", "processors"} {
		if strings.Contains(message, unwanted) {
			fault = cmp.Or(fault, "has "+unwanted)
		}
	}
	if fault != "" {
		t.Errorf("the message %s: %s", fault, message)
	}
}
