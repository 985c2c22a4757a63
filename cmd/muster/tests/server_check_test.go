package tests

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

func TestServerCheck(t *testing.T) {
	parallel(t)
	cfg := daemonConfig(t)
	cfg.DataDir, cfg.Listen = filepath.Join(cfg.DataDir, "data"), daemontest.Address(t)
	conf, garbage := filepath.Join(t.TempDir(), "muster.conf"), filepath.Join(t.TempDir(), "garbage.pem")
	write(t, conf, fmt.Sprintf("data-dir=%s\nlisten=%s\netcd-listen-client=%s\netcd-listen-peer=%s\n", cfg.DataDir, cfg.Listen, cfg.EtcdListenClient, cfg.EtcdListenPeer))
	write(t, garbage, "no certificate")
	check := func(status int, flags string, texts ...string) {
		t.Helper()
		mustCall(t, status, "server --check --config "+conf+" "+flags, texts...)
	}
	checkRefusals := func() {
		t.Helper()
		check(1, "--broker-id 2", "belongs to broker 1")
		check(1, "--etcd-name other", "belong to member muster-1")
		check(1, "--etcd-initial-cluster muster-1="+cfg.EtcdListenPeer+",b=http://127.0.0.1:1", "a cluster of one member")
		check(1, "--listen 0.0.0.0:0 --advertise node1:9092", "--listen-allow")
		check(1, "--http 0.0.0.0:0 --http-login", "--http-tls")
		check(1, "--listener apps=SSL://127.0.0.1:0 --tls-cert "+garbage+" --tls-key "+garbage, "--tls-cert")
		check(1, "--etcd-listen-client https://127.0.0.1:1 --etcd-cacert "+garbage+" --etcd-cert "+garbage+" --etcd-key "+garbage, "--etcd-c")
	}

	check(0, "", "would be a first start")
	check(1, "--data-dir "+conf, "not a directory")
	if _, err := os.Stat(cfg.DataDir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the check has created the data directory: %v", err)
	}

	d, st := startDaemon(t, cfg)
	check(0, "", "found nothing", "while the daemon runs")
	checkRefusals()
	check(1, "--registry-root /other", "the registry has no")
	mustCall(t, 0, "topics create orders --etcd-endpoints "+cfg.EtcdListenClient)
	check(1, "--kafka "+upstreamtest.Kafka(t).ListenAddrs()[0], "stores no records itself")
	mustCall(t, 0, "server --check --broker-id 2 --listen 127.0.0.1:0 --data-dir "+t.TempDir()+" --etcd-external "+cfg.EtcdListenClient, "first start")
	if brokers, _, err := registry.List(t.Context(), st, registry.Root("").Brokers(), 0); len(brokers) != 1 {
		t.Errorf("%d daemons are registered: %v", len(brokers), err)
	}
	plant(t, st, access.ModePath(""), `{"version":1}`, 0)
	check(1, "", "enforce")

	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	before := filesBelow(t, cfg.DataDir)
	check(0, "", "while the daemon is stopped")
	checkRefusals()
	for flag, address := range map[string]string{"--listen": cfg.Listen, "--etcd-listen-peer": cfg.EtcdListenPeer} {
		ln, err := net.Listen("tcp", strings.TrimPrefix(address, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		check(1, "", "is in use", flag)
		ln.Close()
	}
	if !maps.Equal(filesBelow(t, cfg.DataDir), before) {
		t.Error("the checks have changed the data directory")
	}
	if err := os.Truncate(filepath.Join(cfg.DataDir, "etcd/member/snap/db"), 9000); err != nil {
		t.Fatal(err)
	}
	check(1, "", "is damaged")
	if err := os.RemoveAll(filepath.Join(cfg.DataDir, "etcd")); err != nil {
		t.Fatal(err)
	}
	check(1, "", "has been part of a cluster")

	write(t, conf, "check=true\n") // the daemon would never start
	mustCall(t, 1, "server --config "+conf, "check")
}
