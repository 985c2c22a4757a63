// Package proxytest has an HTTP proxy on loopback that refuses all requests, for tests of the variables that name one.
package proxytest

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// Hide spells the addresses of loopback in a text so that net/http uses a proxy for them. It exempts
// only the lower case of that name.
func Hide(text string) string { return strings.ReplaceAll(text, "127.0.0.1", "LOCALHOST") }

// The Proxy's URL has a password. login is its header for the user ann.
const password, login = "hush", "YW5uOmh1c2g="

// A Proxy serves until its test ends. Its page repeats the login.
type Proxy struct {
	Requests atomic.Int64

	server *httptest.Server
}

// Start starts a Proxy, and names it in HTTP_PROXY and HTTPS_PROXY. So the test needs a process to itself; see package isolate.
func Start(t *testing.T) *Proxy {
	p := &Proxy{}
	p.server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.Requests.Add(1)
		http.Error(w, "no entry for "+r.Header.Get("Proxy-Authorization"), http.StatusForbidden)
	}))
	t.Cleanup(p.server.Close)
	Clear(t)
	for _, variable := range []string{"HTTP_PROXY", "HTTPS_PROXY"} {
		t.Setenv(variable, "http://ann:"+password+"@"+p.server.Listener.Addr().String())
	}
	return p
}

// Clear empties the variables for proxies.
func Clear(t *testing.T) {
	for _, variable := range []string{"http_proxy", "https_proxy", "no_proxy"} {
		t.Setenv(variable, "")
		t.Setenv(strings.ToUpper(variable), "")
	}
}

// Check fails the test unless a message names the proxy, HTTPS_PROXY and NO_PROXY. The message must not have the password.
func (p *Proxy) Check(t *testing.T, message string) {
	t.Helper()
	for _, wanted := range []string{"HTTPS_PROXY", p.server.URL, "NO_PROXY"} {
		if !strings.Contains(message, wanted) {
			t.Errorf("the message lacks %s: %s", wanted, message)
		}
	}
	for _, secret := range []string{password, login} {
		if strings.Contains(message, secret) {
			t.Errorf("the message has %s: %s", secret, message)
		}
	}
}
