// Package monitor serves the health probes and the Prometheus metrics of a process over HTTP.
package monitor

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Limits of the HTTP server, which anybody may reach.
const (
	headerLimit = 5 * time.Second  // for a request to arrive
	writeLimit  = 30 * time.Second // for an answer to be taken
	idleLimit   = 2 * time.Minute
	headerBytes = 16 << 10
	stopLimit   = time.Second
	maxScrapes  = 4 // at a time
)

// Check is one thing that a probe asks about, and what was found.
type Check struct {
	Name   string `json:"name"`
	OK     bool   `json:"ok"`
	Reason string `json:"reason"` // also when OK
}

// Summary is the reasons of the checks that failed; empty if none did.
func Summary(checks []Check) string {
	var bad []string
	for _, c := range checks {
		if !c.OK {
			bad = append(bad, c.Name+": "+c.Reason)
		}
	}
	return strings.Join(bad, "; ")
}

// Serve serves on ln, which it closes, until stop, which lets answers under way end. Its
// connections take a thirty-second of the process's open files at most.
func Serve(ln net.Listener, h http.Handler, log *slog.Logger) (stop func()) {
	return serve(ln, "metrics and health", nil, h, log)
}

// TLS is how a port is encrypted.
type TLS struct {
	// Config returns the settings for a new connection.
	Config func() *tls.Config
	// OnFailure hears of each failed handshake, unless the client just hangs up or stays silent.
	OnFailure func(remote string, err error)
}

// ServeTLS is like Serve, with TLS.
func ServeTLS(ln net.Listener, t TLS, h http.Handler, log *slog.Logger) (stop func()) {
	return serve(ln, "metrics and health", &t, h, log)
}

// encrypt offers only HTTP/1.1, so that the limit of connections also limits requests.
func (t *TLS) encrypt(srv *http.Server, ln net.Listener) net.Listener {
	track := srv.ConnState
	srv.ConnState = func(conn net.Conn, state http.ConnState) {
		encrypted := conn.(*tls.Conn)
		track(encrypted.NetConn(), state) // closing the socket never waits for the client
		if state != http.StateClosed {
			return
		}
		err := encrypted.Handshake() // repeats the outcome of the server's call
		if err != nil && !handshakeCut(err) {
			t.OnFailure(conn.RemoteAddr().String(), fmt.Errorf("TLS handshake: %w", err))
		}
	}
	return tls.NewListener(ln, &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return t.Config(), nil }})
}

// handshakeCut reports whether a TLS handshake failed because its socket did.
func handshakeCut(err error) bool {
	if op, ok := errors.AsType[*net.OpError](err); ok {
		return op.Op == "read" || op.Op == "write" // alerts are OpErrors too
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// ServeProfiles is like Serve for the process's profiles.
func ServeProfiles(ln net.Listener, log *slog.Logger) (stop func()) {
	h := profiles()
	if IsLoopback(ln) {
		h = LocalOnly(h)
	}
	return serve(ln, "profiles", nil, h, log)
}

func serve(ln net.Listener, what string, t *TLS, h http.Handler, log *slog.Logger) (stop func()) {
	srv := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: headerLimit,
		ReadTimeout:       headerLimit,
		WriteTimeout:      writeLimit,
		IdleTimeout:       idleLimit,
		MaxHeaderBytes:    headerBytes,
		ConnState:         newConnections(maxConnections(OpenFileLimit()), log).track,
		ErrorLog:          slog.NewLogLogger(log.With("part", "http").Handler(), slog.LevelDebug),
	}
	if t != nil {
		ln = t.encrypt(srv, ln)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		// The process goes on without: what it is for does not hang on who watches.
		if err := srv.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
			log.Error(what+" are not served any more", "error", err)
		}
	}()
	if IsLoopback(ln) {
		log.Info("serving "+what, "listen", ln.Addr().String())
	} else {
		log.Info("serving "+what+", read-only, to the network", "listen", ln.Addr().String())
	}
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), stopLimit)
		defer cancel()
		if err := srv.Shutdown(ctx); err != nil {
			_ = srv.Close() // whoever still reads has had its time
		}
		<-done
	}
}

// Metrics is the page that Prometheus reads.
func Metrics(g prometheus.Gatherer, log *slog.Logger) http.Handler {
	page := promhttp.HandlerFor(g, promhttp.HandlerOpts{
		ErrorLog:            slog.NewLogLogger(log.With("part", "http").Handler(), slog.LevelWarn),
		ErrorHandling:       promhttp.ContinueOnError, // what can be read is worth more than nothing
		MaxRequestsInFlight: maxScrapes,
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { page.ServeHTTP(scrapeWriter{w}, r) })
}

// scrapeWriter ignores write errors. They mean that the scraper has gone, and promhttp
// would log one for each remaining metric.
type scrapeWriter struct{ http.ResponseWriter }

func (w scrapeWriter) Write(b []byte) (int, error) {
	_, _ = w.ResponseWriter.Write(b)
	return len(b), nil
}

// Probe answers 200 or 503: in one line of text that names what failed, with
// ?verbose in one line for each check, or as JSON for those who accept that.
func Probe(word string, ask func(ctx context.Context) []Check) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		checks := ask(r.Context())
		ok := Summary(checks) == ""
		wantJSON := strings.Contains(r.Header.Get("Accept"), "application/json")
		kind := "text/plain; charset=utf-8"
		if wantJSON {
			kind = "application/json"
		}
		w.Header().Set("Content-Type", kind)
		w.Header().Set("Cache-Control", "no-store")
		if !ok {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		// A client that does not take its answer has no other coming.
		switch {
		case wantJSON:
			_ = json.NewEncoder(w).Encode(map[string]any{word: ok, "checks": checks})
		case ok:
			_, _ = io.WriteString(w, word+"\n")
		default:
			_, _ = io.WriteString(w, "not "+word+": "+Summary(checks)+"\n")
		}
		if _, verbose := r.URL.Query()["verbose"]; verbose && !wantJSON {
			for _, c := range checks {
				_, _ = fmt.Fprintf(w, "%s %s: %s\n", map[bool]string{true: "ok    ", false: "FAILED"}[c.OK], c.Name, c.Reason)
			}
		}
	})
}
