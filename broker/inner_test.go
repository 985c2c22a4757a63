package broker

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/base/forksafe"
)

func TestInnerHostOfAWildcard(t *testing.T) {
	for _, c := range []struct{ own, advertised, want string }{
		{"172.18.0.2", "localhost", "172.18.0.2"},
		{"fd00::2 172.18.0.2", "proxy", "172.18.0.2"},
		{"fd00::2", "proxy", "fd00::2"},
		{"10.0.0.1 172.17.0.1", "10.0.0.1", "10.0.0.1"},
		{"10.0.0.1 172.17.0.1", "node-a", "127.0.0.1"},
		{"", "localhost", "127.0.0.1"},
	} {
		var own []netip.Addr
		for text := range strings.FieldsSeq(c.own) {
			own = append(own, netip.MustParseAddr(text))
		}
		if got := innerHost(own, c.advertised); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestInnerAddressSetting(t *testing.T) {
	ln, err := forksafe.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	for given, want := range map[string]string{
		"":          ln.Addr().String(),
		"node-a:7":  "node-a:7",
		"proxy:1":   "",
		"0.0.0.0:7": "invalid setting: --inner-address 0.0.0.0:7: no daemon can connect there",
		"node-a:0":  "invalid setting: --inner-address node-a:0: no daemon can connect there",
	} {
		d := &Daemon{listener: ln, cfg: configWith(func(c *Config) {
			c.DataDir = t.TempDir()
			c.Listen = "127.0.0.1:0"
			c.Advertise = "proxy:1"
			c.InnerAddress = given
		})}
		_, d.advertise, err = d.cfg.check()
		got := d.innerAddress()
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", given, got, want)
		}
	}
}
