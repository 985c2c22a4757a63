package conformance

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
)

// releasedBinary builds a commit from the repository's history.
func releasedBinary(t *testing.T, commit string) string {
	t.Helper()
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		missing(t, "the released commit "+commit[:7]+" is not in this clone; if it is shallow, run: git fetch --unshallow")
	}
	dir := cached(t, "released", []string{commit}, func(part string) {
		build := exec.Command("sh", "-c", `git -C .. archive "$1" | tar -x -C "$2" && go build -C "$2" -buildvcs=false -o "$3" ./cmd/muster`,
			"sh", commit, t.TempDir(), filepath.Join(part, "muster"))
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("build %s: %v\n%s", commit[:7], err, out)
		}
	})
	return filepath.Join(dir, "muster")
}

// offsetsPartitionsFlag gives __consumer_offsets its default size only in the full run.
func offsetsPartitionsFlag() string {
	return fmt.Sprint("--offsets-topic-num-partitions=", shortOrFull(12, 50))
}

// A cluster moves __consumer_offsets from disk to etcd and back, under load. A daemon is killed in each move.
func TestCoordinatorsMoveToEtcdAndBack(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	need(t, "etcdctl", "kcat")
	c := newThree(newSandbox(t), offsetsPartitionsFlag())
	c.startAll()
	c.tool("topics", "create", consumerOffsets, "--partitions", fmt.Sprint(shortOrFull(12, 50)), "--config", "muster.store=disk", "--config", "cleanup.policy=compact")
	w := newCrowd(c)
	w.addGroups(byKadm, 12, 0)
	w.addGroups("topic", 1, 1)
	w.addGroups("dual", 1, 0)
	w.commitIdleGroups()
	w.awaitCommits("on disk", crowdPartitions)
	idle := w.idleRecords()
	check := func(when string) {
		t.Helper()
		t.Logf("%s: commits after %s", when, w.awaitCommits(when, 1))
		if got := w.idleRecords(); !maps.Equal(got, idle) {
			t.Fatalf("%s the %d records of idle groups differ from the %d before, in offset, time or value", when, len(got), len(idle))
		}
	}
	if slices.ContainsFunc(c.offsetsStates(), func(s offsetsState) bool { return s.in("etcd") }) {
		t.Fatal("a partition has moved to etcd unasked")
	}

	w.moveWithKill("etcd", c.nodes[0])
	check("after the move to etcd")
	c.nodes[1].terminate()
	check("without a daemon")
	c.restart(c.nodes[1])

	w.moveWithKill("disk", c.nodes[2])
	check("after the move to disk")
	if left := c.readPrefix("/coordination/"); len(left) > 0 {
		t.Errorf("%d keys are left in etcd, such as %s", len(left), slices.Min(slices.Collect(maps.Keys(left))))
	}
	w.judge()
}

// newestReleaseCommit is release 0.10.
const newestReleaseCommit = "567bb2ef9de76d9cd7566eccc5f7f8adcd9ca1f8"

// Each group has a consumer of the newest release and one of this version, while the daemons are
// upgraded one by one. The newer consumer then takes over.
func TestUpgradeWithMembersOfBothVersions(t *testing.T) {
	soakOnly(t, "it builds an earlier release")
	t.Parallel()
	need(t, "etcdctl", "kcat")
	c := newThree(newSandbox(t), offsetsPartitionsFlag())
	old, current := releasedBinary(t, newestReleaseCommit), c.muster
	c.use(old)
	c.startAll()
	w := newCrowd(c)
	groups := slices.Concat(w.addGroups("topic", 1, 0), w.addGroups("dual", 1, 0))
	w.awaitCommits("on the release", crowdPartitions)
	c.muster = current
	for _, g := range groups {
		w.addMember(g)
	}
	w.await("the newer members read", func(g *crowdGroup) bool { return len(g.members[1].reads) > 0 })
	for _, n := range c.nodes {
		n.terminate()
		n.muster = current
		c.restart(n)
		w.awaitCommits(fmt.Sprint("after the upgrade of daemon ", n.id), crowdPartitions)
	}
	for _, g := range groups {
		w.dismiss(g).process.exits(0, patience)
	}
	w.awaitCommits("without the older members", crowdPartitions)
	w.judge()
}

// beforeOldestNeighbourCommit is release 0.9.
const beforeOldestNeighbourCommit = "89b7c5c4f29fdc053ea077918038c258a1f84efe"

// A daemon does not start beside one of Muster 0.9. After a full stop the cluster opens, although the old daemons were killed.
func TestUpgradeFromAnOlderReleaseNeedsAFullStop(t *testing.T) {
	soakOnly(t, "it builds an earlier release")
	t.Parallel()
	c := newThree(newSandbox(t), offsetsPartitionsFlag())
	current := c.muster
	c.use(releasedBinary(t, beforeOldestNeighbourCommit))
	c.startAll()
	c.tool("topics", "create", "orders", "--partitions", "3")
	first := c.nodes[0]
	first.terminate()
	first.muster = current
	refused := c.start("refused", nil, nil, first.serverArgs(c.flags...)...)
	refused.exits(1, patience)
	if says := tail(refused.stderr); !strings.Contains(says, "runs Muster 0.9.0") {
		t.Errorf("the daemon says: %s", says)
	}
	for _, n := range c.nodes[1:] {
		n.daemon.Kill()
	}
	c.use(current)
	c.startAll()
	c.tool("topics", "describe", "orders")
}

// A daemon lets a profile write only the keys that its own release knows, and refuses a whole transaction
// for one other key. Members are upgraded in any order with the daemons, so they must commit at both.
func TestUpgradeOfAMemberWithAProfile(t *testing.T) {
	soakOnly(t, "it builds an earlier release")
	t.Parallel()
	c := newCluster(newSandbox(t))
	old, current := releasedBinary(t, newestReleaseCommit), c.muster
	c.muster = old
	c.etcd = strings.Replace(c.etcd, "http:", "https:", 1)
	c.peer = strings.Replace(c.peer, "http:", "https:", 1)
	flags := []string{"--config", c.path("127.0.0.1/muster.conf"), "--advertise", c.kafka, "--http", "127.0.0.1:0",
		"--listener", "apps=SASL_SSL://127.0.0.1:" + freePorts(c.sandbox, 1)[0], "--etcd-initial-cluster", "muster-1=" + c.peer, offsetsPartitionsFlag()}
	asAdmin := func(words string) []string {
		return append([]string{old}, append(strings.Fields(words), "--etcd-endpoints", c.etcd, "--profile", c.path("admin.profile"))...)
	}
	c.run(old, "cluster", "init", "127.0.0.1", "--name", "old", "--dir", c.dir)
	c.startDaemon(flags...)
	c.run(asAdmin("topics create orders --partitions 1")...)
	c.run(asAdmin("profiles create worker --dir " + c.dir)...)
	c.run(asAdmin("acls create --user worker --operation read --topic orders")...)

	stores := map[string][]string{"registry": {"registry"}, "dual": {"registry"}}
	var members []*process
	for group := range stores {
		c.run(asAdmin("acls create --user worker --operation read --group " + group)...)
		members = append(members, c.start(group, nil, nil, current, "consume", "orders", "--group", group, "--from-beginning",
			"--set", "auto.commit.interval.ms=100", "--etcd-endpoints", c.etcd, "--profile", c.path("worker.profile")))
	}
	end := 0
	awaitCommits := func(when string) {
		t.Helper()
		c.feed([]byte("record\n"), asAdmin("produce orders")...)
		end++
		for group, list := range stores {
			for _, store := range list {
				until(t, patience, fmt.Sprintf("%s, group %s commits %d to the %s", when, group, end, store), func() bool {
					export := c.start("export", nil, nil, asAdmin("offsets export "+group+" --store "+store)...)
					<-export.Done
					return strings.HasSuffix(export.printed(), fmt.Sprintf("/orders/1-0:%d\n", end))
				})
			}
		}
	}
	awaitCommits("at the release")
	c.run(asAdmin("offsets migrate dual")...)
	stores["dual"] = []string{"registry", "topic"}
	awaitCommits("in phase dual at the release")
	c.terminate()
	c.muster = current
	c.startDaemon(flags...)
	awaitCommits("after the upgrade")
	for _, m := range members {
		m.stopInOrder()
	}
}

const idleGroups = 100

// commitIdleGroups commits once for groups that then stay idle. Their metadata makes a move take a while.
func (w *crowd) commitIdleGroups() {
	w.t.Helper()
	admin := kadm.NewClient(w.outside.connect())
	for i := range idleGroups {
		var offsets kadm.Offsets
		for p := range int32(crowdPartitions) {
			offsets.Add(kadm.Offset{Topic: crowdTopic, Partition: p, At: int64(i), LeaderEpoch: -1, Metadata: strings.Repeat("m", 4000)})
		}
		until(w.t, patience, "an idle group commits", func() bool { return admin.CommitAllOffsets(w.t.Context(), fmt.Sprint("idle-", i), offsets) == nil })
	}
}

// idleRecords reads the newest records of the idle groups from __consumer_offsets, by key.
func (w *crowd) idleRecords() map[string]offsetsRecord {
	w.t.Helper()
	records := map[string]offsetsRecord{}
	for _, r := range parseKcatOffsets(w.t, w.readOffsetsTopic()) {
		if strings.Contains(r.key, "idle-") {
			records[r.key] = r
		}
	}
	if len(records) != idleGroups*crowdPartitions {
		w.t.Fatalf("%s has %d offsets of idle groups, want %d", consumerOffsets, len(records), idleGroups*crowdPartitions)
	}
	return records
}

// moveWithKill moves __consumer_offsets, and kills a daemon as soon as it has moved a partition.
func (w *crowd) moveWithKill(store string, victim *cluster) {
	w.t.Helper()
	moved := func(s offsetsState) bool { return s.in(store) }
	alter := w.start("alter", nil, nil, w.muster, "topics", "alter", consumerOffsets, "--config", "muster.store="+store, "--etcd-endpoints", w.nodes[victim.id%3].etcd)
	until(w.t, patience, "the move to "+store+" begins", func() bool {
		return slices.ContainsFunc(victim.offsetsStates(), func(s offsetsState) bool { return s.Leader == victim.id && moved(s) })
	})
	victim.daemon.Kill()
	alter.exits(0, patience)
	left := slices.DeleteFunc(w.offsetsStates(), moved)
	w.t.Logf("daemon %d is killed with %d partitions still to move to %s", victim.id, len(left), store)
	w.restart(victim)
	w.awaitStore(store)
}

// A cluster loses all of etcd. After a restore, as docs/troubleshoot.md describes it, its groups
// go on from their offsets.
func TestRestoreOfCoordinators(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	need(t, "etcdctl", "kcat")
	b := newSandbox(t)
	b.root = "/muster"
	c := newThree(b, offsetsPartitionsFlag(), "--group-initial-rebalance-delay-ms", "0")
	c.startAll()
	w := newCrowd(c)
	groups := slices.Concat(w.addGroups(byFranz, 6, 0), w.addGroups("topic", 1, 0), w.addGroups("dual", 1, 0))
	w.commitIdleGroups()
	w.awaitCommits("before the backup", crowdPartitions)
	c.awaitStore("etcd")
	// The idle groups have committed offsets of records that are yet to come. A daemon that starts
	// with a log which ends before a committed offset reports lost records.
	for p := range crowdPartitions {
		until(t, patience, "the log reaches the offsets of the idle groups", func() bool { return w.begun[p].Load() > idleGroups })
	}
	admin := kadm.NewClient(w.outside.connect())
	for _, g := range groups {
		m := w.dismiss(g)
		if m.process != nil {
			m.process.exits(0, patience)
			continue
		}
		until(t, patience, g.name+" is empty", func() bool {
			listed, err := admin.ListGroups(t.Context())
			return err == nil && listed[g.name].State == "Empty"
		})
	}
	w.awaitAnswers("before the backup")
	idle, want := w.idleRecords(), map[string]partitionOffsets{}
	w.await("the offsets are noted", func(g *crowdGroup) bool { want[g.name] = g.acknowledged; return true })
	c.tool("registry", "backup", "registry.backup")

	for _, n := range c.nodes {
		n.daemon.Kill()
	}
	for _, n := range c.nodes {
		// The other Kafka port keeps the crowd away from this empty cluster.
		n.daemon = c.start("fresh", nil, nil, n.serverArgs(append(slices.Clone(c.flags),
			"--data-dir", n.data+"-fresh", "--registry-root", "/none", "--listen", "127.0.0.1:"+freePorts(b, 1)[0])...)...)
	}
	for _, n := range c.nodes {
		c.ready(n.daemon)
	}
	c.tool("registry", "restore", "--wait", "0", "--force", "tokens", "registry.backup")
	c.stopAll()
	for _, n := range c.nodes {
		if err := os.RemoveAll(filepath.Join(n.data, "etcd")); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(filepath.Join(n.data+"-fresh", "etcd"), filepath.Join(n.data, "etcd")); err != nil {
			t.Fatal(err)
		}
	}
	c.startAll()

	w.awaitAnswers("after the restore")
	if !maps.Equal(w.idleRecords(), idle) {
		t.Error("the records of idle groups differ after the restore, in offset, time or value")
	}
	for _, g := range groups {
		w.addMember(g)
	}
	w.awaitCommits("after the restore", crowdPartitions)
	w.await("the members start at their offsets", func(g *crowdGroup) bool {
		var first partitionOffsets
		for _, r := range slices.Backward(g.members[1].reads) {
			first[r.partition] = r.offset
		}
		if first != want[g.name] {
			t.Errorf("%s starts at %v, want %v", g.name, first, want[g.name])
		}
		return true
	})
	c.tool("registry", "doctor")
}
