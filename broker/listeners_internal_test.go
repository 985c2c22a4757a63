package broker

import (
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
)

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
		{&Daemon{listener: open, cfg: configWith(func(c *Config) { c.ACLs = "log" })}, "Kafka port is open"},
		{&Daemon{listener: open, cfg: configWith(func(c *Config) { c.ACLs = "enforce" })}, ""},
		{&Daemon{listener: open, cfg: configWith(func(c *Config) { c.Listen, c.ListenAllow = ":9092", make([]netip.Prefix, 1) })}, ""},
		{&Daemon{listener: open, http: open, cfg: configWith(func(c *Config) { c.ACLs = "enforce" })}, "--http is open"},
	} {
		var log strings.Builder
		c.d.log = slog.New(slog.NewTextHandler(&log, nil))
		c.d.logListeners()
		if got := log.String(); !strings.Contains(got, c.want) || strings.Count(got, "\n") != min(len(c.want), 1) {
			t.Errorf("case %d: got %q, want %q", i, got, c.want)
		}
	}
}

func TestWildcardListenerTakesTheAdvertisedHost(t *testing.T) {
	c := configWith(func(c *Config) {
		c.Advertise = "node1:9092"
		c.Listeners = []string{"a=SSL://:1", "b=SSL://[::]:2", "c=SSL://10.0.0.1:3"}
		c.ListenerAdvertise = []string{"B=outer:4"}
	})
	all, err := c.parseListeners()
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []address{{host: "node1"}, {"outer", 4}, {host: "10.0.0.1"}} {
		if all[i].advertise != want || all[i].listen.port != int32(i+1) {
			t.Errorf("got %+v, want it advertised at %v", all[i], want)
		}
	}
}
