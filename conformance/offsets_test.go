package conformance

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Offsets go to the ZooKeeper of a real Kafka 0.8.2.2 by its own tool, come back, go on to a
// real Kafka 4.4 and come back from there, and none of them changes on the way.
func TestOffsetsThroughOtherSystems(t *testing.T) {
	soakOnly(t, "runs ZooKeeper and two versions of Kafka")
	t.Parallel()
	b := newSandbox(t)
	old, zookeeper := startKafka082(b)
	next, kafka := startKafka44(b)
	c := newCluster(b)
	c.startDaemon()
	muster := func(stdin string, args ...string) string {
		t.Helper()
		return string(c.feed([]byte(stdin), append(append([]string{c.muster}, args...), "--etcd-endpoints", c.etcd)...))
	}

	var lines []string
	for g := range 500 {
		for p := range 4 {
			lines = append(lines, fmt.Sprintf("/consumers/group-%d/offsets/legacy/%d:%d", g, p, g*1000+p))
		}
	}
	lines = append(lines, "/consumers/my group/offsets/legacy/2:9007199254740993")
	slices.Sort(lines)
	want := strings.Join(lines, "\n") + "\n"
	sorted := func(text string) string {
		list := slices.Sorted(strings.Lines(text))
		return strings.Join(list, "")
	}
	muster("", "topics", "create", "legacy", "--partitions", "4")
	muster(want, "offsets", "import", "-", "--out-of-range", "keep") // the logs stay empty
	plain := muster("", "offsets", "export", "--format", "kafka-0.8.2")
	if sorted(plain) != want {
		t.Fatalf("the export is not what was imported: %.400s", plain)
	}

	// To the ZooKeeper, with two nodes that hold no offset, and its own export back.
	old.tool("kafka.admin.TopicCommand", "--zookeeper", zookeeper, "--create", "--topic", "legacy", "--partitions", "6", "--replication-factor", "1")
	file := old.file("to-zookeeper", strings.TrimSpace(plain), "/consumers/bad/offsets/legacy/0:abc", "/consumers/bad/offsets/legacy/1:-1")
	old.tool("kafka.tools.ImportZkOffsets", "--zkconnect", zookeeper, "--input-file", file)
	exported := old.path("from-zookeeper")
	old.tool("kafka.tools.ExportZkOffsets", "--zkconnect", zookeeper, "--output-file", exported)
	theirs, err := os.ReadFile(exported)
	if err != nil {
		t.Fatal(err)
	}
	good := regexp.MustCompile(`/consumers/bad/.*\n`).ReplaceAllString(string(theirs), "")
	if out := muster(good, "offsets", "import", "-", "--dry-run"); !strings.Contains(out, "0 offsets would be written, 2001 unchanged") {
		t.Errorf("its own export differs: %s", out)
	}

	// Its own consumers store offsets too: in the ZooKeeper, in both, and in Kafka alone, which is no matter of the ZooKeeper.
	old.tool("kafka.admin.TopicCommand", "--zookeeper", zookeeper, "--create", "--topic", "read", "--partitions", "3", "--replication-factor", "1")
	old.client("groups", zookeeper, old.address, "read", "3", "50")
	for _, group := range []string{"their.zookeeper", "their-dual"} {
		for p := range 3 {
			lines = append(lines, fmt.Sprintf("/consumers/%s/offsets/read/%d:50", group, p))
		}
	}
	slices.Sort(lines)
	want = strings.Join(lines, "\n") + "\n"

	// From the ZooKeeper, into nothing: its nodes are what they were, the bad ones are named.
	muster("", "topics", "delete", "legacy")
	for _, dry := range []bool{true, false} {
		args := []string{c.muster, "offsets", "import", "--zookeeper", zookeeper, "--create-missing", "--out-of-range", "keep", "--etcd-endpoints", c.etcd}
		if dry {
			args = append(args, "--dry-run")
		}
		p := c.start("import", nil, nil, args...)
		p.exits(1, patience)
		said := string(must(t, func() ([]byte, error) { return os.ReadFile(p.stderr) }))
		if strings.Count(said, "is not an offset") != 2 || !strings.Contains(said, zookeeper[strings.IndexByte(zookeeper, '/'):]+"/consumers/bad/offsets/legacy/0") {
			t.Errorf("dry run %t says %s", dry, said)
		}
	}
	if got := muster("", "offsets", "export", "--format", "kafka-0.8.2"); sorted(got) != want {
		t.Errorf("what came from ZooKeeper is not what went there: %.400s", got)
	}
	if out := muster("", "topics", "describe", "legacy", "-o", "json"); strings.Count(out, `"partition"`) != 6 {
		t.Errorf("the topic has not the partitions that it has there: %s", out)
	}
	p := c.start("import", nil, nil, c.muster, "offsets", "import", "--zookeeper", zookeeper, "--group", "nosuch", "--etcd-endpoints", c.etcd)
	if p.exits(1, patience); !strings.Contains(tail(p.stderr), "group nosuch") {
		t.Errorf("a group that is not there: %s", tail(p.stderr))
	}

	// The old Kafka's own topic is read and written with the requests of its time.
	if out := muster("", "offsets", "import", "--kafka", old.address, "--group", "their-dual", "--store", "registry"); !strings.Contains(out, "0 offsets written, 3 unchanged") {
		t.Errorf("import from Kafka 0.8.2: %s", out)
	}
	for _, want := range []string{"3 offsets written", "3 unchanged"} {
		if out := muster("", "offsets", "export", "--kafka", old.address, "their.zookeeper"); !strings.Contains(out, want) {
			t.Errorf("export to Kafka 0.8.2: %s, want %s", out, want)
		}
	}

	// To Kafka 4.4, but not under a group that has a member there.
	topics := func(args ...string) []string {
		return append([]string{"org.apache.kafka.tools.TopicCommand", "--bootstrap-server", kafka, "--create", "--replication-factor", "1", "--partitions"}, args...)
	}
	next.tools(topics("4", "--topic", "legacy"), topics("3", "--topic", "read"))
	leave := next.joins(kafka, "legacy", "group-7")
	p = c.start("export", nil, nil, c.muster, "offsets", "export", "--kafka", kafka, "--etcd-endpoints", c.etcd)
	if p.exits(1, patience); !strings.Contains(tail(p.stderr), "group-7") {
		t.Errorf("a group with a member in Kafka: %s", tail(p.stderr))
	}
	leave()
	muster("", "offsets", "export", "--kafka", kafka, "--out-of-range", "keep")

	// Its own tool shows them, and its consumer has stored more, with metadata. All comes back into the topic.
	shown := next.tool("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand", "--bootstrap-server", kafka, "--describe", "--group", "group-7")
	next.client("manual", kafka, "read", "manual")
	next.client("commit", kafka, "read", "manual", "2", "8", "at eight")
	for n := range 2 {
		lines = append(lines, fmt.Sprintf("/consumers/manual/offsets/read/%d:10", n))
	}
	lines = append(lines, "/consumers/manual/offsets/read/2:8")
	slices.Sort(lines)
	want = strings.Join(lines, "\n") + "\n"
	for p := range 4 {
		if !regexp.MustCompile(fmt.Sprintf(`group-7 +legacy +%d +%d `, p, 7000+p)).MatchString(shown) {
			t.Errorf("Kafka's tool does not show partition %d: %s", p, shown)
		}
	}
	muster("", "offsets", "import", "--kafka", kafka, "--out-of-range", "keep")
	if got := muster("", "offsets", "export", "--format", "kafka-0.8.2", "--store", "topic"); sorted(got) != want {
		t.Errorf("what came from Kafka is not what went there: %.400s", got)
	}
	if out := muster("", "offsets", "export", "--store", "topic", "--group", "manual", "--format", "json"); !strings.Contains(out, `"at eight"`) {
		t.Errorf("metadata did not come back: %s", out)
	}
	if out := muster("", "offsets", "export", "--kafka", kafka); !strings.Contains(out, fmt.Sprintf("0 offsets written, %d unchanged", len(lines))) {
		t.Errorf("once more: %s", out)
	}
}
