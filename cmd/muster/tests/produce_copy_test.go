//go:build integration

package tests

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// A shell runs commands with the flags that reach one cluster.
type shell struct {
	t  *testing.T
	at string
}

func newShell(t *testing.T) (shell, *broker.Daemon) {
	parallel(t)
	d, _ := startDaemon(t, daemonConfig(t))
	return shell{t, " --etcd-endpoints " + d.EtcdEndpoints()[0]}, d
}

// run returns stdout. If no parts of stderr are named, it must be empty.
func (s shell) run(stdin, line string, status int, parts ...string) string {
	s.t.Helper()
	got, stdout, stderr := feed(s.t, stdin, strings.Fields(line+s.at)...)
	unasked := len(parts) == 0 && stderr != "" && strings.HasPrefix(line, "produce")
	if got != status || unasked {
		s.t.Fatalf("%s: status %d and %q, want %d and %q", line, got, stderr, status, parts)
	}
	for _, part := range parts {
		if strings.Count(stderr, part) != 1 {
			s.t.Errorf("%s: got %q, want %q once", line, stderr, part)
		}
	}
	return stdout
}

func randomContent(random *rand.Rand) []byte {
	pieces := []string{"a", "null", "\n", "\r\n", "\x00", "\x7f", `"`, `\`, `\ud800`, "<&>", "é", "😀", "\ufeff", "\ufffd", "\u202e", "\U000e0041", " ", "\xff", "\xed\xa0\x80"}
	if random.IntN(5) == 0 {
		return nil
	}
	content := []byte{}
	for range random.IntN(5) {
		content = append(content, pieces[random.IntN(len(pieces))]...)
	}
	return content
}

// readWhole returns n records of a topic as text, by partition and offset.
func readWhole(t *testing.T, address, topic string, n int) (texts []string) {
	k := upstreamtest.Client(t, []string{address}, kgo.ConsumeTopics(topic))
	var all []*kgo.Record
	for len(all) < n {
		fetches := k.PollFetches(t.Context())
		if err := fetches.Err(); err != nil {
			t.Fatal(err)
		}
		all = append(all, fetches.Records()...)
	}
	slices.SortStableFunc(all, func(a, b *kgo.Record) int { return cmp.Compare(a.Partition, b.Partition) })
	for _, r := range all {
		texts = append(texts, fmt.Sprintf("%d/%d at %d: %#v %#v %#v", r.Partition, r.Offset, r.Timestamp.UnixMilli(), r.Key, r.Value, r.Headers))
	}
	return texts
}

func TestRandomRecordsPassThroughConsumeAndProduceUnchanged(t *testing.T) {
	s, d := newShell(t)
	random, n := rand.New(rand.NewPCG(soak.Seed(t), 0)), soak.Rounds(2000, 100_000)
	for _, topic := range []string{"a", "b"} {
		s.run("", "topics create --partitions 5 --config retention.ms=-1 "+topic, 0)
	}
	var records []*kgo.Record
	for range n {
		r := &kgo.Record{Topic: "a", Partition: random.Int32N(5), Key: randomContent(random), Value: randomContent(random)}
		r.Timestamp = time.UnixMilli([]int64{-1, 0, random.Int64N(time.Now().UnixMilli())}[random.IntN(3)])
		for range random.IntN(4) {
			r.Headers = append(r.Headers, kgo.RecordHeader{Key: string(randomContent(random)), Value: randomContent(random)})
		}
		records = append(records, r)
	}
	k := upstreamtest.Client(t, []string{d.Address()}, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1))
	if err := k.ProduceSync(t.Context(), records...).FirstErr(); err != nil {
		t.Fatal(err)
	}
	dump := s.run("", "consume a -e -o json", 0)
	if lines := strings.Count(dump, "\n"); lines != n {
		t.Fatalf("consume has printed %d lines for %d records", lines, n)
	}
	s.run(dump, "produce b --input json --keep-partition", 0)
	if lines := strings.Count(s.run("", `consume b -e -f \n`, 0), "\n"); lines != n {
		t.Fatalf("the copy has %d records, want %d", lines, n)
	}
	original, copied := readWhole(t, d.Address(), "a", n), readWhole(t, d.Address(), "b", n)
	for i := range original {
		if copied[i] != original[i] {
			t.Fatalf("the copy has\n%s, want\n%s", copied[i], original[i])
		}
	}
}

func TestProduceJSON(t *testing.T) {
	s, _ := newShell(t)
	s.run("", "topics create t --partitions 2", 0)
	const good = `{"value":1,"partition":1,"headers":{"a":"b"}}` + "\n"
	s.run(good+"\n"+good+`{"key":"k"}`+"\n"+good, "produce t --input json -p 0 -H c=d", 1, `line 4: no "value"`, "(2 records acknowledged)")
	s.run(good+`{"value":2,"partition":2}`+"\n"+good, "produce t --input json --keep-partition", 1,
		"line 2: partition 2: topic t has 2 partitions (1 record acknowledged; not written: line 2; nothing after line 2 was sent)")
	const want = "0 1 a=b,c=d;0 1 a=b,c=d;1 1 a=b;"
	if got := s.run("", "consume t -e -p 0 -f %p_%s_%h;", 0) + s.run("", "consume t -e -p 1 -f %p_%s_%h;", 0); strings.ReplaceAll(got, "_", " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
	s.run(strings.Repeat(`{"value":1,"timestamp":1700000000}`+"\n", 3), "produce t --input json --allow-expired", 0, "line 1: its timestamp, 1970-01-20T16:13:20Z, is older than the topic's retention")
	// The limit is that of the record, which is a sixth of this line.
	s.run(`{"value":"`+strings.Repeat(`\u0000`, 1_000_000)+`"}`, "produce t --input json", 0)
	s.run(`{"value":1,"headers":{"h":"`+strings.Repeat("x", 2<<20)+`"}}`, "produce t --input json", 1, "line 1: longer than the limit of 1048588 bytes")
	s.run(good, "produce missing --input json --keep-partition", 1, "topic missing does not exist; create it")
	for _, flags := range []string{"--input csv", "--keep-partition", "--input json -K :", "--input json --keep-partition -p 0"} {
		s.run("", "produce t "+flags, 2, "muster: ")
	}
}

func TestProduceNullsAndEmpties(t *testing.T) {
	s, _ := newShell(t)
	s.run("", "topics create plain", 0)
	s.run("", "topics create compacted --config cleanup.policy=compact", 0)
	s.run("k:\nk:\n", "produce plain -K :", 0)
	s.run(":v\n:v\n", "produce plain -K :", 0, "2 of 2 lines, first line 1: an empty key")
	s.run(":v\n", "produce plain -K : -Z", 0)
	s.run("k:\nk:\n", "produce compacted -K :", 0, "an empty value does not delete its key; -Z")
	s.run("k:\n", "produce compacted -K : -Z", 0)
	says(t, s.run("", "consume plain --tail 2 -e -o json", 0), `"key":"","value":"v"`, `"key":null,"value":"v"`)
	says(t, s.run("", "consume compacted --tail 2 -e -o json", 0), `"key":"k","value":""`, `"key":"k","value":null`)
	// The broker refuses the whole batch, whose first line is not at fault.
	s.run("a:1\nb:2\nc:3\n:4\nd:5\n", "produce compacted -K : -Z", 1, "line 4: the record has no key", "(3 records acknowledged; 2 not written: lines 4-5)")
}

// noise returns a line of that size which compression does not shorten.
func noise(size int) string {
	raw := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(raw)
	return base64.StdEncoding.EncodeToString(raw)[:size] + "\n"
}

const (
	smallLimit = "16384"
	largeLimit = "5000000"
)

// followLimits writes to the topics small and large, which have those limits. setting is how errors name the first.
func (s shell) followLimits(reader shell, setting string) {
	const lines = 30_000
	var in strings.Builder
	for i := range lines {
		fmt.Fprintln(&in, i)
	}
	s.run(in.String()+noise(20_000)+"after\n", "produce small", 1, fmt.Sprintf("line %d: a record of 20000 bytes", lines+1), setting, "acknowledged")
	last, count := map[string]int{}, 0
	for line := range strings.Lines(reader.run("", `consume small -e -f %p:%s\n`, 0)) {
		partition, value, _ := strings.Cut(strings.TrimSpace(line), ":")
		if value == "after" { // it may be in another partition than the line that is refused
			continue
		}
		i, err := strconv.Atoi(value)
		before, seen := last[partition]
		if overtaken := seen && i <= before; err != nil || overtaken {
			s.t.Fatalf("partition %s has %.20q after %d", partition, value, before)
		}
		last[partition] = i
		count++
	}
	if count != lines {
		s.t.Errorf("%d lines are written, want %d", count, lines)
	}
	s.run(noise(10_000), "produce small -H h="+strings.TrimSpace(noise(20_000)[10_000:]), 1, "line 1: a record of 20001 bytes", "(0 records acknowledged; not written: line 1)")
	large := "a\n" + noise(4_000_000) + "b\n"
	s.run(large, "produce large", 0)
	s.run(noise(6_000_000), "produce large", 1, "line 1: ", "max.message.bytes")
	if got := reader.run("", "consume large -e", 0); got != large {
		s.t.Errorf("read %d bytes, want %d", len(got), len(large))
	}
}

func (s shell) createLimited() {
	s.run("", "topics create small --partitions 3 --config max.message.bytes="+smallLimit, 0)
	s.run("", "topics create large --partitions 1 --config max.message.bytes="+largeLimit, 0)
}

func TestProduceFollowsTheLimitOfTheTopic(t *testing.T) {
	s, _ := newShell(t)
	s.createLimited()
	s.followLimits(s, "max.message.bytes="+smallLimit+" of topic small")
	s.run(strings.Repeat("x", 100_000), "produce small", 1, "line 1: a record of 100000 bytes") // it would fit if it were compressed
}

func TestProduceFollowsTheLimitOfKafka(t *testing.T) {
	parallel(t)
	f := startFront(t, upstreamtest.Kafka(t, kfake.SeedTopics(1, "orders")), broker.KafkaCredentials{})
	s := shell{t, " --etcd-endpoints " + f.etcd}
	s.createLimited()
	s.followLimits(s, "max.message.bytes="+smallLimit+" of topic small")
}

func TestProduceFollowsALimitThatItMayNotRead(t *testing.T) {
	parallel(t)
	n := startInitialized(t)
	admin := shell{t, n.admin}
	admin.createLimited()
	n.addWorker(t, "writer", "g", "small")
	admin.run("", "acls create --user writer --operation write --topic small --topic large --topic probe", 0)
	admin.run("", "topics create probe", 0)
	wait.For(t, func() string { // the daemon learns of an ACL by a watch
		status, _, stderr := feed(t, "x", strings.Fields("produce probe"+n.as("writer"))...)
		return unless(status == 0, stderr)
	})
	shell{t, n.as("writer")}.followLimits(admin, "max.message.bytes of topic small")
}
