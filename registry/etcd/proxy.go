package etcd

import (
	"net/http"
	"net/url"
	"os"
)

// IgnoreProxy makes the servers of this process reach their peers directly, whatever HTTP_PROXY and HTTPS_PROXY say.
// Call it first in main. From then on, [http.ProxyFromEnvironment] names no proxy for anybody.
//
// etcd has no setting against that function, and takes a proxy's status 403 for its removal from the cluster. But the
// function reads the environment only once. So the variables are restored at once, and children inherit them unchanged.
func IgnoreProxy() {
	// Setenv and Unsetenv fail only for a malformed name.
	for _, variable := range []string{"NO_PROXY", "no_proxy"} {
		former, wasSet := os.LookupEnv(variable)
		_ = os.Setenv(variable, "*")
		if wasSet {
			defer os.Setenv(variable, former)
		} else {
			defer os.Unsetenv(variable)
		}
	}
	_, _ = http.ProxyFromEnvironment(&http.Request{URL: &url.URL{}})
}
