package conformance

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// A steady producer writes the values NAME/0, NAME/1 and so on to the partitions of a topic in
// turn. It prints
//
//	acked NUMBER OFFSET   when its client reports success; the Scala client's offset is -1
//	failed NUMBER ERROR   when its client reports an error
//	sent COUNT            at its end, after SIGTERM

// The clients of a load. scalaClient has the high-level consumer, and java08 has no consumer.
const (
	scalaClient = "scala"
	java08      = "0.8.2.2"
	java09      = "0.9.0.1"
	java010     = "0.10.2.2"
)

// oldLoad is a topic in Kafka with unmodified old clients that use it through daemons.
type oldLoad struct {
	*cluster   // the daemons
	behind     *realKafka
	topic      string
	partitions int
	producers  []*steadyProducer
	consumers  []*steadyConsumer
}

type steadyProducer struct {
	*process
	label string
}

// steadyConsumer is the only member of its group.
type steadyConsumer struct {
	*process
	group   string
	inKafka bool // it commits to the group in Kafka
}

// newOldLoad waits until the daemons know a topic that Kafka has.
func newOldLoad(k *realKafka, daemons *cluster, topic string) *oldLoad {
	k.t.Helper()
	l := &oldLoad{cluster: daemons, behind: k, topic: topic, partitions: len(k.ends(topic))}
	until(l.t, patience, "the daemons mirror "+topic, func() bool { return strings.Contains(string(l.tool("topics", "list")), topic) })
	return l
}

// addProducer starts a producer. It has its client's default settings, except for those given as NAME=VALUE.
func (l *oldLoad) addProducer(name, client string, perSecond int, settings ...string) *steadyProducer {
	l.t.Helper()
	jars, class := (*peer)(nil), "SteadyJava"
	if client == scalaClient {
		jars, class = newKafka082(l.sandbox), "SteadyScala"
	} else {
		jars = newPeer(l.sandbox, "java", "-Dkafka="+client)
	}
	dir := must(l.t, func() (string, error) { return filepath.Abs("peers/kafka-0.8.2") })
	jars.compile(filepath.Join(dir, "Steady.java"), filepath.Join(dir, class+".java"))
	jars.options = append(jars.options, "-Xmx96m", "-Xlog:disable")
	args := append([]string{l.kafka, l.topic, strconv.Itoa(l.partitions), name, strconv.Itoa(perSecond)}, settings...)
	p := &steadyProducer{l.start(name, nil, nil, jars.java(class, args...)...), name}
	l.producers = append(l.producers, p)
	return p
}

// addConsumer starts a group of one member. Only scalaClient takes settings.
func (l *oldLoad) addConsumer(group, client string, settings ...string) *steadyConsumer {
	l.t.Helper()
	c := &steadyConsumer{group: group, inKafka: client != scalaClient || strings.Contains(strings.Join(settings, " "), "offsets.storage=kafka")}
	if client == scalaClient {
		c.process = newKafka082(l.sandbox).startOldConsumer(oldConsumer{zookeeper: l.zookeeper, group: group, name: group, topics: []string{l.topic}, settings: settings})
	} else {
		args := memberArgs{address: l.kafka, group: group, topic: l.topic, name: group, assignor: "range", session: 30 * time.Second}
		c.process = l.start(group, nil, nil, javaMember(client)(&outside{l.sandbox, l.kafka}, args)...)
	}
	l.consumers = append(l.consumers, c)
	return c
}

// flows waits until each running client has printed 50 more lines, not counting failures.
func (l *oldLoad) flows(event string) {
	l.t.Helper()
	began := time.Now()
	marks := map[*process]int64{}
	for _, p := range l.producers {
		marks[p.process] = p.size()
	}
	for _, c := range l.consumers {
		marks[c.process] = c.size()
	}
	for p, mark := range marks {
		until(l.t, javaPatience, event+": "+p.Name+" goes on", func() bool {
			time.Sleep(50 * time.Millisecond) // the output grows long
			news := string(p.output()[mark:])
			return strings.Count(news, "\n")-strings.Count(news, "failed ") >= 50
		})
	}
	l.t.Logf("%s %s: all clients go on after %v", time.Now().Format(time.TimeOnly), event, since(began))
}

// printed is like output, but the process may have ended.
func (p *process) printed() string {
	p.t.Helper()
	return readText(p.t, p.stdout)
}

func readText(t testing.TB, path string) string {
	t.Helper()
	return string(must(t, func() ([]byte, error) { return os.ReadFile(path) }))
}

// endProducers stops the producers and compares what each one printed with Kafka's log. The
// load can then take new producers.
func (l *oldLoad) endProducers() map[string]producerVerdict {
	l.t.Helper()
	for _, p := range l.producers {
		p.signal(syscall.SIGTERM)
	}
	for _, p := range l.producers {
		p.exits(0, patience)
	}
	// Records with acks=0 or acks=1 may still be on their way to the replicas.
	verdicts := map[string]producerVerdict{}
	var ends map[int]int64
	for last := time.Now(); time.Since(last) < 10*time.Second; time.Sleep(100 * time.Millisecond) {
		now := l.behind.ends(l.topic)
		if maps.Equal(now, ends) {
			continue
		}
		ends, last = now, time.Now()
		log, complete := l.behind.readLog(l.topic), true
		for _, p := range l.producers {
			verdicts[p.label] = judgeProducer(p.label, p.printed(), log)
			complete = complete && len(verdicts[p.label].lost) == 0
		}
		if complete {
			break
		}
	}
	for _, p := range l.producers {
		l.t.Logf("%s: %v", p.label, verdicts[p.label])
	}
	l.producers = nil
	return verdicts
}

// checkCommits requires that Kafka has every commit that a consumer has seen acknowledged.
func (l *oldLoad) checkCommits() {
	l.t.Helper()
	for _, c := range l.consumers {
		acked := judgeConsumer(c.printed(), nil).committed
		if len(acked) == 0 {
			continue
		}
		stored := l.behind.committed(c.group, l.topic)
		for p, offset := range acked {
			if stored[p] < offset {
				l.t.Errorf("%s committed offset %d of partition %d, and Kafka has %d", c.group, offset, p, stored[p])
			}
		}
	}
}

// endConsumers waits until each consumer has committed the whole log, stops it, and requires that
// it read every record in order. The producers must have ended.
func (l *oldLoad) endConsumers() map[string]consumerVerdict {
	l.t.Helper()
	log, ends := l.behind.readLog(l.topic), l.behind.ends(l.topic)
	maps.DeleteFunc(ends, func(_ int, end int64) bool { return end == 0 })
	verdicts := map[string]consumerVerdict{}
	for _, c := range l.consumers {
		until(l.t, patience, fmt.Sprintf("%s commits the ends %v", c.group, ends), func() bool { return maps.Equal(l.offsetsOf(c), ends) })
		c.signal(syscall.SIGTERM)
		until(l.t, patience, c.group+" ends", func() bool { return !c.Running() })
		v := judgeConsumer(c.printed(), log)
		l.t.Logf("%s: read %d records, %d of them again", c.group, v.read, v.repeated)
		for _, fault := range v.faults[:min(len(v.faults), 10)] {
			l.t.Errorf("%s %s", c.group, fault)
		}
		verdicts[c.group] = v
	}
	l.consumers = nil
	return verdicts
}

// offsetsOf returns the committed offsets above 0 from the consumer's store.
func (l *oldLoad) offsetsOf(c *steadyConsumer) map[int]int64 {
	l.t.Helper()
	offsets := map[int]int64{}
	if c.inKafka {
		offsets = l.behind.committed(c.group, l.topic)
	} else {
		for _, p := range l.describe(c.group).Partitions {
			if p.Offset != nil {
				offsets[p.Partition] = *p.Offset
			}
		}
	}
	maps.DeleteFunc(offsets, func(_ int, offset int64) bool { return offset <= 0 })
	return offsets
}
