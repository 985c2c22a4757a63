package conformance

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The comparison is in the product's module, which has the table of requests.
func TestRightsAreKafkas(t *testing.T) {
	soakOnly(t, "runs a Kafka with ACLs")
	t.Parallel()
	k := startKafka(newSandbox(t), kafkaSetup{protocol: "SASL_PLAINTEXT", settings: []string{
		"authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS",
		"auto.create.topics.enable=true", "sasl.enabled.mechanisms=PLAIN", "group.consumer.session.timeout.ms=60000",
		`listener.name.front.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="pw" user_bob="pw";`,
		"transaction.state.log.replication.factor=1", "transaction.state.log.min.isr=1", "transaction.state.log.num.partitions=1",
		"share.coordinator.state.topic.replication.factor=1", "share.coordinator.state.topic.min.isr=1", "share.coordinator.state.topic.num.partitions=1",
	}})
	until(t, javaPatience, "Kafka coordinates transactions", func() bool {
		_, _, err := k.connect(kgo.TransactionalID("first")).ProducerID(t.Context())
		return err == nil
	})
	out, err := exec.CommandContext(t.Context(), "go", "test", "-C", "..", "-tags=integration", "./broker/internal/api", "-v", "-timeout=30m", "-run=^TestRightsAreKafkas$", "-twin="+k.direct+","+k.front).CombinedOutput()
	t.Logf("%s", out)
	if err != nil || !strings.Contains(string(out), "--- PASS") {
		t.Fatal("the comparison has not passed:", err)
	}
}

// The consumer of 0.8.2 would take error 29 for "no offset".
func TestOldConsumerKeepsItsOffsetUntilAGrant(t *testing.T) {
	soakOnly(t, "runs an old consumer")
	t.Parallel()
	c := newCluster(newSandbox(t)).withZooKeeper()
	c.startDaemon(append([]string{"--acls", "enforce"}, oneCoordinator...)...)
	acls := func(verb string, resource ...string) {
		c.tool(append([]string{"acls", verb, "--user", "ANONYMOUS", "--operation", "all"}, resource...)...)
	}
	acls("create", "--group", "*")
	acls("create", "--topic", halfReadTopic)
	c.fillHalfRead()("old")
	acls("delete", "--topic", halfReadTopic)
	p := offsetReaders("Scala")[0].install(c, "old")()
	until(t, javaPatience, "its OffsetFetch is denied", func() bool { return c.daemon.timesLogged("request denied") > 0 })
	acls("create", "--topic", halfReadTopic)
	until(t, javaPatience, "it reads", func() bool {
		out, _ := os.ReadFile(p.stdout)
		m := firstOffsetRead.FindSubmatch(out)
		if m != nil && string(m[1]) != fmt.Sprint(halfReadOffset) {
			t.Errorf("it starts at offset %s, and has committed %d", m[1], halfReadOffset)
		}
		return m != nil
	})
}

// Daemon 2 leads one of two partitions, and gets the clients' listener only with its restart.
// sarama takes no part, because it does not retry error 72.
func TestReadersWaitForAListener(t *testing.T) {
	soakOnly(t, "runs a member of each client")
	t.Parallel()
	one := newCluster(newSandbox(t))
	two, ports := newCluster(one.sandbox), freePorts(one.sandbox, 2)
	one.startDaemon(append([]string{"--listener", "NEW=PLAINTEXT://127.0.0.1:" + ports[0]}, oneCoordinator...)...)
	one.fillHalfRead()("first") // the coordinator is daemon 1
	startTwo := func(flags ...string) {
		two.daemon = two.start("two", nil, nil, append([]string{two.muster, "server", "--broker-id", "2", "--data-dir", two.data,
			"--listen", two.kafka, "--etcd-external", one.etcd}, flags...)...)
		two.ready(two.daemon)
	}
	startTwo()
	one.tool("topics", "create", "both", "--partitions", "2")
	for _, p := range []string{"0", "1"} {
		one.feed([]byte("record\n"), "kcat", "-P", "-b", one.kafka, "-t", "both", "-p", p)
	}
	reads := func(p *process) (partitions int) {
		out, _ := os.ReadFile(p.stdout)
		return len(slices.Compact(slices.Sorted(slices.Values(firstRecordRead.FindAllString(string(out), -1)))))
	}
	var readers []*process
	for _, client := range append([]*groupClient{clientNamed("kcat")}, bilingualClients...) {
		name, address := client.String(), "127.0.0.1:"+ports[0]
		argv := client.command(&outside{one.sandbox, address}, memberArgs{address: address, group: name, topic: "both", name: name, assignor: "range", session: longSession})
		readers = append(readers, one.start(name, nil, nil, argv...))
	}
	for _, p := range readers {
		until(t, javaPatience, p.Name+" reads from daemon 1", func() bool { return reads(p) > 0 })
	}
	time.Sleep(20 * time.Second) // the length of the fault
	two.terminate()
	startTwo("--listener", "NEW=PLAINTEXT://127.0.0.1:"+ports[1])
	for _, p := range readers {
		until(t, patience, p.Name+" reads from both", func() bool { return reads(p) == 2 })
	}
}

var firstRecordRead = regexp.MustCompile(`(?m)^(?:read|both) [01] 0 `)
