//go:build integration

package tests

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// awaitBackup returns the name of a backup of the daemon that matches the pattern.
func awaitBackup(t *testing.T, cfg broker.Config, pattern string) (name string) {
	t.Helper()
	wait.Until(t, "a backup like "+pattern, func() bool {
		names, _ := filepath.Glob(filepath.Join(cfg.DataDir, "backups", pattern))
		if len(names) > 0 {
			name = names[len(names)-1]
		}
		return name != ""
	})
	return name
}

func TestRecoversFromItsOwnBackup(t *testing.T) {
	t.Parallel()
	const key = "/consumers/shop/offsets/orders/1-0"
	cfg := config(t)
	d := daemontest.Start(t, cfg)
	_, err := d.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte("42"), 0)}})
	must(t, errors.Join(err, d.Close()))

	cfg.BackupInterval, cfg.BackupKeep = time.Second, 1
	d = daemontest.Start(t, cfg)
	awaitBackup(t, cfg, "*.backup")
	must(t, d.Close())
	good := awaitBackup(t, cfg, "*.backup")
	saved, err := os.ReadFile(good)
	must(t, err)

	must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "etcd")))
	cfg.RecoveryWait.For = registry.NoWait
	_, err = broker.Recover(t.Context(), cfg, bytes.NewReader(saved))
	must(t, err)
	d = daemontest.Start(t, cfg)
	if kv, _, err := registry.GetKey(t.Context(), d.Registry(), key); err != nil || kv == nil || string(kv.Value) != "42" {
		t.Errorf("the offset is %v; error %v", kv, err)
	}
	first := awaitBackup(t, cfg, "*-restored*.backup")
	wait.Until(t, "the next backup pushes out "+first, func() bool {
		_, err := os.Stat(first)
		return err != nil
	})
	if _, err := os.Stat(good); err != nil {
		t.Errorf("the backup from before the restore: %v", err)
	}
}

func TestIntervalOfZeroTurnsBackupsOff(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, withHTTP(t, func(c *broker.Config) { c.BackupInterval = 0 }))
	if _, scrape := get(t, d.HTTPAddress(), "/metrics", ""); !strings.Contains(scrape, "\nmuster_backup_interval_seconds 0\n") {
		t.Errorf("%s has backups on", d.Address())
	}
}

// The daemon's user has a role for its root only, and shares that root with another program.
func TestBacksUpAnExternalEtcd(t *testing.T) {
	t.Parallel()
	external := etcdclient.Options{Endpoints: []string{etcdtest.StartWithRole(t)}, User: "worker", Password: "worker"}
	st, err := etcdclient.Open(t.Context(), external)
	must(t, err)
	defer st.Close()
	const foreign, offset = "/registry/secrets/db", "/consumers/shop/offsets/orders/1-0"
	put(t, st, foreign, "secret")
	put(t, st, offset, "42")
	cfg := config(t)
	cfg.Etcd, cfg.ExplicitRoot, cfg.BackupInterval = external, true, time.Second
	daemontest.Start(t, cfg)
	saved, err := os.ReadFile(awaitBackup(t, cfg, "*.backup"))
	must(t, err)
	_, kvs, err := registry.ReadBackup("", bytes.NewReader(saved))
	must(t, err)
	for key, want := range map[string]bool{foreign: false, offset: true} {
		if has := slices.ContainsFunc(kvs, func(kv registry.KV) bool { return kv.Key == key }); has != want {
			t.Errorf("the backup has %s: %t", key, has)
		}
	}
}

func TestSettingsOfBackups(t *testing.T) {
	for _, c := range []struct {
		cfg     broker.Config
		refused string
	}{
		{daemontest.Defaults(func(c *broker.Config) { c.BackupInterval = -time.Hour }), "--backup-interval"},
		{daemontest.Defaults(func(c *broker.Config) { c.BackupInterval = time.Millisecond }), "--backup-interval"},
		{daemontest.Defaults(func(c *broker.Config) { c.BackupKeep = -1 }), "--backup-keep"},
		{daemontest.Defaults(func(c *broker.Config) { c.BackupDir = "d/etcd" }), "--backup-dir"},
		{daemontest.Defaults(func(c *broker.Config) { c.BackupDir = "./d/x/../logs/saved" }), "--backup-dir"},
		{daemontest.Defaults(func(c *broker.Config) {
			c.BackupDir = "d/etcd-backups"
			c.BackupInterval = time.Minute
		}), ""},
	} {
		c.cfg.DataDir = "d"
		err := c.cfg.Validate()
		if (err == nil) != (c.refused == "") || err != nil && !strings.Contains(err.Error(), c.refused) {
			t.Errorf("every %s, keep %d, in %q: %v", c.cfg.BackupInterval, c.cfg.BackupKeep, c.cfg.BackupDir, err)
		}
	}
}
