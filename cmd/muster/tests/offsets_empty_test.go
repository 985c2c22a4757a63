//go:build integration

package tests

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
)

// Flink creates its offset nodes without a value, before it has anything to commit.
func TestEmptyOffsetNodeIsNoOffset(t *testing.T) {
	parallel(t)
	p := newMigrationStage(t)
	p.config.ZooKeeperListen = daemontest.Address(t)
	p.restart()
	for _, group := range []string{"read", "moved", "reset"} {
		p.sets(group, "orders", 0, "2")
		p.sets(group, "orders", 1, "")
	}
	says(t, p.ends(0, "registry doctor"), "healthy")
	for _, command := range []string{"offsets show read", "offsets lag read", "groups describe read", "groups list -o json"} {
		if out := p.ends(0, command+" --log-level warn"); strings.Contains(out, "skipped") || strings.Contains(out, `"offsets": 2`) {
			t.Errorf("%s:\n%s", command, out)
		}
	}
	wants(t, "export", strings.Fields(p.ends(0, "offsets export read")), "/consumers/read/offsets/orders/1-0:2")
	for _, command := range []string{"offsets import", "cutover status"} {
		for _, chroot := range []string{"", "/kafka"} {
			says(t, p.ends(1, command+" --zookeeper "+p.daemon.ZooKeeperAddress()+chroot), "this address is a daemon of Muster, not the old ZooKeeper")
		}
	}

	wants(t, "records", strings.Fields(p.ends(0, "consume orders -G read --from-beginning -e")), "x", "x", "x", "x", "x", "x")
	says(t, p.ends(0, "offsets export read"), "/1-1:3\n")

	p.ends(0, "offsets migrate moved")
	wants(t, "export", strings.Fields(p.ends(0, "offsets export moved --store topic")), "/consumers/moved/offsets/orders/1-0:2")

	p.ends(0, "offsets reset reset --topic orders --to-offset 1 --clamp --execute")
	says(t, p.ends(0, "offsets export reset"), "/1-1:1\n")
	p.sets("reset", "orders", 1, "")
	p.ends(0, "offsets delete reset")
	if left := p.keysOf("reset"); len(left) > 0 {
		t.Errorf("keys are left: %v", left)
	}
}
