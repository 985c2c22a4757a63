//go:build integration

package tests

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
)

// The audit stores the name of the host, so these archives were written under unshare -u, on a host named example.
var release567bb2ef = newArchivedRelease("567bb2ef")

// TestReleasedEpochsInTheRegistry reads the leader epochs that the release's consumers have stored beside their offsets.
func TestReleasedEpochsInTheRegistry(t *testing.T) {
	a := release567bb2ef.unpack(t, "epochs", (*archived).writeEpochs)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	a.wantOutput("offsets.txt", "offsets export --store registry")
	a.wantOutput("epoch.txt", "registry get /consumers/registry/epochs/orders/1-0")
	for _, group := range groupsOfEachPhase {
		a.awaitEpoch(group, 4, 0)
	}
	a.wantUnreadRecords(groupsOfEachPhase...)
	mustCall(t, 0, "registry doctor --etcd-endpoints "+a.etcd)
	mustCall(t, 0, "registry restore --check "+filepath.Join(a.dir, "registry.backup"))
}

func (a *archived) writeEpochs() {
	a.writeConsumers()
	a.run("registry get /consumers/registry/epochs/orders/1-0", "", "4 0 ")
	a.record("epoch.txt", "registry get /consumers/registry/epochs/orders/1-0")
}

// TestReleasedLogsWithAGap reads the logs with which the release has replaced lost ones. Topic orders has got
// two records since, and topic quiet none. The groups still have their offsets in the lost logs.
func TestReleasedLogsWithAGap(t *testing.T) {
	a := release567bb2ef.unpack(t, "gaps", (*archived).writeGaps)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	etcd := " --etcd-endpoints " + a.etcd
	a.wantOutput("offsets.json", "offsets export -o json")
	a.wantOutput("records.txt", `consume orders --from-beginning -e -f %o:%s\n`)
	a.wantUnreadRecords("registry", "topic")
	if out := mustCall(t, 0, "consume quiet -e --group registry"+etcd); out != "" {
		t.Errorf("the log without a record has %q", out)
	}
	a.run("produce quiet", "first\n")
	// Both logs have begun at the same offset.
	start, _, _ := strings.Cut(a.readFile("records.txt"), ":")
	for _, group := range []string{"registry", "topic"} {
		if out := mustCall(t, 0, `consume quiet -e -f %o:%s --group `+group+etcd); out != start+":first" {
			t.Errorf("group %s goes on with %q, want the new record at offset %s", group, out, start)
		}
	}
	a.await("status", "healthy: ")
}

func (a *archived) writeGaps() {
	a.Chdir(a.dir) // the daemon is to know no absolute path
	a.serveWith("--data-dir", "muster")
	for _, topic := range []string{"orders", "quiet"} {
		a.run("topics create "+topic+" --partitions 1 --config retention.ms=-1", "")
		a.run("produce "+topic, "lost\nlost\nlost\n")
		a.run("consume "+topic+" -e --group registry", "", "lost")
		a.run("consume "+topic+" -e --group topic", "", "lost")
	}
	a.run("offsets migrate topic", "")
	a.run("offsets migrate advance topic", "")
	a.kill()
	a.must(os.RemoveAll("muster/logs/orders-0"), os.RemoveAll("muster/logs/quiet-0"))
	a.serveWith("--data-dir", "muster")
	a.await("status", "has lost logs")
	a.run("produce orders", "unread\nunread\n")
	a.record("records.txt", `consume orders --from-beginning -e -f %o:%s\n`)
	a.record("offsets.json", "offsets export -o json")
}

// TestReleasedTopicMarks reads the leader epoch from a mark in Kafka that names its topic.
func TestReleasedTopicMarks(t *testing.T) {
	a := release567bb2ef.unpack(t, "topic-marks", (*archived).writeTopicMarks)
	a.serveCutover(daemontest.Address(t))
	a.awaitOffset(a.kafkaClient(), "shop", "4 "+a.readFile("mark"))
	a.awaitOffset(a.client(namingTopics), "shop", "4") // the daemon hides the mark
	a.awaitEpoch("shop", 4, 0)
	a.wantUnreadRecords("shop")
	a.run("registry get /restoring", "", registry.KafkaGuard)
}

func (a *archived) writeTopicMarks() {
	a.consumeAfterAMigration()
	res, err := new(kmsg.MetadataRequest).RequestWith(a.ctx, a.kafkaClient())
	a.must(err)
	orders := slices.IndexFunc(res.Topics, func(t kmsg.MetadataResponseTopic) bool { return *t.Topic == "orders" })
	mark := private.EpochMark(4, 0, res.Topics[orders].TopicID)
	a.awaitOffset(a.kafkaClient(), "shop", "4 "+mark)
	write(a, filepath.Join(a.dir, "mark"), mark)
	a.run("produce orders", "unread\nunread\n")
}

// TestReleasedClusterThatEnforces starts a node that has recorded its mode of the ACLs, and was killed
// with its confirmation of the users in the registry.
func TestReleasedClusterThatEnforces(t *testing.T) {
	a := release567bb2ef.unpack(t, "cluster", (*archived).writeClusterThatFoundsTogether)
	a.serveNode()
	admin := a.profile("admin")
	mustCall(t, 0, "consume orders -e --group shop"+a.profile("worker"), "unread")
	mustCall(t, 0, "registry get /coordination/access/mode"+admin)
	mustCall(t, 0, "profiles revoke worker"+admin)
	mustCall(t, 1, "topics list"+a.profile("worker"))
	mustCall(t, 0, "registry doctor"+admin)
}

func TestReleasedGapIsNoLag(t *testing.T) {
	a := release567bb2ef.unpack(t, "gaps", (*archived).writeGaps)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	for _, group := range []string{"registry", "topic"} {
		a.await("groups describe -o json "+group, `"lag": 2,`)
		if out := mustCall(t, 0, "offsets lag -o json "+group+" --etcd-endpoints "+a.etcd); strings.Contains(out, "99999") {
			t.Errorf("the lag of group %s includes the gap:\n%s", group, out)
		}
	}
}

// The release has not noted which logs it has opened, so each missing one may have had records.
func TestReleasedDataWithAMissingLog(t *testing.T) {
	a := release567bb2ef.unpack(t, "epochs", (*archived).writeEpochs)
	a.must(os.RemoveAll(filepath.Join(a.dir, "muster", "logs", "orders-0")))
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	a.await("status", "has lost logs")
	a.run("produce orders", "first\n")
	a.run(`consume orders -e -f %o:%s`, "", "2000000000:first")
}
