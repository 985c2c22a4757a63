//go:build integration

package tests

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	producecmd "github.com/muster-io/muster/cmd/muster/internal/commands/produce"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// A timedTopic is the topic "timed" of a daemon of its own.
type timedTopic struct {
	t      *testing.T
	at     string
	client *kgo.Client
}

func newTimedTopic(t *testing.T, partitions int) *timedTopic {
	parallel(t)
	d, st := startDaemon(t, daemonConfig(t))
	topic := &timedTopic{t: t, at: " --etcd-endpoints " + d.EtcdEndpoints()[0]}
	mustCall(t, 0, fmt.Sprint("topics create timed --config retention.ms=-1 --partitions ", partitions, topic.at))
	awaitTopic(t, st, "", "timed", partitions)
	var err error
	topic.client, err = kgo.NewClient(kgo.SeedBrokers(d.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(producecmd.MetadataMinAge))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(topic.client.Close)
	return topic
}

// write adds a batch for each timestamp, in milliseconds.
func (topic *timedTopic) write(partition int32, timestamps ...int64) {
	topic.t.Helper()
	for _, at := range timestamps {
		r := &kgo.Record{Topic: "timed", Partition: partition, Timestamp: time.UnixMilli(at)}
		if err := topic.client.ProduceSync(topic.t.Context(), r).FirstErr(); err != nil {
			topic.t.Fatal(err)
		}
	}
}

func (topic *timedTopic) consume(args string) (status int, records, stderr string) {
	status, out, stderr := call(topic.t, append([]string{"consume", "-f", `%p@%o\n`}, strings.Fields(args+topic.at)...)...)
	return status, strings.Join(slices.Sorted(strings.FieldsSeq(out)), " "), stderr
}

func TestConsumeBetweenTwoTimes(t *testing.T) {
	topic := newTimedTopic(t, 5) // the last partition stays empty
	topic.write(0, 10, 20, 30, 40, 50)
	topic.write(1, 10, 35, 15, 45, 20)
	topic.write(2, 5)
	topic.write(3, 10, -1, 20, -1, -1, 40)
	for _, c := range []struct {
		args         string
		status       int
		want, notice string
	}{
		{"timed -p 0,2,4 --since 20 --until 40", 0, "0@1 0@2", "--since 20 is 1970-01-01T00:00:00.02Z"},
		{"timed -p 0 -o s@20 -o e@41", 0, "0@1 0@2 0@3", ""},
		{"timed -p 0,2,4 --until now", 0, "0@0 0@1 0@2 0@3 0@4 2@0", ""},
		{"timed -p 0 --since 20 --until 20", 0, "", ""},
		{"timed -p 0 --since 21 -c 1", 0, "0@2", ""},
		{"timed -p 0 --since 21 --until 99 -c 1", 0, "0@2", ""},
		{"timed -p 0 --until 20 --from-beginning", 0, "0@0", ""},
		{"timed -p 0 --until 40 --tail 2", 0, "0@1 0@2", ""},
		{"timed -p 0 --until 40 --offset 2", 0, "0@2", ""},
		{"timed -p 0 --until 20 --offset 3", 0, "", ""},
		{"timed --until 1", 0, "", ""},
		{"timed --since 2200-01-01 -e", 0, "", ""},
		{"timed -p 2 --until 2200-01-01 -e", 0, "2@0", ""},
		{"timed -p 4 --until 2200-01-01 --timeout 1s", 1, "", "gave up after 1s"},
		// Timestamps that are out of order.
		{"timed -p 1 --until 30", 0, "1@0", ""},
		{"timed -p 1 --since 30 --until 40", 0, "1@1 1@2", ""},
		{"timed -p 1 --since 40 -e", 0, "1@3 1@4", ""},
		// Records of unknown age.
		{"timed -p 3 --since 30 -e", 0, "3@3 3@4 3@5", "the start of timed:3 is not exact"},
		{"timed -p 3 --until 30", 0, "3@0 3@1 3@2 3@3 3@4", "the end of timed:3 is not exact"},
		{"timed -p 3 --until 30 --tail 1", 0, "3@4", "the end of timed:3 is not exact"},
		{"--include ti.* --since 41 --until 50", 0, "1@3 1@4", ""},
		{"--exclude other --since 50 -e", 0, "0@4", ""},
		{"--include none --until now", 1, "", "no such topic"},
		{"nosuch --since 1h", 1, "", "no such topic: nosuch"},
		{"timed --since 1h --until 2h", 2, "", "--since is after --until"},
		{"timed --until soon", 2, "", `--until: "soon": want a date`},
		{"timed -o s@1h", 2, "", "want milliseconds"},
		{"timed -o e@1 --until 1", 2, "", "want either -o e@1 or --until"},
		{"timed --since 1h --tail 1", 2, "", "want either --tail or --since"},
		{"timed --since 1h --from-beginning", 2, "", "want either"},
		{"timed --since 1h -g shop", 2, "", "offsets reset --to-time"},
		{"timed --until 1h -g shop", 2, "", "--until cannot go with --group"},
	} {
		if status, got, stderr := topic.consume(c.args); status != c.status || got != c.want || !strings.Contains(stderr, c.notice) {
			t.Errorf("%s: status %d, %q, %q; want %d, %q, %q", c.args, status, got, stderr, c.status, c.want, c.notice)
		}
	}
}

func TestConsumeWaitsForFutureTimes(t *testing.T) {
	topic := newTimedTopic(t, 2)
	topic.write(0, 10)
	until := time.UnixMilli(time.Now().Add(time.Second).UnixMilli())
	if status, got, stderr := topic.consume(fmt.Sprint("timed --until ", until.UnixMilli())); status != 0 || got != "0@0" || time.Now().Before(until) {
		t.Errorf("status %d, %q, %q, %v before the time", status, got, stderr, time.Until(until))
	}

	// The records arrive before and after the look-up, and none that is older may be printed.
	since := time.Now().Add(30 * time.Minute).UnixMilli()
	printed := make(chan string, 1)
	go func() {
		_, out, _ := call(t, strings.Fields("consume timed -p 1 -c 1 -f %T --since "+fmt.Sprint(since)+topic.at)...)
		printed <- out
	}()
	wait.For(t, func() string {
		topic.write(1, since-1, -1, since-1, since)
		return unless(len(printed) > 0, "a printed record")
	})
	if got := <-printed; got != fmt.Sprint(since) {
		t.Errorf("printed the timestamp %s, want %d", got, since)
	}
}

func TestUntilEndsAtMarkersAndOpenTransactions(t *testing.T) {
	f := newFront(t)
	p := f.payer("bank")
	p.write(0, "a", "b").end(kgo.TryCommit)
	p.write(0, "x").end(kgo.TryAbort)
	want := func(args, records string) {
		t.Helper()
		now := time.Now().UnixMilli()
		wait.For(t, func() string { return unless(time.Now().UnixMilli() > now, "the next millisecond") })
		if status, out := f.call("", "consume orders -o e@"+fmt.Sprint(now+1)+args); status != 0 || !strings.HasPrefix(out+" ", records+" ") || strings.Count(out, "open-") != strings.Count(records, "open-") {
			t.Errorf("%s: status %d, %q, want %q", args, status, out, records)
		}
	}
	want("", "a b")
	p.write(0, "open-1")
	want(" -o s@1", "a b")
	want(" --isolation-level read_uncommitted", "a b x open-1")
}

func TestTimesInACompactedLog(t *testing.T) {
	f := newFront(t)
	f.want(0, "topics create state --config cleanup.policy=compact")
	f.await("topics list", "state")
	// Each record is a batch. The last 30 have the same key, so compaction leaves 0 to 4 and 34.
	start := time.Now().Add(-time.Minute).UnixMilli()
	for i := range int64(35) {
		r := &kgo.Record{Topic: "state", Key: fmt.Append(nil, min(i, 5)), Value: fmt.Append(nil, i), Timestamp: time.UnixMilli(start + i)}
		if err := f.direct.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	f.kafka.Compact()
	for args, want := range map[string]string{
		fmt.Sprint("-o s@", start+3, " -o e@", start+20):  "3 4",
		fmt.Sprint("-o s@", start+10, " -o e@", start+20): "",
		fmt.Sprint("--tail 3 -o e@", start+20):            "2 3 4",
	} {
		if status, out := f.call("", "consume state --log-level error "+args); status != 0 || out != want {
			t.Errorf("%s: status %d, %q, want %q", args, status, out, want)
		}
	}
}
