//go:build integration

package tests

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/proxytest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// etcd takes the refusal of a proxy for its removal from the cluster, after which its data would have to go.
func TestClusterIgnoresTheProxyOfTheEnvironment(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	proxy := proxytest.Start(t)
	t.Setenv("NO_PROXY", "mirror.example")
	peers := []string{"http://" + daemontest.Address(t), "http://" + daemontest.Address(t)}
	members := proxytest.Hide("n0=" + peers[0] + ",n1=" + peers[1])
	var log locked.Buffer
	var endpoint string
	for i, peer := range peers {
		endpoint = "http://" + daemontest.Address(t)
		daemon := exec.Command(os.Args[0], "server", "--broker-id", fmt.Sprint(i+1), "--data-dir", t.TempDir(), "--listen", daemontest.Address(t),
			"--etcd-name", fmt.Sprint("n", i), "--etcd-listen-client", endpoint, "--etcd-listen-peer", peer, "--etcd-initial-cluster", members)
		daemon.Env, daemon.Stderr = append(os.Environ(), asMuster+"=1"), &log
		if err := daemon.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = daemon.Process.Kill(), daemon.Wait() })
	}
	endpoint = "--etcd-endpoints=" + proxytest.Hide(endpoint)
	wait.Until(t, "a topic is created, or the proxy is asked", func() bool {
		status, _, stderr := spawn(t, "", "topics", "create", "t", endpoint)
		return status == 0 || strings.Contains(stderr, "exists") || proxy.Requests.Load() > 0
	})
	if n := proxy.Requests.Load(); n > 0 {
		t.Fatalf("the proxy has got %d requests:\n%s", n, log.String())
	}

	_, out, stderr := spawn(t, "", "run", "--group", "g", "--topic", "t", "--on-exit", "stop", endpoint, "--", "sh", "-c", `echo "$NO_PROXY $HTTP_PROXY"; exit 1`)
	if want := "mirror.example " + os.Getenv("HTTP_PROXY"); !strings.Contains(out, want) {
		t.Errorf("a child has the settings %q, want %q: %s", out, want, stderr)
	}
}
