package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/testkit/rig"
)

// readAnswer reads one frame and returns what follows the correlation id.
func readAnswer(r io.Reader) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(size[:])
	if n < 4 || n > 1<<24 {
		return nil, fmt.Errorf("an answer of %d bytes", n)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, err
	}
	return b[4:], nil
}

// peer is a version of the real Kafka on loopback, with all that it needs.
type peer struct {
	name       string
	address    string
	server     *process // the broker
	logs       string   // its log.dirs; 4.4's only
	controller string   // its address; 4.4's only
	zookeeper  string   // its address; 0.8.2.2's only
	processes  []*process
}

// kill ends the processes. Nothing that they have is needed any more.
func (p *peer) kill() {
	for _, proc := range p.processes {
		proc.Kill()
	}
}

// javaOptions are those of Kafka's own scripts.
var javaOptions = []string{"-Xmx1G", "-Xms1G", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35",
	"-XX:+ExplicitGCInvokesConcurrent", "-Djava.awt.headless=true", "-Djava.net.preferIPv4Stack=true"}

func java(jars string, options []string, class string, args ...string) []string {
	argv := append([]string{"java"}, javaOptions...)
	argv = append(argv, options...)
	return append(append(argv, "-cp", jars, class), args...)
}

// isJVM reports whether the command line of the process is from java.
func (p *process) isJVM() bool { return p.Cmd.Args[0] == "java" }

// serve starts a class that goes on, and waits until it answers.
func (p *peer) serve(ctx context.Context, b *bench, name string, argv []string, answers func() bool) error {
	proc, err := b.start(spec{name: name, args: argv})
	if err != nil {
		return err
	}
	p.processes = append(p.processes, proc)
	p.server = proc
	return until(ctx, 50*time.Millisecond, time.Minute, name+" answers", func() (bool, error) {
		return answers(), proc.Alive()
	})
}

func (b *bench) writeLines(name string, lines ...string) (string, error) {
	path := filepath.Join(b.dir, name)
	return path, os.WriteFile(path, []byte(strings.Join(lines, "\n")+"\n"), 0o644)
}

// java082 returns a function that makes the command line of a class of Kafka 0.8.2.2.
func (b *bench) java082(ctx context.Context) (func(class string, args ...string) []string, error) {
	jars, err := rig.Jars(ctx, b.progress, "kafka-0.8.2")
	if err != nil {
		return nil, err
	}
	// Another JVM may be reading the file of an earlier call.
	log, err := b.writeLines(fmt.Sprintf("log4j-%d.properties", processNumber.Add(1)), rig.Log4j("WARN", "%p %m%n")...)
	return func(class string, args ...string) []string {
		return java(jars, []string{"-Dlog4j.configuration=file:" + log}, class, args...)
	}, err
}

// startKafka082 runs Kafka 0.8.2.2. Without the address of a ZooKeeper, it also runs the
// one that comes with it.
func (b *bench) startKafka082(ctx context.Context, partitions int, zookeeper string) (_ *peer, err error) {
	command, err := b.java082(ctx)
	if err != nil {
		return nil, err
	}
	ports, err := freePorts()
	if err != nil {
		return nil, err
	}
	p := &peer{name: "0.8.2.2", address: loopback(ports.kafka)}
	defer func() {
		if err != nil {
			p.kill()
		}
	}()
	if zookeeper == "" {
		zookeeper = loopback(ports.zookeeper)
		conf, err := b.writeLines("zookeeper.properties", "dataDir="+filepath.Join(b.dir, fmt.Sprint("zookeeper-", ports.zookeeper)), fmt.Sprintf("clientPort=%d", ports.zookeeper),
			"clientPortAddress=127.0.0.1", "maxClientCnxns=0")
		if err != nil {
			return nil, err
		}
		err = p.serve(ctx, b, "zookeeper", command("org.apache.zookeeper.server.quorum.QuorumPeerMain", conf), func() bool { return rig.ZooKeeperAnswers(zookeeper) })
		if err != nil {
			return nil, err
		}
	}
	p.zookeeper = zookeeper
	dir := filepath.Join(b.dir, fmt.Sprintf("kafka-082-%d", ports.kafka))
	conf, err := b.writeLines(filepath.Base(dir)+".properties", "broker.id=1", "host.name=127.0.0.1", fmt.Sprintf("port=%d", ports.kafka), "log.dirs="+dir,
		"zookeeper.connect="+zookeeper, "offsets.topic.replication.factor=1", fmt.Sprintf("num.partitions=%d", partitions))
	if err != nil {
		return nil, err
	}
	return p, p.serve(ctx, b, "kafka-0.8.2.2", command("kafka.Kafka", conf), p.answers)
}

// startKafka44 runs Kafka 4.4, one broker that is its own controller; with synced it
// syncs each append. more are lines of its configuration.
func (b *bench) startKafka44(ctx context.Context, partitions int, synced bool, more ...string) (*peer, error) {
	more = append(more, fmt.Sprintf("num.partitions=%d", partitions))
	if synced {
		more = append(more, "log.flush.interval.messages=1") // flush.messages of all topics
	}
	p, err := b.startBroker44(ctx, 1, nil, more...)
	if err == nil && synced {
		p.name = "4.4, fsync"
	}
	return p, err
}

// startBrokers starts three brokers of Kafka 4.4. The first is also the controller.
func (b *bench) startBrokers(ctx context.Context, more ...string) (brokers []*peer, _ error) {
	var controller *peer
	for id := 1; id <= 3; id++ {
		broker, err := b.startBroker44(ctx, id, controller, more...)
		if err != nil {
			for _, started := range brokers {
				started.kill()
			}
			return nil, err
		}
		brokers = append(brokers, broker)
		controller = brokers[0]
	}
	return brokers, nil
}

// startBroker44 runs a broker of Kafka 4.4. Without a controller it is its own. Listeners among
// the lines of more are added to the usual ones.
func (b *bench) startBroker44(ctx context.Context, id int, controller *peer, more ...string) (*peer, error) {
	jars, err := rig.Jars(ctx, b.progress, "kafka-4.4")
	if err != nil {
		return nil, err
	}
	ports, err := freePorts()
	if err != nil {
		return nil, err
	}
	p := &peer{name: "4.4", address: loopback(ports.kafka), controller: loopback(ports.client)}
	roles, listeners, quorum := "broker,controller", "PLAINTEXT://"+p.address+",CONTROLLER://"+p.controller, "--standalone"
	if controller != nil {
		roles, listeners, quorum, p.controller = "broker", "PLAINTEXT://"+p.address, "--no-initial-controllers", controller.controller
	}
	for _, line := range more {
		if added, ok := strings.CutPrefix(line, "listeners="); ok {
			listeners += "," + added
		}
	}
	lines := append([]string{"offsets.topic.replication.factor=1"}, more...) // the last line of a name counts
	lines = append(lines, "process.roles="+roles, fmt.Sprintf("node.id=%d", id), "controller.quorum.bootstrap.servers="+p.controller,
		"listeners="+listeners, "controller.listener.names=CONTROLLER")
	dir := filepath.Join(b.dir, fmt.Sprintf("kafka-44-%d", ports.kafka))
	p.logs = dir
	conf, err := b.writeLines(filepath.Base(dir)+".properties", append(lines, "log.dirs="+dir)...)
	if err != nil {
		return nil, err
	}
	options := []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	format := java(jars, options, "kafka.tools.StorageTool", "format", quorum, "--config", conf, "--cluster-id", "muster-figures-44AAAA")
	if err := b.call(ctx, "kafka-format", format...); err != nil {
		return nil, err
	}
	if err := p.serve(ctx, b, "kafka-4.4", java(jars, options, "kafka.Kafka", conf), func() bool { return p.answers() }); err != nil {
		p.kill()
		return nil, err
	}
	return p, nil
}

// answers asks for all topics.
func (p *peer) answers() bool {
	_, err := ask(p.address, 3, 0, []byte{0, 0, 0, 0})
	return err == nil
}
