package conformance

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// sortedLines returns the lines of an output, in order of their text.
func sortedLines(data []byte) []string {
	list := strings.Split(strings.TrimSuffix(string(data), "\n"), "\n")
	slices.Sort(list)
	return list
}

// TestKcat: what kcat writes with any codec, plain or idempotent, kcat and our own
// consumer read back, byte for byte.
func TestKcat(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	need(t, "kcat", "etcdctl")
	c := newCluster(newSandbox(t))
	c.startDaemon()
	lines := realText(t, 3_000)
	var want []string
	for _, l := range lines {
		want = append(want, l.key+" "+l.value)
	}
	want = slices.Concat(want, want)
	slices.Sort(want)
	for _, codec := range []string{"none", "gzip", "snappy", "lz4", "zstd"} {
		c.tool("topics", "create", codec, "--partitions", "3")
		for _, idempotent := range []string{"false", "true"} {
			c.feed(input(lines), "kcat", "-m", "60", "-P", "-b", c.kafka, "-t", codec, "-K", keyDelimiter, "-z", codec,
				"-X", "acks=all", "-X", "enable.idempotence="+idempotent)
		}
		got := sortedLines(c.run("kcat", "-m", "60", "-C", "-b", c.kafka, "-t", codec, "-o", "beginning", "-e", "-q", "-f", `%k %s\n`))
		if !slices.Equal(got, want) {
			t.Errorf("%s: kcat read %d lines that differ from the %d written", codec, len(got), len(want))
		}
		p := c.start("consumer", nil, nil, c.muster, "consume", "--etcd-endpoints", c.etcd, "--group", "g", "--topic", codec,
			"--from-beginning", "--format", `%k %s\n`)
		c.reads(p, want)
	}
}

// reads waits until a consumer has printed as many lines as wanted, ends it, and
// compares them.
func (c *cluster) reads(p *process, want []string) {
	c.t.Helper()
	until(c.t, patience, fmt.Sprintf("%s prints %d lines", p.Name, len(want)), func() bool {
		data, err := os.ReadFile(p.stdout)
		return err == nil && bytes.Count(data, []byte("\n")) >= len(want)
	})
	p.stopInOrder()
	data, err := os.ReadFile(p.stdout)
	if err != nil {
		c.t.Fatal(err)
	}
	if got := sortedLines(data); !slices.Equal(got, want) {
		c.t.Errorf("%s: %q printed %d lines that differ from the %d wanted", p.Name, p.Cmd.Args, len(got), len(want))
	}
}

// TestUnknownTopic: a consumer waits for a topic that is not there. Created later
// by its first producer, it belongs to the group from its first record on, though
// the consumer was told to begin with what comes.
func TestUnknownTopic(t *testing.T) {
	t.Parallel()
	need(t, "kcat", "etcdctl")
	c := newCluster(newSandbox(t))
	c.startDaemon("--num-partitions", "4")
	p := c.start("consumer", nil, nil, c.muster, "consume", "--etcd-endpoints", c.etcd, "--group", "g", "--topic", "later", "--format", `%k %s\n`)
	h := c.watch()
	h.until(patience, "the consumer is registered", func(tr tree) bool { return len(tr.members("g")) == 1 })
	if topics := c.readTree().under("/brokers/topics/"); len(topics) != 0 {
		t.Fatalf("topics before the first producer: %v", topics)
	}
	lines := realText(t, 2_000)
	var want []string
	for _, l := range lines {
		want = append(want, l.key+" "+l.value)
	}
	slices.Sort(want)
	c.feed(input(lines), "kcat", "-m", "60", "-P", "-b", c.kafka, "-t", "later", "-K", keyDelimiter)
	h.until(patience, "the consumer owns the new partitions", func(tr tree) bool { return len(tr.owners("g", "later")) == 4 })
	c.reads(p, want)
}

// TestProduceAndConsume: our own producer and kcat's consumer.
func TestProduceAndConsume(t *testing.T) {
	t.Parallel()
	need(t, "kcat")
	c := newCluster(newSandbox(t))
	c.startDaemon()
	lines := realText(t, 1_000)
	var in bytes.Buffer
	var want []string
	for _, l := range lines {
		in.WriteString(l.value + "\n")
		want = append(want, l.value)
	}
	c.tool("topics", "create", "ours", "--partitions", "2")
	c.feed(in.Bytes(), c.muster, "produce", "--etcd-endpoints", c.etcd, "--topic", "ours")
	got := sortedLines(c.run("kcat", "-m", "60", "-C", "-b", c.kafka, "-t", "ours", "-o", "beginning", "-e", "-q"))
	if !slices.Equal(got, want) { // its numbers put it in order already
		t.Errorf("kcat read %d lines that differ from the %d written", len(got), len(want))
	}
}

// TestKcatDumpIsConvertedByTheAdvisedFilter runs the jq command of the error as it stands.
func TestKcatDumpIsConvertedByTheAdvisedFilter(t *testing.T) {
	t.Parallel()
	need(t, "kcat", "jq")
	c := newCluster(newSandbox(t))
	c.startDaemon()
	for _, topic := range []string{"from", "to"} {
		c.tool("topics", "create", topic, "--partitions", "1")
	}
	produce := []string{"kcat", "-m", "60", "-P", "-b", c.kafka, "-t", "from", "-K", ":", "-Z"}
	c.feed([]byte("k:caf\u00e9 \"x\"\ngone:\n"), append(produce, "-H", "a=1", "-H", "a=2", "-H", "null")...)
	c.feed([]byte("{\"no key\"}\n"), produce...)
	dump := func(topic string) []byte {
		return c.run("kcat", "-m", "60", "-C", "-b", c.kafka, "-t", topic, "-e", "-q", "-J")
	}
	load := []string{c.muster, "produce", "to", "--input", "json", "--etcd-endpoints", c.etcd}
	refused := c.start("tool", bytes.NewReader(dump("from")), nil, load...)
	refused.exits(1, patience)
	advice := readText(t, refused.stderr)
	command := regexp.MustCompile(`jq -c '[^']*'`).FindString(advice)
	if command == "" {
		t.Fatalf("the error has no filter: %s", advice)
	}
	c.feed(c.feed(dump("from"), "sh", "-c", command), load...)
	want := bytes.ReplaceAll(dump("from"), []byte(`"topic":"from"`), []byte(`"topic":"to"`))
	if got := dump("to"); !bytes.Equal(got, want) || bytes.Count(got, []byte("\n")) != 3 {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
