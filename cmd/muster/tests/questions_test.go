//go:build integration

package tests

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/internal/base/buildinfo"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestGroupsAreSelected(t *testing.T) {
	parallel(t)
	s := newStage(t, "/selected")
	s.topic("orders", 1)
	s.topic("audit", 1)
	s.member("a", "range", `{"orders":1,"future":1}`)
	s.claimed("a", "orders", time.Now(), "member a joined", 0)
	plant(t, s.st, s.root.Group("stopped").Offset(s.partition("orders", 0)), "5", 0)
	plant(t, s.st, s.root.Group("other").Offset(s.partition("audit", 0)), "5", 0)
	muster := func(line string) (int, string, string) {
		return ask(t, "", strings.Fields(line+" --registry-root /selected")...)
	}
	for flags, want := range map[string]string{
		"--topic orders":               "[{g} {stopped}]",
		"--topic future":               "[{g}]",
		"--topic order":                "[]",
		"-t future -t audit":           "[{g} {other}]",
		"--state Empty":                "[{other} {stopped}]",
		"--state stable,unhealthy":     "[{g}]",
		"--state empty --topic orders": "[{stopped}]",
	} {
		_, out, _ := muster("groups list -o json " + flags)
		if got := fmt.Sprint(parse[[]struct{ Group string }](t, out)); got != want {
			t.Errorf("%s: %s, want %s", flags, got, want)
		}
	}
	status, out, stderr := muster("groups describe g nosuch stopped")
	says(t, fmt.Sprintln("status", status, out, stderr), "status 1", "group g, 1 member", "group stopped, 0 members", "1 of 3 groups failed: nosuch")
	status, out, _ = muster("groups describe g other -o json")
	if list := parse[[]eachgroup.Outcome[groups.Description]](t, out); status != 0 || len(list) != 2 || list[1].Result.Partitions[0].Topic != "audit" {
		t.Errorf("status %d: %s", status, out)
	}
	for _, line := range []string{"groups list --state dead", "groups list --topic a/b", "groups describe g other -o csv", "status --wait 0s", "status --wait 1s --fix"} {
		if status, _, stderr := muster(line); status != 2 {
			t.Errorf("%s: status %d: %s", line, status, stderr)
		}
	}
}

func TestStatusWaitsForADaemon(t *testing.T) {
	parallel(t)
	cfg := daemonConfig(t)
	cfg.EtcdListenClient = "http://" + daemontest.Address(t)
	var out, stderr locked.Buffer
	ended := make(chan int, 1)
	go func() {
		ended <- app.Run(t.Context(), strings.Fields("muster status --wait 2m -o json --etcd-endpoints "+cfg.EtcdListenClient), nil, &out, &stderr)
	}()
	wait.For(t, func() string { return unless(stderr.HasLine("waiting up to 2m0s", "no etcd"), &stderr) })
	daemontest.Start(t, cfg)
	if status := <-ended; status != 0 || !parse[doctor.Report](t, out.String()).Healthy {
		t.Errorf("status %d: %s%s", status, &out, &stderr)
	}
}

func TestStatusStopsWaiting(t *testing.T) {
	parallel(t)
	status, out, stderr := ask(t, "", "status", "--wait", "600ms", "--registry-root", "/never")
	if status != 1 || strings.Count(out, "has no cluster") != 1 || !strings.Contains(stderr, "not healthy after 600ms (--wait): 1 problem") {
		t.Errorf("status %d: %s%s", status, out, stderr)
	}
}

func TestStatusWaitsForTheFirstRegistration(t *testing.T) {
	parallel(t)
	d := daemontest.Start(t, daemonConfig(t))
	plant(t, d.Registry(), registry.Root("/starting").Topic("t"), `{"version":1,"kafka":true,"partitions":{"0":[]}}`, 0)
	(&front{t: t, etcd: d.EtcdEndpoints()[0]}).want(1, "status --wait 1ms --settle 1ms --registry-root /starting", "has no daemon")
}

func TestVersionsOfDaemons(t *testing.T) {
	parallel(t)
	d, st := startDaemon(t, daemonConfig(t))
	muster := func(line string) string {
		_, out, stderr := call(t, append(strings.Fields(line), "--etcd-endpoints", d.EtcdEndpoints()[0])...)
		return out + stderr
	}
	version, _ := buildinfo.Read()
	for _, line := range []string{"brokers list", "brokers list -o json", "brokers describe 1"} {
		if out := muster(line); !strings.Contains(out, version) || strings.Contains(out, "differ") {
			t.Errorf("%s: %s", line, out)
		}
	}
	host, port, _ := net.SplitHostPort(d.Address())
	plant(t, st, "/brokers/ids/2", fmt.Sprintf(`{"version":1,"host":%q,"port":%s}`, host, port), keptAlive(t, st).Lease())
	for _, line := range []string{"brokers list", "status --settle 1ms"} {
		says(t, muster(line), "versions differ", version+" on daemon 1", "an earlier release on daemon 2")
	}
}
