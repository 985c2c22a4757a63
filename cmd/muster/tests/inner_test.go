package tests

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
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
	found := inspect.CodeAdvertisedUnreachable
	says(t, c.awaitFindings(found, found, found, inspect.CodeGroupInBothStores), "daemon 2 answers at its internal address "+c.daemons[1].Config.Listen, "not at "+c.daemons[1].Address())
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
	c.awaitFindings(inspect.CodeRegistryOpen, inspect.CodeGroupInBothStores)
	wantNoDeath(t, log)
}

func TestProxyRestartIsNoDeath(t *testing.T) {
	parallel(t)
	var stops []func()
	log := &locked.Buffer{}
	c := startTrio(t, func(cfg *broker.Config) {
		cfg.Advertise, cfg.Logger = daemontest.Address(t), slog.New(slog.NewTextHandler(log, nil))
		stops = append(stops, startRelay(t, cfg.Advertise, cfg.Listen))
	})
	c.migrateOld()
	c.produce()
	c.awaitFindings(inspect.CodeGroupInBothStores)
	const takeovers = `muster_coordinator_leads_total{event="taken"`
	before, _ := c.metric(takeovers)
	for _, stop := range stops {
		stop()
	}
	c.want(0, "brokers list")
	wantNoDeath(t, log)
	c.forwardCommits(1)
	for _, d := range c.daemons {
		startRelay(t, d.Address(), d.Config.Listen)
	}
	c.awaitFindings(inspect.CodeGroupInBothStores)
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

// startRelay runs a TCP proxy until stop or the end of the test.
func startRelay(t *testing.T, from, to string) (stop func()) {
	ln, err := forksafe.Listen("tcp", from)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	pass := func(dst, src net.Conn) {
		defer dst.Close()
		defer context.AfterFunc(ctx, func() { src.Close() })()
		_, _ = io.Copy(dst, src)
	}
	work.Go(func() {
		for near, err := ln.Accept(); err == nil; near, err = ln.Accept() {
			far, err := net.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			work.Go(func() { pass(near, far) })
			work.Go(func() { pass(far, near) })
		}
	})
	stop = func() { ln.Close(); cancel(); work.Wait() }
	t.Cleanup(stop)
	return stop
}
