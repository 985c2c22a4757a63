//go:build integration

package tests

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// The audit stores the name of the host, so these archives were written under unshare -u, on a host named example.
var release89b7c5c4 = newArchivedRelease("89b7c5c4")

// groupsOfEachPhase are named for the phase in which the release has left them.
var groupsOfEachPhase = []string{"registry", "dual", "topic"}

// TestReleasedConsumersResume has today's consumer go on where the release's has stopped, in each phase.
// The release has stored a leader epoch only with the offsets in the topic.
func TestReleasedConsumersResume(t *testing.T) {
	a := release89b7c5c4.unpack(t, "consumers", (*archived).writeConsumers)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	a.wantOutput("offsets.txt", "offsets export --store registry")
	a.awaitEpoch("topic", 4, 0)
	a.wantUnreadRecords(groupsOfEachPhase...)
	mustCall(t, 0, "registry doctor --etcd-endpoints "+a.etcd)
}

// TestReleasedOffsetsInFiles brings the offsets of each phase back from the release's export, and the registry's from its backup.
func TestReleasedOffsetsInFiles(t *testing.T) {
	a := release89b7c5c4.unpack(t, "consumers", (*archived).writeConsumers)
	a.serveWith("--data-dir", filepath.Join(a.dir, "muster"))
	etcd := " --etcd-endpoints " + a.etcd
	mustCall(t, 0, "registry restore --check "+filepath.Join(a.dir, "registry.backup"))
	for _, group := range groupsOfEachPhase {
		mustCall(t, 0, "offsets reset "+group+" --to-earliest --execute"+etcd)
	}
	mustCall(t, 0, "offsets import "+filepath.Join(a.dir, "offsets.json")+etcd)
	a.wantUnreadRecords(groupsOfEachPhase...)
	mustCall(t, 0, "offsets delete registry"+etcd)
	mustCall(t, 0, "offsets import "+filepath.Join(a.dir, "registry.backup")+" --group registry"+etcd)
	a.wantUnreadRecords("registry")
}

func (a *archived) wantUnreadRecords(groups ...string) {
	a.Helper()
	for _, group := range groups {
		if out := mustCall(a, 0, "consume orders -e --group "+group+" --etcd-endpoints "+a.etcd); out != "unread\nunread\n" {
			a.Errorf("group %s goes on with %q", group, out)
		}
	}
}

// awaitEpoch waits until the daemon tells a Kafka client a group's offset with its leader epoch.
func (a *archived) awaitEpoch(group string, offset int64, epoch int32) {
	a.Helper()
	client := a.client(namingTopics)
	wait.For(a, func() string {
		res, err := (&kmsg.OffsetFetchRequest{Group: group,
			Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}}}).RequestWith(a.ctx, client)
		if err != nil || len(res.Topics) == 0 {
			return fmt.Sprintf("no offsets of group %s: %v", group, err)
		}
		p := res.Topics[0].Partitions[0]
		return unless(p.Offset == offset && p.LeaderEpoch == epoch, "group", group, "has offset", p.Offset, "in epoch", p.LeaderEpoch)
	})
}

func (a *archived) writeConsumers() {
	a.Chdir(a.dir) // the daemon is to know no absolute path
	a.serveWith("--data-dir", "muster")
	a.run("topics create orders --partitions 1 --config retention.ms=-1", "")
	a.run("produce orders", "read\nread\n")
	for _, group := range groupsOfEachPhase {
		a.run("consume orders -e --from-beginning --group "+group, "")
	}
	a.run("offsets migrate dual", "")
	a.run("offsets migrate topic", "")
	a.run("offsets migrate advance topic", "")
	a.kill()
	a.serveWith("--data-dir", "muster")
	a.run("produce orders", "read\nread\n")
	for _, group := range groupsOfEachPhase {
		a.run("consume orders -e --group "+group, "", "read\nread\n")
	}
	a.run("produce orders", "unread\nunread\n")
	a.record("offsets.txt", "offsets export --store registry")
	a.record("offsets.json", "offsets export -o json")
	a.run("registry backup registry.backup", "")
}

// TestReleasedMarksOfShorterLogs reports the groups that the release has marked, until each is reset.
func TestReleasedMarksOfShorterLogs(t *testing.T) {
	a := release89b7c5c4.unpack(t, "shorter-logs", (*archived).writeShorterLogs)
	a.checkShorterLogs()
}

// TestReleasedEpochMarks reads the leader epoch that the release has kept in the mark of a lasting offset in Kafka.
func TestReleasedEpochMarks(t *testing.T) {
	a := release89b7c5c4.unpack(t, "epoch-marks", (*archived).writeEpochMarks)
	a.serveCutover(daemontest.Address(t))
	a.awaitOffset(a.kafkaClient(), "shop", "4 muster:4@0")
	a.awaitOffset(a.client(namingTopics), "shop", "4") // the daemon hides the mark
	a.awaitEpoch("shop", 4, 0)
	a.wantUnreadRecords("shop")
}

func (a *archived) writeEpochMarks() {
	a.consumeAfterAMigration()
	a.awaitOffset(a.kafkaClient(), "shop", "4 muster:4@0")
	a.run("produce orders", "unread\nunread\n")
}

// consumeAfterAMigration takes group shop from the old ZooKeeper to phase topic, where it commits offset 4.
func (a *archived) consumeAfterAMigration() {
	old := a.serveCutover("127.0.0.1:9493")
	a.record("cluster-id", "registry get /cluster/id")
	a.run("topics create orders --partitions 1 --config retention.ms=-1", "")
	a.run("produce orders", strings.Repeat("read\n", 4))
	setOld(old, "/consumers/shop/offsets/orders/0", "1")
	a.run("cutover take shop", "")
	a.run("offsets migrate shop", "")
	a.run("offsets migrate advance shop", "")
	a.run("consume orders -e --group shop", "")
}

// TestReleasedClusterThatFoundsTogether starts a node whose settings have the initial cluster state "all".
func TestReleasedClusterThatFoundsTogether(t *testing.T) {
	a := release89b7c5c4.unpack(t, "cluster", (*archived).writeClusterThatFoundsTogether)
	a.serveNode()
	admin := a.profile("admin")
	mustCall(t, 0, "consume orders -e --group shop"+a.profile("worker"), "unread")
	mustCall(t, 0, "offsets export shop"+admin, "/orders/1-0:2\n")
	mustCall(t, 0, "registry doctor"+admin)
}

func (a *archived) writeClusterThatFoundsTogether() {
	a.Chdir(a.dir)
	a.run("cluster init 127.0.0.1 --name prod --etcd-initial-cluster-state all"+longestValidity, "")
	a.serveNode()
	admin := a.profile("admin")
	a.run("topics create orders --partitions 1 --config retention.ms=-1"+admin, "")
	a.run("profiles create worker"+longestValidity+admin, "")
	a.run("acls create --user worker --operation read --topic orders"+admin, "")
	a.run("acls create --user worker --operation read --group shop"+admin, "")
	a.run("produce orders"+admin, "read\n")
	a.run("consume orders -e --from-beginning --group shop"+a.profile("worker"), "", "read")
	a.run("produce orders"+admin, "unread\n")
}
