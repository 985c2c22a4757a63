package settings

import (
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/member"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/monitor"
)

// MemberHTTPFlag has no environment variable: that of the daemon may be set for both.
func MemberHTTPFlag() cli.Flag {
	return &cli.StringFlag{Name: "http", Usage: "`HOST:PORT` where /healthz, /readyz and /metrics are served (default: not served)"}
}

// PlaceFlags returns the flags that tell others about a member's place. --advertise has no variable,
// because MUSTER_ADVERTISE is the daemon's.
func PlaceFlags() []cli.Flag {
	return []cli.Flag{
		&cli.DurationFlag{Name: "restart-window", DefaultText: "0, none", Usage: "after a clean stop, keep this member's partitions that long for the next process with its --id; up to 60s"},
		&cli.StringFlag{Name: "advertise", Usage: "`ADDRESS` at which callers reach this member, for muster groups owner; {partition} in it stands for the partition's number"},
	}
}

// UnreadyFlag is the name of the flag that makes readiness depend on the work.
const UnreadyFlag = "unready-when-failing"

// MemberPages are the pages that --http asks for. They are served before etcd has answered, or a
// supervisor would restart a member that only waits for etcd.
type MemberPages struct {
	Close func()
	// NoteWait tells /readyz why the command waits for etcd. It is nil without --http.
	NoteWait func(cause error)

	c       *cli.Command
	log     *slog.Logger
	current atomic.Pointer[http.Handler] // nil without --http
}

// ServeMemberPages serves the pages of a member that is starting, until Close.
func ServeMemberPages(c *cli.Command) (*MemberPages, error) {
	p := &MemberPages{c: c, Close: func() {}}
	var err error
	if p.log, err = output.Logger(c); err != nil {
		return nil, err
	}
	ln, err := listenHTTP(c)
	if ln == nil {
		return p, err
	}
	start := &member.Start{}
	p.NoteWait = start.NoteWait
	p.current.Store(new(pagesOf(c, p.log, start.Endpoint())))
	p.Close = monitor.Serve(ln, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { (*p.current.Load()).ServeHTTP(w, r) }), p.log)
	return p, nil
}

// Show serves the health and the metrics of m, until hide brings back the pages of before.
func (p *MemberPages) Show(m member.Standing, metrics ...prometheus.Collector) (hide func()) {
	if p.current.Load() == nil {
		return func() {}
	}
	probes := member.Probes{Limit: member.StandingLimit, NeedsWork: p.c.Bool(UnreadyFlag)}
	before := p.current.Swap(new(pagesOf(p.c, p.log, member.EndpointOf(m, probes, metrics...))))
	return func() { p.current.Store(before) }
}

// ServeEndpoint serves e, if --http asks for it, until stop.
func ServeEndpoint(c *cli.Command, log *slog.Logger, e member.Endpoint) (stop func(), err error) {
	ln, err := listenHTTP(c)
	if ln == nil {
		return func() {}, err
	}
	return monitor.Serve(ln, pagesOf(c, log, e), log), nil
}

// listenHTTP returns no listener and no error without --http.
func listenHTTP(c *cli.Command) (net.Listener, error) {
	text := c.String("http")
	if text == "" {
		return nil, nil
	}
	host, port, err := broker.ParseListenAddress(text)
	if err != nil {
		return nil, cmdline.WrongUse("--http: %w", err)
	}
	return broker.Listen("--http", host, port)
}

func pagesOf(c *cli.Command, log *slog.Logger, e member.Endpoint) http.Handler {
	stderr, _ := c.ErrWriter.(*logqueue.Queue)
	e.Metrics = append(e.Metrics, monitor.DroppedLines(stderr.Dropped))
	return e.Pages(log)
}
