//go:build integration

package tests

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestMembersWaitForAnEtcdThatIsSlowAtTheirStart(t *testing.T) {
	t.Parallel() // it only waits
	g := newRunGroup(t)
	slow := relay.Start(t, relay.Options{To: g.st.Endpoint, Delay: 12 * time.Second}).Endpoint // beyond the limit of a tool
	silent := relay.Start(t, relay.Options{To: g.st.Endpoint, Delay: time.Hour}).Endpoint
	refusing := "http://" + freeport.Must()
	run := func(endpoint string) *member { return g.run("--etcd-endpoints", endpoint, "--", "sleep", "600") }
	consume := func(endpoint string, flags ...string) *member {
		args := append([]string{"consume", "--topic", "later", "--etcd-endpoints", endpoint}, flags...)
		return (&member{g: g}).start(func(*exec.Cmd) {}, args...)
	}
	waiting := []*member{run(slow), consume(slow, "-g", "readers"), run(silent), consume(silent, "-g", "x")}
	ending := []*member{run(refusing), consume(refusing, "-g", "x"), consume(silent), consume(silent, "-g", "x", "-e"), consume(silent, "-g", "x", "--timeout", "1h")}

	for _, m := range ending {
		if status := m.wait(); status != 1 || !strings.Contains(m.err.String(), "etcd at") {
			t.Errorf("%v: status %d", m.cmd.Args, status)
		}
	}
	for _, group := range []string{"g", "readers"} {
		g.eventually("group "+group+" has no member", func() bool {
			ids, _, _ := registry.List(t.Context(), g.st, registry.Root("").Group(group).IDs(), 0)
			return len(ids) == 1
		})
	}
	for _, m := range waiting {
		m.signal(syscall.SIGTERM)
		if status := m.wait(); status != 0 || !strings.Contains(m.err.String(), "etcd does not answer yet") {
			t.Errorf("%v: status %d", m.cmd.Args, status)
		}
	}
}

// A supervisor would otherwise restart a member that only waits, and delay its return by ever longer pauses.
func TestMembersAreHealthyWhileTheyWaitForEtcd(t *testing.T) {
	t.Parallel() // it only waits
	g := newRunGroup(t)
	way := relay.Start(t, relay.Options{To: g.st.Endpoint, Delay: 12 * time.Second})
	ofRun, ofConsume := daemontest.Address(t), daemontest.Address(t)
	g.run("--etcd-endpoints", way.Endpoint, "--http", ofRun, "--", "sleep", "600")
	(&member{g: g}).start(func(*exec.Cmd) {}, "consume", "--topic", "later", "-g", "readers", "--etcd-endpoints", way.Endpoint, "--http", ofConsume)
	await := func(path string, status int, text string) {
		t.Helper()
		for _, address := range []string{ofRun, ofConsume} {
			wait.For(t, func() string {
				got, body := readPage(t, "http://"+address+path)
				return unless(got == status && strings.Contains(body, text), path, got, body)
			})
		}
	}
	await("/healthz", 200, "healthy")
	await("/readyz", 503, "not ready: etcd: the member waits for etcd")
	await("/metrics", 200, "\nmuster_log_lines_dropped_total ")
	await("/readyz?verbose", 200, "registration: registered")
}
