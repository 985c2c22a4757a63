package conformance

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// wordCount runs peers/members/WordCount.java and compares its counts with the true ones.
type wordCount struct {
	*outside
	streams   *peer
	client    *kgo.Client
	want, got map[string]int
}

func newWordCountPeer(o *outside, mavenOptions ...string) *peer {
	o.t.Helper()
	p := newPeer(o.sandbox, "members", mavenOptions...)
	p.compile(o.source("members", "WordCount.java"))
	p.options = []string{"-Djava.io.tmpdir=" + o.dir} // a killed JVM leaves RocksDB's library there
	return p
}

// Kafka Streams counts words through a restart without local state, a second instance, and kills.
func TestStreamsWordCount(t *testing.T) {
	soakOnly(t, "downloads Kafka Streams with RocksDB")
	t.Parallel()
	c, o := startGroupDaemon(t)
	w := &wordCount{outside: o, streams: newWordCountPeer(o), want: map[string]int{}, got: map[string]int{}}
	w.client = o.connect(kgo.ConsumeTopics("counts"))
	o.createTopic(w.client, "text", 4)
	o.createTopic(w.client, "counts", 4)

	first := w.startInstance()
	w.write()
	w.awaitCounts("the start", true)
	w.checkInternalTopics()

	first.signal(syscall.SIGTERM)
	first.exits(128+int(syscall.SIGTERM), javaPatience)
	w.write()
	second := w.startInstance()
	w.awaitCounts("a restart from the changelog", true)

	w.startInstance()
	w.write()
	second.Kill()
	w.write()
	w.awaitCounts("a kill of one of two instances", false)

	w.write()
	c.crashGroupDaemon()
	w.write()
	w.awaitCounts("a kill of the daemon", false)
}

// A migrated group goes on at Kafka with Kafka Streams. Version 3.1 dies of metadata that is not
// Base64, and 4.4 forms a streams group, which DescribeGroups does not know.
func TestTransitToKafkaStreams(t *testing.T) {
	soakOnly(t, "starts Kafka 4.4, and downloads two versions of Kafka Streams with RocksDB")
	t.Parallel()
	for version, streamsProtocol := range map[string]bool{"3.1.2": false, "4.4.0": true} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			k := startKafka(newSandbox(t), kafkaSetup{})
			o := &outside{k.sandbox, k.direct}
			w := &wordCount{outside: o, streams: newWordCountPeer(o, "-Dstreams.version="+version), want: map[string]int{}, got: map[string]int{}}
			w.streams.options = append(w.streams.options, fmt.Sprint("-DstreamsProtocol=", streamsProtocol))
			w.replaceMigratedGroup(k)
		})
	}
}

func (w *wordCount) replaceMigratedGroup(k *realKafka) {
	k.createTopic("text", 1)
	k.createTopic("counts", 1)
	w.client = k.connect(kgo.ConsumeTopics("counts"))
	e := &estate{cluster: newCluster(k.sandbox)}
	e.startDaemon("--kafka", k.direct)

	w.write()
	e.awaitOutput("offsets reset wordcount --topic text --to-latest --store registry --execute", `offsets undo`)
	e.tool("offsets", "migrate", "wordcount")
	clear(w.want)
	w.write()
	instance := w.startInstance()
	w.awaitCounts("the migration", true)
	until(w.t, javaPatience, "the application has committed", func() bool { return k.committed("wordcount", "text")[0] == 4_000 })

	e.awaitOutput("cutover status --all", `^wordcount +kafka .* 1\(.* - +-$`)
	if out, status := e.try("cutover", "recommit", "wordcount"); status == 0 || !strings.Contains(out, "it has consumers at Kafka") {
		w.t.Errorf("a recommit beside the application exits with %d:\n%s", status, out)
	}
	instance.signal(syscall.SIGTERM)
	instance.exits(128+int(syscall.SIGTERM), javaPatience)
	e.tool("cutover", "verify")
	if got := k.committed("wordcount", "text")[0]; got != 4_000 {
		w.t.Errorf("the stopped application is at %d, want 4000", got)
	}
}

// startInstance starts the program with an empty state directory, and waits until it runs.
func (w *wordCount) startInstance() *process {
	w.t.Helper()
	state := must(w.t, func() (string, error) { return os.MkdirTemp(w.dir, "state-") })
	p := w.start("wordcount", nil, nil, w.streams.java("WordCount", w.kafka, state)...)
	until(w.t, javaPatience, p.Name+" runs", func() bool {
		out, err := os.ReadFile(p.stdout)
		if err != nil || !p.Running() || bytes.Contains(out, []byte("ERROR")) {
			w.t.Fatalf("%s is %s and printed %q: %v", p.Name, p.State(), out, err)
		}
		return bytes.Contains(out, []byte("RUNNING"))
	})
	return p
}

// write adds 2,000 lines. Each has a word that occurs only once, so that a repeated line cannot hide a lost one.
func (w *wordCount) write() {
	w.t.Helper()
	var records []*kgo.Record
	for i := range 2_000 {
		text := fmt.Sprintf("every often%d seldom%d once%d", i%7, i%500, len(w.want))
		for word := range strings.FieldsSeq(text) {
			w.want[word]++
		}
		records = append(records, &kgo.Record{Topic: "text", Key: []byte(strconv.Itoa(i)), Value: []byte(text)})
	}
	if err := w.client.ProduceSync(w.t.Context(), records...).FirstErr(); err != nil {
		w.t.Fatal(err)
	}
}

// awaitCounts waits until every word is counted. After a crash a word may be counted too often.
func (w *wordCount) awaitCounts(after string, exact bool) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), javaPatience)
	defer cancel()
	for word, want := range w.want {
		for w.got[word] < want && ctx.Err() == nil {
			for _, r := range w.client.PollFetches(ctx).Records() {
				w.got[string(r.Key)] = must(w.t, func() (int, error) { return strconv.Atoi(string(r.Value)) })
			}
		}
		if got := w.got[word]; got < want || exact && got > want {
			w.t.Fatalf("after %s: %q is counted %d times, want %d", after, word, got, want)
		}
	}
	w.t.Logf("after %s: %d lines are counted as %d", after, w.want["every"], w.got["every"])
}

// checkInternalTopics checks that Streams has created its topics, and deletes the repartitioned records that it has processed.
func (w *wordCount) checkInternalTopics() {
	w.t.Helper()
	const changelog, repartition = "wordcount-words-changelog", "wordcount-words-repartition"
	admin := kadm.NewClient(w.client)
	for topic, want := range map[string]string{changelog: "cleanup.policy=compact", repartition: "retention.ms=-1"} {
		got, err := admin.DescribeTopicConfigs(w.t.Context(), topic)
		if err != nil || len(got) != 1 || !slices.ContainsFunc(got[0].Configs, func(c kadm.Config) bool { return c.Key+"="+c.MaybeValue() == want }) {
			w.t.Errorf("%s lacks %s: %+v, %v", topic, want, got, err)
		}
	}
	until(w.t, patience, repartition+" is purged", func() bool {
		starts, err := admin.ListStartOffsets(w.t.Context(), repartition)
		return err == nil && len(starts[repartition]) == 4 && starts[repartition][0].Offset > 0
	})
}
