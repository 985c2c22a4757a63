//go:build integration

package tests

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/watch"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestStatusNamesTheLogsOfAnotherCluster(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "former", 1, 1)
	appendRecords(t, d, "former", 1)
	must(t, d.Close())
	for _, name := range []string{"muster.json", "etcd"} {
		must(t, os.RemoveAll(filepath.Join(cfg.DataDir, name)))
	}

	d = daemontest.Start(t, cfg)
	st := openStore(t, d)
	// The log of a topic that this cluster has lost is no news.
	create(t, st, "own", 1, 1)
	appendRecords(t, d, "own", 1)
	_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(registry.Root("").Topic("own"))}})
	must(t, err)
	inStray := func(topic string) []string {
		dirs, _ := filepath.Glob(filepath.Join(cfg.DataDir, "stray", topic+"-0.*"))
		return dirs
	}
	wait.Until(t, "both logs are aside", func() bool { return len(inStray("own")) == 1 && len(inStray("former")) == 1 })
	awaitReport := func(want bool) {
		t.Helper()
		wait.Until(t, "the status", func() bool {
			status := watch.Ask(t.Context(), st, "", "").Status
			return status != nil && want == slices.ContainsFunc(status.Troubles, func(r groups.Report) bool {
				return r.Kind == groups.TroubleLogsForeign && (!want || strings.Contains(r.Why, "former-0."))
			})
		})
	}
	awaitReport(true)
	must(t, os.RemoveAll(inStray("former")[0]))
	awaitReport(false)
}

func TestLogThatARestoreHasOrphanedIsForeign(t *testing.T) {
	t.Parallel()
	for _, from := range []string{"backup", "copy of etcd"} {
		t.Run(from, func(t *testing.T) {
			t.Parallel()
			cfg := few(t)
			cfg.RecoveryWait.For = registry.NoWait
			d := daemontest.Start(t, cfg)
			create(t, openStore(t, d), "older", 1, 1)
			appendRecords(t, d, "older", 1)
			var backup strings.Builder
			_, err := registry.Backup(t.Context(), openStore(t, d), "", &backup)
			etcd, copied := filepath.Join(cfg.DataDir, "etcd"), filepath.Join(t.TempDir(), "etcd")
			must(t, errors.Join(err, d.Close(), os.CopyFS(copied, os.DirFS(etcd))))

			d = daemontest.Start(t, cfg)
			younger := create(t, openStore(t, d), "younger", 1, 1)
			appendRecords(t, d, "younger", 1)
			must(t, errors.Join(d.Close(), os.RemoveAll(etcd)))
			if from == "backup" {
				_, err = broker.Recover(t.Context(), cfg, strings.NewReader(backup.String()))
			} else {
				err = os.CopyFS(etcd, os.DirFS(copied))
			}
			must(t, err)

			for range 2 {
				d = daemontest.Start(t, cfg)
				st := openStore(t, d)
				// A topic that vanishes after the restore raises no alarm.
				appendRecords(t, d, "older", 1)
				create(t, st, "vanished", 1, 1)
				appendRecords(t, d, "vanished", 1)
				_, err = st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(registry.Root("").Topic("vanished"))}})
				must(t, err)
				without(t, cfg.DataDir, "logs", "vanished-")
				wait.Until(t, "the status names only the orphaned log", func() bool {
					status := watch.Ask(t.Context(), st, "", "").Status
					return status != nil && slices.ContainsFunc(status.Troubles, func(r groups.Report) bool {
						return r.Kind == groups.TroubleLogsForeign && strings.Contains(r.Why, younger.ID().String()) && !strings.Contains(r.Why, "vanished")
					})
				})
				must(t, d.Close())
			}
		})
	}
}
