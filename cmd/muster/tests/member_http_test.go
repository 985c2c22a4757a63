package tests

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func readPage(t *testing.T, url string) (status int, body string) {
	t.Helper()
	res, err := http.Get(url)
	if err != nil {
		return 0, err.Error()
	}
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(data)
}

// A consumer serves what it counts from its start to its end, and only if asked to.
func TestConsumerServesMetrics(t *testing.T) {
	st := live.store
	clearAfter(t, st, registry.Root("").Group("measured").Prefix())
	if status, _, stderr := ask(t, "", "topics", "create", "measured", "--partitions", "2"); status != 0 {
		t.Fatal(stderr)
	}
	t.Cleanup(func() { ask(t, "", "topics", "delete", "measured") })
	at := daemontest.Address(t)
	consume := func(ctx context.Context, http string) (status int, stderr string) {
		var out, errOut bytes.Buffer
		status = app.Run(ctx, []string{"muster", "consume", "--group", "measured", "--topic", "measured", "--http", http,
			"--set", "zookeeper.session.timeout.ms=60000",
			"--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}, strings.NewReader(""), &out, &errOut)
		return status, errOut.String()
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	ended := make(chan int, 1)
	go func() {
		status, _ := consume(ctx, at)
		ended <- status
	}()
	var body string
	wait.For(t, func() string {
		var status int
		status, body = readPage(t, "http://"+at+"/metrics")
		return unless(status == 200 && strings.Contains(body, "\nmuster_member_partitions_owned{group=\"measured\"} 2\n"), status, body)
	})
	for _, want := range []string{"\nmuster_member_claims_total{group=\"measured\",outcome=\"claimed\"} 2\n", "\ngo_goroutines ", "\nprocess_open_fds "} {
		if !strings.Contains(body, want) {
			t.Errorf("no %q", want)
		}
	}

	for path, want := range map[string]string{"/healthz": "healthy\n", "/readyz": "ready\n"} {
		if status, body := readPage(t, "http://"+at+path); status != 200 || body != want {
			t.Errorf("%s: %d %s", path, status, body)
		}
	}
	if _, body := readPage(t, "http://"+at+"/"); !strings.HasPrefix(body, "muster member ") {
		t.Error(body)
	}
	if status, stderr := consume(ctx, at); status != 1 || !strings.Contains(stderr, at+" is in use") {
		t.Errorf("a second one at the same port: status %d, %s", status, stderr)
	}
	if runtime.GOOS == "linux" { // elsewhere the wildcard may share a port with loopback
		if status, stderr := consume(ctx, at[strings.LastIndex(at, ":"):]); status != 1 || !strings.Contains(stderr, " is in use") {
			t.Errorf("an empty host is not the wildcard: status %d, %s", status, stderr)
		}
	}
	if status, stderr := consume(ctx, "nowhere:port"); status != 2 || !strings.Contains(stderr, "--http") {
		t.Errorf("no port: status %d, %s", status, stderr)
	}
	cancel()
	if status := <-ended; status != 0 {
		t.Error("exit status", status)
	}
	if status, body := readPage(t, "http://"+at+"/healthz"); status != 0 {
		t.Errorf("it still serves: %d %s", status, body)
	}
}
