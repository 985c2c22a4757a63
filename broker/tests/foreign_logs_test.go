//go:build integration

package tests

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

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
