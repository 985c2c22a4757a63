//go:build integration

package tests

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/wait"
)

// The audit stores the name of the host, so these archives were written under unshare -u, on a host named example.
var releasedae9af3b = newArchivedRelease("dae9af3b")

// TestReleasedCheckpointsInABackup deletes the release's checkpoints, and brings them back from its backup.
func TestReleasedCheckpointsInABackup(t *testing.T) {
	a := releasedae9af3b.unpack(t, "checkpoints", (*archived).writeCheckpoints)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	etcd := " --etcd-endpoints " + a.etcd
	mustCall(t, 0, "registry restore --check "+filepath.Join(a.dir, "registry.backup"))
	a.wantOutput("checkpoints.txt", "offsets export crawl")
	mustCall(t, 0, "offsets delete crawl"+etcd)
	mustCall(t, 0, "offsets import "+filepath.Join(a.dir, "registry.backup")+" --group crawl"+etcd, "3 offsets written")
	a.wantOutput("checkpoints.txt", "offsets export crawl")
}

// TestReleasedCheckpointsResume has today's children resume where the release's have stopped.
func TestReleasedCheckpointsResume(t *testing.T) {
	a := releasedae9af3b.unpack(t, "checkpoints", (*archived).writeCheckpoints)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	defer a.startCheckpointer(`case {partition}:$MUSTER_OFFSET in
		0:0) echo 100;;
		1:42) echo 101;;
		2:9223372036854775806) echo 9223372036854775807;;
		3:) echo 103;;
		esac >&3`)()
	a.awaitCheckpoints("100", "101", "9223372036854775807", "103")
}

// awaitCheckpoints waits until group crawl has exactly these checkpoints, in the order of the partitions.
func (a *archived) awaitCheckpoints(checkpoints ...string) {
	a.Helper()
	var want string
	for partition, checkpoint := range checkpoints {
		want += fmt.Sprintf("/consumers/crawl/offsets/shards/0-%d:%s\n", partition, checkpoint)
	}
	wait.For(a, func() string {
		got, err := a.command("offsets export crawl").Output()
		return unless(string(got) == want, "the checkpoints are\n", string(got), "instead of\n", want, err)
	})
}

// startCheckpointer starts a member of group crawl whose children run a script, and then rest.
func (a *archived) startCheckpointer(script string) (stop func()) {
	worker := a.command("run --group crawl --topic shards --session-timeout 60s --checkpoints -- sh -c")
	worker.Args = append(worker.Args, script+"; exec sleep 1000")
	worker.Stderr = a.Output()
	a.must(worker.Start())
	return func() { a.must(worker.Process.Signal(syscall.SIGTERM), worker.Wait()) }
}

// writeCheckpoints leaves the last partition without a checkpoint, which differs from a checkpoint of 0.
func (a *archived) writeCheckpoints() {
	a.Chdir(a.dir) // the daemon is to know no absolute path
	a.serveWith("--data-dir", "muster")
	a.run("topics create shards --partitions 4 --no-log", "")
	stop := a.startCheckpointer(`case {partition} in 0) echo 0;; 1) echo 42;; 2) echo 9223372036854775806;; esac >&3`)
	a.awaitCheckpoints("0", "42", "9223372036854775806")
	stop()
	a.record("checkpoints.txt", "offsets export crawl")
	a.run("registry backup registry.backup", "")
}

// wantOutput requires of a command exactly what the release has printed into a file.
func (a *archived) wantOutput(file, words string) {
	a.Helper()
	got, want := mustCall(a, 0, words+" --etcd-endpoints "+a.etcd), a.readFile(file)
	if got != want || want == "" {
		a.Errorf("%s prints\n%s\nand the release has printed\n%s", words, got, want)
	}
}

// TestReleasedLostLogs reports the groups that the release has marked, until each is reset. The new log
// has outgrown their offsets, so only the marks tell of the loss.
func TestReleasedLostLogs(t *testing.T) {
	a := releasedae9af3b.unpack(t, "lost-logs", (*archived).writeLostLogs)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	etcd := " --etcd-endpoints " + a.etcd
	for _, group := range markedGroups {
		a.wantOutput(group+".mark", "registry get /consumers/"+group+"/lost_logs/orders/1-0")
		a.await("registry doctor", "log-lost /consumers/"+group+"/lost_logs/ none the log of orders:0 was lost")
		a.await("status", "muster offsets reset "+group+" --topic orders:0 --to-earliest")
	}
	if out := mustCall(t, 1, "registry doctor"+etcd); strings.Contains(out, "spared") {
		t.Errorf("the doctor names a group whose log was not lost:\n%s", out)
	}
	for _, group := range markedGroups {
		mustCall(t, 0, "offsets reset "+group+" --topic orders:0 --to-earliest --execute"+etcd)
		mustCall(t, 1, "registry get /consumers/"+group+"/lost_logs/orders/1-0"+etcd)
	}
	a.await("status", "healthy: ")
	mustCall(t, 0, "registry doctor"+etcd)
	if out := mustCall(t, 0, "consume orders --partition 0 --from-beginning -e"+etcd); out != strings.Repeat("new\n", 5) {
		t.Errorf("the log that has replaced the lost one has %q", out)
	}
}

// markedGroups have their offsets in the registry, and in __consumer_offsets.
var markedGroups = []string{"shop", "billing"}

func (a *archived) writeLostLogs() {
	a.Chdir(a.dir) // the daemon is to know no absolute path
	a.serveWith("--data-dir", "muster")
	a.run("topics create orders --partitions 2 --config retention.ms=-1", "")
	for _, p := range []string{"0", "1"} {
		a.run("produce orders --partition "+p, strings.Repeat("old\n", 3))
	}
	a.run("offsets import - --group shop --store registry", "orders,0,2\norders,1,2\n")
	a.run("offsets import - --group billing --store topic", "orders,0,3\n")
	a.run("offsets import - --group spared --store registry", "orders,1,1\n")
	a.kill()
	a.must(os.Rename("muster/logs/orders-0", filepath.Join(a.TempDir(), "lost")))
	a.serveWith("--data-dir", "muster")
	a.run("produce orders --partition 0", strings.Repeat("new\n", 5))
	for _, group := range markedGroups {
		a.await("registry doctor", "log-lost /consumers/"+group+"/lost_logs/")
		a.record(group+".mark", "registry get /consumers/"+group+"/lost_logs/orders/1-0")
	}
}
