package conformance

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	shareGroupsTool = "kafka-share-groups"
	toolFailed      = `^exit|Exception|Error|failed`
	groupSettings   = "AT --entity-type groups --entity-name idle "
	resetIdle       = "AT --reset-offsets --group idle "
	consumeIdle     = "AT --group idle --topic texts --timeout-ms 90000 --formatter-property print.delivery=true --max-messages "
)

// shareTools run while the group busy has a member. The topic texts has the records text-0 to text-4.
var shareTools = []toolRun{
	{"kafka-features", "AT describe", []string{`share.version\s.*FinalizedVersionLevel: 2`}, toolFailed},
	{"kafka-configs", groupSettings + "--alter --add-config share.auto.offset.reset=earliest,share.delivery.count.limit=9,share.isolation.level=read_committed", []string{"Completed"}, toolFailed},
	{"kafka-configs", groupSettings + "--alter --delete-config share.isolation.level", []string{"Completed"}, toolFailed},
	{"kafka-configs", groupSettings + "--alter --add-config share.delivery.count.limit=1", []string{"^exit 1"}, "Completed"},
	{"kafka-console-share-consumer", consumeIdle + "2", []string{`^Delivery:1\s+text-0\nDelivery:1\s+text-1$`}, toolFailed},
	{"kafka-console-share-consumer", consumeIdle + "1 --release", []string{`^Delivery:2\s+text-2$`}, toolFailed},
	{"kafka-console-share-consumer", consumeIdle + "1 --reject", []string{`^Delivery:3\s+text-2$`}, toolFailed},
	{"kafka-configs", groupSettings + "--describe", []string{`share.auto.offset.reset=earliest`, `share.delivery.count.limit=9`}, "isolation"},
	{"kafka-configs", groupSettings + "--describe --all", []string{`share.record.lock.duration.ms=30000`, `share.isolation.level=read_uncommitted`}, toolFailed},
	{"kafka-groups", "AT --list --share", []string{`^busy\s+Share\s+share`, `^idle\s+Share\s+share`}, "Exception|Error"}, // it catches its own exit, and then fails
	{shareGroupsTool, "AT --list", []string{`^busy$`, `^idle$`}, toolFailed},
	{shareGroupsTool, "AT --list --state empty", []string{`^idle\s+Empty`}, "busy"},
	{shareGroupsTool, "AT --describe --group idle", []string{`^idle\s+texts\s+0\s+3\s+2\s*$`}, toolFailed},
	{shareGroupsTool, "AT --describe --all-groups --offsets --verbose", []string{`^idle\s+texts\s+0\s+0\s+3\s+2\s*$`, `^busy\s+jobs\s+2\s`}, toolFailed},
	{shareGroupsTool, "AT --describe --group busy --members --verbose", []string{`^busy\s+\S+\s+/127.0.0.1\s+worker\s.*jobs:0,1,2`}, toolFailed},
	{shareGroupsTool, "AT --describe --group busy --state --verbose", []string{`^busy\s+127.0.0.1:\d+\s+\([123]\)\s+Stable\s+\d+\s+\d+\s+1`}, toolFailed},
	{shareGroupsTool, "AT --describe --group unknown --state", []string{`GroupIdNotFound`}, ""},
	{shareGroupsTool, resetIdle + "--all-topics --to-latest --dry-run", []string{`^idle\s+texts\s+0\s+5`}, toolFailed},
	{shareGroupsTool, resetIdle + "--topic texts --to-current --dry-run --export", []string{`^texts,0,3`}, toolFailed},
	{shareGroupsTool, resetIdle + "--topic texts --to-datetime 2020-01-01T00:00:00.000 --execute", []string{`^idle\s+texts\s+0\s+0`}, toolFailed},
	{shareGroupsTool, resetIdle + "--topic texts:0 --to-offset 4 --execute", []string{`^idle\s+texts\s+0\s+4`}, toolFailed},
	{shareGroupsTool, resetIdle + "--from-file offsets.csv --execute", []string{`^idle\s+texts\s+0\s+1`}, toolFailed},
	{"kafka-console-share-consumer", consumeIdle + "1", []string{`^Delivery:1\s+text-1$`}, toolFailed},
	{shareGroupsTool, "AT --reset-offsets --group new --topic jobs --to-earliest --execute", []string{`^new\s+jobs\s+2\s+0`}, toolFailed},
	{shareGroupsTool, "AT --reset-offsets --group busy --topic jobs --to-earliest --execute", []string{`not empty`}, ""},
	{shareGroupsTool, "AT --delete-offsets --group busy --topic jobs", []string{`(?i)not ?empty|has members`}, "Successful"},
	{shareGroupsTool, "AT --delete-offsets --group idle --topic texts", []string{`^texts\s+Successful`}, toolFailed},
	{shareGroupsTool, "AT --describe --group idle", nil, "texts|Exception"},
	{shareGroupsTool, "AT --delete --group busy", []string{`(?i)not ?empty`}, "was successful"},
	{shareGroupsTool, "AT --delete --group idle --group new", []string{`was successful`}, toolFailed},
	{shareGroupsTool, "AT --list", []string{`^busy$`}, "idle|new"},
}

// Kafka's tools work with share groups, and read the daemon's files.
func TestShareTools(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	s := startTxnSite(newSandbox(t), must(t, musterBinary), 3)
	client := s.connect(kgo.ManualFlushing())
	s.createTopic(client, shareTopic, 3)
	s.createTopic(client, "texts", 1)
	for i := range 5 {
		for _, topic := range []string{shareTopic, "texts"} {
			client.Produce(t.Context(), &kgo.Record{Topic: topic, Value: fmt.Append(nil, "text-", i)}, s.failIfDropped)
		}
	}
	if err := client.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	shareFromEarliest(t, client, "busy")
	shareWorker{franzWorker, "worker", []string{"busy"}, login{Address: s.kafka}}.start(s.sandbox).awaitPrinted("text-4")
	kafka, table := newPeer(s.sandbox, "kafka-4.4"), newPeerTable(t)
	kafka.options = []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	kafka.file("offsets.csv", "texts,0,1")
	kafka.runs(table, s.kafka, "", shareTools)

	segments := func(topic string) string {
		var all []string
		for _, n := range s.nodes {
			all = append(all, must(t, func() ([]string, error) { return filepath.Glob(filepath.Join(n.data, "logs", topic+"-*", "*.log")) })...)
		}
		return strings.Join(all, ",")
	}
	const unreadable = `(?i)^exit|^failed|could not|error at|unknown record|isvalid: false`
	dumps := []toolRun{{"kafka-dump-log", "--share-group-state-decoder --files LOG", []string{
		`"type":"0".*"groupId":"idle".*"stateEpoch":\d+.*"startOffset":4`, `"type":"1".*"groupId":"idle".*"deliveryState":0,"deliveryCount":2`, `"groupId":"idle".*<DELETE>`}, unreadable}}
	if len(s.nodes) == 1 { // three keep the offsets topic in etcd
		dumps = append(dumps, toolRun{"kafka-dump-log", "--offsets-decoder --files " + segments(consumerOffsets), []string{
			`"type":"10".*"clientId":"worker"`, `"type":"11"`, `"type":"12"`, `"type":"13"`, `"type":"14"`, `"type":"15".*"initializedTopics":\[\{[^}]*"topicName":"jobs"`}, unreadable})
	}
	kafka.runs(table, s.kafka, segments("__share_group_state"), dumps)
}

// With --kafka, each client's poll fails and says where to go.
func TestShareConsumersInFrontOfKafka(t *testing.T) {
	soakOnly(t, "runs Kafka")
	t.Parallel()
	k := startKafka(newSandbox(t), kafkaSetup{})
	k.createTopic(shareTopic, 1)
	c := k.startOneInFront()
	for _, kind := range []string{javaImplicit, franzWorker} {
		p := shareWorker{kind, kind, []string{"g"}, login{Address: c.kafka}}.start(c.sandbox)
		p.awaitPrinted("poll: .*Kafka itself")
		p.Kill()
	}
}

// A share consumer needs the right to read its group and its topic, and says which it lacks.
func TestShareRights(t *testing.T) {
	soakOnly(t, "starts a JVM for each user")
	t.Parallel()
	g := startGuarded(newCluster(newSandbox(t)))
	g.createTopic(shareTopic)
	if err := g.admin.ProduceSync(t.Context(), &kgo.Record{Topic: shareTopic, Value: []byte("job-1")}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	const noGroup, noTopic = "(?i)poll: .*group_?authorization", "(?i)poll: .*topic_?authorization"
	for _, user := range []struct{ name, onGroup, onTopic, prints string }{
		{"alice", "read", "read", "job-1"},
		{"bob", "describe", "read", noGroup},
		{"carol", "read", "describe", noTopic},
		{"dave", "read", "describe-configs", noTopic},
	} {
		g.tool("acls", "create", "--user", user.name, "--operation", user.onGroup, "--group", user.name, "--prefix")
		g.tool("acls", "create", "--user", user.name, "--operation", user.onTopic, "--topic", shareTopic)
		l := g.createUser(user.name, user.name+"-secret")
		for _, kind := range []string{javaImplicit, franzWorker} {
			group := user.name + "-" + kind
			shareFromEarliest(t, g.admin, group)
			p := shareWorker{kind, group, []string{group}, l}.start(g.sandbox)
			p.awaitPrinted(user.prints)
			p.Kill()
			if user.name != "alice" && strings.Contains(p.printed(), "job-1") {
				t.Errorf("%s has got a record", group)
			}
		}
	}
}

// The share tests of franz-go pass unmodified.
func TestShareSuiteOfFranzGo(t *testing.T) {
	soakOnly(t, "compiles franz-go's tests")
	// TestShareGroupETL expects every record, but its members may release one five times.
	out := runFranzSuite(newSandbox(t), "Share", "--group-share-delivery-count-limit", "10")
	for _, name := range []string{"ShareGroup", "ShareGroupETL", "ShareGroupAckOnClose", "ShareGroupOffsetsAdmin", "ConsumeRegexShareSkipsInternal"} {
		if !strings.Contains(out, "--- PASS: Test"+name+" ") {
			t.Errorf("Test%s has not passed", name)
		}
	}
}
