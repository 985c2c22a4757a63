package conformance

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// kafkaSetup describes a real Kafka 4.4 for daemons with --kafka.
type kafkaSetup struct {
	brokers   int      // 0 means 1. Each is also a controller.
	clusterID string   // 22 characters of base64; empty for a default
	protocol  string   // of the listener FRONT; empty for PLAINTEXT
	frontHost string   // that FRONT advertises; empty for 127.0.0.1
	java      []string // more options of the JVM
	settings  []string // NAME=VALUE; they override the others
	format    []string // more arguments of kafka-storage format
}

// realKafka is a running Kafka. Each broker has three listeners for clients:
//
//	DIRECT   plain; also for the test's own client and the other brokers
//	FRONT    with the protocol of the setup
//	PROXIED  plain, behind a proxy that can cut a daemon off
type realKafka struct {
	*peer
	brokers                []*kafkaBroker
	direct, front, proxied string // lists of host:port
	admin                  *kadm.Client
	network                network
}

// kafkaBroker is one process of a realKafka.
type kafkaBroker struct {
	*process
	jars   *peer
	id     int
	config string // path
	data   string // its log.dirs
}

// startKafka starts Kafka 4.4 and waits until all brokers serve.
func startKafka(b *sandbox, s kafkaSetup) *realKafka {
	b.t.Helper()
	k := &realKafka{peer: newPeer(b, "kafka-4.4")}
	k.options = []string{"-Xmx384m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=info", "-Dorg.slf4j.simpleLogger.showDateTime=true",
		"-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS"}
	k.options = append(k.options, s.java...)
	count := max(s.brokers, 1)
	var voters, direct, front, proxied []string
	controllers := freePorts(b, count)
	for i, port := range controllers {
		voters = append(voters, fmt.Sprintf("%d@127.0.0.1:%s", i+1, port))
	}
	var formats []*process
	for i := range count {
		ports := freePorts(b, 3)
		direct, front = append(direct, "127.0.0.1:"+ports[0]), append(front, cmp.Or(s.frontHost, "127.0.0.1")+":"+ports[1])
		proxied = append(proxied, strings.TrimPrefix(k.network.proxy(&cluster{sandbox: b}, "127.0.0.1:"+ports[2]), "http://"))
		listeners, data := "DIRECT://"+direct[i]+",FRONT://"+front[i], k.path("kafka-"+ports[0])
		config := k.file("kafka-"+ports[0]+".properties", slices.Concat([]string{
			"process.roles=broker,controller", fmt.Sprint("node.id=", i+1), "controller.quorum.voters=" + strings.Join(voters, ","),
			"listeners=" + listeners + ",PROXIED://127.0.0.1:" + ports[2] + ",CONTROLLER://127.0.0.1:" + controllers[i],
			"advertised.listeners=" + listeners + ",PROXIED://" + proxied[i],
			"listener.security.protocol.map=DIRECT:PLAINTEXT,PROXIED:PLAINTEXT,CONTROLLER:PLAINTEXT,FRONT:" + cmp.Or(s.protocol, "PLAINTEXT"),
			"controller.listener.names=CONTROLLER", "inter.broker.listener.name=DIRECT", "log.dirs=" + data,
		}, smallKafka(count), s.settings)...)
		k.brokers = append(k.brokers, &kafkaBroker{jars: k.peer, id: i + 1, config: config, data: data})
		args := append([]string{"format", "--config", config, "--cluster-id", cmp.Or(s.clusterID, "muster-conformance-44A")}, s.format...)
		formats = append(formats, k.start("tool", nil, nil, k.java("kafka.tools.StorageTool", args...)...))
	}
	k.direct, k.front, k.proxied = strings.Join(direct, ","), strings.Join(front, ","), strings.Join(proxied, ",")
	for i, broker := range k.brokers {
		formats[i].exits(0, javaPatience)
		broker.launch()
	}
	for _, broker := range k.brokers {
		broker.awaitStarted()
	}
	k.admin = kadm.NewClient(k.connect())
	return k
}

// smallKafka returns settings that keep a cluster of so many brokers cheap.
func smallKafka(brokers int) []string {
	return []string{
		fmt.Sprint("default.replication.factor=", brokers), fmt.Sprint("offsets.topic.replication.factor=", brokers),
		fmt.Sprint("min.insync.replicas=", brokers/2+1), "offsets.topic.num.partitions=3", "auto.create.topics.enable=false",
		"num.network.threads=1", "num.io.threads=2", "background.threads=2", "log.cleaner.dedupe.buffer.size=2097152",
	}
}

func (b *kafkaBroker) launch() {
	b.jars.t.Helper()
	b.process = b.jars.start("kafka-"+strconv.Itoa(b.id), nil, nil, b.jars.java("kafka.Kafka", b.config)...)
}

func (b *kafkaBroker) awaitStarted() {
	b.t.Helper()
	// The line differs between Kafka on KRaft, Kafka on ZooKeeper, and Kafka 0.8.
	started := []string{"Kafka Server started", fmt.Sprintf("[KafkaServer id=%d] started", b.id), fmt.Sprintf("[Kafka Server %d], started", b.id)}
	until(b.t, javaPatience, b.Name+" has started", func() bool {
		if !b.Running() {
			b.t.Fatalf("%s ended: %s", b.Name, b.State())
		}
		time.Sleep(100 * time.Millisecond) // the log is long
		return slices.ContainsFunc(started, func(line string) bool { return b.timesLogged(line) > 0 })
	})
}

// terminate stops the broker in order. kill is the other way.
func (b *kafkaBroker) terminate() {
	b.t.Helper()
	b.signal(syscall.SIGTERM)
	b.exits(128+int(syscall.SIGTERM), javaPatience)
}

// restart starts a broker that has ended, and waits until it serves.
func (b *kafkaBroker) restart() {
	b.jars.t.Helper()
	b.launch()
	b.awaitStarted()
}

// connect returns a client of Kafka itself.
func (k *realKafka) connect(options ...kgo.Opt) *kgo.Client {
	k.t.Helper()
	return (&outside{k.sandbox, k.direct}).connect(options...)
}

// cut holds back all bytes between Kafka and a daemon that was given k.proxied.
func (k *realKafka) cut(daemon *cluster) (heal func()) { return k.network.cut(daemon) }

// createTopic creates a topic with a replica on each broker, and waits until all are in sync.
func (k *realKafka) createTopic(topic string, partitions int) {
	k.t.Helper()
	must(k.t, func() (kadm.CreateTopicResponse, error) {
		return k.admin.CreateTopic(k.t.Context(), int32(partitions), int16(len(k.brokers)), nil, topic)
	})
	k.awaitInSync(topic)
}

// awaitInSync waits until every broker has an in-sync replica of each partition of the topics.
func (k *realKafka) awaitInSync(topics ...string) {
	k.t.Helper()
	k.awaitPartitions("all replicas are in sync", topics, func(p kadm.PartitionDetail) bool { return len(p.ISR) == len(k.brokers) })
}

// awaitGone waits until Kafka has replaced a broker that has ended.
func (k *realKafka) awaitGone(b *kafkaBroker, topics ...string) {
	k.t.Helper()
	k.awaitPartitions(b.Name+" is replaced", topics, func(p kadm.PartitionDetail) bool { return !slices.Contains(p.ISR, int32(b.id)) })
}

func (k *realKafka) awaitPartitions(what string, topics []string, is func(kadm.PartitionDetail) bool) {
	k.t.Helper()
	until(k.t, javaPatience, what, func() bool {
		time.Sleep(100 * time.Millisecond)
		metadata, err := k.admin.Metadata(k.t.Context(), topics...)
		all := err == nil && metadata.Topics.Error() == nil
		metadata.Topics.EachPartition(func(p kadm.PartitionDetail) { all = all && p.Leader >= 0 && is(p) })
		return all
	})
}

// committed returns the offsets of the group in Kafka, by partition.
func (k *realKafka) committed(group, topic string) map[int]int64 {
	k.t.Helper()
	offsets := map[int]int64{}
	until(k.t, patience, "Kafka tells the offsets of "+group, func() bool {
		fetched, err := k.admin.FetchOffsets(kadm.RequireStable(k.t.Context()), group) // or a new coordinator may hide the last commit
		for p, o := range fetched[topic] {
			offsets[int(p)] = o.At
		}
		return err == nil && fetched.Ok()
	})
	return offsets
}

// ends returns the end offsets of a topic, by partition.
func (k *realKafka) ends(topic string) map[int]int64 {
	k.t.Helper()
	ends := map[int]int64{}
	until(k.t, patience, "Kafka tells the ends of "+topic, func() bool {
		listed, err := k.admin.ListEndOffsets(k.t.Context(), topic)
		listed.Each(func(o kadm.ListedOffset) { ends[int(o.Partition)] = o.Offset })
		return err == nil && listed.Error() == nil
	})
	return ends
}

// readLog returns the values of a topic as Kafka has them, by partition and offset.
func (k *realKafka) readLog(topic string) map[int][]string {
	k.t.Helper()
	client := k.connect(kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	defer client.Close()
	ctx, cancel := context.WithTimeout(k.t.Context(), patience)
	defer cancel()
	log := map[int][]string{}
	for p, end := range k.ends(topic) {
		for int64(len(log[p])) < end {
			if ctx.Err() != nil {
				k.t.Fatalf("read %s from Kafka: partition %d gave %d of %d records", topic, p, len(log[p]), end)
			}
			client.PollFetches(ctx).EachRecord(func(r *kgo.Record) { log[int(r.Partition)] = append(log[int(r.Partition)], string(r.Value)) })
		}
	}
	return log
}

// startOneInFront starts a daemon with a ZooKeeper port in front of Kafka. Like any cluster, it
// needs its flags again for each later startDaemon.
func (k *realKafka) startOneInFront(flags ...string) *cluster {
	k.t.Helper()
	c := newCluster(k.sandbox).withZooKeeper()
	c.startDaemon(append([]string{"--kafka", k.front}, flags...)...)
	return c
}

// startThreeInFront starts three daemons with ZooKeeper ports in front of Kafka.
func (k *realKafka) startThreeInFront(flags ...string) *three {
	k.t.Helper()
	c := newThree(k.sandbox, append([]string{"--kafka", k.front}, flags...)...).withZooKeeper()
	c.startAll()
	return c
}

// startKafka2 starts one broker of a Kafka 2.x with its ZooKeeper. All its listeners are the same.
func startKafka2(b *sandbox, version string, settings ...string) *realKafka {
	b.t.Helper()
	return newPeer(b, "kafka-2", "-Dkafka="+version).startKafkaOnZooKeeper(settings...)
}

// startKafkaOnZooKeeper is startKafka2 for the jars of any Kafka before 4.0.
func (p *peer) startKafkaOnZooKeeper(settings ...string) *realKafka {
	p.t.Helper()
	k := &realKafka{peer: p}
	ports := freePorts(p.sandbox, 2)
	k.direct, k.front = "127.0.0.1:"+ports[1], "127.0.0.1:"+ports[1]
	k.serveZooKeeper(ports[0])
	config := k.file("kafka-"+ports[1]+".properties", append(slices.Concat(smallKafka(1), settings), "broker.id=1", "listeners=PLAINTEXT://"+k.direct,
		"log.dirs="+k.path("kafka-"+ports[1]), "zookeeper.connect=127.0.0.1:"+ports[0], "zookeeper.connection.timeout.ms=90000")...)
	k.brokers = []*kafkaBroker{k.serveKafka(config)}
	k.admin = kadm.NewClient(k.connect())
	return k
}
