package settings

import (
	"log/slog"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/member"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/monitor"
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

// ServeMember serves health and metrics of a member, if --http asks for it, until stop.
func ServeMember(c *cli.Context, log *slog.Logger, m member.Standing, metrics ...prometheus.Collector) (stop func(), err error) {
	return ServeEndpoint(c, log, member.EndpointOf(m, member.Probes{Limit: member.StandingLimit, NeedsWork: c.Bool(UnreadyFlag)}, metrics...))
}

// ServeEndpoint is ServeMember for any Endpoint.
func ServeEndpoint(c *cli.Context, log *slog.Logger, e member.Endpoint) (stop func(), err error) {
	text := c.String("http")
	if text == "" {
		return func() {}, nil
	}
	host, port, err := broker.ParseListenAddress(text)
	if err != nil {
		return nil, cmdline.WrongUse("--http: %w", err)
	}
	ln, err := broker.Listen("--http", host, port)
	if err != nil {
		return nil, err
	}
	stderr, _ := c.App.ErrWriter.(*logqueue.Queue)
	e.Metrics = append(e.Metrics, monitor.DroppedLines(stderr.Dropped))
	return monitor.Serve(ln, e.Pages(log), log), nil
}
