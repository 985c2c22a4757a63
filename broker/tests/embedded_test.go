//go:build integration

package tests

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
)

func TestConfigOfAnEmbeddedDaemon(t *testing.T) {
	t.Parallel()
	if err := (daemontest.Defaults(func(c *broker.Config) { c.DataDir = t.TempDir() })).Validate(); err != nil {
		t.Errorf("without addresses: %v", err)
	}
	for want, change := range map[string]func(*broker.Config){
		"choose a port": func(c *broker.Config) { c.EtcdListenClient = "http://127.0.0.1:0" },
		`want "/kc"`:    func(c *broker.Config) { c.Root = "/kc/" },
	} {
		cfg := daemontest.Config(t)
		change(&cfg)
		if _, err := daemontest.TryStart(t, cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
