//go:build integration

package tests

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry/etcd"
)

func TestNewClusterRefusesTheDefaultRootOfASharedEtcd(t *testing.T) {
	t.Parallel()
	external := etcd.Options{Endpoints: []string{etcdtest.Start(t, nil)}}
	st, err := etcd.Open(t.Context(), external)
	must(t, err)
	defer st.Close()
	const secret = "/registry/secrets/db"
	put(t, st, secret, "secret")
	config := func(id int32) broker.Config {
		cfg := withHTTP(t, listenForZooKeeper(t))
		cfg.ID, cfg.Etcd = id, external
		return cfg
	}

	cfg := config(1)
	if _, err := daemontest.TryStart(t, cfg); err == nil || !strings.Contains(err.Error(), secret) || !strings.Contains(err.Error(), "--registry-root") {
		t.Fatalf("got %v, want an error that names the key and the flag", err)
	}
	if all := keys(t, st, "/"); len(all) != 1 {
		t.Errorf("the refused start has left keys: %v", all)
	}
	cfg.Root = "/muster" // the data directory belongs to no cluster yet
	must(t, daemontest.Start(t, cfg).Close())

	cfg = config(1)
	cfg.ExplicitRoot = true
	must(t, daemontest.Start(t, cfg).Close())

	// The cluster now has that root, so neither a restart nor a new daemon needs the flag.
	cfg.ExplicitRoot = false
	for _, cfg := range []broker.Config{cfg, config(2)} {
		zk.Dial(t, daemontest.Start(t, cfg).ZooKeeperAddress()).Want(zk.NoNode, zk.GetData(secret, false))
	}
}

func TestMustersOwnKeysKeepNoClusterFromStarting(t *testing.T) {
	t.Parallel()
	external := etcd.Options{Endpoints: []string{etcdtest.Start(t, nil)}}
	st, err := etcd.Open(t.Context(), external)
	must(t, err)
	defer st.Close()
	for _, key := range []string{"/consumers/early/since", "/cluster/audit", "/coordination/access/users/alice", "outside-every-root"} {
		put(t, st, key, "{}")
	}
	var configs []broker.Config
	for id := range int32(3) {
		cfg := daemontest.Config(t)
		cfg.ID, cfg.Etcd = id+1, external
		configs = append(configs, cfg)
	}
	daemontest.StartAll(t, configs)
}
