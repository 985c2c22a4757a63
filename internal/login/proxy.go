package login

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"golang.org/x/net/http/httpproxy"
)

// proxyFor returns the proxy that the environment sets for a token endpoint, or nil. It is not
// http.ProxyFromEnvironment, which the muster command switches off for the sake of etcd.
func proxyFor(r *http.Request) (*url.URL, error) {
	get := func(variable string) string { return os.Getenv(spelling(variable)) }
	settings := httpproxy.Config{HTTPProxy: get("http_proxy"), HTTPSProxy: get("https_proxy"), NoProxy: get("no_proxy")}
	return settings.ProxyFunc()(r.URL)
}

// describeProxy returns the words that follow a failure on the way to endpoint, or "" if no proxy is in that
// way. Without them, a failure at the proxy looks like one of the host behind it.
func describeProxy(endpoint string) string {
	request, err := http.NewRequest(http.MethodPost, endpoint, nil)
	if err != nil {
		return ""
	}
	proxy, _ := proxyFor(request) // with an error, no connection is made
	if proxy == nil {
		return ""
	}
	// Any other part of the proxy's URL may have a password.
	text := fmt.Sprintf("through the proxy %s://%s, which %s names; to connect directly, add %s to NO_PROXY",
		proxy.Scheme, proxy.Host, spelling(request.URL.Scheme+"_proxy"), request.URL.Hostname())
	if name := spelling("no_proxy"); name != "NO_PROXY" { // a new NO_PROXY would hide that list
		text += ", here spelled " + name
	}
	return " (" + text + ")"
}

// spelling returns the form of a variable that counts. The upper case comes first, as in net/http.
func spelling(lower string) string {
	upper := strings.ToUpper(lower)
	if os.Getenv(upper) == "" && os.Getenv(lower) != "" {
		return lower
	}
	return upper
}
