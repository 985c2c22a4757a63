package conformance

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Each reader has a group of its own, which has committed the first half of a topic. The
// coordinator fails just when they ask for that offset. Once it is back, each must go on from there.
const (
	halfReadTopic  = "half-read"
	halfReadOffset = 10
	// longestFault is for clients that lose their connection, and cannot ask again before they have joined.
	longestFault = 10 * time.Second
)

// offsetReader is a client that prints the records after its group's offset.
type offsetReader struct {
	name string // of its group
	// install does what may take minutes, because the other readers would time out meanwhile.
	install func(c *cluster, name string) (start func() *process)
}

var firstOffsetRead = regexp.MustCompile(`(?m)^(?:read|` + halfReadTopic + `) 0 (\d+) `)

// offsetReaders returns all readers, or in the short run those whose names have one of the prefixes.
func offsetReaders(short ...string) []offsetReader {
	readers := []offsetReader{
		{"Scala-0.8.2.2", func(c *cluster, name string) func() *process {
			p := newKafka082(c.sandbox)
			return func() *process {
				return p.startOldConsumer(oldConsumer{zookeeper: c.zookeeper, group: name, name: name, topics: []string{halfReadTopic},
					settings: []string{"offsets.storage=kafka", "dual.commit.enabled=false"}})
			}
		}},
		{"muster", func(c *cluster, name string) func() *process {
			return func() *process {
				return c.startConsumer(name, name, halfReadTopic, "--format", `read %p %o %s\n`, "--set", "offsets.storage=kafka", "--set", "dual.commit.enabled=false")
			}
		}},
	}
	clients := []*groupClient{clientNamed("kcat"), clientNamed("sarama"), clientNamed("Java-0.10"), clientNamed("Java-0.9")}
	for _, client := range slices.Concat(clients, bilingualClients, consumerClients) {
		readers = append(readers, offsetReader{client.String(), func(c *cluster, name string) func() *process {
			args := memberArgs{address: c.kafka, group: name, topic: halfReadTopic, name: name, assignor: "range", session: longSession}
			if client.consumer {
				args.assignor = "server-range"
			}
			argv := client.command(&outside{c.sandbox, c.kafka}, args)
			return func() *process { return c.start(name, nil, nil, argv...) }
		}})
	}
	return slices.DeleteFunc(readers, func(r offsetReader) bool {
		return !soaking() && !slices.ContainsFunc(short, func(prefix string) bool { return strings.HasPrefix(r.name, prefix) })
	})
}

// fillHalfRead creates the topic, and returns a function that commits half of it for a group.
func (c *cluster) fillHalfRead() (commit func(group string)) {
	c.t.Helper()
	c.tool("topics", "create", halfReadTopic)
	c.feed([]byte(strings.Repeat("record\n", 2*halfReadOffset)), c.muster, "produce", "--topic", halfReadTopic, "--etcd-endpoints", c.etcd)
	return func(group string) {
		until(c.t, patience, "a commit of "+group, func() bool {
			w := must(c.t, func() (*wire, error) { return dialWire(strings.Split(c.kafka, ",")[c.coordinatorID(c.t, group)-1]) })
			defer w.close()
			code, err := w.commit(2, group, halfReadTopic, 0, halfReadOffset, "")
			return err == nil && code == 0
		})
	}
}

// readThrough starts the readers, holds their OffsetFetch requests, and calls fail. It calls mend
// when each reader has had a response, or after longestFault.
func (c *cluster) readThrough(gate *offsetGate, readers []offsetReader, commit func(string), fail func() (mend func())) {
	c.t.Helper()
	var names []string
	var starts []func() *process
	for _, r := range readers {
		commit(r.name)
		names, starts = append(names, r.name), append(starts, r.install(c, r.name))
	}
	gate.shut()
	var processes []*process
	for _, start := range starts {
		processes = append(processes, start())
	}
	for _, name := range names {
		until(c.t, javaPatience, name+" asks for its offset", func() bool { return gate.reached(offsetsAsked, name) })
	}
	mend := fail()
	gate.open()
	opened := time.Now()
	until(c.t, patience, "the fault is over", func() bool { return gate.reached(offsetsAnswered, names...) || time.Since(opened) > longestFault })
	mend()
	for i, p := range processes {
		until(c.t, patience, names[i]+" reads", func() bool {
			if !p.Running() {
				c.t.Fatalf("%s ended: %s; stderr: %s", names[i], p.State(), tail(p.stderr))
			}
			out, _ := os.ReadFile(p.stdout)
			m := firstOffsetRead.FindSubmatch(out)
			if m != nil && string(m[1]) != strconv.Itoa(halfReadOffset) {
				c.t.Errorf("%s starts at offset %s, and has committed %d", names[i], m[1], halfReadOffset)
			}
			return m != nil
		})
		p.Kill()
	}
}

// oneCoordinator are flags that give all groups the same coordinator, and members no delay.
var oneCoordinator = []string{"--offsets-topic-num-partitions", "1", "--group-initial-rebalance-delay-ms", "0"}

// breakOffsetsLog restarts the daemon with a directory in place of the segment of __consumer_offsets.
func (c *cluster) breakOffsetsLog(flags ...string) (mend func()) {
	c.t.Helper()
	c.terminate()
	var segment string
	filepath.WalkDir(c.data, func(path string, _ os.DirEntry, _ error) error {
		if strings.Contains(path, consumerOffsets) && filepath.Ext(path) == ".log" {
			segment = path
		}
		return nil
	})
	check := func(errs ...error) {
		if err := errors.Join(errs...); err != nil {
			c.t.Fatal(err)
		}
	}
	check(os.Rename(segment, c.path("segment")), os.Mkdir(segment, 0o755))
	c.startDaemon(flags...)
	return func() { check(os.Remove(segment), os.Rename(c.path("segment"), segment)) }
}

func TestReadersOutlastALogThatCannotBeOpened(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	c := newCluster(newSandbox(t)).withZooKeeper()
	gate := newOffsetGate(t)
	flags := append(c.behindProxy(gate.relay), oneCoordinator...)
	c.startDaemon(flags...)
	c.readThrough(gate, offsetReaders("Scala", "Java-4.4", "muster"), c.fillHalfRead(), func() func() { return c.breakOffsetsLog(flags...) })
}

// A command waits for a coordinator that is not ready, for longer than for one that is down.
func TestMigrationOutlastsALogThatCannotBeOpened(t *testing.T) {
	soakOnly(t, "the coordinator is away for 20 s")
	t.Parallel()
	c := newCluster(newSandbox(t))
	c.startDaemon(oneCoordinator...)
	c.fillHalfRead()("g")
	mend := c.breakOffsetsLog(oneCoordinator...)
	p := c.start("migrate", nil, nil, c.muster, "offsets", "migrate", "g", "--timeout", "5m", "--etcd-endpoints", c.etcd)
	time.Sleep(20 * time.Second) // the length of the fault
	mend()
	p.exits(0, patience)
}

// coordinatorFault is a failure of a coordinator whose partition is in etcd.
type coordinatorFault struct {
	name  string
	brief bool // and clients keep their connections
	fail  func(c *three, coordinator *cluster, others []*cluster) (mend func())
}

var coordinatorFaults = []coordinatorFault{
	{"moved", true, func(c *three, from *cluster, others []*cluster) func() {
		// A daemon takes a partition whose state names it. The connections to the former one stay.
		state := fmt.Sprintf(`{"version":1,"leader":%d,"leader_epoch":1000,"isr":[%[1]d],"store":"etcd"}`, others[0].id)
		c.etcdctl("put", "/brokers/topics/"+consumerOffsets+"/partitions/0/state", state)
		until(c.t, patience, "the coordinator has moved", func() bool { return from.coordinatorID(c.t, "any") != from.id })
		return func() {}
	}},
	{"slow etcd", true, func(_ *three, _ *cluster, others []*cluster) func() { return freezeAll(others) }},
	{"no quorum beyond the session", false, func(c *three, n *cluster, others []*cluster) func() {
		thaw := freezeAll(others)
		until(c.t, 2*patience, "the coordinator loses its session", func() bool { return n.daemon.timesLogged("no longer led here") > 0 })
		return thaw
	}},
	{"stopped", false, func(_ *three, n *cluster, _ []*cluster) func() { n.terminate(); return n.startAgain }},
	{"killed", false, func(_ *three, n *cluster, _ []*cluster) func() { n.daemon.Kill(); return n.startAgain }},
}

// startAgain starts the daemon with its last arguments. The topic's only log may be on its disk.
func (c *cluster) startAgain() {
	c.daemon = c.start("daemon-again", nil, nil, c.daemon.Cmd.Args...)
	c.ready(c.daemon)
}

func freezeAll(nodes []*cluster) (thaw func()) {
	for _, n := range nodes {
		n.daemon.freeze()
	}
	return func() {
		for _, n := range nodes {
			n.daemon.thaw()
		}
	}
}

// readThroughFault is readThrough on three new daemons. before runs while the requests are held.
func readThroughFault(t *testing.T, fault coordinatorFault, readers []offsetReader, before func()) {
	flags := slices.Clone(oneCoordinator)
	if fault.brief {
		// On a busy machine the fault would outlast the default session, and clients would lose their connections.
		flags = append(flags, "--session-timeout", "60s")
	}
	c := newThree(newSandbox(t), flags...).withZooKeeper()
	gate := newOffsetGate(t)
	for _, n := range c.nodes {
		n.daemon = c.start("daemon-"+strconv.Itoa(n.id), nil, nil, n.serverArgs(append(n.behindProxy(gate.relay), c.flags...)...)...)
	}
	for _, n := range c.nodes {
		c.ready(n.daemon)
	}
	commit := c.fillHalfRead()
	c.storeOffsets("etcd")
	c.readThrough(gate, readers, commit, func() func() {
		before()
		at := c.coordinatorID(t, "any") - 1
		return fault.fail(c, c.nodes[at], slices.Delete(slices.Clone(c.nodes), at, at+1))
	})
}

func TestReadersOutlastTheirCoordinator(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	for _, fault := range coordinatorFaults {
		t.Run(fault.name, func(t *testing.T) {
			readThroughFault(t, fault, offsetReaders("kcat", "franz-go"), func() {})
		})
	}
}

// librdkafka repeats no request that it has made for an earlier assignment. It must make a new one,
// and not apply auto.offset.reset.
func TestReaderWhoseAssignmentChangesOutlastsItsCoordinator(t *testing.T) {
	soakOnly(t, "it installs Python packages")
	t.Parallel()
	for _, fault := range coordinatorFaults {
		if !fault.brief {
			continue // librdkafka never asks again if the connection breaks as well
		}
		t.Run(fault.name, func(t *testing.T) {
			var p *process
			reader := offsetReader{"growing", func(c *cluster, name string) func() *process {
				o := &outside{c.sandbox, c.kafka}
				argv := append(o.pythonWith("members", "requirements.txt"), o.source("members", "growing_assignment.py"), c.kafka, name, halfReadTopic)
				return func() *process {
					p = c.start(name, nil, nil, argv...)
					return p
				}
			}}
			readThroughFault(t, fault, []offsetReader{reader}, func() {
				size := p.size()
				until(t, patience, "the assignment changes", func() bool { return p.size() > size })
			})
		})
	}
}
