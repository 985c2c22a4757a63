package conformance

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// peerTable is what clients did and how it went, printed in the end.
type peerTable struct {
	t    *testing.T
	mu   sync.Mutex
	rows []string
}

func newPeerTable(t *testing.T) *peerTable {
	p := &peerTable{t: t}
	t.Cleanup(func() { t.Logf("what others did with the daemon:\n%s", strings.Join(p.rows, "\n")) })
	return p
}

// does runs a check. The rest is of use also where this one fails, unless it ends the test.
func (p *peerTable) does(client, version, what string, check func() []string) {
	p.doesIn(p.t, client, version, what, check)
}

// doesIn is does in a part of the test, beside which others may run.
func (p *peerTable) doesIn(t *testing.T, client, version, what string, check func() []string) {
	began := time.Now()
	result := "ended the test"
	defer func() {
		if t.Skipped() {
			result = "skipped, for it is not installed"
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.rows = append(p.rows, fmt.Sprintf("%-18s %-8s %-60s %s, %.1f s", client, version, what, result, time.Since(began).Seconds()))
	}()
	if wrong := check(); len(wrong) > 0 {
		result = "FAILED"
		t.Errorf("%s %s: %s:\n%s", client, version, what, strings.Join(wrong, "\n"))
		return
	}
	result = "as it should"
}

// differs compares an output with the lines that it should have.
func differs(out string, want ...string) []string {
	if text := strings.Join(want, "\n") + "\n"; out != text {
		return []string{"got:", out, "want:", text}
	}
	return nil
}

// lacks names the patterns that an output does not match.
func lacks(out string, patterns ...string) (missing []string) {
	for _, p := range patterns {
		if !regexp.MustCompile(`(?m)` + p).MatchString(out) {
			missing = append(missing, fmt.Sprintf("no %q in: %s", p, out))
		}
	}
	return missing
}

// Clients of other makers keep their offsets with the daemon.
func TestPeerClients(t *testing.T) {
	soakOnly(t, "downloads and runs two versions of Kafka's tools")
	t.Parallel()
	b := newSandbox(t)
	old, next := newPeer(b, "kafka-0.8.2"), newPeer(b, "kafka-4.4")
	table := newPeerTable(t)
	c := newCluster(b)
	c.startDaemon("--offsets-topic-num-partitions", "1")
	c.tool("topics", "create", "orders", "--partitions", "3")
	host, port, err := net.SplitHostPort(c.kafka)
	if err != nil {
		t.Fatal(err)
	}
	table.does("Kafka", "0.8.2.2", "SimpleConsumer: coordinator, commit and fetch v0 and v1", func() []string {
		return differs(old.client("simple", host, port, "orders"), "coordinator "+c.kafka,
			"commit 0: 0 3", "commit 1: 0 3",
			"fetch 0: 0 11 '' 0", "fetch 0: 1 -1 '' 3", "fetch 1: 0 22 'version 1' 0", "fetch 1: 1 -1 '' 0")
	})
	table.does("Kafka", "4.4.0", "KafkaConsumer: assign, commitSync, commitAsync, restart", func() []string {
		return differs(next.client("manual", c.kafka, "orders", "manual"), "commitAsync [done]",
			"committed 0 5 'at five' epoch 0", "committed 1 7 '' epoch -1", "committed 2 nothing", "restarted at {0=5, 1=7}",
			"committed 0 10 '' epoch 0", "committed 1 10 '' epoch 0", "committed 2 nothing")
	})
	next.groupTools(table, c)
	c.kadm(table)
	for _, v := range []sarama.KafkaVersion{sarama.V0_8_2_0, sarama.MaxVersion} {
		table.does("sarama", v.String(), "OffsetManager: commits, and another goes on", func() []string { return c.sarama(v) })
	}
	table.does("sarama", "v0", "OffsetCommit and OffsetFetch of version 0", c.saramaVersion0)
	table.does("kcat", "", "-o stored goes on from the committed offset", func() []string {
		out := c.run("kcat", "-m", "60", "-C", "-b", c.kafka, "-t", "orders", "-p", "0", "-o", "stored", "-e", "-q", "-f", `%o\n`, "-X", "group.id=kadm")
		return differs(string(out), "4", "5", "6", "7", "8", "9")
	})
	next.dumps(table, c)
}

// groupTools has Kafka's tool for groups list, describe, reset and delete ours.
func (p *peer) groupTools(table *peerTable, c *cluster) {
	const class = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
	tool := func(args ...string) []string {
		return append([]string{class, "--bootstrap-server", c.kafka}, args...)
	}
	group := []string{"--group", "manual"}
	topic := append(slices.Clone(group), "--topic", "orders:0", "--topic", "orders:1")
	out := p.tools(
		tool("--list"),
		tool(append([]string{"--describe"}, group...)...),
		tool(append([]string{"--describe", "--state"}, group...)...),
		tool(append([]string{"--reset-offsets", "--shift-by", "-4", "--execute"}, topic...)...),
		tool(append([]string{"--describe"}, group...)...),
		tool("--delete-offsets", "--group", "manual", "--topic", "orders:1"),
		tool(append([]string{"--describe"}, group...)...),
		tool("--delete", "--group", "manual"),
		tool("--list"))
	for i, want := range []struct {
		what string
		has  []string
	}{
		{"--list", []string{`^manual$`, `^simple$`}},
		{"--describe", []string{`^manual +orders +0 +10 +10 +0 `, `^manual +orders +1 +10 +10 +0 `}},
		{"--describe --state", []string{`^manual .*Empty +0`}},
		{"--reset-offsets --shift-by -4", []string{`^manual +orders +0 +6`, `^manual +orders +1 +6`}},
		{"--describe after it", []string{`^manual +orders +0 +6 +10 +4 `, `^manual +orders +1 +6 +10 +4 `}},
		{"--delete-offsets", []string{`^orders +1 +Successful`}},
		{"--describe after it", []string{`^manual +orders +0 +6 +10 +4 `}},
		{"--delete", []string{`successful`}},
		{"--list after it", []string{`^simple$`}},
	} {
		table.does("Kafka", "4.4.0", "kafka-consumer-groups "+want.what, func() []string {
			wrong := lacks(out[i], want.has...)
			if gone := map[int]string{6: `orders +1`, 8: `manual`}[i]; gone != "" && len(lacks(out[i], gone)) == 0 {
				wrong = append(wrong, fmt.Sprintf("%s is still in: %s", gone, out[i]))
			}
			return wrong
		})
	}
}

// kadm commits, reads and deletes with franz-go's client for administrators.
func (c *cluster) kadm(table *peerTable) {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.kafka))
	if err != nil {
		c.t.Fatal(err)
	}
	defer client.Close()
	adm, ctx := kadm.NewClient(client), c.t.Context()
	commit := func(group string) error {
		var list kadm.Offsets
		list.Add(kadm.Offset{Topic: "orders", Partition: 0, At: 4, LeaderEpoch: 0, Metadata: "four"})
		list.Add(kadm.Offset{Topic: "orders", Partition: 1, At: 9, LeaderEpoch: -1})
		got, err := adm.CommitOffsets(ctx, group, list)
		if err == nil {
			err = got.Error()
		}
		return err
	}
	failed := func(err error) []string {
		if err != nil {
			return []string{err.Error()}
		}
		return nil
	}
	fetched := func(group string) (string, error) {
		got, err := adm.FetchOffsets(ctx, group)
		if err == nil {
			err = got.Error()
		}
		var out strings.Builder
		for _, o := range got.Sorted() {
			fmt.Fprintf(&out, "%d %d %d %s\n", o.Partition, o.At, o.LeaderEpoch, o.Metadata)
		}
		return out.String(), err
	}
	table.does("kadm", "1.20.0", "CommitOffsets and FetchOffsets", func() []string {
		for _, group := range []string{"kadm", "kadm-gone"} {
			if err := commit(group); err != nil {
				return failed(err)
			}
		}
		out, err := fetched("kadm")
		return append(failed(err), differs(out, "0 4 0 four", "1 9 -1 ")...)
	})
	table.does("kadm", "1.20.0", "ListGroups, DescribeGroups and Lag", func() []string {
		groups, err := adm.ListGroups(ctx)
		if wrong := failed(err); wrong != nil || !slices.Contains(groups.Groups(), "kadm-gone") {
			return append(wrong, fmt.Sprint(groups.Groups()))
		}
		described, err := adm.DescribeGroups(ctx, "kadm")
		if wrong := failed(err); wrong != nil || described["kadm"].State != "Empty" || described["kadm"].Err != nil {
			return append(wrong, fmt.Sprintf("%+v", described["kadm"]))
		}
		lag, err := adm.Lag(ctx, "kadm")
		if one := lag["kadm"]; err != nil || one.Error() != nil || one.Lag.Total() != 7 {
			return append(failed(err), fmt.Sprintf("%+v", one))
		}
		return nil
	})
	table.does("kadm", "1.20.0", "DeleteOffsets and DeleteGroups", func() []string {
		var one kadm.TopicsSet
		one.Add("orders", 1)
		deleted, err := adm.DeleteOffsets(ctx, "kadm", one)
		if wrong := failed(err); wrong != nil || deleted.Error() != nil {
			return append(wrong, fmt.Sprint(deleted.Error()))
		}
		gone, err := adm.DeleteGroups(ctx, "kadm-gone", "nosuch")
		if wrong := failed(err); wrong != nil || gone["kadm-gone"].Err != nil || gone["nosuch"].Err == nil {
			return append(wrong, fmt.Sprintf("%+v", gone))
		}
		out, err := fetched("kadm")
		wrong := append(failed(err), differs(out, "0 4 0 four")...)
		if out, err := fetched("kadm-gone"); out != "" || err != nil {
			wrong = append(wrong, "kadm-gone has: "+out, fmt.Sprint(err))
		}
		return wrong
	})
}

// sarama commits with one manager of offsets and reads with the next, twice.
func (c *cluster) sarama(version sarama.KafkaVersion) (wrong []string) {
	cfg := sarama.NewConfig()
	cfg.Version = version
	cfg.Consumer.Return.Errors = true
	cfg.Consumer.Offsets.AutoCommit.Enable = false
	cfg.Consumer.Offsets.Initial = sarama.OffsetOldest
	begin := sarama.OffsetOldest
	for at := int64(3); at <= 6; at += 3 {
		err := func() error {
			client, err := sarama.NewClient([]string{c.kafka}, cfg)
			if err != nil {
				return err
			}
			defer client.Close()
			manager, err := sarama.NewOffsetManagerFromClient("sarama-"+version.String(), client)
			if err != nil {
				return err
			}
			defer manager.Close()
			part, err := manager.ManagePartition("orders", 2)
			if err != nil {
				return err
			}
			if next, _ := part.NextOffset(); next != begin {
				wrong = append(wrong, fmt.Sprintf("it begins at %d, want %d", next, begin))
			}
			part.MarkOffset(at, fmt.Sprintf("at %d", at))
			manager.Commit()
			part.AsyncClose()
			manager.Commit() // which lets go of what is closed
			for err := range part.Errors() {
				wrong = append(wrong, err.Error())
			}
			begin = at
			return nil
		}()
		if err != nil {
			return append(wrong, err.Error())
		}
	}
	return wrong
}

func (c *cluster) saramaVersion0() []string {
	broker := sarama.NewBroker(c.kafka)
	if err := broker.Open(sarama.NewConfig()); err != nil {
		return []string{err.Error()}
	}
	defer broker.Close()
	commit := &sarama.OffsetCommitRequest{ConsumerGroup: "sarama-old", Version: 0}
	commit.AddBlock("orders", 2, 1<<40, 0, "dropped")
	answer, err := broker.CommitOffset(commit)
	if err != nil || answer.Errors["orders"][2] != sarama.ErrNoError {
		return []string{fmt.Sprint(answer, err)}
	}
	fetch := &sarama.OffsetFetchRequest{ConsumerGroup: "sarama-old", Version: 0}
	fetch.AddPartition("orders", 2)
	got, err := broker.FetchOffset(fetch)
	if err != nil || got.GetBlock("orders", 2) == nil || got.GetBlock("orders", 2).Offset != 1<<40 {
		return []string{fmt.Sprint(got, err)}
	}
	shown := c.tool("offsets", "export", "--group", "sarama-old", "--store", "registry", "--format", "kafka-0.8.2")
	return differs(string(shown), fmt.Sprintf("/consumers/sarama-old/offsets/orders/2:%d", 1<<40))
}

// dumps has Kafka's tool print our log of offsets, as it was written and once it is
// compacted: the last word on each key must be the same.
func (p *peer) dumps(table *peerTable, c *cluster) {
	segments := func() []string {
		files, err := filepath.Glob(filepath.Join(c.data, "logs", "__consumer_offsets-0", "*.log"))
		if err != nil {
			c.t.Fatal(err)
		}
		slices.Sort(files)
		return files
	}
	dump := func(has ...string) (out string, wrong []string) {
		out = p.tools([]string{"org.apache.kafka.tools.DumpLogSegments", "--offsets-decoder", "--files", strings.Join(segments(), ",")})[0]
		wrong = lacks(out, append(has, `"group":"sarama-0.8.2.0".*"offset":6`, `"group":"simple".*"metadata":"version 1"`)...)
		if strings.Contains(strings.ToLower(out), "could not") || strings.Contains(out, "isvalid: false") {
			wrong = append(wrong, out)
		}
		return out, wrong
	}
	table.does("Kafka", "4.4.0", "kafka-dump-log --offsets-decoder of our log", func() []string {
		_, wrong := dump(`"group":"manual".*"offset":10`, `"group":"kadm".*"metadata":"four"`, `"metadata":"at 3"`)
		return wrong
	})
	table.does("Kafka", "4.4.0", "kafka-dump-log --offsets-decoder when it is compacted", func() []string {
		c.tool("topics", "alter", "__consumer_offsets", "--config", "max.compaction.lag.ms=1")
		until(c.t, patience, "the log is compacted", func() bool {
			for _, file := range segments() {
				data, err := os.ReadFile(file)
				if err != nil || bytes.Contains(data, []byte("at 3")) {
					return false
				}
			}
			return true
		})
		out, wrong := dump(`"group":"kadm".*"offset":(4|10),`) // 10 if kcat has committed as it ended
		if strings.Contains(out, `"at five"`) {
			wrong = append(wrong, "an offset that was replaced is still in: "+out)
		}
		return wrong
	})
}

// client runs peers/<name>/Client.java to its end.
func (p *peer) client(args ...string) string {
	p.t.Helper()
	return p.tool(p.source, args...)
}

// tools runs tools of Kafka one after the other in one JVM, and returns what each printed.
func (p *peer) tools(lines ...[]string) []string {
	p.t.Helper()
	var in strings.Builder
	for _, l := range lines {
		in.WriteString(strings.Join(l, "\t") + "\n")
	}
	proc := p.start("tool", strings.NewReader(in.String()), nil, p.java(p.source, "tools")...)
	proc.exits(0, javaPatience)
	text, err := os.ReadFile(proc.stdout)
	if err != nil {
		p.t.Fatal(err)
	}
	out := regexp.MustCompile(`(?m)^## .*\n`).Split(string(text), -1)[1:]
	if len(out) != len(lines) {
		p.t.Fatalf("%d tools printed: %s", len(lines), text)
	}
	return out
}
