//go:build integration

package tests

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry"
)

// fullFS has no room for the files of topic t.
type fullFS struct{ storage.OS }

func (f fullFS) Create(name string) (storage.File, error) {
	if strings.HasPrefix(filepath.Base(filepath.Dir(name)), "t-") {
		return nil, &os.PathError{Op: "create", Path: name, Err: syscall.ENOSPC}
	}
	return f.OS.Create(name)
}

// wantNoLoss fails if a daemon's log or the registry tells of a lost log.
func wantNoLoss(t *testing.T, st registry.Store, said *locked.Buffer) {
	t.Helper()
	if losses := keys(t, st, "/cluster/losses/"); len(losses) > 0 || said.HasLine("log is missing") {
		t.Errorf("the registry has the losses %v, and the log says:\n%s", losses, said)
	}
}

// Each case leaves partition 1 of topic t without a log while daemon 7 is down.
func TestOnlyALogThatHasExistedIsLost(t *testing.T) {
	t.Parallel()
	type scene struct {
		*testing.T
		st  registry.Store
		cfg broker.Config
	}
	serve := func(s scene, partitions int32) {
		d := daemontest.Start(s.T, s.cfg)
		create(s.T, s.st, "t", partitions, 7)
		produce(s.T, producer(s.T, d), "t", partitions-1, "kept")
		must(s.T, d.Close())
	}
	failToOpen := func(s scene) {
		s.cfg.FS = fullFS{}
		d := daemontest.Start(s.T, s.cfg)
		create(s.T, s.st, "t", 2, 7)
		create(s.T, s.st, "later", 1, 7) // its log takes the daemon's record past the creation of t
		produce(s.T, producer(s.T, d), "later", 0, "kept")
		must(s.T, d.Close())
	}
	grow := func(s scene) {
		_, err := registry.AddPartitions(s.Context(), s.st, "", "t", 2, []int32{7})
		must(s.T, err)
	}
	lose := func(s scene) { must(s.T, os.RemoveAll(filepath.Join(s.cfg.DataDir, "logs", "t-1"))) }
	for name, c := range map[string]struct {
		before func(scene)
		first  int64
	}{
		"full disk": {failToOpen, 0},
		"full disk at two starts": {func(s scene) {
			failToOpen(s)
			s.cfg.FS = fullFS{}
			must(s.T, daemontest.Start(s.T, s.cfg).Close())
		}, 0},
		"first topic created during a crash": {func(s scene) {
			must(s.T, daemontest.Start(s.T, s.cfg).Close())
			create(s.T, s.st, "t", 2, 7)
		}, 0},
		"added during a crash": {func(s scene) {
			serve(s, 1)
			grow(s)
		}, 0},
		"never opened, but a group has an offset": {func(s scene) {
			failToOpen(s)
			put(s.T, s.st, "/consumers/g/offsets/t/7-1", "3")
		}, afterLoss},
		"opened at a later start": {func(s scene) {
			failToOpen(s)
			d := daemontest.Start(s.T, s.cfg)
			produce(s.T, producer(s.T, d), "t", 1, "lost")
			must(s.T, d.Close())
			lose(s)
		}, afterLoss},
		"served, and read by no group": {func(s scene) {
			serve(s, 2)
			lose(s)
		}, afterLoss},
		"served, and its topic is written anew by hand": {func(s scene) {
			serve(s, 2)
			lose(s)
			key := registry.Root("").Topic("t")
			put(s.T, s.st, key, string(keys(s.T, s.st, key)[key].Value))
		}, afterLoss},
		"added while Muster 0.10 has run, which keeps no record": {func(s scene) {
			serve(s, 1)
			grow(s)
			_, err := s.st.Txn(s.Context(), registry.Txn{Then: []registry.Op{registry.Delete(registry.Root("").OpenedLogs(7))}})
			must(s.T, err)
		}, afterLoss},
		"never opened before a restore": {func(s scene) {
			failToOpen(s)
			put(s.T, s.st, registry.Root("").Restored(), "1")
		}, afterLoss},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			outer := daemontest.Start(t, elsewhere(t))
			s := scene{t, openStore(t, outer), config(t)}
			s.cfg.ID, s.cfg.Etcd.Endpoints, s.cfg.ExplicitRoot = 7, outer.EtcdEndpoints(), true
			c.before(s)
			said := &locked.Buffer{}
			s.cfg.Logger = slog.New(slog.NewTextHandler(said, nil))
			if first := produce(t, producer(t, daemontest.Start(t, s.cfg)), "t", 1, "first"); first != c.first {
				t.Errorf("the first record has the offset %d, want %d", first, c.first)
			}
			if c.first == 0 {
				wantNoLoss(t, s.st, said)
			}
		})
	}
}
