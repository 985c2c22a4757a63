package conformance

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// longestZooKeeperSession is the most that the daemon grants. A stalled machine does not end it.
const longestZooKeeperSession = 40 * time.Second

// oldConsumer describes a process with the high-level consumer of Kafka 0.8.2.2.
type oldConsumer struct {
	zookeeper string // zookeeper.connect
	group     string
	name      string        // consumer.id
	topics    []string      // the subscription, unless there is a whitelist
	whitelist string        // a regular expression
	streams   int           // 0 means 1
	session   time.Duration // 0 means longestZooKeeperSession
	settings  []string      // more properties as NAME=VALUE; they override the others

	// console runs Kafka's ConsoleConsumer, which has one stream, prints only values, and
	// starts at the log end where nothing is committed.
	// Otherwise OldConsumer.java runs, and prints "topic partition offset value".
	console bool
}

// id is the name of the consumer's registration.
func (o oldConsumer) id() string { return o.group + "_" + o.name }

// startOldConsumer starts a consumer with the jars of newKafka082. It reads from the
// smallest offset, and commits five times a second and on SIGTERM.
func (p *peer) startOldConsumer(o oldConsumer) *process {
	p.t.Helper()
	config := p.file(o.id()+".properties", append([]string{
		"zookeeper.connect=" + o.zookeeper, "group.id=" + o.group, "consumer.id=" + o.name,
		fmt.Sprint("zookeeper.session.timeout.ms=", cmp.Or(o.session, longestZooKeeperSession).Milliseconds()),
		fmt.Sprint("zookeeper.connection.timeout.ms=", patience.Milliseconds()),
		"auto.offset.reset=smallest", "auto.commit.interval.ms=200"}, o.settings...)...)
	kind, option, topics := "topics", "--topic", strings.Join(o.topics, ",")
	if o.whitelist != "" {
		kind, option, topics = "whitelist", "--whitelist", o.whitelist
	}
	if o.console {
		return p.start(o.name, nil, nil, p.java("kafka.tools.ConsoleConsumer", "--zookeeper", o.zookeeper, "--consumer.config", config, option, topics)...)
	}
	return p.start(o.name, nil, nil, p.java("OldConsumer", config, strconv.Itoa(max(o.streams, 1)), kind, topics)...)
}
