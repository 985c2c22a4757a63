package monitor

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// IsLoopback reports whether only this machine can reach ln.
func IsLoopback(ln net.Listener) bool {
	address, ok := ln.Addr().(*net.TCPAddr)
	return ok && address.IP.IsLoopback()
}

// LocalOnly refuses requests whose Host is neither localhost nor a loopback address. Otherwise
// a web site could point its own name at 127.0.0.1, and read h through a visitor's browser.
func LocalOnly(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := strings.TrimSuffix(strings.ToLower((&url.URL{Host: r.Host}).Hostname()), ".")
		ip, _ := netip.ParseAddr(host)
		if host != "localhost" && !strings.HasSuffix(host, ".localhost") && !ip.IsLoopback() {
			http.Error(w, "On a loopback address, the page answers only requests for localhost, 127.0.0.1 or [::1]. "+
				"Open it under one of these names, or let your proxy send one as the Host header.", http.StatusForbidden)
			return
		}
		h.ServeHTTP(w, r)
	})
}
