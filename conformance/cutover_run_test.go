package conformance

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The topics of an estate. A roundrobin consumer deals out the partitions of both together.
var estateTopics = map[string]int{"orders": 4, "ordinals": 3}

// An estate is Kafka 3.9 on ZooKeeper under a steady producer, whose values count up from 0.
type estate struct {
	*cluster // the daemons
	behind   *upgradedKafka
	from     string // --zookeeper-from, which leads through proxy
	proxy    network
	produced atomic.Int64
	quiet    atomic.Bool // the producer leaves out the topic ordinals
	stop     func()      // ends the producer
}

func newEstate(t *testing.T, settings ...string) *estate {
	t.Helper()
	b := newSandbox(t)
	e := &estate{cluster: newCluster(b).withZooKeeper(), behind: startKafka39(b, settings...)}
	e.from = strings.TrimPrefix(e.proxy.proxy(e.cluster, strings.TrimSuffix(e.behind.zookeeper, "/kafka")), "http://") + "/kafka"
	for topic, partitions := range estateTopics {
		e.behind.createTopic(topic, partitions)
	}
	producer := e.behind.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	e.stop = b.repeat(func(context.Context) {
		var records []*kgo.Record
		for topic, partitions := range estateTopics {
			if topic == "ordinals" && e.quiet.Load() {
				continue
			}
			for p := range int32(partitions) {
				records = append(records, &kgo.Record{Topic: topic, Partition: p, Value: fmt.Append(nil, e.produced.Load()+int64(len(records)))})
			}
		}
		if err := producer.ProduceSync(t.Context(), records...).FirstErr(); err == nil {
			e.produced.Add(int64(len(records)))
		} else if t.Context().Err() == nil {
			t.Errorf("produce: %v", err)
		}
	})
	return e
}

func (e *estate) flags() []string {
	return []string{"--kafka", e.behind.direct, "--zookeeper-from", e.from}
}

// cutZooKeeper holds back all bytes between the daemons and the old ZooKeeper.
func (e *estate) cutZooKeeper() (heal func()) {
	cut := &networkCut{node: e.cluster, healed: make(chan struct{})}
	e.proxy.current.Store(cut)
	return func() {
		e.proxy.current.Store(nil)
		close(cut.healed)
	}
}

// try runs one of Muster's commands, and returns all that it prints and its exit status.
func (e *estate) try(args ...string) (string, int) {
	e.t.Helper()
	return e.finish(e.start("tool", nil, nil, slices.Concat([]string{e.muster}, args, []string{"--etcd-endpoints", e.etcd})...))
}

func (e *estate) finish(p *process) (string, int) {
	e.t.Helper()
	until(e.t, javaPatience, p.Name+" ends", func() bool { return !p.Running() })
	return p.printed() + readText(e.t, p.stderr), p.Cmd.ProcessState.ExitCode()
}

// awaitOutput waits until a command prints lines that match the patterns.
func (e *estate) awaitOutput(command string, want ...string) {
	e.t.Helper()
	var out string
	defer func() {
		if e.t.Failed() {
			e.t.Logf("muster %s:\n%s", command, out)
		}
	}()
	until(e.t, javaPatience, fmt.Sprintf("muster %s prints %q", command, want), func() bool {
		time.Sleep(500 * time.Millisecond)
		out, _ = e.try(strings.Fields(command)...)
		return lacks(out, want...) == nil
	})
}

// A deployment is the pods of one group. Each roll starts a new generation of them.
type deployment struct {
	*estate
	name      string
	jars      *peer
	whitelist string
	settings  []string

	pods        []*process   // that are running, the oldest first
	generations [][]*process // all pods
	started     int
}

func (e *estate) newDeployment(name, version, whitelist string, settings ...string) *deployment {
	e.t.Helper()
	jars := newKafka082(e.sandbox)
	if version == "1.1.1" {
		jars = newPeer(e.sandbox, "kafka-1.1")
		jars.compile(must(e.t, func() (string, error) { return filepath.Abs("peers/kafka-0.8.2/OldConsumer.java") }))
	}
	jars.options = append(jars.options, "-Xmx96m", "-Xlog:disable")
	return &deployment{estate: e, name: name, jars: jars, whitelist: whitelist, settings: settings, generations: make([][]*process, 1)}
}

func (d *deployment) nextGeneration() { d.generations = append(d.generations, nil) }

func (d *deployment) add(p *process) *process {
	last := len(d.generations) - 1
	d.pods, d.generations[last] = append(d.pods, p), append(d.generations[last], p)
	return p
}

// startOld starts a pod that commits only when it rebalances or stops. After the first generation
// it skips to the log end if it finds no offset, as by default.
func (d *deployment) startOld(zookeeper string, settings ...string) *process {
	d.t.Helper()
	d.started++
	settings = slices.Concat([]string{"auto.commit.interval.ms=3600000"}, d.settings, settings)
	if len(d.generations) > 1 {
		settings = append(settings, "auto.offset.reset=largest")
	}
	return d.add(d.jars.startOldConsumer(oldConsumer{zookeeper: zookeeper, group: d.name, name: fmt.Sprint("pod", d.started, "-1700000000000-0000abcd"),
		topics: []string{"orders", "ordinals"}, whitelist: d.whitelist, settings: settings}))
}

// startJava starts a pod with Java 4.4 and the classic protocol. Without an offset it repeats everything.
func (d *deployment) startJava(address string) *process {
	d.t.Helper()
	d.started++
	args := memberArgs{address: address, group: d.name, topic: "orders,ordinals", name: fmt.Sprint("pod", d.started), assignor: "range", session: 45 * time.Second}
	return d.add(d.start(d.name+"-java", nil, nil, clientNamed("Java-4.4").command(&outside{d.sandbox, address}, args)...))
}

// awaitStarted waits until the newest pod, an old consumer, is through its first rebalance.
func (d *deployment) awaitStarted() {
	d.t.Helper()
	pod := d.pods[len(d.pods)-1]
	until(d.t, javaPatience, d.name+": "+pod.Name+" has started", func() bool {
		time.Sleep(50 * time.Millisecond)
		pod.output() // fails if it has ended
		return pod.timesLogged("selected partitions") > 0
	})
}

func (d *deployment) signalOldest() { d.pods[0].signal(syscall.SIGTERM) }

func (d *deployment) awaitOldestGone() {
	d.t.Helper()
	until(d.t, javaPatience, d.name+": "+d.pods[0].Name+" ends", func() bool { return !d.pods[0].Running() })
	d.pods = d.pods[1:]
}

func (d *deployment) stopAll() {
	d.t.Helper()
	for len(d.pods) > 0 {
		d.signalOldest()
		d.awaitOldestGone()
	}
}

// valuesRead returns how often pods have printed each value.
func valuesRead(pods []*process) map[int]int {
	times := map[int]int{}
	for _, p := range pods {
		for words := range wholeLines(p.printed()) {
			if len(words) < 4 || words[0] != "read" && estateTopics[words[0]] == 0 {
				continue
			}
			if value, err := strconv.Atoi(words[3]); err == nil {
				times[value]++
			}
		}
	}
	return times
}

// wantIdle requires that the pods of the newest generation are running, and have read nothing.
func (d *deployment) wantIdle(event string) {
	d.t.Helper()
	pods := d.generations[len(d.generations)-1]
	if n := len(valuesRead(pods)); n > 0 || slices.ContainsFunc(pods, func(p *process) bool { return !p.Running() }) {
		d.t.Fatalf("%s: the new pods of %s have read %d records, or one has ended", event, d.name, n)
	}
}

// awaitAllRead waits until the group has read all that was produced before the call, and the next
// round too. So no record is lost, and every partition is being read.
func (d *deployment) awaitAllRead(event string) {
	d.t.Helper()
	want, missing := int(d.produced.Load())+14, 0
	defer func() {
		if missing < want {
			d.t.Logf("%s: %s has not read record %d of %d", event, d.name, missing, want)
		}
	}()
	until(d.t, javaPatience, event+": "+d.name+" reads every record", func() bool {
		time.Sleep(200 * time.Millisecond)
		for _, p := range d.pods {
			p.output() // fails if it has ended
		}
		for times := valuesRead(slices.Concat(d.generations...)); times[missing] > 0; {
			missing++
		}
		return missing >= want
	})
}

// repeats returns how many records the newest generation has read after an earlier one. Within a
// generation, the old consumer repeats records by itself when it rebalances.
func (d *deployment) repeats() (n int) {
	last := len(d.generations) - 1
	earlier := valuesRead(slices.Concat(d.generations[:last]...))
	for value := range valuesRead(d.generations[last]) {
		n += min(earlier[value], 1)
	}
	return n
}

func (d *deployment) wantExact(event string) {
	d.t.Helper()
	d.awaitAllRead(event)
	if n := d.repeats(); n > 0 {
		d.t.Errorf("%s: %s has read %d records again", event, d.name, n)
	}
}
