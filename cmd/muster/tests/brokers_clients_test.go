//go:build integration

package tests

import (
	"encoding/json"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// An operator finds the clients that a Kafka of today would turn away.
func TestBrokersClients(t *testing.T) {
	nc, err := net.Dial("tcp", live.daemon.Address())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	versions := kmsg.NewPtrApiVersionsRequest()
	versions.Version, versions.ClientSoftwareName, versions.ClientSoftwareVersion = 3, "sarama", "1.2"
	fetch := kmsg.NewPtrOffsetFetchRequest()
	fetch.Group = "g"
	for _, req := range []kmsg.Request{versions, fetch} {
		if _, err := nc.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("grand pa")).AppendRequest(nil, req, 1)); err != nil {
			t.Fatal(err)
		}
		_ = nc.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := io.ReadAtLeast(nc, make([]byte, 64<<10), 8); err != nil {
			t.Fatal(err)
		}
	}
	var out string
	wait.For(t, func() string { // a request is counted a moment after its answer
		var status int
		var trouble string
		if status, out, trouble = ask(t, "", "brokers", "clients", "--old", "1"); status != 0 {
			t.Fatalf("status %d: %s", status, trouble)
		}
		return unless(strings.Contains(out, "OffsetFetch_0"), "output", out)
	})
	lines := strings.Split(strings.TrimSpace(out), "\n")
	found := false
	for _, line := range lines[1:] {
		f := strings.Fields(line)
		found = found || len(f) == 7 && f[1] == "grand_pa" && f[2] == "sarama_1.2" && f[3] == "127.0.0.1" && f[4] == "2"
	}
	if !found || len(strings.Fields(lines[0])) != 7 {
		t.Errorf("output\n%s", out)
	}
	_, out, _ = ask(t, "", "brokers", "clients", "-o", "json")
	var list []doctor.BrokerClients
	if err := json.Unmarshal([]byte(out), &list); err != nil || len(list) != 1 || list[0].Report == nil || len(list[0].Report.Clients) < 2 {
		t.Errorf("%v: %s", err, out)
	}
	for _, wrong := range [][]string{{"x"}, {"1", "2"}} {
		if status, _, _ := ask(t, "", append([]string{"brokers", "clients"}, wrong...)...); status != 2 {
			t.Errorf("%v: status %d", wrong, status)
		}
	}
	if status, _, trouble := ask(t, "", "brokers", "clients", "99"); status != 1 || !strings.Contains(trouble, "brokers list") {
		t.Errorf("status %d: %s", status, trouble)
	}
}
