package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Storm's spout moves from ZooKeeper to three daemons, outlasts a killed one, and hands over to a
// consumer of Kafka, as the guide says. Neither move skips or repeats a record, although the
// spout is first submitted without the copy of its offsets.
func TestAppsStorm(t *testing.T) {
	soakOnly(t, "runs Storm")
	const path = "/kafkastorm/clicks"
	const fromStart, fromEnd = "-2", "-1"
	b := newSandbox(t)
	r := &appRun{sandbox: b, jdk: java8(b)}
	storm := &app{name: "clicks", class: "StormApp", jars: newPeer(b, "apps", "-Pstorm")}
	storm.jars.compileWith([]string{filepath.Join(r.jdk, "bin/javac"), "-nowarn", "-proc:none"}, "peers/apps/StormApp.java")
	if os.Getenv(inNamespace) == "" {
		r.repeatInNamespace()
		return
	}
	r.kafka = startKafka39(b)
	r.kafka.createTopic(appTopic, appPartitions)
	_, oldPort, _ := strings.Cut(strings.TrimSuffix(r.kafka.zookeeper, "/kafka"), ":")
	sessions := &estate{cluster: newCluster(b)}
	awaitCommit := func(zookeeper string) {
		conn := sessions.connectZooKeeper(zookeeper)
		defer conn.Close()
		storm.committed = func(*appRun, *app) bool { return spoutTotal(conn, path) == r.produced }
		r.awaitCommit(storm)
	}

	r.produce()
	storm.args = []string{"127.0.0.1", oldPort, oldPort, fromStart}
	r.launch(storm, r.kafka.zookeeper, r.kafka.direct)
	awaitCommit(r.kafka.zookeeper)
	storm.runs[0].Kill()

	r.daemons = newThree(b, "--kafka", r.kafka.direct, "--zookeeper-from", r.kafka.zookeeper, "--acls", "enforce")
	port := freePorts(b, 1)[0] // a spout has one port for all servers
	var hosts, addresses []string
	for i, n := range r.daemons.nodes {
		hosts = append(hosts, fmt.Sprint("127.0.0.", i+1))
		n.zookeeper = hosts[i] + ":" + port
		addresses = append(addresses, n.zookeeper)
	}
	r.daemons.startAll()
	first, last := r.daemons.nodes[0], r.daemons.nodes[2]
	first.tool("acls", "create", "--user", "ANONYMOUS", "--operation", "read", "--topic", appTopic) // a spout has no group

	r.produce() // the backlog
	storm.args = []string{strings.Join(hosts, ","), port, oldPort, fromEnd}
	hasty := &app{name: storm.name, class: storm.class, jars: storm.jars, args: storm.args}
	r.startApp(hasty, strings.Join(addresses, ","), r.daemons.kafka)
	until(t, javaPatience, "the commit of the spout without offsets ends its worker", func() bool {
		if len(hasty.read()) == 0 { // only a record after its start makes it commit
			r.produce()
		}
		time.Sleep(time.Second)
		return !hasty.runs[0].Running()
	})
	if hasty.read()[20] > 0 || !strings.Contains(hasty.runs[0].everything(), "NoAuth for "+path) {
		t.Errorf("the spout has not begun at the end, or has ended for another reason:\n%s", hasty.runs[0].everything())
	}
	if !slices.ContainsFunc(r.daemons.nodes, func(n *cluster) bool { return n.daemon.timesLogged("muster cutover copy-spout "+path) > 0 }) {
		t.Error("no daemon's log names the command that copies the offsets")
	}

	status := b.start("status", nil, nil, first.muster, "cutover", "status", "--etcd-endpoints", first.etcd)
	status.exits(1, patience)
	if out := readText(t, status.stdout); !strings.Contains(out, "muster cutover copy-spout "+path) {
		t.Errorf("the status does not name the spout's next step:\n%s", out)
	}
	t.Logf("%s%s%s%s", readText(t, status.stdout), readText(t, status.stderr), asInGuide(first, "cutover copy-spout "+path), first.tool("cutover", "status"))

	r.launch(storm, strings.Join(addresses, ","), r.daemons.kafka)
	for i, n := range r.daemons.nodes {
		n.daemon.Kill()
		r.produce()
		r.awaitAllRead(storm, fmt.Sprint("without daemon ", n.id))
		awaitCommit(addresses[(i+1)%len(addresses)])
		r.daemons.launch(n)
		n.ready(n.daemon)
	}
	storm.runs[1].Kill()
	for value, times := range storm.read() {
		if times > 1 && value < 20 {
			t.Errorf("the spout has read record %d again after its move", value)
		}
	}

	handedOverAt := int(r.produced)
	r.produce()
	asInGuide(last, "offsets import --spout "+path+" --group clicks")
	consumer := r.kafka.connect(kgo.ConsumerGroup("clicks"), kgo.ConsumeTopics(appTopic), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
	got, want := map[int]int{}, map[int]int{}
	for value := handedOverAt; value < int(r.produced); value++ {
		want[value] = 1
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for len(got) < len(want) && ctx.Err() == nil {
		consumer.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got[numberOrMinusOne(string(r.Value))]++ })
	}
	if !maps.Equal(got, want) {
		t.Errorf("Kafka's consumer has read %v, want each record from %d on once", got, handedOverAt)
	}
}

// asInGuide runs a command that the migration guide has.
func asInGuide(c *cluster, command string) []byte {
	c.t.Helper()
	if !strings.Contains(readText(c.t, "../docs/migrate-other.md"), "\nmuster "+command+"\n") {
		c.t.Errorf("the guide lacks the command %s", command)
	}
	return c.tool(strings.Fields(command)...)
}

// spoutTotal returns the sum of a spout's offsets.
func spoutTotal(conn *zk.Conn, path string) (sum int64) {
	for p := range appPartitions {
		var node struct{ Offset int64 }
		value, _, _ := conn.Get(fmt.Sprint(path, "/partition_", p))
		if json.Unmarshal(value, &node) == nil {
			sum += node.Offset
		}
	}
	return sum
}
