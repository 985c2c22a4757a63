package tests

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// muster runs a command against the group's etcd.
func (g *runGroup) muster(status int, line string, texts ...string) string {
	g.t.Helper()
	return mustCall(g.t, status, line+" --etcd-endpoints "+g.st.Endpoint, texts...)
}

// ownedBy waits until the partitions have these owners, such as "m1 m1 - m2", and returns the tokens.
func (g *runGroup) ownedBy(want string) (tokens [4]int64) {
	g.t.Helper()
	wait.Within(g.t, runPatience, func() string {
		kvs, _, err := registry.List(g.t.Context(), g.st, g.owners, 0)
		owners := []string{"-", "-", "-", "-"}
		for _, kv := range kvs {
			if p, _ := registry.Root("").Group("g").ParsePartition(kv.Key); p.Number < 4 {
				owners[p.Number], tokens[p.Number] = strings.TrimSuffix(string(kv.Value), "-0"), kv.CreateRevision
			}
		}
		return unless(err == nil && strings.Join(owners, " ") == want, "owned by", owners, "want", want, err)
	})
	return tokens
}

func awaitReady(t *testing.T, address string, want int, text string) {
	t.Helper()
	wait.For(t, func() string {
		res, err := http.Get("http://" + address + "/healthz")
		if err != nil {
			return err.Error()
		}
		res.Body.Close()
		status, body := readPage(t, "http://"+address+"/readyz?verbose")
		return unless(status == want && strings.Contains(body, text), status, body)
	})
}

func TestRunIsPausedDrainedAndFound(t *testing.T) {
	parallel(t)
	g, http := newRunGroup(t), daemontest.Address(t)
	g.run("--advertise", "one:80{partition}", "--http", http, "--unready-when-failing", "--", "sleep", "1000")
	g.run("--", "sleep", "1000")
	before := g.ownedBy("m1 m1 m2 m2")
	g.muster(0, "groups owner g --topic shards --partition 1", "m1", "one:801", fmt.Sprint(before[1]))
	g.muster(0, "groups owner g --topic shards:3 -o json", `"m2"`, `"address": null`)

	g.muster(0, "groups pause g --topic shards:1 --reason bad-row", "paused shards:1 in group g")
	g.muster(1, "groups owner g --topic shards:1", "shards:1 has no owner", "it is paused")
	g.muster(1, "groups owner nosuch --topic shards:1", "the group does not exist")
	g.muster(0, "groups pause g --topic shards:1", "already")
	g.muster(0, "groups resume g", "resumed all topics in group g")
	g.muster(0, "groups owner g --topic shards:1 --wait 1m", "m1")
	if after := g.ownedBy("m1 m1 m2 m2"); after[0] != before[0] || after[1] == before[1] || after[2] != before[2] || after[3] != before[3] {
		t.Errorf("the tokens were %v, and are %v", before, after)
	}

	g.muster(0, "groups drain --group g m1", "drained member m1 in group g")
	g.ownedBy("m2 m2 m2 m2")
	awaitReady(t, http, 200, "0 partitions owned")
	g.muster(1, "groups drain g m2", "no other live member would be left for topic shards")
	host, _ := os.Hostname()
	g.muster(1, "groups drain --host "+host, "no other live member")
	g.muster(0, "groups drain --host elsewhere", "no member runs on host elsewhere", "the pod's name", "--undo", "stored the drain in 1 group")
	g.muster(0, "groups drain g m1 --undo", "ended the drain of member m1")
	g.ownedBy("m1 m1 m2 m2")

	for _, line := range []string{"groups drain g", "groups drain g m1 --host h", "groups drain --host=", "groups pause g --topic shards:x", "groups pause g --wait -1s",
		"groups pause g --reason " + strings.Repeat("x", 257), "groups owner g --topic shards", "groups owner g --topic shards:1 --key k",
		"run -g g -t shards --restart-window 5s true", "run -g g -t shards --id a --restart-window 61s true", "run -g g -t shards --unready-when-failing true",
		"consume shards --restart-window 5s", "consume shards -g g --restart-window 5s"} {
		mustCall(t, 2, line)
	}
}

func TestRunKeepsItsPlaceThroughARestart(t *testing.T) {
	parallel(t)
	g, http := newRunGroup(t), daemontest.Address(t)
	start := func(more ...string) *member {
		return g.run(append(more, "--id", "m1", "--restart-window", "60s", "--", "sleep", "1000")...)
	}
	old := start()
	g.run("--", "sleep", "1000")
	before := g.ownedBy("m1 m1 m2 m2")
	next := start("--http", http)
	awaitReady(t, http, 200, "waits to take the place")
	old.signal(syscall.SIGTERM)
	if status := old.wait(); status != 0 {
		t.Errorf("status %d", status)
	}
	if after := g.ownedBy("m1 m1 m2 m2"); after[0] == before[0] || after[2] != before[2] || after[3] != before[3] {
		t.Errorf("the tokens were %v, and are %v", before, after)
	}
	next.signal(syscall.SIGTERM)
	next.wait()
	g.ownedBy("- - m2 m2")
	g.muster(0, "groups drain g m1", "ended the reservation of member m1")
	g.ownedBy("m2 m2 m2 m2")

	// After a child's failure the others take over at once.
	if status := g.run("--id", "m1", "--restart-window", "60s", "--on-exit", "stop", "--", "false").wait(); status != 1 {
		t.Errorf("status %d", status)
	}
	g.muster(1, "groups drain g m1", "has no member m1")
}

func TestRunWhoseChildrenAllFailIsNotReady(t *testing.T) {
	parallel(t)
	g, http := newRunGroup(t), daemontest.Address(t)
	g.run("--http", http, "--unready-when-failing", "--", "false")
	awaitReady(t, http, 503, "keeps failing on 4 of 4 partitions")
}

func TestRunTellsTheNumberOfPartitions(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	g.run("--on-exit", "stop", "--", "sh", "-c", `echo "{partition} of {partitions} $MUSTER_PARTITIONS" >>$JOURNAL; exec sleep 1000`)
	g.run("--group", "other", "--", "sh", "-c", `partitions=same; echo "${partitions} {partition}" >>$JOURNAL; exec sleep 1000`)
	lines := func(text string) int { return strings.Count(g.journalText(), text) }
	g.eventually("the children do not start", func() bool { return lines("of 4 4\n") == 4 && lines("same") == 4 })
	// Unlike topics alter, this pauses nobody.
	if _, err := registry.AddPartitions(t.Context(), g.st, "", "shards", 5, nil); err != nil {
		t.Fatal(err)
	}
	g.eventually("the children do not start again", func() bool { return lines("of 5 5\n") == 5 && lines("same 4") == 1 })
	if lines("same") != 5 {
		t.Errorf("a child without the placeholder has started again:\n%s", g.journalText())
	}
}

// The first child needs a moment to stop, in which a child with the new number must not start.
func TestAlterGivesNoItemTwoOwners(t *testing.T) {
	parallel(t)
	g := newRunGroup(t)
	child := `trap 'sleep 0.$((MUSTER_PARTITION ? 0 : 5)); echo "stop $MUSTER_PARTITIONS" >>$JOURNAL; exit' TERM; echo "start $MUSTER_PARTITIONS" >>$JOURNAL; sleep 1000 & wait`
	g.run("--grace", "1m", "--", "sh", "-c", child)
	lines := func(text string) int { return strings.Count(g.journalText(), text) }
	g.eventually("the children do not start", func() bool { return lines("start 4") == 4 })
	g.muster(0, "topics alter shards --partitions 6", "now has 6 partitions, 2 more")
	g.eventually("the children do not start with the new number", func() bool { return lines("start 6") >= 2 })
	if before, _, _ := strings.Cut(g.journalText(), "start 6"); strings.Count(before, "stop 4") != 4 {
		t.Fatalf("children with both numbers have run together:\n%s", g.journalText())
	}
	g.eventually("a partition has no child", func() bool { return lines("start 6") == 6 })
}

// With a worker's profile a member obeys and keeps its place, but gives no orders. An offset can be reset
// during a pause, and orders are audited and backed up.
func TestOrdersInASecuredCluster(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	n.addWorker(t, "crawler", "crawl", "orders")
	worker := n.as("crawler")
	mustCall(t, 0, "topics create orders"+n.admin)
	for range 3 {
		mustCall(t, 0, "produce orders"+n.admin)
	}
	var out locked.Buffer
	consume := func(id, prints string) (stop func()) {
		return keepRunning(t, &out, prints, strings.Fields(`consume orders -g crawl --from-beginning -f <%o> --restart-window 60s --advertise here --set zookeeper.session.timeout.ms=30000 --id `+id+worker)...)
	}
	consume("a", "<2>")()
	mustCall(t, 1, "groups owner crawl --topic orders:0"+worker, "has no owner")
	// The record of the offset store must be the successor's, or a migration would not wait for it.
	stop := consume("a", "")
	mustCall(t, 0, "groups owner crawl --topic orders --key k --wait 1m"+worker, "here")
	mustCall(t, 0, "offsets migrate crawl"+n.admin)
	for _, line := range []string{"groups pause crawl", "groups resume crawl", "groups drain crawl a"} {
		mustCall(t, 1, line+worker, "needs an administrator")
	}

	mustCall(t, 0, "groups pause crawl --reason bad-record"+n.admin)
	mustCall(t, 0, "offsets reset crawl --to-offset 1 --execute"+n.admin, "written")
	mustCall(t, 0, "registry backup "+n.dir+"/backup"+n.admin)
	if backup, err := os.ReadFile(n.dir + "/backup"); err != nil || !strings.Contains(string(backup), "/consumers/crawl/target/paused") {
		t.Errorf("the backup lacks the pause: %v", err)
	}
	if strings.Count(out.String(), "<") != 3 {
		t.Errorf("a paused partition is read: %s", &out)
	}
	mustCall(t, 0, "groups resume crawl"+n.admin)
	wait.For(t, func() string { return unless(strings.Count(out.String(), "<2>") == 2, &out) })

	consume("b", "")
	wait.For(t, func() string {
		status, _, stderr := call(t, strings.Fields("groups drain crawl a"+n.admin)...)
		return unless(status == 0, stderr)
	})
	mustCall(t, 0, "produce orders"+n.admin)
	wait.For(t, func() string { return unless(out.Contains("<3>"), &out) })
	stop()
	if strings.Count(out.String(), "<") != 6 || out.Contains("denied") {
		t.Errorf("want the offsets 0 1 2 1 2 3 and no denial: %s", &out)
	}
	for _, line := range []string{"groups pause crawl", "groups resume crawl", "groups drain crawl a"} {
		wait.For(t, func() string { return unless(n.log.HasLine("msg=audit", line, "principal=admin"), line, &n.log) })
	}
}

func TestOwnerOfAKeyIsThatOfItsRecords(t *testing.T) {
	parallel(t)
	s := newClassicStage(t)
	s.createTopic("keyed", 7)
	endpoint := " --etcd-endpoints " + s.daemon.EtcdEndpoints()[0]
	if status, _, stderr := feed(t, "ann=1\nbob=1\ncustomer-17=1\ngrün=1\n", strings.Fields("produce keyed -K ="+endpoint)...); status != 0 {
		t.Fatal(stderr)
	}
	records := strings.Fields(mustCall(t, 0, `consume keyed -e -f %k=%p\n`+endpoint))
	for _, record := range records {
		key, partition, _ := strings.Cut(record, "=")
		s.expect("groups owner g --topic keyed --key "+key, 1, "keyed:"+partition+" has no owner")
	}
	if len(records) != 4 {
		t.Errorf("read %q", records)
	}
}

func TestUnreadPartitionsAreNamed(t *testing.T) {
	parallel(t)
	s := newClassicStage(t, func(*broker.Config) {})
	at := " --etcd-endpoints " + s.daemon.(*broker.Daemon).EtcdEndpoints()[0]
	s.createTopic("unread", 2)
	mustCall(t, 0, "consume unread -g g --id a --restart-window 60s -e"+at)
	mustCall(t, 0, "consume unread -g g --id b -e"+at, "member a has stopped, and its partitions are reserved")
	mustCall(t, 0, "groups drain g a"+at)

	mustCall(t, 0, "groups pause g"+at)
	mustCall(t, 1, "consume unread -g g -e"+at, "paused partitions were not read: unread:0, unread:1")
	for range 2 {
		mustCall(t, 0, "produce unread -p 1"+at)
	}
	deletion := kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "unread", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: 1, Offset: 1}}}}}
	_, err := deletion.RequestWith(t.Context(), s.client())
	s.must(err)
	mustCall(t, 0, "groups resume g"+at, "muster offsets reset g --topic unread:1 --to-earliest --execute")
	mustCall(t, 0, "offsets reset g --topic unread:1 --to-earliest --execute"+at)
}
