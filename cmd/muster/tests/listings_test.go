package tests

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
)

func TestEmptyListings(t *testing.T) {
	for _, line := range []string{"topics list", "brokers list", "brokers clients"} {
		status, out, stderr := ask(t, "", strings.Fields(line+" --registry-root /empty-listings")...)
		if status != 0 || strings.Count(out, "\n") != 1 || !strings.Contains(stderr, "none yet") {
			t.Errorf("%s: status %d, %q, %q", line, status, out, stderr)
		}
	}
}

func TestListingsWithSilentBroker(t *testing.T) {
	parallel(t)
	s := newStage(t, "/listings-silent")
	s.topic("orders", 1)
	for i, address := range []string{daemontest.Address(t), live.daemon.Address()} {
		host, port, _ := net.SplitHostPort(address)
		plant(t, s.st, s.root.Broker(int32(i+1)), fmt.Sprintf(`{"version":1,"host":%q,"port":%s}`, host, port), s.lease)
	}
	for line, want := range map[string]string{
		"topics list": "orders", "topics describe orders": "\n0 ", "brokers list": "no       unknown\n2 ",
		"brokers describe 1": "\norders ", "brokers clients -o json": `"broker": 2`,
	} {
		if _, out, stderr := ask(t, "", strings.Fields(line+" --registry-root /listings-silent")...); !strings.Contains(out, want) {
			t.Errorf("%s: no %q in\n%s%s", line, want, out, stderr)
		}
	}
}
