package broker

import (
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/access"
)

// AccessEditor lets a test make changes that hold on the daemon when they return.
func (d *Daemon) AccessEditor() *access.Editor { return d.guard.Editor() }

type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero, Port: 9092} }

func TestOpenPortIsWarnedOfOnce(t *testing.T) {
	open := wildcardListener{}
	for i, c := range []struct {
		d    *Daemon
		want string
	}{
		{&Daemon{listener: newPipeListener()}, ""},
		{&Daemon{listener: open}, "Kafka port is open"},
		{&Daemon{listener: open, cfg: Config{ACLs: "log"}}, "Kafka port is open"},
		{&Daemon{listener: open, cfg: Config{ACLs: "enforce"}}, ""},
		{&Daemon{listener: open, cfg: Config{ListenAllow: make([]netip.Prefix, 1)}}, ""},
		{&Daemon{listener: open, http: open, cfg: Config{ACLs: "enforce"}}, "--http is open"},
	} {
		var log strings.Builder
		c.d.log = slog.New(slog.NewTextHandler(&log, nil))
		c.d.logListeners()
		if got := log.String(); !strings.Contains(got, c.want) || strings.Count(got, "\n") != min(len(c.want), 1) {
			t.Errorf("case %d: got %q, want %q", i, got, c.want)
		}
	}
}
