//go:build integration

package tests

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/relay"
)

// As in containers whose ports are mapped only outside.
func TestAdvertisedAddressesLeadNowhere(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(cfg *broker.Config) { cfg.Advertise = daemontest.Address(t) })
	c.migrateOld()
	lines := c.produce()
	c.forwardCommits(1)
	out, _ := c.consume("shop")
	c.awaitText(out, lines...)
	c.awaitText(c.consumeAlone(), lines...)
	c.awaitLag("old", 7)
	found := doctor.CodeAdvertisedUnreachable
	says(t, c.awaitFindings(found, found, found, doctor.CodeGroupInBothStores), "daemon 2 answers at its internal address "+c.daemons[1].Config.Listen, "not at "+c.daemons[1].Address())
	c.want(0, "doctor --settle 1ms")
}

// As on three hosts with equal private addresses, or seen from outside the containers.
func TestInnerAddressesLeadElsewhere(t *testing.T) {
	parallel(t)
	first, log := "", &locked.Buffer{}
	c := startTrio(t, func(cfg *broker.Config) {
		cfg.ACLs, cfg.InnerAddress, cfg.Logger = "enforce", first, slog.New(slog.NewTextHandler(log, nil))
		if cfg.ID == 1 {
			first, cfg.InnerAddress = cfg.Listen, daemontest.Address(t)
		}
	})
	c.migrateOld()
	c.want(0, "registry rotate-key") // which makes each daemon examine the others
	c.produce()
	c.forwardCommits(1)
	c.awaitFindings(doctor.CodeRegistryOpen, doctor.CodeGroupInBothStores)
	wantNoDeath(t, log)
}

func TestProxyRestartIsNoDeath(t *testing.T) {
	parallel(t)
	var stops []func()
	log := &locked.Buffer{}
	c := startTrio(t, func(cfg *broker.Config) {
		cfg.Advertise, cfg.Logger = daemontest.Address(t), slog.New(slog.NewTextHandler(log, nil))
		stops = append(stops, relay.Start(t, relay.Options{Listen: cfg.Advertise, To: cfg.Listen}).Close)
	})
	c.migrateOld()
	c.produce()
	c.awaitFindings(doctor.CodeGroupInBothStores)
	const takeovers = `muster_coordinator_leads_total{event="taken"`
	before, _ := c.metric(takeovers)
	for _, stop := range stops {
		stop()
	}
	c.want(0, "brokers list")
	wantNoDeath(t, log)
	c.forwardCommits(1)
	for _, d := range c.daemons {
		relay.Start(t, relay.Options{Listen: d.Address(), To: d.Config.Listen})
	}
	c.awaitFindings(doctor.CodeGroupInBothStores)
	if after, _ := c.metric(takeovers); before == 0 || after != before {
		t.Errorf("%d leads were taken before the restart, and %d by now", before, after)
	}
	wantNoDeath(t, log)
}

func wantNoDeath(t *testing.T, log *locked.Buffer) {
	t.Helper()
	if n := strings.Count(log.String(), "daemon has ended"); n > 0 {
		t.Fatalf("daemons were taken for dead %d times", n)
	}
}
