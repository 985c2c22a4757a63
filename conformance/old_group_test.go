package conformance

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// quickRetries replace the old consumer's four tries, 2 s apart.
var quickRetries = []string{"rebalance.backoff.ms=200", "rebalance.max.retries=500"}

func (g *oldGroup) crashDaemon() {
	g.t.Helper()
	g.daemon.Kill()
	g.startDaemon(oldGroupFlags...)
}

// stopPastSession stops a member until the others have taken over, and lets it return.
func (g *oldGroup) stopPastSession(a *actor) {
	g.t.Helper()
	a.freeze()
	a.gone = true
	g.settle(a.id + " is stopped past its session")
	a.gone = false
	a.thaw()
	g.settle(a.id + " returns")
}

// Two consumers of Kafka 0.8.2.2 share a group with muster consume. One member of each kind
// and the daemon are killed.
func TestOldGroup(t *testing.T) {
	t.Parallel()
	g := startOldGroup(t)
	native := g.addMuster("m", longestZooKeeperSession, nil)
	g.settle("muster consume joins") // its commits keep ConsoleConsumer from starting at the log end
	g.addOld(oldConsumer{name: "a", console: true, settings: quickRetries})
	victim := g.addOld(oldConsumer{name: "b", session: shortSession, settings: quickRetries})
	g.settle("two old consumers join")
	g.crash(victim)
	g.settle("an old consumer is killed")
	g.checkTools()
	g.crash(native)
	g.settle("muster consume is killed")
	g.withoutRebalance("the daemon is killed", g.crashDaemon)
	g.conclude()
}

// Old consumers with their default retries go through every fault, with each kind of subscription.
func TestOldGroupFaults(t *testing.T) {
	soakOnly(t, "waits for the end of several sessions")
	t.Parallel()
	for _, c := range []struct {
		name, whitelist string
		console         bool
	}{{"list", "", false}, {"console-list", "", true}, {"console-whitelist", bothTopics, true}} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			g := startOldGroup(t)
			g.whitelist = c.whitelist
			g.resize(extraTopic, 2) // fewer partitions than members
			g.tool("topics", "create", "maxn")
			join := func(name string, session time.Duration) *actor {
				a := g.addOld(oldConsumer{name: name, console: c.console, session: session})
				g.settle(a.id + " joins")
				return a
			}
			native := g.addMuster("m", shortSession, nil)
			g.settle("muster consume joins")
			join("a", longestZooKeeperSession)
			old := join("b", shortSession)
			g.checkTools()
			g.stopPastSession(old)
			g.stopPastSession(native)
			g.crash(old)
			g.settle("an old consumer is killed")
			join("c", longestZooKeeperSession)
			g.crash(native)
			g.settle("muster consume is killed")
			g.addMuster("z", longestZooKeeperSession, nil)
			g.settle("muster consume joins old consumers")
			g.withoutRebalance("the daemon is killed", g.crashDaemon)
			g.withoutRebalance("the daemon is restarted", func() {
				g.daemon.stopInOrder()
				g.startDaemon(oldGroupFlags...)
			})
			g.addMuster("n", longestZooKeeperSession, nil)
			g.settle("the restored watches report a new member")
			g.conclude()
		})
	}
}

// slowOutput blocks at the first '!' until it is released.
type slowOutput struct {
	io.Writer
	once    sync.Once
	blocked chan struct{}
	release chan struct{}
}

func (s *slowOutput) Write(data []byte) (int, error) {
	if bytes.Contains(data, []byte("!")) {
		s.once.Do(func() { close(s.blocked) })
		<-s.release
	}
	return s.Writer.Write(data)
}

// addSlowMuster starts muster consume with the least id. Calling block makes its handler
// hang in a record of a partition of mainTopic, until release is called and 15 s have passed.
func (g *oldGroup) addSlowMuster() (block func(partition int32), release func()) {
	g.t.Helper()
	file := must(g.t, func() (*os.File, error) { return os.Create(g.path("m.out")) })
	out := &slowOutput{Writer: file, blocked: make(chan struct{}), release: make(chan struct{})}
	unblock := sync.OnceFunc(func() { close(out.release) })
	g.t.Cleanup(func() {
		unblock()
		file.Close()
	})
	g.addMuster("m", longestZooKeeperSession, out)
	var handled <-chan time.Time
	block = func(partition int32) {
		g.whenAllPrinted(func() {
			value := bytes.Repeat([]byte("!"), 512<<10) // more than a pipe holds
			if err := g.send(g.t.Context(), &kgo.Record{Topic: mainTopic, Partition: partition, Value: value}); err != nil {
				g.t.Fatal(err)
			}
		})
		select {
		case <-out.blocked:
			handled = time.After(15 * time.Second)
		case <-time.After(patience):
			g.t.Fatal("muster consume does not print the slow record")
		}
	}
	return block, func() {
		<-handled
		unblock()
	}
}

// An old consumer gives up on a partition whose owner has a slow handler. Nobody joins or
// leaves after that, so only the daemon can make it try again.
func TestOldConsumerIsWoken(t *testing.T) {
	soakOnly(t, "a handler takes 15 s")
	t.Parallel()
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			t.Parallel()
			g := startOldGroup(t)
			block, release := g.addSlowMuster()
			g.settle("muster consume joins")
			waiting := g.addOld(oldConsumer{name: "a", console: true})
			g.settle("an old consumer joins")
			block(5)
			g.addOld(oldConsumer{name: "b", console: true}) // partitions 4 and 5 now go to a
			until(t, javaPatience, "the old consumer gives up", func() bool { return waiting.timesLogged("can't rebalance after 4 retries") > 0 })
			if restart {
				g.crashDaemon()
			}
			release()
			g.settle("the handler returns")
			g.conclude()
		})
	}
}

// An old consumer that gave up in its first rebalance would exit.
func TestOldConsumerStartsBehindSlowHandler(t *testing.T) {
	soakOnly(t, "a handler takes 15 s")
	t.Parallel()
	g := startOldGroup(t)
	block, release := g.addSlowMuster()
	g.settle("muster consume joins")
	block(11)
	g.addOld(oldConsumer{name: "a", console: true, session: shortSession})
	waiting := g.addOld(oldConsumer{name: "b", console: true, session: shortSession})
	until(t, javaPatience, "a claim is refused", func() bool { return waiting.timesLogged("waiting for the partition ownership") > 0 })
	release()
	g.settle("the handler returns")
	g.conclude()
}

// The partitions have three homes, so that range and range-numeric differ. The registry has
// a root, members have several streams, one id needs escaping, and topics change.
func TestOldGroupOnThreeDaemons(t *testing.T) {
	soakOnly(t, "runs and kills three daemons")
	t.Parallel()
	b := newSandbox(t)
	b.root = "/old/kafka"
	c := newThree(b, oldGroupFlags...).withZooKeeper()
	c.startAll()
	g := newOldGroup(c.cluster)
	g.addOld(oldConsumer{name: "a", streams: 2})
	g.settle("an old consumer joins with a list")
	if h := g.history.snapshot().homes(t, mainTopic); slices.IsSorted(h) {
		t.Fatalf("the homes are %v, so the strategies do not differ", h)
	}
	g.whitelist = bothTopics
	g.addMuster("m", longestZooKeeperSession, nil, "--streams", "3")
	// This name sorts after "a", and its escaped form before. Stream 10 sorts before stream 2.
	leaving := g.addOld(oldConsumer{name: "~50%", streams: 11, zookeeper: c.nodes[2].zookeeper})
	g.settle("both kinds join with a white list")
	g.resize(extraTopic, 7)
	g.settle("a topic is created")
	g.resize(mainTopic, 19)
	g.settle("a topic grows")
	g.checkTools()
	for _, n := range c.nodes {
		g.withoutRebalance(fmt.Sprintf("daemon %d is killed", n.id), func() {
			n.daemon.Kill()
			g.history.until(patience, "its registration expires", func(tr tree) bool { return tr[n.brokerKey()].Lease == 0 })
			c.launch(n)
			c.ready(n.daemon)
		})
	}
	g.deleteTopic(extraTopic)
	g.settle("a topic is deleted")
	g.terminate(leaving)
	g.settle("an old consumer leaves")
	g.conclude()
}

// awaitLine waits until the process has printed a line.
func (p *process) awaitLine(line string) {
	p.t.Helper()
	until(p.t, patience, p.Name+" prints "+line, func() bool {
		out, err := os.ReadFile(p.stdout)
		return err == nil && slices.Contains(sortedLines(out), line)
	})
}

// The old consumer commits before each rebalance. Its offset in a deleted topic must not
// make the group skip records of a new topic with that name.
func TestOldConsumerAndRecreatedTopic(t *testing.T) {
	soakOnly(t, "starts a JVM")
	t.Parallel()
	c := newCluster(newSandbox(t)).withZooKeeper()
	c.startDaemon(oldGroupFlags...)
	create := func(values string) {
		c.tool("topics", "create", mainTopic)
		c.feed([]byte(values), c.muster, "produce", "--etcd-endpoints", c.etcd, "--topic", mainTopic)
	}
	create("a\nb\n")
	old := newKafka082(c.sandbox).startOldConsumer(oldConsumer{zookeeper: c.zookeeper, group: "g", name: "a", topics: []string{mainTopic},
		settings: []string{"auto.commit.interval.ms=3600000"}})
	old.awaitLine("main 0 1 b")
	old.freeze()
	c.tool("topics", "delete", mainTopic)
	create("c\nd\ne\n")
	old.thaw()
	old.awaitLine("main 0 0 c")
	old.awaitLine("main 0 2 e")
}

// A group has old consumers or members of Kafka's group protocol. Whoever comes second is
// refused, and goes on at the right record once the others have left.
func TestOldConsumerAndClassicGroup(t *testing.T) {
	soakOnly(t, "starts two JVMs")
	t.Parallel()
	need(t, "kcat", "etcdctl")
	c := newCluster(newSandbox(t)).withZooKeeper()
	c.startDaemon(groupFlags...)
	jars, h := newKafka082(c.sandbox), c.watch()
	produce := func(value string) {
		c.feed([]byte(value+"\n"), c.muster, "produce", "--etcd-endpoints", c.etcd, "--topic", mainTopic)
	}
	startKcat := func() *process {
		return c.start("kcat", nil, nil, "kcat", "-b", c.kafka, "-m", "60", "-u", "-G", "g", "-X", "auto.offset.reset=earliest", mainTopic)
	}
	readsOnly := func(p *process, line string) {
		t.Helper()
		p.awaitLine(line)
		p.stopInOrder()
		if got := strings.TrimSpace(tail(p.stdout)); got != line {
			t.Errorf("%s printed %q, want %q", p.Name, got, line)
		}
	}
	o := oldConsumer{zookeeper: c.zookeeper, group: "g", name: "a", topics: []string{mainTopic}}
	c.tool("topics", "create", mainTopic)
	produce("first")
	classic := startKcat()
	classic.awaitLine("first")
	refused := jars.startOldConsumer(o)
	refused.exits(1, javaPatience)
	if refused.timesLogged("NoAuth for /consumers/g/ids/g_a") == 0 || refused.size() > 0 {
		t.Errorf("the registration was not refused: %s", tail(refused.stderr))
	}
	readsOnly(classic, "first")
	c.caughtUp(h)
	h.until(patience, "the classic group is empty", func(tr tree) bool { return tr["/consumers/g/protocol"].Key == nil })

	produce("second")
	old := jars.startOldConsumer(o)
	old.awaitLine("main 0 1 second")
	refused = startKcat()
	until(t, patience, "kcat is refused", func() bool { return refused.timesLogged("Inconsistent group protocol") > 0 })
	refused.Kill()
	readsOnly(old, "main 0 1 second")
	produce("third")
	readsOnly(startKcat(), "third")
}

// Kafka 0.8 fails on a registration with a number beyond 32 bits, and 1,000 hours are one in milliseconds.
func TestOldGroupReadsTheWaitForABatch(t *testing.T) {
	t.Parallel()
	g := startOldGroup(t)
	// Each record starts a process, and a busy machine cannot start 360 in a second.
	g.slowdown.Store(int64(2 * time.Second))
	g.addMuster("m", longestZooKeeperSession, nil, "--exec", "cat", "--batch", "1", "--batch-wait", "1000h")
	g.settle("muster consume joins")
	old := g.addOld(oldConsumer{name: "a", console: true, settings: quickRetries})
	g.settle("an old consumer joins")
	g.terminate(old) // first, because it would use up all its retries if it were stopped during a rebalance
	g.settle("the old consumer leaves")
	g.conclude()
}
