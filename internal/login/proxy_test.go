package login

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/proxytest"
)

func TestProxyIsNamedAsTheEnvironmentHasIt(t *testing.T) {
	const advice = " names; to connect directly, add node1 to NO_PROXY"
	for name, c := range map[string]struct{ env, url, want string }{
		"none":         {"", "https://node1:2379", ""},
		"upper case":   {"HTTPS_PROXY=http://a:1 https_proxy=http://b:2", "https://node1:2379", "http://a:1, which HTTPS_PROXY" + advice},
		"lower case":   {"https_proxy=b:2 no_proxy=node2", "https://node1:2379", "http://b:2, which https_proxy" + advice + ", here spelled no_proxy"},
		"without TLS":  {"HTTPS_PROXY=http://a:1 http_proxy=http://b:2", "http://node1:2380", "http://b:2, which http_proxy" + advice},
		"other scheme": {"HTTP_PROXY=http://a:1", "https://node1:2379", ""},
		"exempt":       {"HTTPS_PROXY=http://a:1 NO_PROXY=node1", "https://node1:2379", ""},
		"loopback":     {"HTTPS_PROXY=http://a:1", "https://127.0.0.1:2379", ""},
		"password":     {"HTTPS_PROXY=http://ann:hush@a:1", "https://node1:2379", "http://a:1, which HTTPS_PROXY" + advice},
		// net/http takes this password for a part of the path, which URL.Redacted would print.
		"unescaped password": {"HTTPS_PROXY=http://ann:hush/hush@a:1", "https://node1:2379", "http://http:, which HTTPS_PROXY" + advice},
	} {
		t.Run(name, func(t *testing.T) {
			proxytest.Clear(t)
			for _, setting := range strings.Fields(c.env) {
				variable, value, _ := strings.Cut(setting, "=")
				t.Setenv(variable, value)
			}
			got := strings.TrimSuffix(strings.TrimPrefix(describeProxy(c.url), " (through the proxy "), ")")
			if got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
