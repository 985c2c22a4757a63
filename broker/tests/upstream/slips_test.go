//go:build integration

package tests

import (
	"errors"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestFirstZooKeeperPortNeedsTheOriginOfTheGroups(t *testing.T) {
	t.Parallel()
	cfg := upstreamtest.Config(t, upstreamtest.Kafka(t))
	starts := func(listen, from string, want bool) {
		t.Helper()
		cfg.ZooKeeperListen, cfg.ZooKeeperFrom = listen, from
		d, err := broker.Start(t.Context(), cfg)
		if err == nil {
			err = d.Close()
		}
		if want && err != nil || !want && (err == nil || !strings.Contains(err.Error(), "--zookeeper-from none")) {
			t.Fatalf("with --zookeeper-listen %q and --zookeeper-from %q: %v", listen, from, err)
		}
	}
	port := daemontest.Address(t)
	starts(port, "", false)
	starts(port, "", false)
	starts("", "", true)
	starts(port, "", false)
	starts(port, broker.NoOldZooKeeper, true)
	starts(port, "", true)
}

func TestKafkasRefusalOfAProducerWithoutAcksIsReported(t *testing.T) {
	t.Parallel()
	r := newProduceRig(t)
	p := r.producer(t, 0, 0, nil)
	p.fault(kerr.TopicAuthorizationFailed, -1)
	p.send("lost")
	p.conn.Close()
	wait.For(t, func() string {
		resp, err := http.Get("http://" + r.daemon.HTTPAddress() + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		page, err := io.ReadAll(resp.Body)
		if err = errors.Join(err, resp.Body.Close()); err == nil && regexp.MustCompile(`producer_drops.*user in Kafka.*topic="`+p.topic).Match(page) {
			return ""
		}
		return "the drop is not reported"
	})
}
