package conformance

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// deleted stands for a tombstone among committed offsets.
const deleted = -1

// commitLog has the commits of each group, in order.
type commitLog map[string][]int64

// add notes a record of __consumer_offsets, if it is a commit.
func (l commitLog) add(key, value []byte) error {
	var k kmsg.OffsetCommitKey
	if err := k.ReadFrom(key); err != nil || k.Version > 1 {
		return nil
	}
	v := kmsg.OffsetCommitValue{Offset: deleted}
	if len(value) > 0 {
		if err := v.ReadFrom(value); err != nil {
			return fmt.Errorf("commit of %s: %w", k.Group, err)
		}
	}
	l[k.Group] = append(l[k.Group], v.Offset)
	return nil
}

// newest returns the last commit of each group that has one.
func (l commitLog) newest() map[string]int64 {
	last := map[string]int64{}
	for group, commits := range l {
		if offset := commits[len(commits)-1]; offset != deleted {
			last[group] = offset
		}
	}
	return last
}

// offsetsRecord is a record of __consumer_offsets.
type offsetsRecord struct {
	position
	time       int64
	key, value string
}

// kcatOffsetsArgs is the command line of a reader whose output parseKcatOffsets reads.
func (c *cluster) kcatOffsetsArgs(more ...string) []string {
	return append([]string{"kcat", "-C", "-b", c.kafka, "-t", consumerOffsets, "-o", "beginning", "-q", "-u", "-E", "-m", "60",
		"-X", "check.crcs=true", "-X", "auto.offset.reset=error", "-f", `%p %o %T %K %S\n%k%s`}, more...)
}

// readOffsetsTopic returns kcat's output for __consumer_offsets, from its start to its end.
// librdkafka sees the end of a partition only in a response without records. A fetch that waits
// would never get one from a daemon that leads a single busy partition.
func (c *cluster) readOffsetsTopic() []byte {
	c.t.Helper()
	return c.run(c.kcatOffsetsArgs("-e", "-X", "fetch.wait.max.ms=0")...)
}

// parseKcatOffsets returns the whole records in kcat's output.
func parseKcatOffsets(t testing.TB, out []byte) (records []offsetsRecord) {
	t.Helper()
	for {
		head, rest, whole := bytes.Cut(out, []byte("\n"))
		if !whole {
			return records
		}
		var r offsetsRecord
		var key, value int
		if _, err := fmt.Sscan(string(head), &r.partition, &r.offset, &r.time, &key, &value); err != nil {
			t.Fatalf("kcat printed %q: %v", head, err)
		}
		end := key + max(value, 0)
		if len(rest) < end {
			return records
		}
		r.key, r.value, out = string(rest[:key]), string(rest[key:end]), rest[end:]
		records = append(records, r)
	}
}

func kcatCommits(t testing.TB, out []byte) commitLog {
	t.Helper()
	log := commitLog{}
	for _, r := range parseKcatOffsets(t, out) {
		if err := log.add([]byte(r.key), []byte(r.value)); err != nil {
			t.Fatal(err)
		}
	}
	return log
}

// output returns what a process that must still run has printed.
func (p *process) output() []byte {
	p.t.Helper()
	if !p.Running() {
		p.t.Fatalf("%s ended: %s", p.Name, p.State())
	}
	return must(p.t, func() ([]byte, error) { return os.ReadFile(p.stdout) })
}

// followWithConsole starts Kafka's console consumer. The function returns what it has read.
func (c *cluster) followWithConsole() (*process, func() commitLog) {
	c.t.Helper()
	const tools = "org.apache.kafka.tools.consumer."
	p := c.start("console", nil, nil, newPeer(c.sandbox, "kafka-4.4").java(tools+"ConsoleConsumer", "--bootstrap-server", c.kafka, "--topic", consumerOffsets,
		"--from-beginning", "--formatter", tools+"OffsetsMessageFormatter")...)
	return p, func() commitLog {
		log := commitLog{}
		for d := json.NewDecoder(bytes.NewReader(p.output())); ; {
			var r struct {
				Key   struct{ Data struct{ Group string } }
				Value *struct{ Data struct{ Offset int64 } }
			}
			if err := d.Decode(&r); errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
				return log
			} else if err != nil {
				c.t.Fatalf("output of %s: %v", p.Name, err)
			}
			offset := int64(deleted)
			if r.Value != nil {
				offset = r.Value.Data.Offset
			}
			log[r.Key.Data.Group] = append(log[r.Key.Data.Group], offset)
		}
	}
}

// followLikeBurrow reads each partition with sarama, as Burrow's Kafka module does.
func (c *cluster) followLikeBurrow(partitions int32) func() commitLog {
	c.t.Helper()
	cfg := sarama.NewConfig()
	cfg.Version, cfg.Consumer.Retry.Backoff = sarama.V2_8_0_0, memberPause
	consumer := must(c.t, func() (sarama.Consumer, error) { return sarama.NewConsumer(strings.Split(c.kafka, ","), cfg) })
	c.t.Cleanup(func() { consumer.Close() })
	var mu sync.Mutex
	var failure error
	log := commitLog{}
	for p := range partitions {
		var reader sarama.PartitionConsumer
		until(c.t, patience, "sarama opens a partition", func() bool {
			var err error
			reader, err = consumer.ConsumePartition(consumerOffsets, p, sarama.OffsetOldest)
			return err == nil
		})
		c.t.Cleanup(func() { reader.Close() })
		go func() {
			for m := range reader.Messages() {
				mu.Lock()
				failure = errors.Join(failure, log.add(m.Key, m.Value))
				mu.Unlock()
			}
		}()
	}
	return func() commitLog {
		mu.Lock()
		defer mu.Unlock()
		if failure != nil {
			c.t.Fatal(failure)
		}
		return maps.Clone(log)
	}
}

// groupIn returns a group name that belongs to a partition of __consumer_offsets, by Java's hash of strings.
func groupIn(prefix string, partition, partitions int32) string {
	for i := 0; ; i++ {
		name, hash := fmt.Sprint(prefix, i), int32(0)
		for _, c := range name {
			hash = 31*hash + c
		}
		if hash >= 0 && hash%partitions == partition {
			return name
		}
	}
}

// offsetsReaders writes to __consumer_offsets and compares what readers get.
type offsetsReaders struct {
	*three
	admin     *kadm.Client
	written   commitLog
	followers map[string]func() commitLog
}

// Readers of __consumer_offsets in etcd get the newest commit of every group, and those that are
// at the end get every commit, while each daemon is taken away in turn.
func TestOffsetsReaders(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	need(t, "etcdctl", "kcat")
	// Partitions 0 to 2 have live groups. Partitions 2 and 3 end in a tombstone, and 4 stays empty.
	const partitions = 5
	live := []string{groupIn("a", 0, partitions), groupIn("b", 0, partitions), groupIn("c", 1, partitions), groupIn("d", 2, partitions)}
	passing := []string{groupIn("e", 2, partitions), groupIn("f", 3, partitions)}
	c := newThree(newSandbox(t), "--offsets-topic-num-partitions", fmt.Sprint(partitions))
	c.startAll()
	c.tool("topics", "create", crowdTopic)
	r := &offsetsReaders{three: c, admin: kadm.NewClient((&outside{c.sandbox, c.kafka}).connect()), written: commitLog{}}
	r.commit(live, 0)
	c.awaitStore("etcd")
	kcat := c.start("kcat", nil, nil, c.kcatOffsetsArgs()...)
	r.followers = map[string]func() commitLog{"kcat": func() commitLog { return kcatCommits(t, kcat.output()) }, "sarama": c.followLikeBurrow(partitions)}
	_, r.followers["the console consumer"] = c.followWithConsole()
	r.awaitFollowers("at the start")

	offset := int64(0)
	write := func(when string) {
		for range 2 {
			offset++
			r.commit(slices.Concat(live, passing), offset)
			r.awaitFollowers(when)
		}
		r.deleteOffsets(passing)
		r.awaitFollowers(when)
		r.readAnew(when)
	}
	write("before any change of leader")
	for i, n := range c.nodes {
		if i == 1 {
			n.terminate()
		} else {
			n.daemon.Kill()
		}
		when := fmt.Sprintf("without daemon %d", n.id)
		r.readAnew(when + ", before any commit")
		write(when)
		c.restart(n)
	}
}

func (r *offsetsReaders) commit(groups []string, offset int64) {
	r.t.Helper()
	var next kadm.Offsets
	next.AddOffset(crowdTopic, 0, offset, -1)
	for _, group := range groups {
		until(r.t, patience, group+" commits", func() bool { return r.admin.CommitAllOffsets(r.t.Context(), group, next) == nil })
		r.written[group] = append(r.written[group], offset)
	}
}

func (r *offsetsReaders) deleteOffsets(groups []string) {
	r.t.Helper()
	for _, group := range groups {
		r.tool("offsets", "delete", group, "--store", "topic", "--force", "readers") // the test commits as a reader does
		r.written[group] = append(r.written[group], deleted)
	}
}

// awaitFollowers waits until each follower has read all that was written, in order. A commit
// that was retried may be in the topic twice.
func (r *offsetsReaders) awaitFollowers(when string) {
	r.t.Helper()
	for name, read := range r.followers {
		r.awaitReader(name+" follows "+when, read, func(got commitLog) bool {
			return maps.EqualFunc(got, r.written, func(a, b []int64) bool { return slices.Equal(slices.Compact(slices.Clone(a)), b) })
		})
	}
}

func (r *offsetsReaders) awaitReader(what string, read func() commitLog, complete func(commitLog) bool) {
	r.t.Helper()
	var got commitLog
	defer func() {
		if r.t.Failed() {
			r.t.Logf("read %v\nwritten %v", got, r.written)
		}
	}()
	until(r.t, patience, what, func() bool {
		got = read()
		return complete(got)
	})
}

// readAnew reads the topic from its start. kcat ends only if it reaches the end of every partition.
func (r *offsetsReaders) readAnew(when string) {
	r.t.Helper()
	want := r.written.newest()
	if got := kcatCommits(r.t, r.readOffsetsTopic()).newest(); !maps.Equal(got, want) {
		r.t.Fatalf("%s kcat reads %v, want %v", when, got, want)
	}
	if soaking() {
		p, read := r.followWithConsole()
		r.awaitReader("a new console consumer reads "+when, read, func(got commitLog) bool { return maps.Equal(got.newest(), want) })
		p.Kill()
	}
}
