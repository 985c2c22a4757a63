package conformance

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/rig"
)

const (
	appTopic      = "events"
	appPartitions = 4
	// inNamespace marks the process that runs TestApps in a network of its own.
	inNamespace = "CONFORMANCE_IN_NAMESPACE"
)

// An app is a released application, with a small main class in peers/apps.
type app struct {
	name, class string
	maven, args []string
	// committed reports whether the cluster has its offsets for all records. The default looks in /consumers.
	committed func(*appRun, *app) bool
	isNew     bool // it starts at Muster, and creates its topics there

	jars  *peer
	runs  []*process
	since int64 // of committed
}

func allApps() []*app {
	var apps []*app
	for _, release := range []string{"2.10/0.8.0", "2.10/0.8.1.1", "2.11/0.9.0.1", "2.11/0.10.2.2", "2.11/0.11.0.3", "2.11/1.1.1"} {
		scala, version, _ := strings.Cut(release, "/")
		apps = append(apps, &app{name: "scala-" + version, class: "ScalaApp", maven: []string{"-Pscala", "-Dscala=" + scala, "-Dkafka=" + version}})
	}
	return append(apps,
		&app{name: "flume", class: "FlumeApp", maven: []string{"-Pflume"}},
		&app{name: "spark-receiver", class: "SparkApp", maven: []string{"-Pspark"}, args: []string{"receiver"}},
		&app{name: "spark-direct", class: "SparkApp", maven: []string{"-Pspark"}, args: []string{"direct"}},
		&app{name: "flink", class: "FlinkApp", maven: []string{"-Pflink"}},
		&app{name: "spring", class: "SpringApp", maven: []string{"-Pspring"}, committed: (*appRun).committedToKafka},
		&app{name: "spring-topic", class: "SpringApp", maven: []string{"-Pspring"}, args: []string{"spring-offsets"}, committed: (*appRun).committedBySpring},
		&app{name: "spring-new", class: "SpringApp", maven: []string{"-Pspring"}, args: []string{"new-offsets"}, committed: (*appRun).committedBySpring, isNew: true},
		&app{name: "samza", class: "SamzaApp", maven: []string{"-Psamza"}, committed: (*appRun).committedBySamza},
		&app{name: "samzanew", class: "SamzaApp", maven: []string{"-Psamza"}, committed: (*appRun).committedBySamza, isNew: true},
	)
}

// Each application moves from Kafka 3.9 on ZooKeeper to three daemons by a change of its addresses, goes on
// where it has stopped, does so again after a restart there, and outlasts a killed daemon.
func TestApps(t *testing.T) {
	soakOnly(t, "runs Spark, Flink and others")
	b := newSandbox(t)
	r := &appRun{sandbox: b, jdk: java8(b), apps: allApps()}
	if only := os.Getenv("APPS"); only != "" {
		r.apps = slices.DeleteFunc(r.apps, func(a *app) bool { return !slices.Contains(strings.Fields(only), a.name) })
	}
	for _, a := range r.apps {
		a.jars = newPeer(b, "apps", a.maven...)
		a.jars.compileWith([]string{filepath.Join(r.jdk, "bin/javac"), "-nowarn", "-proc:none"}, "peers/apps/"+a.class+".java")
	}
	if os.Getenv(inNamespace) == "" {
		r.repeatInNamespace()
		return
	}
	r.kafka = startKafka39(b)
	sessions := &estate{cluster: newCluster(b)}
	r.offsets, r.chroot = sessions.connectZooKeeper(r.kafka.zookeeper), "/kafka"
	r.kafka.createTopic(appTopic, appPartitions)
	r.produce()
	for _, a := range r.apps {
		if !a.isNew {
			r.launch(a, r.kafka.zookeeper, r.kafka.direct)
			r.awaitCommit(a)
			r.stop(a)
		}
	}

	r.daemons = newThree(b, "--kafka", r.kafka.direct, "--zookeeper-from", r.kafka.zookeeper).withZooKeeper()
	r.daemons.startAll()
	r.offsets, r.chroot = sessions.connectZooKeeper(r.daemons.nodes[0].zookeeper), ""
	r.produce()
	for _, a := range r.apps {
		r.resume(a, "its move")
		r.awaitCommit(a)
		r.stop(a)
	}
	r.produce()
	for _, a := range r.apps {
		r.resume(a, "a restart at Muster")
	}

	for _, n := range r.daemons.nodes { // each application uses at least one of them
		n.daemon.Kill()
		r.produce()
		for _, a := range r.apps {
			r.awaitAllRead(a, fmt.Sprint("without daemon ", n.id))
		}
		r.daemons.launch(n)
		n.ready(n.daemon)
	}
}

// An appRun is the cluster of TestApps. The values of its records count up from 0.
type appRun struct {
	*sandbox
	jdk      string
	apps     []*app
	kafka    *upgradedKafka
	offsets  *zk.Conn // to the side at which the applications run
	chroot   string   // of that side
	daemons  *three
	produced int64
}

// java8 returns the home of a JDK 8, without which Spark and Storm do not run.
func java8(b *sandbox) string {
	if home := os.Getenv("JAVA8_HOME"); home != "" {
		return home
	}
	if _, err := exec.LookPath("micromamba"); err != nil {
		missing(b.t, "set JAVA8_HOME, or install micromamba, which fetches Java 8 from conda-forge")
	}
	return cached(b.t, "java-8", nil, func(part string) {
		download(b.t, part, "micromamba", "create", "-y", "-q", "--always-copy", "-p", filepath.Join(part, "jdk"), "-c", "conda-forge", "openjdk=8")
	}) + "/jdk"
}

// repeatInNamespace runs the test again without a network, because Flink, Storm and Samza listen on all
// interfaces. So all downloads come first.
func (r *appRun) repeatInNamespace() {
	newPeer(r.sandbox, "kafka-3.9")
	newPeer(r.sandbox, "kafka-4.4")
	argv := inOwnNetwork(must(r.t, os.Executable), "-test.run", "^"+r.t.Name()+"$", "-test.v", "-test.timeout", "1h", "-binary", must(r.t, musterBinary))
	cmd := exec.CommandContext(r.t.Context(), argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), inNamespace+"=1")
	if out, err := cmd.Output(); err != nil || !strings.Contains(string(out), "--- PASS: "+r.t.Name()) {
		r.t.Fatalf("%v:\n%s", err, out)
	}
}

func (r *appRun) produce() {
	r.t.Helper()
	var records []*kgo.Record
	for range 20 {
		records = append(records, &kgo.Record{Topic: appTopic, Partition: int32(r.produced % appPartitions), Value: fmt.Append(nil, r.produced)})
		r.produced++
	}
	client := r.kafka.connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	defer client.Close()
	if err := client.ProduceSync(r.t.Context(), records...).FirstErr(); err != nil {
		r.t.Fatal(err)
	}
}

// launch starts an application, and waits until it has read all records.
func (r *appRun) launch(a *app, zookeeper, brokers string) {
	r.t.Helper()
	r.startApp(a, zookeeper, brokers)
	r.awaitAllRead(a, "at "+zookeeper)
}

func (r *appRun) startApp(a *app, zookeeper, brokers string) {
	r.t.Helper()
	logging := a.jars.file("log4j.properties", rig.Log4j("WARN", "%d{ABSOLUTE} %p %c{1} %m%n")...)
	a.jars.options = []string{"-Xmx600m", "-Xverify:none", "-Dlog4j.configuration=file:" + logging, "-Djava.io.tmpdir=" + r.dir}
	argv := a.jars.java(a.class, append([]string{zookeeper, brokers, a.name, appTopic}, a.args...)...)
	argv[0] = filepath.Join(r.jdk, "bin/java")
	a.runs = append(a.runs, r.start(a.name, nil, nil, append([]string{"env", "SPARK_LOCAL_IP=127.0.0.1"}, argv...)...))
}

// resume launches an application at the daemons, where it must repeat no record.
func (r *appRun) resume(a *app, after string) {
	r.t.Helper()
	r.launch(a, r.daemons.zookeeper, r.daemons.kafka)
	for value, times := range a.read() {
		if times > 1 {
			r.t.Errorf("%s has read record %d again after %s", a.name, value, after)
		}
	}
}

// stop gives an application the time to end its session.
func (r *appRun) stop(a *app) {
	r.t.Helper()
	p := a.runs[len(a.runs)-1]
	p.signal(syscall.SIGTERM)
	until(r.t, javaPatience, a.name+" ends", func() bool { return !p.Running() })
}

// read returns how often the application has printed each value.
func (a *app) read() map[int]int {
	times := map[int]int{}
	for _, p := range a.runs {
		for words := range wholeLines(p.printed()) {
			if len(words) == 2 && words[0] == "read" {
				times[numberOrMinusOne(words[1])]++
			}
		}
	}
	return times
}

func (r *appRun) awaitAllRead(a *app, event string) {
	r.t.Helper()
	until(r.t, javaPatience, a.name+" reads every record "+event, func() bool {
		time.Sleep(200 * time.Millisecond)
		a.runs[len(a.runs)-1].output() // fails if it has ended
		return len(a.read()) == int(r.produced)
	})
}

func (r *appRun) awaitCommit(a *app) {
	r.t.Helper()
	a.since = 0
	committed := a.committed
	if committed == nil {
		committed = (*appRun).committedToZooKeeper
	}
	until(r.t, javaPatience, a.name+" commits", func() bool {
		time.Sleep(200 * time.Millisecond)
		return committed(r, a)
	})
}

func (r *appRun) committedToZooKeeper(a *app) bool {
	var sum int64
	for p := range appPartitions {
		value, _, _ := r.offsets.Get(fmt.Sprintf("%s/consumers/%s/offsets/%s/%d", r.chroot, a.name, appTopic, p))
		offset, _ := strconv.ParseInt(string(value), 10, 64)
		sum += offset
	}
	return sum == r.produced
}

func (r *appRun) committedToKafka(a *app) bool {
	return r.committedToZooKeeper(a) || sumOf(r.kafka.committed(a.name, appTopic)) == r.produced
}

// Spring writes a record for each one that it has read.
func (r *appRun) committedBySpring(a *app) bool { return sumOf(r.kafka.ends(a.args[0])) >= r.produced }

// Samza writes a checkpoint for each partition at an interval. The first round may be older than the last record.
func (r *appRun) committedBySamza(a *app) bool {
	end := sumOf(r.kafka.ends("__samza_checkpoint_ver_1_for_" + a.name + "_1"))
	if a.since == 0 {
		a.since = end
	}
	return end >= a.since+2*appPartitions
}

func sumOf(offsets map[int]int64) (sum int64) {
	for _, offset := range offsets {
		sum += offset
	}
	return sum
}
