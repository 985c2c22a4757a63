package conformance

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// javaPatience is for programs of Java, which a busy machine takes many seconds to start.
const javaPatience = 3 * patience

// peer is a version of Kafka whose jars Maven has brought here.
type peer struct {
	*sandbox
	classes string // class path
	source  string // peers/<name>/Client.java, which java compiles when it runs it
	address string // of its broker, if one was started: host:port
	options []string
}

// newPeer resolves the jars of peers/<name>/pom.xml, once for each state of that file and
// each of Maven's options, into the user's cache.
func newPeer(b *sandbox, name string, options ...string) *peer {
	b.t.Helper()
	need(b.t, "java", "javac", "mvn")
	pom, err := filepath.Abs(filepath.Join("peers", name, "pom.xml"))
	if err != nil {
		b.t.Fatal(err)
	}
	jars := cached(b.t, name, append([]string{pom}, options...), func(part string) {
		argv := append([]string{"mvn", "-q", "-B", "-U", "-f", pom, "dependency:copy-dependencies", "-DoutputDirectory=" + part}, options...)
		download(b.t, part, argv...)
	})
	return &peer{sandbox: b, classes: filepath.Join(jars, "*"), source: filepath.Join(filepath.Dir(pom), "Client.java")}
}

// compile adds the classes of source files to those of the jars.
func (p *peer) compile(sources ...string) { p.compileWith([]string{"javac"}, sources...) }

func (p *peer) compileWith(javac []string, sources ...string) {
	p.t.Helper()
	classes := cached(p.t, "classes", append([]string{p.classes}, sources...), func(part string) {
		argv := slices.Concat(javac[1:], []string{"-cp", p.classes, "-d", part}, sources)
		if out, err := exec.CommandContext(p.t.Context(), javac[0], argv...).CombinedOutput(); err != nil {
			p.t.Fatalf("javac: %v\n%s", err, out)
		}
	})
	p.classes += ":" + classes
}

// cached returns a directory of the user's cache, which build fills once for each content of
// the files that the key names, and each other word of it. Who else wants the same waits;
// the directory appears by one rename, so that a build that breaks off leaves nothing.
func cached(t testing.TB, name string, key []string, build func(part string)) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.New()
	for _, word := range key {
		text, err := os.ReadFile(word)
		if err != nil {
			text = []byte(word)
		}
		fmt.Fprintf(sum, "%d %s", len(text), text)
	}
	dir := filepath.Join(cache, "muster-conformance", fmt.Sprintf("%s-%x", name, sum.Sum(nil)))
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		t.Fatal(err)
	}
	lock, err := os.Create(dir + ".lock")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	part, err := os.MkdirTemp(filepath.Dir(dir), "part-")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(part)
	build(part)
	if err := os.Rename(part, dir); err != nil {
		t.Fatal(err)
	}
	return dir
}

// A download that breaks off or stands still is tried again, and goes on from what is there.
const (
	downloadAttempts = 4
	downloadLimit    = 3 * time.Minute // of one; all of it takes less than one when nothing is wrong
	downloadPause    = 5 * time.Second
)

// download runs a command that fills a directory.
func download(t testing.TB, part string, argv ...string) {
	t.Helper()
	for left := downloadAttempts - 1; ; left-- {
		ctx, cancel := context.WithTimeout(t.Context(), downloadLimit)
		cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
		cmd.Dir, cmd.WaitDelay = part, time.Second
		out, err := cmd.CombinedOutput()
		cancel()
		if err == nil {
			return
		}
		t.Logf("%s: %v\n%s", argv[0], err, out)
		if left == 0 {
			t.FailNow()
		}
		time.Sleep(downloadPause)
	}
}

// java is the command line of a class, or of a source file.
func (p *peer) java(class string, args ...string) []string {
	// Tiered compilation beyond the first level costs more than it brings in seconds.
	argv := append([]string{"java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Djava.net.preferIPv4Stack=true"}, p.options...)
	return append(append(argv, "-cp", p.classes, class), args...)
}

// tool runs a class to its end and returns what it prints on stdout.
func (p *peer) tool(class string, args ...string) string {
	p.t.Helper()
	proc := p.start("tool", nil, nil, p.java(class, args...)...)
	proc.exits(0, javaPatience)
	out, err := os.ReadFile(proc.stdout)
	if err != nil {
		p.t.Fatal(err)
	}
	return string(out)
}

// serve starts a class that goes on, and waits until its output says so.
func (p *peer) serve(name, class, says string, args ...string) {
	p.t.Helper()
	proc := p.start(name, nil, nil, p.java(class, args...)...)
	until(p.t, javaPatience, name+" says "+says, func() bool {
		if !proc.running() {
			p.t.Fatalf("%s ended: %s", name, proc.state())
		}
		out, err := os.ReadFile(proc.stdout)
		logged, err2 := os.ReadFile(proc.stderr)
		return err == nil && err2 == nil && (bytes.Contains(out, []byte(says)) || bytes.Contains(logged, []byte(says)))
	})
}

// joins makes a consumer of Kafka 4.4 a member of a group, until leave is called.
func (p *peer) joins(kafka, topic, group string) (leave func()) {
	p.t.Helper()
	in, out, err := os.Pipe()
	if err != nil {
		p.t.Fatal(err)
	}
	proc := p.start("member", in, nil, p.java(p.source, "join", kafka, topic, group)...)
	in.Close()
	until(p.t, javaPatience, "a consumer joins", func() bool {
		said, err := os.ReadFile(proc.stdout)
		return err == nil && bytes.Contains(said, []byte("joined"))
	})
	return func() {
		p.t.Helper()
		out.Close()
		proc.exits(0, javaPatience)
	}
}

// file writes a file of the sandbox and returns its path.
func (p *peer) file(name string, lines ...string) string {
	p.t.Helper()
	path := p.path(name)
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
		p.t.Fatal(err)
	}
	return path
}

// newKafka082 returns the jars of Kafka 0.8.2.2 and OldConsumer.java, set to log to stderr.
// logging has more lines for log4j.properties.
func newKafka082(b *sandbox, logging ...string) *peer {
	b.t.Helper()
	p := newPeer(b, "kafka-0.8.2")
	p.compile(filepath.Join(filepath.Dir(p.source), "OldConsumer.java"))
	log := p.file("log4j.properties", append(logging, "log4j.rootLogger=INFO, A", "log4j.appender.A=org.apache.log4j.ConsoleAppender",
		"log4j.appender.A.target=System.err", "log4j.appender.A.layout=org.apache.log4j.PatternLayout", "log4j.appender.A.layout.ConversionPattern=%d{ABSOLUTE} %p %m%n")...)
	p.options = []string{"-Dlog4j.configuration=file:" + log}
	return p
}

// startKafka082 runs Kafka 0.8.2.2 and its ZooKeeper under a chroot, and returns where that is.
func startKafka082(b *sandbox) (p *peer, zookeeper string) {
	b.t.Helper()
	p = newKafka082(b)
	ports := freePorts(b, 2)
	conf := p.file("zookeeper.properties", "dataDir="+p.path("zookeeper"), "clientPort="+ports[0], "clientPortAddress=127.0.0.1", "maxClientCnxns=0")
	p.start("zookeeper", nil, nil, p.java("org.apache.zookeeper.server.quorum.QuorumPeerMain", conf)...)
	address := "127.0.0.1:" + ports[0]
	until(b.t, javaPatience, "ZooKeeper answers", func() bool { return zooKeeperAnswers(address) })
	zookeeper = address + "/old/kafka"
	conf = p.file("broker.properties", "broker.id=1", "host.name=127.0.0.1", "port="+ports[1], "log.dirs="+p.path("log-082"), "zookeeper.connect="+zookeeper,
		"zookeeper.session.timeout.ms=30000", "zookeeper.connection.timeout.ms=60000")
	p.serve("kafka-0.8.2", "kafka.Kafka", "[Kafka Server 1], started", conf)
	p.address = "127.0.0.1:" + ports[1]
	return p, zookeeper
}

func zooKeeperAnswers(address string) bool {
	conn, err := net.DialTimeout("tcp", address, time.Second)
	if err != nil {
		return false
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
		return false
	}
	if _, err := io.WriteString(conn, "ruok"); err != nil {
		return false
	}
	answer, err := io.ReadAll(conn)
	return err == nil && string(answer) == "imok"
}

// startKafka44 runs Kafka 4.4, one broker that is its own controller, and returns its address.
func startKafka44(b *sandbox) (p *peer, address string) {
	b.t.Helper()
	p = newPeer(b, "kafka-4.4")
	p.options = []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=info"}
	ports := freePorts(b, 2)
	conf := p.file("kafka44.properties", "process.roles=broker,controller", "node.id=1", "controller.quorum.bootstrap.servers=127.0.0.1:"+ports[1],
		"listeners=PLAINTEXT://127.0.0.1:"+ports[0]+",CONTROLLER://127.0.0.1:"+ports[1], "controller.listener.names=CONTROLLER", "log.dirs="+p.path("log-44"),
		"offsets.topic.replication.factor=1", "offsets.topic.num.partitions=3")
	p.tool("kafka.tools.StorageTool", "format", "--standalone", "--config", conf, "--cluster-id", "muster-conformance-44A")
	p.serve("kafka-4.4", "kafka.Kafka", "Kafka Server started", conf)
	return p, "127.0.0.1:" + ports[0]
}
