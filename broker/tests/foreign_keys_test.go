//go:build integration

package tests

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func TestNewClusterRefusesTheDefaultRootOfASharedEtcd(t *testing.T) {
	t.Parallel()
	external := etcdclient.Options{Endpoints: []string{etcdtest.Start(t, nil)}}
	st, err := etcdclient.Open(t.Context(), external)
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
	external := etcdclient.Options{Endpoints: []string{etcdtest.Start(t, nil)}}
	st, err := etcdclient.Open(t.Context(), external)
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

// The manual's programs keep their state beside the registry, and nothing else backs up an embedded etcd.
func TestOnlyTheBackupOfAnExternalEtcdLeavesKeysOut(t *testing.T) {
	t.Parallel()
	const state = "/jobs/state"
	want := func(when string, d *broker.Daemon, backedUp bool, notice string) {
		t.Helper()
		var backup bytes.Buffer
		_, err := registry.Backup(t.Context(), d.Registry(), "", &backup)
		must(t, err)
		_, kvs, err := registry.ReadBackup("", &backup)
		must(t, err)
		if has := slices.ContainsFunc(kvs, func(kv registry.KV) bool { return kv.Key == state }); has != backedUp {
			t.Errorf("%s, the backup has the key: %t", when, has)
		}
		wait.For(t, func() string {
			report, err := (&doctor.Doctor{Store: d.Registry(), Etcd: d.Registry(), Ask: doctor.Network(d.Dialer())}).Examine(t.Context())
			must(t, err)
			said := ""
			for _, f := range report.Findings {
				if f.Code == doctor.CodeForeignKeys {
					said, _, _ = strings.Cut(f.What, ", such as")
				}
			}
			if said != notice {
				return fmt.Sprintf("%s, the doctor says %q, want %q", when, said, notice)
			}
			return ""
		})
	}
	embedding := daemontest.Start(t, config(t))
	put(t, embedding.Registry(), state, "done")
	want("with an embedded etcd", embedding, true, "")
	guest := withHTTP(t, listenForZooKeeper(t))
	guest.ID, guest.Etcd.Endpoints = 2, embedding.EtcdEndpoints()
	want("with a ZooKeeper port at a daemon without a vote", daemontest.Start(t, guest), true, "keys there are left out of the ZooKeeper port")

	cfg := config(t)
	cfg.Etcd.Endpoints = []string{etcdtest.Start(t, nil)}
	external := daemontest.Start(t, cfg)
	put(t, external.Registry(), state, "done")
	want("with an external etcd", external, false, "keys there are left out of the backups and the ZooKeeper port")
}
