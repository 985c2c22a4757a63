//go:build integration

package tests

import (
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

func etcdCounter(t *testing.T, name string) int {
	families, err := prometheus.DefaultGatherer.Gather()
	must(t, err)
	for _, f := range families {
		if f.GetName() == name {
			return int(f.Metric[0].GetCounter().GetValue())
		}
	}
	t.Fatalf("etcd has no metric %s", name)
	return 0
}

// The test is not parallel, because all etcds of a process share their counters.
func TestWatchesOfADaemonCostEtcdLittle(t *testing.T) {
	cfg := withHTTP(t, listenForZooKeeper(t))
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, func(c *embed.Config) { c.UnsafeNoFsync = true })}
	d := daemontest.Start(t, cfg)
	st, c := openStore(t, d), &resumingClient{t: t, address: d.ZooKeeperAddress()}
	const puts = 20 * 100
	cost := func(prefix string) (reads, events int) {
		c.want(zk.Sync(), zk.OK)
		reads, events = etcdCounter(t, "etcd_mvcc_range_total"), etcdCounter(t, "etcd_debugging_mvcc_events_total")
		var txn registry.Txn
		for i := range 100 {
			txn.Then = append(txn.Then, registry.Put(fmt.Sprint(prefix, i), []byte("1"), 0))
		}
		for range 20 {
			_, err := st.Txn(t.Context(), txn)
			must(t, err)
		}
		c.want(zk.Sync(), zk.OK)
		reads, events = etcdCounter(t, "etcd_mvcc_range_total")-reads, etcdCounter(t, "etcd_debugging_mvcc_events_total")-events
		t.Logf("%d puts below %s: etcd has made %d reads and sent %d events", puts, prefix, reads, events)
		return reads, events
	}
	if reads, events := cost(cfg.Root.Coordination() + "x/"); reads > puts/2 || events > puts/2 {
		t.Error("the daemon watches the records of coordinators")
	}
	if reads, _ := cost("/consumers/g/offsets/t/1-"); reads > puts/2 {
		t.Error("the daemon asks for previous values")
	}
}
