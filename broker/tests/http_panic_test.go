//go:build integration

package tests

import (
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry"
)

func TestPanicOfThePageIsLoggedAndCounted(t *testing.T) {
	t.Parallel()
	var log locked.Buffer
	d := daemontest.Start(t, withHTTP(t, func(c *broker.Config) {
		c.Page, c.Logger = http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(contain.Drill) }), slog.New(slog.NewTextHandler(&log, nil))
	}))
	if status, _ := get(t, d.HTTPAddress(), "/", ""); status != 0 || !strings.Contains(log.String(), "http_panic_test.go") {
		t.Errorf("status %d; want a closed connection, and the stack in the log:\n%s", status, log.String())
	}
	showing(t, d.HTTPAddress(), map[string]float64{`muster_panics_total{part="http"}`: 1, "muster_ready": 1})
}

func TestScrapeAfterADualCommitOfANameThatIsNoText(t *testing.T) {
	t.Parallel()
	const group = "\xff"
	d := daemontest.Start(t, withHTTP(t))
	k := newClient(t, d, kgo.AllowAutoTopicCreation(), kgo.DefaultProduceTopic("t"))
	must(t, k.ProduceSync(t.Context(), kgo.StringRecord("a")).FirstErr())
	put(t, openStore(t, d), registry.Root("").GroupConfig(group), `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
	coordinated(t, d, group)
	settled(t, d, group)
	dial(t, d).commit(0, group, at{topic: "t"})
	showing(t, d.HTTPAddress(), map[string]float64{`muster_offset_dual_commits_total{stored="both"}`: 1})
}
