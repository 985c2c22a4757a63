package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	handoverGroup      = "billing"
	handoverPartitions = 6
	// handoverInterval is the time between two records of a partition, on average.
	handoverInterval = 10 * time.Millisecond
	// earlyRecords is how far one side reads in each partition while the other is there too early. It
	// takes 15 s: longer than a holder's heartbeat, and than the retries of a consumer of 0.8.
	earlyRecords = 1500
)

// A side is a kind of consumer.
type side struct {
	name  string
	start func(h *handover, name string) *process
	// stopped is the exit status after SIGTERM.
	stopped int
	// inRegistry is set if it commits to the registry until its group migrates.
	inRegistry bool
}

const javaStopped = 128 + int(syscall.SIGTERM)

// The sides that read through the daemons.
var (
	zooKeeperSide = side{name: "old", inRegistry: true, start: func(h *handover, name string) *process {
		return newKafka082(h.sandbox).startOldConsumer(oldConsumer{zookeeper: h.zookeeper, group: handoverGroup, name: name, topics: []string{mainTopic}})
	}}
	classicSide = side{name: "old", stopped: javaStopped, start: func(h *handover, name string) *process {
		return h.startJava(java010, h.kafka, name, "range")
	}}
	musterSide = side{name: "muster", inRegistry: true, start: func(h *handover, name string) *process {
		return h.start(name, nil, nil, h.muster, "consume", "--etcd-endpoints", h.etcd, "--group", handoverGroup, "--topic", mainTopic, "--id", name,
			"--from-beginning", "--format", `read %p %o %s\n`, "--set", "auto.commit.interval.ms=200",
			"--set", fmt.Sprint("zookeeper.session.timeout.ms=", longestZooKeeperSession.Milliseconds()))
	}}
)

// kafkaSide connects to Kafka itself.
func kafkaSide(consumerProtocol bool) side {
	name, assignor := "classic", "range"
	if consumerProtocol {
		name, assignor = "kip848", "server-uniform"
	}
	return side{name: name, stopped: javaStopped, start: func(h *handover, name string) *process {
		return h.startJava("4.4.0", h.behind.direct, name, assignor)
	}}
}

// A turn is the time in which two consumers of one side have the group.
type turn struct {
	side
	members []*process
}

// handover is a group that goes back and forth between the daemons and Kafka, under a steady producer.
type handover struct {
	*cluster
	behind       *realKafka
	daemons      *three
	stopProducer func()
	producing    sync.Mutex // is held for each write; a test takes it to pause the producer
	turns        int
	// next is the offset at which the last finished turn has stopped, by partition.
	next map[int]int64
}

func startHandover(t *testing.T) *handover {
	t.Helper()
	settings := []string{"group.consumer.min.heartbeat.interval.ms=1000", "group.consumer.heartbeat.interval.ms=1000"}
	return startHandoverAt(startKafka(newSandbox(t), kafkaSetup{settings: settings}))
}

func startHandoverAt(k *realKafka) *handover {
	t := k.t
	t.Helper()
	k.createTopic(mainTopic, handoverPartitions)
	daemons := k.startThreeInFront()
	h := &handover{cluster: daemons.cluster, daemons: daemons, behind: k, next: map[int]int64{}}
	until(t, patience, "the daemons mirror the topic", func() bool { return strings.Contains(string(h.tool("topics", "list")), mainTopic) })

	client := k.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	ctx, cancel := context.WithCancel(t.Context())
	var producer sync.WaitGroup
	producer.Go(func() {
		for began, end := time.Now(), 0; ctx.Err() == nil; time.Sleep(5 * handoverInterval) {
			due := int(time.Since(began) / handoverInterval)
			h.producing.Lock()
			err := client.ProduceSync(t.Context(), handoverRecords(end, due)...).FirstErr()
			h.producing.Unlock()
			if err != nil && ctx.Err() == nil {
				t.Errorf("produce: %v", err)
				return
			}
			end = due
		}
	})
	h.stopProducer = func() { cancel(); producer.Wait() }
	t.Cleanup(func() {
		client.Close() // the context does not end a write that was sent
		h.stopProducer()
	})
	return h
}

// handoverRecords returns the records of each partition between two offsets. Each value is the record's partition and offset.
func handoverRecords(from, to int) (records []*kgo.Record) {
	for p := range int32(handoverPartitions) {
		for offset := from; offset < to; offset++ {
			records = append(records, &kgo.Record{Topic: mainTopic, Partition: p, Value: fmt.Appendf(nil, "%d/%d", p, offset)})
		}
	}
	return records
}

func (h *handover) startJava(version, address, name, assignor string) *process {
	h.t.Helper()
	args := memberArgs{address: address, group: handoverGroup, topic: mainTopic, name: name, assignor: assignor, session: 30 * time.Second}
	return h.start(name, nil, nil, javaMember(version)(&outside{h.sandbox, address}, args)...)
}

// begin starts the consumers of a turn.
func (h *handover) begin(s side) *turn {
	h.t.Helper()
	h.turns++
	return &turn{s, []*process{s.start(h, fmt.Sprint(s.name, "-", h.turns, "a")), s.start(h, fmt.Sprint(s.name, "-", h.turns, "b"))}}
}

// reads returns the offsets that consumers have printed, by partition.
func (h *handover) reads(members ...*process) map[int][]int64 {
	h.t.Helper()
	offsets := map[int][]int64{}
	for _, m := range members {
		for words := range wholeLines(m.printed()) {
			if words[0] != "read" && words[0] != mainTopic {
				continue
			}
			if len(words) < 4 || words[3] != words[1]+"/"+words[2] {
				h.t.Fatalf("%s printed %q, which the producer has not written", m.Name, words)
			}
			p := numberOrMinusOne(words[1])
			offsets[p] = append(offsets[p], int64(numberOrMinusOne(words[2])))
		}
	}
	return offsets
}

// goOn waits until the consumers have read more records than Kafka has now, in all partitions and
// each in some.
func (h *handover) goOn(event string, more int64, members ...*process) {
	h.t.Helper()
	ends := h.behind.ends(mainTopic)
	until(h.t, javaPatience, event+": the consumers go on", func() bool {
		time.Sleep(200 * time.Millisecond) // the output is long
		partitions, readers := map[int]bool{}, map[*process]bool{}
		for _, m := range members {
			if !m.Running() {
				h.t.Fatalf("%s: %s has ended: %s", event, m.Name, m.State())
			}
			for p, offsets := range h.reads(m) {
				if slices.Max(offsets) >= ends[p]+more {
					partitions[p], readers[m] = true, true
				}
			}
		}
		return len(partitions) == handoverPartitions && len(readers) == len(members)
	})
	h.t.Logf("%s %s", time.Now().Format(time.TimeOnly), event)
}

// end stops a turn's consumers, and requires that they have read exactly from where the turn before
// has stopped, without a gap. It stops one after the other, because a consumer that is stopped in
// a rebalance may not commit what it has read. Within a turn, a rebalance may repeat records.
func (h *handover) end(t *turn, beforeLast func()) {
	h.t.Helper()
	first, last := t.members[0], t.members[1]
	first.signal(syscall.SIGTERM)
	first.exits(t.stopped, patience)
	h.goOn(last.Name+" reads alone", 0, last)
	beforeLast()
	last.signal(syscall.SIGTERM)
	last.exits(t.stopped, patience)

	reads := h.reads(t.members...)
	for p := range handoverPartitions {
		offsets := slices.Compact(slices.Sorted(slices.Values(reads[p])))
		from, to := offsets[0], offsets[len(offsets)-1]+1
		if from != h.next[p] || to-from != int64(len(offsets)) {
			h.t.Fatalf("%s and %s have read %d records of partition %d from offset %d to %d, but the other side has stopped at %d",
				first.Name, last.Name, len(offsets), p, from, to, h.next[p])
		}
		h.next[p] = to
	}
}

// keptOut has the current turn read on, and requires that the next one reads nothing meanwhile.
func (h *handover) keptOut(current, next *turn) {
	h.t.Helper()
	h.goOn(next.members[0].Name+" is too early", earlyRecords, current.members...)
	h.end(current, func() { h.requireSilence(next) })
}

func (h *handover) requireSilence(t *turn) {
	h.t.Helper()
	if reads := h.reads(t.members...); len(reads) > 0 {
		h.t.Fatalf("the side of %s reads %d partitions while the other side runs", t.members[0].Name, len(reads))
	}
}

// refused requires that a command fails and says a text.
func (h *handover) refused(text string, args ...string) {
	h.t.Helper()
	p := h.start("tool", nil, nil, slices.Concat([]string{h.muster}, args, []string{"--etcd-endpoints", h.etcd})...)
	p.exits(1, patience)
	if said := string(must(h.t, func() ([]byte, error) { return os.ReadFile(p.stderr) })); !strings.Contains(said, text) {
		h.t.Fatalf("%v does not say %q: %s", args, text, said)
	}
}

// release requires that the command reports the offsets at which the last turn has stopped.
func (h *handover) release() {
	h.t.Helper()
	var released struct {
		Partitions []struct {
			Partition int
			Offset    int64
		}
	}
	if err := json.Unmarshal(h.tool("offsets", "release", handoverGroup, "-o", "json"), &released); err != nil {
		h.t.Fatalf("offsets release: %v", err)
	}
	offsets := map[int]int64{}
	for _, p := range released.Partitions {
		offsets[p.Partition] = p.Offset
	}
	if !maps.Equal(offsets, h.next) {
		h.t.Fatalf("the group is released at %v, but has stopped at %v", offsets, h.next)
	}
}

// awaitMention waits until a command names the consumers of a turn.
func (h *handover) awaitMention(t *turn, args ...string) {
	h.t.Helper()
	until(h.t, javaPatience, fmt.Sprint(args, " names ", t.members[0].Name), func() bool {
		time.Sleep(500 * time.Millisecond)
		return strings.Contains(string(h.tool(args...)), t.members[0].Name)
	})
}

// forth hands the group from consumers at the daemons to consumers at Kafka.
func (h *handover) forth(old *turn, consumerProtocol, early bool) *turn {
	h.t.Helper()
	h.refused(old.members[0].Name, "offsets", "release", handoverGroup)
	h.refused("muster offsets release", "offsets", "export", handoverGroup, "--store", "topic", "--kafka", h.behind.direct)
	if early { // they wait, and the holder leaves by itself
		next := h.begin(kafkaSide(consumerProtocol))
		h.awaitMention(next, "offsets", "migrate", "status", handoverGroup)
		h.keptOut(old, next)
		return next
	}
	h.end(old, func() {})
	h.release()
	return h.begin(kafkaSide(consumerProtocol))
}

// back hands the group from consumers at Kafka to consumers at the daemons.
func (h *handover) back(current *turn, old side, early bool) *turn {
	h.t.Helper()
	h.refused(current.members[0].Name, "offsets", "reset", handoverGroup, "--to-earliest", "--execute")
	h.refused("group has members", "offsets", "export", handoverGroup, "--store", "topic", "--kafka", h.behind.direct)
	if !early {
		h.end(current, func() {})
		return h.begin(old)
	}
	next := h.begin(old)
	if old.inRegistry {
		h.awaitMention(next, "offsets", "migrate", "status", handoverGroup)
	} else {
		h.awaitMention(next, "brokers", "clients", "-o", "json")
	}
	h.keptOut(current, next)
	return next
}

// run makes the round trips. They alternate between Kafka's two protocols. In the first two, both
// sides start too early; then neither does, then only Kafka's, and then only the other.
func (h *handover) run(old side, rounds int) {
	h.t.Helper()
	current := h.begin(old)
	h.goOn("the first consumers have started", 0, current.members...)
	if old.inRegistry {
		h.tool("offsets", "migrate", handoverGroup)
		h.goOn("phase dual", 0, current.members...)
		h.tool("offsets", "migrate", "advance", handoverGroup)
		h.goOn("phase topic", 0, current.members...)
	}
	for round := range rounds {
		pattern := round / 2 % 4
		current = h.forth(current, round%2 == 1, pattern == 0 || pattern == 2)
		h.goOn(fmt.Sprint("round ", round+1, ": Kafka's clients have the group"), 0, current.members...)
		current = h.back(current, old, pattern == 0 || pattern == 3)
		h.goOn(fmt.Sprint("round ", round+1, ": the group is back"), 0, current.members...)
	}
	var ends map[int]int64
	h.end(current, func() {
		h.stopProducer()
		ends = h.behind.ends(mainTopic)
		until(h.t, patience, "the group commits the ends of the logs", func() bool { return maps.Equal(h.behind.committed(handoverGroup, mainTopic), ends) })
	})
	if !maps.Equal(h.next, ends) {
		h.t.Errorf("the group has read up to %v, but the logs end at %v", h.next, ends)
	}
	h.t.Logf("%d turns have read the logs up to %v", 2*rounds+1, ends)
}

// A group goes from consumers of Kafka 0.8.2.2 to Java 4.4 at Kafka and back, ten times under load.
// No record is lost, and none is read by both sides.
func TestHandover(t *testing.T) {
	soakOnly(t, "runs Kafka and starts fifty JVMs")
	rounds := 10
	if *roundsFlag > 0 {
		rounds = *roundsFlag
	}
	startHandover(t).run(zooKeeperSide, rounds)
}

// The same for classic members of Kafka 0.10.2.2, once with each of Kafka's protocols.
func TestHandoverOfClassicMembers(t *testing.T) {
	soakOnly(t, "runs Kafka and starts a dozen JVMs")
	startHandover(t).run(classicSide, 2)
}

// The same for muster consume.
func TestHandoverOfMusterConsumers(t *testing.T) {
	soakOnly(t, "runs Kafka and starts six JVMs")
	startHandover(t).run(musterSide, 2)
}
