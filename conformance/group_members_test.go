package conformance

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A member program subscribes to a topic with one client. Its arguments are
//
//	ADDRESSES GROUP TOPIC CLIENT-ID ASSIGNOR SESSION-MS INSTANCE-ID
//
// where the instance id is empty unless the member is static. It prints
//
//	assigned GENERATION           after a rebalance
//	read PARTITION OFFSET VALUE   for each record, before it commits that
//	committed PARTITION OFFSET    once the coordinator has acknowledged the commit
//
// and closes its client on SIGTERM.
//
// The programs of consumerClients also take the assignors server-uniform and server-range, which
// select the consumer protocol. The generation is then the member epoch, and a topic that starts
// with ^ is a regular expression. These programs commit before they give up a partition, end each
// read with the time in µs, and print
//
//	lost                          when the client finds that it is no longer a member

// memberArgs are the arguments of a member program.
type memberArgs struct {
	address, group, topic, name, assignor string
	session                               time.Duration
	instance                              string
	keepsMetadata                         bool // Java 4 does not bootstrap again while no daemon answers
}

func (a memberArgs) list() []string {
	return []string{a.address, a.group, a.topic, a.name, a.assignor, strconv.FormatInt(a.session.Milliseconds(), 10), a.instance}
}

// memberCommand installs what a member program needs and returns its command line.
type memberCommand func(*outside, memberArgs) []string

// groupClient is a client that can join a group.
type groupClient struct {
	client, version string
	assignors       []string
	static          bool // it supports instance ids
	short           bool // it takes part in the short run
	consumer        bool // it uses the consumer protocol
	command         memberCommand
}

func (c *groupClient) String() string {
	if c.consumer {
		return c.client + "-" + c.version + "-consumer"
	}
	return c.client + "-" + c.version
}

// withConsumerProtocol returns the same client, set to the protocol of KIP-848.
func (c groupClient) withConsumerProtocol() *groupClient {
	c.consumer = true
	return &c
}

var (
	allAssignors        = []string{"range", "roundrobin", "sticky", "cooperative-sticky"}
	librdkafkaAssignors = []string{"range", "roundrobin", "cooperative-sticky"}
)

var groupClients = []*groupClient{
	{client: "Java", version: "4.4.0", assignors: allAssignors, static: true, short: true, command: javaMember("4.4.0")},
	{client: "franz-go", version: "1.22.6", assignors: allAssignors, static: true, short: true, command: goMember("franz-go")},
	{client: "sarama", version: "1.63.0", assignors: allAssignors, static: true, short: true, command: goMember("sarama")},
	{client: "kafka-go", version: "0.4.51", assignors: allAssignors[:2], short: true, command: goMember("kafka-go")},
	{client: "kcat", version: "1.7.1", assignors: librdkafkaAssignors, static: true, short: true, command: kcatMember},
	{client: "confluent-kafka", version: "2.16.2", assignors: librdkafkaAssignors, static: true, command: pythonMember("confluent-kafka")},
	{client: "kafka-python", version: "3.0.13", assignors: allAssignors, static: true, command: pythonMember("kafka-python")},
	{client: "aiokafka", version: "0.15.0", assignors: allAssignors[:3], static: true, command: pythonMember("aiokafka")},
	{client: "kafkajs", version: "2.2.4", assignors: []string{"roundrobin"}, command: kafkaJSMember},
	{client: "Java", version: "0.10.2.2", assignors: allAssignors[:2], command: javaMember("0.10.2.2")},
	{client: "Java", version: "0.9.0.1", assignors: allAssignors[:2], command: javaMember("0.9.0.1")},
}

// bilingualClients have both protocols, and consumerClients are the same with the newer one.
var (
	bilingualClients = []*groupClient{clientNamed("Java-4.4"), clientNamed("confluent-kafka"), clientNamed("franz-go")}
	consumerClients  = []*groupClient{clientNamed("Java-4.4").withConsumerProtocol(), clientNamed("confluent-kafka").withConsumerProtocol(), franzConsumer}
	franzConsumer    = clientNamed("franz-go").withConsumerProtocol()
)

// clientNamed returns the first client whose name and version start with a prefix.
func clientNamed(prefix string) *groupClient {
	return groupClients[slices.IndexFunc(groupClients, func(c *groupClient) bool { return strings.HasPrefix(c.String(), prefix) })]
}

// clientsWith returns the clients of this kind of run that have an assignor, except
// kafka-go, which few others can lead; see TestIncompatibleClients.
func clientsWith(assignor string) []*groupClient {
	return slices.DeleteFunc(slices.Clone(groupClients), func(c *groupClient) bool {
		return c.client == "kafka-go" || !c.short && !soaking() || !slices.Contains(c.assignors, assignor)
	})
}

func javaMember(version string) memberCommand {
	return func(o *outside, a memberArgs) []string {
		p := newPeer(o.sandbox, "java", "-Dkafka="+version)
		p.compile(o.source("members", "Member.java"))
		p.options = []string{"-Xmx128m", "-Xlog:disable"} // the JVM would warn on stdout
		p.options = append(p.options, fmt.Sprint("-DkeepsMetadata=", a.keepsMetadata))
		return p.java("Member", a.list()...)
	}
}

// goMember runs a copy of the test binary, which has the Go clients linked in already.
func goMember(client string) memberCommand {
	return func(o *outside, a memberArgs) []string {
		return append([]string{"env", memberVariable + "=" + client, must(o.t, os.Executable)}, a.list()...)
	}
}

func pythonMember(client string) memberCommand {
	return func(o *outside, a memberArgs) []string {
		return slices.Concat(o.pythonWith("members", "requirements.txt"), []string{o.source("members", "member.py"), client}, a.list())
	}
}

func kafkaJSMember(o *outside, a memberArgs) []string {
	return append(o.nodeMember("member.js"), a.list()...)
}
