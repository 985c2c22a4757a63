package broker

import (
	"context"
	"fmt"
	"net"
	"net/http"

	"github.com/muster-io/muster/broker/internal/guard"
	"github.com/muster-io/muster/broker/internal/telemetry"
	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/registry/etcdclient"
)

// listenForHTTP returns nil without --http.
func (d *Daemon) listenForHTTP() (net.Listener, error) {
	if d.cfg.HTTP == "" {
		return nil, nil
	}
	host, port, _ := ParseAddress(d.cfg.HTTP) // checked before
	ln, err := d.openListener("--http", host, port)
	if err == nil && d.cfg.HTTPLogin && !d.cfg.HTTPTLS && !monitor.IsLoopback(ln) { // only the socket tells what a name stands for
		_ = ln.Close()
		return nil, fmt.Errorf("%w: --http-login needs --http-tls, because passwords would cross the network to %s in the clear", ErrConfig, d.cfg.HTTP)
	}
	return ln, err
}

// serveHTTP serves health, metrics and the page, if asked to, until the daemon has stopped
// everything else: probes see it start and stop.
func (d *Daemon) serveHTTP() error {
	ln, err := d.listenForHTTP()
	if ln == nil {
		return err
	}
	d.http = ln
	var stop func()
	if h := d.metrics.Guard.Handler(d.httpHandler()); d.cfg.HTTPTLS {
		stop = monitor.ServeTLS(ln, monitor.TLS{Config: d.certificates.Server, OnFailure: d.guard.OnHTTPHandshake()}, h, d.log)
	} else {
		stop = monitor.Serve(ln, h, d.log)
	}
	d.undo = append(d.undo, func() error { stop(); return nil })
	return nil
}

// defaultPprofPort is the one that Go's documentation uses.
const defaultPprofPort = 6060

// listenForProfiles returns nil without --pprof-listen.
func (d *Daemon) listenForProfiles() (net.Listener, error) {
	if d.cfg.PprofListen == "" {
		return nil, nil
	}
	host, port, _ := parseAddress(d.cfg.PprofListen, defaultPprofPort) // checked before
	return d.openListener("--pprof-listen", host, port)
}

// serveProfiles serves the process's profiles, if asked to, for as long as serveHTTP serves.
func (d *Daemon) serveProfiles() error {
	ln, err := d.listenForProfiles()
	if ln == nil {
		return err
	}
	stop := monitor.ServeProfiles(ln, d.log)
	d.undo = append(d.undo, func() error { stop(); return nil })
	return nil
}

// HTTPAddress is where health, metrics and the page are served, "" if nowhere.
func (d *Daemon) HTTPAddress() string {
	if d.http == nil {
		return ""
	}
	return d.http.Addr().String()
}

func (d *Daemon) httpHandler() http.Handler {
	mux := http.NewServeMux()
	var login *guard.HTTPLogin
	if d.cfg.HTTPLogin {
		login = d.guard.NewHTTPLogin()
	}
	gatherer := d.metrics.Gatherer(len(d.cfg.Etcd.Endpoints) == 0)
	metrics := monitor.Metrics(gatherer, d.log)
	if login != nil && !d.cfg.HTTPPublicMetrics {
		// A daemon without a quorum cannot check a password, and that is when its alerts matter most.
		metrics = login.Require(metrics, monitor.Metrics(telemetry.WithoutNames(gatherer), d.log))
	}
	mux.Handle("GET /metrics", metrics)
	probe := func(word string, ask func() (bool, []Check)) http.Handler {
		return monitor.Probe(word, func(context.Context) []Check { _, checks := ask(); return checks })
	}
	mux.Handle("GET /healthz", probe("healthy", d.Healthy))
	mux.Handle("GET /readyz", probe("ready", d.Ready))
	index := func(hint string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			_, _ = fmt.Fprintf(w, "muster broker %d: /metrics /healthz /readyz\n%s", d.cfg.ID, hint)
		}
	}
	page := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/events" && d.phase.starting() { // the page shows this answer
			d.sayStarting(w, r)
			return
		}
		d.cfg.Page.ServeHTTP(w, r)
	})
	switch {
	case d.cfg.Page == nil:
		mux.Handle("GET /{$}", index(""))
	case login != nil: // under any Host, since a browser gives another site no password
		mux.Handle("GET /", login.Require(page, http.HandlerFunc(d.sayStarting)))
	case monitor.IsLoopback(d.http):
		mux.Handle("GET /", monitor.LocalOnly(page))
	case d.cfg.HTTPPage:
		d.log.Info("serving the page, read-only and without authentication, to the network", "listen", d.HTTPAddress())
		mux.Handle("GET /", page)
	default:
		mux.Handle("GET /{$}", index("The page is off because --http is not a loopback address. Start the daemon with --http-page to serve it, or with --http-login.\n"))
	}
	return mux
}

// sayStarting answers with 503, because a 401 would make browsers forget a right password. It tells no more than /readyz.
func (d *Daemon) sayStarting(w http.ResponseWriter, _ *http.Request) {
	text := "the daemon is starting"
	if d.phase.starting() {
		text = "the daemon is " + d.phase.check().Reason
	}
	http.Error(w, text, http.StatusServiceUnavailable)
}

// Registry returns the daemon's connection to etcd. It is valid until Close.
func (d *Daemon) Registry() *etcdclient.Store { return d.client }
