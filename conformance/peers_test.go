package conformance

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/rig"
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
	classes := must(b.t, func() (string, error) { return rig.Jars(b.t.Context(), b.t.Logf, name, options...) })
	source := must(b.t, func() (string, error) { return filepath.Abs(filepath.Join("peers", name, "Client.java")) })
	return &peer{sandbox: b, classes: classes, source: source}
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

// cached is rig.Cached for a build that fails the test.
func cached(t testing.TB, name string, key []string, build func(part string)) string {
	t.Helper()
	dir, err := rig.Cached(name, key, func(part string) error {
		build(part)
		return nil
	})
	if err != nil {
		t.Fatalf("cache %s: %v", name, err)
	}
	return dir
}

// download runs a command that fills a directory.
func download(t testing.TB, part string, argv ...string) {
	t.Helper()
	if err := rig.Download(t.Context(), t.Logf, part, argv...); err != nil {
		t.Fatal(err)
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
	return proc.printed()
}

// serveZooKeeper starts the ZooKeeper among the jars on a port of loopback, and waits until it answers.
// settings are more lines of its configuration.
func (p *peer) serveZooKeeper(port string, settings ...string) *process {
	p.t.Helper()
	common := []string{"dataDir=" + p.path("zookeeper-"+port), "clientPort=" + port, "clientPortAddress=127.0.0.1",
		"admin.enableServer=false", "4lw.commands.whitelist=ruok"}
	config := p.file("zookeeper-"+port+".properties", append(common, settings...)...)
	server := p.start("zookeeper", nil, nil, p.java("org.apache.zookeeper.server.ZooKeeperServerMain", config)...)
	until(p.t, javaPatience, "ZooKeeper answers", func() bool { return rig.ZooKeeperAnswers("127.0.0.1:" + port) }, server)
	return server
}

// serveKafka starts the Kafka among the jars as broker 1, and waits until it serves.
func (p *peer) serveKafka(config string) *kafkaBroker {
	p.t.Helper()
	broker := &kafkaBroker{jars: p, id: 1, config: config}
	broker.restart()
	return broker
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
	log := p.file("log4j.properties", append(logging, rig.Log4j("INFO", "%d{ABSOLUTE} %p %m%n")...)...)
	p.options = []string{"-Dlog4j.configuration=file:" + log}
	return p
}

// startKafka082 runs Kafka 0.8.2.2 and its ZooKeeper under a chroot, and returns where that is.
func startKafka082(b *sandbox) (p *peer, zookeeper string) {
	b.t.Helper()
	p = newKafka082(b)
	ports := freePorts(b, 2)
	p.serveZooKeeper(ports[0], "maxClientCnxns=0")
	zookeeper = "127.0.0.1:" + ports[0] + "/old/kafka"
	conf := p.file("broker.properties", "broker.id=1", "host.name=127.0.0.1", "port="+ports[1], "log.dirs="+p.path("log-082"), "zookeeper.connect="+zookeeper,
		"zookeeper.session.timeout.ms=30000", "zookeeper.connection.timeout.ms=60000")
	p.serveKafka(conf)
	p.address = "127.0.0.1:" + ports[1]
	return p, zookeeper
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
	p.serveKafka(conf)
	return p, "127.0.0.1:" + ports[0]
}
