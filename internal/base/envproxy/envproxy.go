// Package envproxy names the HTTP proxy that the environment sets for a connection.
//
// net/http, and with it gRPC and etcd, obey HTTPS_PROXY, HTTP_PROXY and NO_PROXY without a word. A
// failure at the proxy then looks like one of the host behind it.
package envproxy

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"
)

// A Proxy is the way to one host. The zero value is the direct way.
type Proxy struct {
	variable string
	address  string // the scheme, host and port; any other part of the URL may have a password
	target   string // the host behind the proxy
}

// For returns the proxy by which net/http reaches a URL with that scheme and host, which may have a port.
func For(scheme, host string) Proxy {
	target := &url.URL{Scheme: scheme, Host: host}
	proxy, _ := http.ProxyFromEnvironment(&http.Request{URL: target}) // with an error, no connection is made
	if proxy == nil {
		return Proxy{}
	}
	return Proxy{variable: spelling(scheme + "_proxy"), address: proxy.Scheme + "://" + proxy.Host, target: target.Hostname()}
}

// ForURL is For with the parts of a URL. One that is malformed has no proxy.
func ForURL(text string) Proxy {
	u, err := url.Parse(text)
	if err != nil {
		return Proxy{}
	}
	return For(u.Scheme, u.Host)
}

// IsSet reports whether the environment has a proxy for any host.
func IsSet() bool { return os.Getenv(spelling("https_proxy"))+os.Getenv(spelling("http_proxy")) != "" }

// spelling returns the form of a variable that counts. net/http prefers the upper case.
func spelling(lower string) string {
	upper := strings.ToUpper(lower)
	if os.Getenv(upper) == "" && os.Getenv(lower) != "" {
		return lower
	}
	return upper
}

// Used reports whether the way leads through a proxy.
func (p Proxy) Used() bool { return p != Proxy{} }

// String names the proxy and its variable, and says how to avoid it.
func (p Proxy) String() string {
	if !p.Used() {
		return ""
	}
	text := fmt.Sprintf("through the proxy %s, which %s names; to connect directly, add %s to NO_PROXY", p.address, p.variable, p.target)
	if name := spelling("no_proxy"); name != "NO_PROXY" { // a new NO_PROXY would hide that list
		text += ", here spelled " + name
	}
	return text
}

// Note adds the proxy, if there is one, to the text of a failure.
func (p Proxy) Note(failure string) string {
	if !p.Used() {
		return failure
	}
	return fmt.Sprintf("%s (%s)", failure, p)
}

// Wrap is Note for an error.
func (p Proxy) Wrap(err error) error {
	if err == nil || !p.Used() {
		return err
	}
	return fmt.Errorf("%w (%s)", err, p)
}
