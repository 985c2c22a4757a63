//go:build integration

package tests

import (
	"crypto/x509"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/relay"
)

// The advertised address stands for a stale name: nothing listens there.
func TestDaemonReachesItsEtcdWithoutItsName(t *testing.T) {
	t.Parallel()
	ca := certs.New(t, "ca")
	node := ca.Issue(t, "node", func(c *x509.Certificate) { c.IPAddresses = nil })
	for _, user := range []string{"", "root"} { // a login dials on its own
		cfg := config(t)
		cfg.EtcdListenClient = strings.Replace(cfg.EtcdListenClient, "http:", "https:", 1)
		cfg.EtcdAdvertiseClient = "https://" + strings.Replace(daemontest.Address(t), "127.0.0.1", "localhost", 1)
		cfg.Etcd.CACert, cfg.Etcd.Cert, cfg.Etcd.Key = ca.Cert, node.Cert, node.Key
		cfg.Etcd.User, cfg.Etcd.Password = user, user
		if got := daemontest.Start(t, cfg).EtcdEndpoints(); len(got) != 1 || got[0] != cfg.EtcdAdvertiseClient {
			t.Errorf("the daemon names the endpoints %v, for which its certificate is not valid", got)
		}
	}
}

// A relay that leads nowhere stands for the stale name of a member, which still dials the others.
func TestDaemonIsReadyWhenItsPeersReachIt(t *testing.T) {
	t.Parallel()
	var configs []broker.Config
	var names []*relay.Relay
	var members []string
	for i := range 3 {
		cfg := config(t)
		cfg.ID, cfg.EtcdName = int32(i+1), fmt.Sprint("member-", i)
		name := relay.Start(t, relay.Options{To: cfg.EtcdListenPeer})
		configs, names, members = append(configs, cfg), append(names, name), append(members, cfg.EtcdName+"="+name.Endpoint)
	}
	for i := range configs {
		configs[i].EtcdInitialCluster = strings.Join(members, ",")
	}
	daemons := daemontest.StartAll(t, configs)
	must(t, daemons[2].Close())
	nowhere := daemontest.Address(t)
	names[2].Redirect(nowhere)

	cfg := configs[2]
	cfg.HTTP = daemontest.Address(t)
	var d *broker.Daemon
	var err error
	started := make(chan struct{})
	go func() {
		defer close(started)
		d, err = daemontest.TryStart(t, cfg)
	}()
	defer func() { <-started }()
	probed(t, cfg.HTTP, "/readyz", http.StatusServiceUnavailable, "member-0, member-1")
	probed(t, cfg.HTTP, "/healthz", http.StatusOK, "")
	select {
	case <-started:
		t.Fatalf("the start has ended, so that systemd would stop the next node: %v", err)
	default:
	}
	names[2].Redirect(cfg.EtcdListenPeer)
	<-started
	must(t, err)
	probed(t, cfg.HTTP, "/readyz", http.StatusOK, "")

	// It does not wait for a member that is down.
	must(t, daemons[0].Close())
	must(t, d.Close())
	var log locked.Buffer
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	daemontest.Start(t, cfg)
	if log.HasLine("reach", "members=", "member-0") {
		t.Errorf("the daemon has waited for a member that is down:\n%s", &log)
	}
}
