package conformance

import (
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// gapEnd is the first offset of a log that replaces a short one.
const gapEnd = 2_000_000_000

// plainReaders returns each client of docs/compatibility.md as a plain install leaves it. Only those for Python
// and kafkajs have optional codecs.
func plainReaders() []*outsider {
	pythonReader := func(client, requirements string) program {
		return func(o *outside, _ string) []string {
			return append(o.pythonWith("members", requirements), o.source("members", "reader.py"), client)
		}
	}
	plain := map[string]program{
		"kafkajs": func(o *outside, verb string) []string {
			argv := o.nodeMember("member.js")
			return slices.Concat([]string{"env", "PLAIN_INSTALL=1"}, argv[:len(argv)-1], []string{o.source("node", "kafkajs.js"), verb})
		},
		"kafka-python": func(o *outside, verb string) []string {
			const withoutCodecs = "import runpy, sys; sys.modules.update(lz4=None, snappy=None, zstandard=None); del sys.argv[0]; runpy.run_path(sys.argv[0])"
			return slices.Insert(python(o, verb), 1, "-c", withoutCodecs)
		},
	}
	list := []*outsider{
		{client: "kafka-python", version: "3.0.13", short: true, read: pythonReader("kafka-python", "requirements.txt").read},
		{client: "aiokafka", version: "0.15.0", short: true, read: pythonReader("aiokafka", "requirements.txt").read},
		{client: "confluent-kafka", version: "2.16.2", read: pythonReader("confluent-kafka", "requirements.txt").read},
		{client: "pykafka", version: "2.8.0", read: pythonReader("pykafka", "requirements-pykafka.txt").read},
		{client: "kafka-node", version: "3.0.1", read: program(func(o *outside, _ string) []string { return o.nodeMember("reader.js") }).read},
	}
	for _, c := range outsiders {
		reader := *c
		if p := plain[c.client]; p != nil {
			reader.read = p.read
			reader.short = c.client == "kafkajs"
		}
		list = append(list, &reader)
	}
	return slices.DeleteFunc(list, func(c *outsider) bool { return c.read == nil || !c.takesPart() })
}

// unusualLogs is a daemon with topics of one partition, and the records that those must show.
type unusualLogs struct {
	*cluster
	*outside
	http    string
	records map[string][]outRecord
}

// Each client reads what muster produce has written, and the logs that compaction and a loss leave.
func TestOutsidersReadEveryLog(t *testing.T) {
	parallelUnlessSoak(t)
	need(t, "kcat")
	c := newCluster(newSandbox(t))
	u := &unusualLogs{c, &outside{c.sandbox, c.kafka}, "127.0.0.1:" + freePorts(c.sandbox, 1)[0], map[string][]outRecord{}}
	readers := plainReaders()
	lost := []string{"replaced", "quiet"}
	for _, reader := range readers {
		lost = append(lost, reader.topic("late"))
	}
	u.startAfterLoss(lost)
	u.write("replaced", gapEnd, 10, "a", "b", "c")
	u.produceLines("produced")
	u.compactSegments("segments")
	u.overwriteProducer("overwritten")
	var spans []outSpan
	for _, topic := range []string{"overwritten", "produced", "replaced", "segments"} {
		spans = append(spans, outSpan{topic: topic, from: -2, count: len(u.records[topic])})
	}

	for _, reader := range readers { // one at a time, because the daemon counts the fetches of all clients together
		t.Run(reader.String(), func(t *testing.T) {
			o := &outside{newSandbox(t), c.kafka}
			u.compare(t, spans, reader.read(o, spans))
			u.readBeforeFirstRecord(o, reader)
		})
	}

	// These end only if their position passes the gap.
	if out := c.run("kcat", "-m", "60", "-C", "-b", c.kafka, "-t", "quiet", "-o", "beginning", "-e", "-q"); len(out) > 0 {
		t.Errorf("kcat prints %q", out)
	}
	for _, args := range [][]string{{"consume", "quiet", "-e"}, {"consume", "quiet", "-e", "--group", "g"}} {
		if out := c.tool(args...); len(out) > 0 {
			t.Errorf("%v prints %q", args, out)
		}
	}
	for _, version := range shortOrFull([]string{"4.4.0"}, []string{"1.1.1", "2.8.2", "4.4.0"}) {
		argv := append(javaClient(version)(u.outside, "read"), c.kafka, "quiet")
		if out := strings.TrimSpace(string(c.run(argv...))); out != strconv.Itoa(gapEnd) {
			t.Errorf("the position of Java %s is %s", version, out)
		}
	}
}

func (u *unusualLogs) startAfterLoss(topics []string) {
	c := u.cluster
	c.startDaemon("--http", u.http)
	for _, topic := range topics {
		c.tool("topics", "create", topic, "--partitions", "1")
	}
	c.daemon.stopInOrder()
	for _, topic := range topics {
		if err := os.RemoveAll(filepath.Join(c.data, "logs", topic+"-0")); err != nil {
			c.t.Fatal(err)
		}
	}
	c.startDaemon("--http", u.http)
}

// write has a new idempotent producer write one batch for each key. first is the offset that the first one must get.
func (u *unusualLogs) write(topic string, first int64, size int, keys ...string) {
	t := u.cluster.t
	producer := u.franz(kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(0))
	for i, key := range keys {
		offset := first + int64(i)
		r := &kgo.Record{Topic: topic, Key: []byte(key), Value: fmt.Appendf(nil, "%0*d", size, offset)}
		if err := producer.ProduceSync(t.Context(), r).FirstErr(); err != nil || r.Offset != offset {
			t.Fatalf("%s: offset %d, want %d; error %v", topic, r.Offset, offset, err)
		}
		older := slices.DeleteFunc(u.records[topic], func(o outRecord) bool { return string(o.key) == key })
		u.records[topic] = append(older, outRecord{topic: topic, offset: offset, key: r.Key, value: r.Value})
	}
}

// produceLines writes lines that every codec would shorten.
func (u *unusualLogs) produceLines(topic string) {
	c := u.cluster
	var in strings.Builder
	for offset := range int64(100) {
		r := outRecord{topic: topic, offset: offset, key: []byte("key"), value: fmt.Append(nil, "test message ", offset)}
		fmt.Fprintf(&in, "%s:%s\n", r.key, r.value)
		u.records[topic] = append(u.records[topic], r)
	}
	c.tool("topics", "create", topic, "--partitions", "1")
	c.feed([]byte(in.String()), c.muster, "produce", "--etcd-endpoints", c.etcd, topic, "-K", ":")
}

// compactSegments leaves segments that have only an empty batch, at the start and between records.
func (u *unusualLogs) compactSegments(topic string) {
	u.tool("topics", "create", topic, "--partitions", "1", "--config", "segment.bytes=1048576")
	keys := slices.Repeat([]string{"a", "b", "c"}, 16)
	keys[15] = "once"
	u.write(topic, 0, 100_000, keys...)
	u.compact(topic, `^0\|.*1.*\|0\|.*1`)
}

// overwriteProducer leaves the last five batches of a producer empty.
func (u *unusualLogs) overwriteProducer(topic string) {
	u.tool("topics", "create", topic, "--partitions", "1")
	keys := strings.Split("abcdefghij", "")
	u.write(topic, 0, 10, keys...)
	u.write(topic, 10, 10, keys[3:]...)
	u.compact(topic, `^1+0{5}1+\|`)
}

// compact waits until the log has the shape, in which each batch is its number of records, and a bar ends a segment.
func (u *unusualLogs) compact(topic, shape string) {
	c := u.cluster
	c.tool("topics", "alter", topic, "--config", "cleanup.policy=compact", "--config", "max.compaction.lag.ms=1")
	until(c.t, patience, topic+" is compacted to "+shape, func() bool {
		files, _ := filepath.Glob(filepath.Join(c.data, "logs", topic+"-0", "*.log"))
		var got strings.Builder
		for _, file := range files {
			data, _ := os.ReadFile(file) // the compaction may have removed it
			for ; len(data) >= 61; data = data[min(len(data), 12+int(binary.BigEndian.Uint32(data[8:]))):] {
				fmt.Fprint(&got, binary.BigEndian.Uint32(data[57:]))
			}
			got.WriteString("|")
		}
		return regexp.MustCompile(shape).MatchString(got.String()) && strings.Count(got.String(), "1") == len(u.records[topic])
	})
}

// compare ignores timestamps and headers, which are the subject of TestOutsiders.
func (u *unusualLogs) compare(t testing.TB, spans []outSpan, lines []string) {
	t.Helper()
	var want []string
	for _, s := range spans {
		for _, r := range u.records[s.topic] {
			r.timestamp = noClock
			want = append(want, r.String())
		}
	}
	stamp := regexp.MustCompile(`^(\S+ 0 \d+) \S+`)
	for i := range lines {
		lines[i] = stamp.ReplaceAllString(lines[i], "$1 ?")
	}
	if wrong := unlike(lines, want); len(wrong) > 0 {
		t.Error(strings.Join(wrong, "\n"))
	}
}

// readBeforeFirstRecord has a client wait at a replaced log, which gets its first record after some fetches.
func (u *unusualLogs) readBeforeFirstRecord(o *outside, reader *outsider) {
	spans := []outSpan{{topic: reader.topic("late"), from: -2, count: 1}}
	before, began := u.fetches(), time.Now()
	ended := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		// The previous reader may have left fetches open, which end at the daemon now.
		for u.fetches() < before+3 {
			select {
			case <-ended:
				return
			case <-time.After(20 * time.Millisecond):
			}
		}
		u.write(spans[0].topic, gapEnd, 10, "first")
	})
	stop := sync.OnceFunc(func() {
		close(ended)
		writer.Wait()
	})
	defer stop()
	lines := reader.read(o, spans)
	stop()
	if len(u.records[spans[0].topic]) == 0 {
		o.t.Fatalf("it has ended before the first record: %q", lines)
	}
	u.compare(o.t, spans, lines)
	// No client waits less than 100 ms in a fetch.
	if n, took := u.fetches()-before, time.Since(began); n > 20+int(took/(100*time.Millisecond)) {
		o.t.Errorf("it spins: %d fetches in %v", n, took)
	}
}

var answeredFetches = regexp.MustCompile(`(?m)^muster_wire_requests_total\{api="Fetch",result="ok".*\} (\d+)$`)

// fetches returns how many fetches the daemon has answered.
func (u *unusualLogs) fetches() (n int) {
	resp, err := http.Get("http://" + u.http + "/metrics")
	if err != nil {
		u.cluster.t.Error(err)
		return 0
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	for _, series := range answeredFetches.FindAllSubmatch(text, -1) {
		count, _ := strconv.Atoi(string(series[1]))
		n += count
	}
	return n
}
