//go:build integration

package tests

import (
	"os"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestDenialIsNotTakenForAbsence(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	for _, line := range []string{"topics create orders", "topics create secret", "offsets reset crawl --topic orders --to-earliest --store topic --execute",
		"offsets reset foreign --topic secret --to-earliest --store registry --execute", "offsets migrate foreign"} {
		mustCall(t, 0, line+n.admin)
	}
	worker, right := n.as("crawler"), "permission denied: that needs the right describe on the "
	matches(t, mustCall(t, 0, "groups list"+worker, "problems of groups are unknown: "+right+"cluster", right+"group"), `(?m)^foreign .* unknown +unknown +-$`, `(?m)^crawl .* 1 +- +-$`)
	for line, status := range map[string]int{"groups list --state needs-you": 1, "groups list --state held-up -o json": 1, "groups list -o json": 0,
		"groups describe crawl": 0, "groups verify crawl": 0, "brokers clients": 1, "offsets export --store topic": 0} {
		got, stdout, stderr := call(t, strings.Fields(line+worker)...)
		if got != status || !strings.Contains(stderr, right+"cluster") || strings.Contains(stderr, "no match") {
			t.Errorf("%s: status %d, want %d and the missing right:\n%s%s", line, got, status, stdout, stderr)
		}
		if _, _, stderr := call(t, strings.Fields(line+n.viewer)...); strings.Contains(stderr, "denied") {
			t.Errorf("%s as a viewer: %s", line, stderr)
		}
	}
	mustCall(t, 1, "offsets lag foreign"+worker, "in the registry: lag unknown for 1 partition\n")
	for _, file := range []string{"-", n.dir + "/backup"} {
		mustCall(t, 1, "registry backup "+file+worker, "needs an administrator, or the profile of a super user")
	}
	mustCall(t, 0, "topics describe secret"+worker, right+"topic")
	mustCall(t, 0, "topics describe secret -o json"+worker, `"log_error"`)
}

func TestConflictingSettingsShowInLogAndStatus(t *testing.T) {
	parallel(t)
	n := startInitialized(t, "--listen-allow", "10.1.0.0/16")
	const conflict = "--listen-allow admits 10.1.0.0/16, but --listen"
	if !n.log.HasLine("WARN", conflict) {
		t.Errorf("no warning:\n%s", &n.log)
	}
	mustCall(t, 1, "status --settle 1ms"+n.admin, "settings-conflict", conflict)
}

func TestSmallSlipsAreExplained(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	st := n.open(t, "admin")
	for _, key := range []string{"/myapp", "/myapp-b", "/myapp/lock"} {
		plant(t, st, key, "x", 0)
	}
	mustCall(t, 0, "registry ls /"+n.admin, "myapp\n", "myapp/\n", "myapp-b\n")
	mustCall(t, 1, "registry get /controller"+n.admin, "only the ZooKeeper port has that node")

	mustCall(t, 0, "topics create orders"+n.admin)
	mustCall(t, 0, "offsets reset shop --topic orders --to-earliest --store registry --execute"+n.admin)
	mustCall(t, 0, "offsets migrate advance shop"+n.admin, "had no migration, so this has begun one", "muster offsets migrate rollback shop")
	if _, _, stderr := call(t, strings.Fields("offsets migrate advance shop"+n.admin)...); strings.Contains(stderr, "had no migration") {
		t.Error(stderr)
	}

	mustCall(t, 0, "registry backup "+n.dir+"/backup"+n.admin)
	mustCall(t, 2, "recover --backup "+n.dir+"/backup", "--config or --data-dir")
	if _, err := os.Stat("muster-data"); err == nil {
		t.Error("the refused recovery has made a data directory")
	}
	mustCall(t, 0, "recover --backup "+n.dir+"/backup --data-dir "+t.TempDir(), "keys from the backup of 2")
}

func TestTabOffersFilesOnlyWhereOneFits(t *testing.T) {
	t.Setenv("MUSTER_COMPLETION_TIMEOUT", "1m")
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	mustCall(t, 0, "users create alice --password-file -"+n.admin)
	mustCall(t, 0, "topics create orders"+n.admin)
	keepRunning(t, new(locked.Buffer), "registered", strings.Fields("consume orders -g shop --id one --set zookeeper.session.timeout.ms=30000"+n.admin)...)
	for line, want := range map[string]string{
		"profiles revoke --dir " + n.dir:              "words crawler",
		"users delete" + n.admin:                      "words alice crawler",
		"acls create" + n.admin + " --user":           "words alice crawler",
		"cluster remove" + n.admin:                    "words muster-1",
		"brokers describe" + n.admin:                  "words 1",
		"groups plan shop" + n.admin + " --without":   "words one",
		"cluster add b --dir " + n.dir + " --replace": "words 127.0.0.1",
		"users create":                                "words",
		"topics create orders --partitions":           "words",
		"topics create orders --config":               "words",
		"status --etcd-cacert":                        "files",
		"server --data-dir":                           "files",
		"server --local-socket":                       "files",
		"server --config":                             "files",
		"cluster renew --dir":                         "files",
		"registry restore":                            "files",
		"offsets import --file":                       "files",
		"run --group shop":                            "files",
	} {
		_, out, _ := call(t, "__complete", "--shell", "bash", "--", "muster "+line+" ", "")
		if got := strings.Join(strings.Fields(out), " "); got != want {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
}

func TestFailingBackupsShowInTheStatus(t *testing.T) {
	parallel(t)
	dir := t.TempDir() + "/backups"
	write(t, dir, "a file is in the way")
	n := startInitialized(t, "--backup-dir", dir, "--backup-interval", "1s")
	wait.Until(t, "a backup has failed", func() bool { return n.log.Contains("cannot back up") })
	for _, command := range []string{"status", "registry doctor"} {
		mustCall(t, 1, command+" --settle 1ms"+n.admin, "backup-failing", "daemon 1 cannot back up", dir)
	}
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	awaitCall(t, "status --settle 1ms"+n.admin, " 0 findings")
}
