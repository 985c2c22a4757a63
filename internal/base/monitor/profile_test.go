package monitor

import (
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
)

func TestProfiles(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ServeProfiles(ln, slog.New(slog.DiscardHandler))()
	const gzip = "\x1f\x8b"
	for path, want := range map[string]string{
		"profile?seconds=1": gzip, "heap?gc=1": gzip, "goroutine?debug=1": "goroutine profile",
		"profile?seconds=301": "seconds must be", "profile?seconds=x": "seconds must be", "cmdline": "The profiles are", "": "The profiles are",
	} {
		res, err := http.Get("http://" + ln.Addr().String() + "/debug/pprof/" + path)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		if res.Body.Close(); err != nil || !strings.HasPrefix(string(body), want) {
			t.Errorf("%s: %.80q, %v; want %q", path, body, err, want)
		}
	}
}
