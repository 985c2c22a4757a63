//go:build integration

package tests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The audit stores the name of the host, so these archives were written under unshare -u, on a host named example.
var release7e621465 = newArchivedRelease("7e621465")

// TestReleasedAgentProfile has today's agent report a death with the release's profile, which gains no other right.
func TestReleasedAgentProfile(t *testing.T) {
	a := release7e621465.unpack(t, "agents", (*archived).writeAgentProfile)
	a.serveNode()
	admin := a.profile("admin")
	type profile struct{ Name, Rights, Expires string }
	got, want := parse[[]profile](t, mustCall(t, 0, "profiles list -o json"+admin)), parse[[]profile](t, a.readFile("profiles.json"))
	if len(got) != 1 || got[0] != want[0] || got[0].Rights != "agent" {
		t.Errorf("the profiles are %v, want %v", got, want)
	}
	mustCall(t, 0, "consume orders --from-beginning -e"+admin, "first")
	mustCall(t, 1, "consume orders --from-beginning -e"+a.profile("agents"))

	h := newAgentHost(t)
	h.startAgent("ready\n", a.profile("agents"))
	member, _ := h.startMember(nil, "consume orders -g crawl --id one"+admin)
	awaitWatched(t, "crawl"+admin, "one", "yes")
	a.must(member.Process.Kill())
	awaitCall(t, "groups history crawl"+admin, "one died (seen by")

	mustCall(t, 0, "profiles revoke agents"+admin)
	awaitRevoked(t, "topics list"+a.profile("agents"))
}

func (a *archived) writeAgentProfile() {
	a.Chdir(a.dir)
	a.run("cluster init 127.0.0.1 --name prod"+longestValidity, "")
	a.serveNode()
	admin := a.profile("admin")
	a.run("topics create orders --config retention.ms=-1"+admin, "")
	a.run("produce orders"+admin, "first\n")
	a.run("profiles create agents --agent"+longestValidity+admin, "")
	a.record("profiles.json", "profiles list -o json"+admin)
}

// TestReleasedShorterLogs reports the groups that the release has marked, until each is reset. The log has
// outgrown their offsets again, so only the marks tell where it had ended.
func TestReleasedShorterLogs(t *testing.T) {
	a := release7e621465.unpack(t, "shorter-logs", (*archived).writeShorterLogs)
	a.checkShorterLogs()
}

func (a *archived) checkShorterLogs() {
	t := a.T
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	etcd := " --etcd-endpoints " + a.etcd
	for _, group := range markedGroups {
		a.wantOutput(group+".mark", "registry get /consumers/"+group+"/lost_logs/orders/1-0")
		a.await("status", "muster offsets reset "+group+" --topic orders:0 --to-offset 2")
	}
	if out := mustCall(t, 1, "registry doctor"+etcd); strings.Contains(out, "spared") {
		t.Errorf("the doctor names a group that had not read beyond the log's end:\n%s", out)
	}
	for _, group := range markedGroups {
		mustCall(t, 0, "offsets reset "+group+" --topic orders:0 --to-offset 2 --execute"+etcd)
		mustCall(t, 1, "registry get /consumers/"+group+"/lost_logs/orders/1-0"+etcd)
	}
	a.await("status", "healthy: ")
	if out := mustCall(t, 0, "consume orders --from-beginning -e"+etcd); out != "old\nold\n"+strings.Repeat("new\n", 5) {
		t.Errorf("the log has %q", out)
	}
}

func (a *archived) writeShorterLogs() {
	a.Chdir(a.dir) // the daemon is to know no absolute path
	const log = "muster/logs/orders-0"
	older := a.TempDir()
	a.serveWith("--data-dir", "muster")
	a.run("topics create orders --partitions 1 --config retention.ms=-1", "")
	a.run("produce orders", "old\nold\n")
	a.must(os.CopyFS(older, os.DirFS(log)))
	a.run("produce orders", "lost\nlost\nlost\n")
	a.run("offsets import - --group shop --store registry", "orders,0,4\n")
	a.run("offsets import - --group billing --store topic", "orders,0,5\n")
	a.run("offsets import - --group spared --store registry", "orders,0,2\n")
	a.kill()
	a.must(os.RemoveAll(log), os.CopyFS(log, os.DirFS(older)))
	a.serveWith("--data-dir", "muster")
	for _, group := range markedGroups {
		a.await("registry doctor", "log-lost /consumers/"+group+"/lost_logs/")
		a.record(group+".mark", "registry get /consumers/"+group+"/lost_logs/orders/1-0")
	}
	a.run("produce orders", strings.Repeat("new\n", 5))
}

// TestReleasedExportOfCheckpoints imports the release's JSON into an empty cluster, which gets a topic without a log.
func TestReleasedExportOfCheckpoints(t *testing.T) {
	a := release7e621465.unpack(t, "export", (*archived).writeExportOfCheckpoints)
	a.serveWith("--data-dir", filepath.Join(a.dir, "empty"))
	etcd := " --etcd-endpoints " + a.etcd
	mustCall(t, 0, "offsets import --create-missing "+filepath.Join(a.dir, "checkpoints.json")+etcd, "3 offsets written")
	a.wantOutput("checkpoints.txt", "offsets export crawl")
	mustCall(t, 0, "topics describe shards"+etcd, "no log")
	defer a.startCheckpointer(`case {partition}:$MUSTER_OFFSET in 0:0) echo 100;; 1:42) echo 101;; 2:9223372036854775806) echo 9223372036854775807;; esac >&3`)()
	a.awaitCheckpoints("100", "101", "9223372036854775807")
}

func (a *archived) writeExportOfCheckpoints() {
	a.writeCheckpoints()
	a.record("checkpoints.json", "offsets export crawl -o json")
	a.kill()
	a.must(os.RemoveAll("muster"), os.Remove("registry.backup"))
}
