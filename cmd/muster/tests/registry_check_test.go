//go:build integration

package tests

import (
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestCheckOfABackupNeedsNoCluster(t *testing.T) {
	st := memory.New()
	for _, key := range []string{
		"/cluster/id", "/brokers/topics/orders", "/brokers/topics/__consumer_offsets", "/brokers/topics/__share_group_state",
		"/brokers/topics/orders/partitions/0/state",
		"/consumers/a%2Fb/offsets/orders/1-0", "/consumers/a%2Fb/offsets/orders/1-1", "/consumers/c/offsets/orders/1-0",
		"/coordination/__consumer_offsets/7/a%2Fb/offsets/orders/0", "/coordination/__consumer_offsets/8/d/offsets/orders/0",
		"/coordination/__consumer_offsets/8/d/group", "/coordination/__consumer_offsets/8/.last",
		"/coordination/access/users/ann", "/coordination/access/acls/1", "/coordination/access/acls/2",
	} {
		plant(t, st, "/prod"+key, "7", 0)
	}
	plant(t, st, "/prod/cluster/id", "id\x1b", 0)
	var backup strings.Builder
	h, err := registry.Backup(t.Context(), st, "/prod", &backup)
	if err != nil {
		t.Fatal(err)
	}
	nobody := "http://" + daemontest.Address(t)
	check := func(stdin string, args ...string) (int, string, string) {
		return feed(t, stdin, append([]string{"registry", "restore", "--etcd-endpoints", nobody, "--check"}, args...)...)
	}
	file := filepath.Join(t.TempDir(), "backup")
	write(t, file, backup.String())
	status, stdout, stderr := check("", file)
	_, contents, _ := strings.Cut(stdout, "\n")
	want := "1 topic, 1 user and 2 ACLs\nit has 5 offsets of 3 groups: 3 in the registry, 2 in __consumer_offsets\n"
	if status != 0 || stderr != "" || !strings.HasSuffix(contents, want) || strings.Contains(stdout, "\x1b") {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}

	_, stdout, _ = check(backup.String(), "-", "-o", "json")
	facts := map[string]any{"file": "-", "root": "/prod", "revision": float64(h.Revision), "time": h.Time.Format("2006-01-02T15:04:05Z"), "keys": 15.0,
		"cluster_id": "id\x1b", "topics": 1.0, "groups": 3.0, "registry_offsets": 3.0, "topic_offsets": 2.0, "users": 1.0, "acls": 2.0}
	if got := parse[map[string]any](t, stdout); !reflect.DeepEqual(got, facts) {
		t.Errorf("got %v, want %v", got, facts)
	}

	for name, damaged := range map[string]string{"empty": "", "cut off": backup.String()[:400], "changed": strings.Replace(backup.String(), "orders", "ordert", 1)} {
		if status, stdout, stderr := check(damaged, "-"); status != 1 || stdout != "" || !strings.Contains(stderr, "not a valid backup") {
			t.Errorf("%s: status %d, stdout %q, stderr %q", name, status, stdout, stderr)
		}
	}
}

func TestRestoreIntoAYoungerEtcdNeedsForce(t *testing.T) {
	t.Parallel()
	source := memory.New()
	for range 1000 {
		plant(t, source, "/prod/cluster/id", "id", 0)
	}
	var backup strings.Builder
	if _, err := registry.Backup(t.Context(), source, "/prod", &backup); err != nil {
		t.Fatal(err)
	}
	d := daemontest.Start(t, daemontest.Config(t))
	restore := []string{"registry", "restore", "--wait", "0", "--registry-root", "/copy", "--etcd-endpoints", d.EtcdEndpoints()[0]}
	status, _, stderr := feed(t, backup.String(), append(restore, "-")...)
	says(t, stderr, "fencing tokens would go back", "muster recover --backup", "--bump-revision", "--force tokens")
	forced, _, stderr := feed(t, backup.String(), append(restore, "--force", "tokens", "-")...)
	if status != 1 || forced != 0 {
		t.Errorf("status %d, and %d with --force: %s", status, forced, stderr)
	}
}
