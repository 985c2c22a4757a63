package conformance

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// kafkaTools are the classes behind the scripts of Kafka 4.4.
var kafkaTools = map[string]string{
	"kafka-acls":                   "AclCommand",
	"kafka-broker-api-versions":    "BrokerApiVersionsCommand",
	"kafka-cluster":                "ClusterTool",
	"kafka-configs":                "ConfigCommand",
	"kafka-console-share-consumer": "consumer.ConsoleShareConsumer",
	"kafka-delegation-tokens":      "DelegationTokenCommand",
	"kafka-delete-records":         "DeleteRecordsCommand",
	"kafka-dump-log":               "DumpLogSegments",
	"kafka-features":               "FeatureCommand",
	"kafka-get-offsets":            "GetOffsetShell",
	"kafka-groups":                 "GroupsCommand",
	"kafka-leader-election":        "LeaderElectionCommand",
	"kafka-log-dirs":               "LogDirsCommand",
	"kafka-metadata-quorum":        "MetadataQuorumCommand",
	"kafka-producer-perf-test":     "ProducerPerformance",
	"kafka-reassign-partitions":    "reassign.ReassignPartitionsCommand",
	"kafka-share-groups":           "consumer.group.ShareGroupCommand",
	"kafka-topics":                 "TopicCommand",
	"kafka-transactions":           "TransactionsCommand",
}

// toolRun is a tool of Kafka 4.4 with its arguments, and what it must print, or must not.
type toolRun struct {
	tool, args string // arguments apart by blanks; AT is the daemon, LOG a log without its suffix, JSON what is to be deleted
	has        []string
	lacks      string
}

// runs has tools run one after the other, and puts each into the table.
func (p *peer) runs(table *peerTable, at, log string, list []toolRun) {
	p.t.Helper()
	records := p.file("records.json", `{"version":1,"partitions":[{"topic":"perf","partition":0,"offset":14000},{"topic":"perf","partition":9,"offset":1}]}`)
	lines := make([][]string, len(list))
	for i, r := range list {
		args := strings.NewReplacer("AT", "--bootstrap-server "+at, "LOG", log, "JSON", records).Replace(r.args)
		lines[i] = append([]string{"org.apache.kafka.tools." + kafkaTools[r.tool]}, strings.Fields(args)...)
	}
	out := p.tools(lines...)
	for i, r := range list {
		table.does("Kafka", "4.4.0", r.tool+" "+strings.Trim(strings.Trim(r.args, "AT"), " "), func() []string {
			wrong := lacks(out[i], r.has...)
			if r.lacks != "" && len(lacks(out[i], r.lacks)) == 0 {
				wrong = append(wrong, fmt.Sprintf("%q is in: %s", r.lacks, out[i]))
			}
			return wrong
		})
	}
}

// Topics are administered by Kafka's own tools and by the admin clients of franz-go and sarama.
func TestAdministration(t *testing.T) {
	soakOnly(t, "downloads and runs Kafka's tools")
	t.Parallel()
	b := newSandbox(t)
	next := newPeer(b, "kafka-4.4")
	table := newPeerTable(t)
	c := newCluster(b)
	c.startDaemon("--offsets-topic-num-partitions", "1")
	next.runs(table, c.kafka, filepath.Join(c.data, "logs", "perf-0", "00000000000000000000"), slices.Concat(topicTools, readingTools))
	c.kadmTopics(table)
	for _, v := range []sarama.KafkaVersion{sarama.V1_0_0_0, sarama.MaxVersion} {
		table.does("sarama", v.String(), "ClusterAdmin: topics, partitions, settings, log directories", func() []string { return c.saramaAdmin(v) })
	}
}

// topicTools administer topics.
var topicTools = []toolRun{
	{"kafka-topics", "AT --create --topic orders --partitions 3 --config segment.bytes=2000000", []string{`^Created topic orders\.$`}, ""},
	{"kafka-topics", "AT --create --topic orders", []string{`already exists|exists already`}, "Created"},
	{"kafka-topics", "AT --create --topic or.ders --partitions 0", []string{`greater than 0|must be 1 or more`}, "Created"},
	{"kafka-topics", "AT --create --topic jobs --replica-assignment 1,1", []string{`^Created topic jobs\.$`}, ""},
	{"kafka-topics", "AT --create --topic gone", []string{`^Created topic gone\.$`}, ""},
	{"kafka-topics", "AT --alter --topic jobs --partitions 4", nil, "Error"},
	{"kafka-topics", "AT --alter --topic jobs --partitions 4", []string{`Error while`}, ""},
	{"kafka-topics", "AT --delete --topic gone", nil, "Error"},
	{"kafka-topics", "AT --delete --topic gone", []string{`Topic 'gone' does not exist as expected`}, ""},
	{"kafka-topics", "AT --list", []string{`^jobs\norders$`}, "gone"},
	{"kafka-topics", "AT --describe --topic jobs", []string{`^Topic: jobs\tTopicId: \S{22}\tPartitionCount: 4\tReplicationFactor: 1\t`,
		`^\tTopic: jobs\tPartition: 3\tLeader: 1\tReplicas: 1\tIsr: 1`}, ""},
	{"kafka-configs", "AT --alter --entity-type topics --entity-name orders --add-config cleanup.policy=[compact,delete],max.message.bytes=2000000 --delete-config segment.bytes",
		[]string{`^Completed updating config for topic orders\.$`}, ""},
	{"kafka-configs", "AT --alter --entity-type topics --entity-name orders --add-config remote.storage.enable=true", nil, "Completed"},
	{"kafka-configs", "AT --describe --entity-type topics --entity-name orders", []string{
		`^  cleanup.policy=compact,delete sensitive=false synonyms=\{DYNAMIC_TOPIC_CONFIG:cleanup.policy=compact,delete, DEFAULT_CONFIG:log.cleanup.policy=delete\}$`,
		`^  max.message.bytes=2000000 `}, "segment.bytes"},
	{"kafka-configs", "AT --describe --entity-type topics --entity-name orders --all", []string{`^  segment.bytes=1073741824 sensitive=false synonyms=\{DEFAULT_CONFIG:`}, ""},
	{"kafka-configs", "AT --describe --entity-type topics", []string{`^Dynamic configs for topic jobs are:$`, `^Dynamic configs for topic orders are:$`}, ""},
	{"kafka-configs", "AT --describe --entity-type brokers --entity-name 1 --all", []string{`^  offsets.topic.num.partitions=1 sensitive=false synonyms=\{STATIC_BROKER_CONFIG:`,
		`^  log.segment.bytes=1073741824 `}, ""},
	{"kafka-configs", "AT --describe --entity-type brokers", []string{`broker 1|brokers in the cluster`}, ""},
	{"kafka-topics", "AT --describe --topic orders", []string{`Configs: .*max.message.bytes=2000000`}, ""},
}

// readingTools look at what is in a topic, by requests and in its files.
var readingTools = []toolRun{
	{"kafka-topics", "AT --create --topic perf --config segment.bytes=1048576", []string{`^Created`}, ""},
	{"kafka-producer-perf-test", "AT --topic perf --num-records 15000 --record-size 100 --throughput -1", []string{`^15000 records sent`}, ""},
	{"kafka-get-offsets", "AT --topic perf", []string{`^perf:0:15000$`}, ""},
	{"kafka-get-offsets", "AT --topic perf --time earliest", []string{`^perf:0:0$`}, ""},
	{"kafka-get-offsets", "AT --topic perf --time max-timestamp", []string{`^perf:0:\d+$`}, ""},
	{"kafka-get-offsets", "AT --topic perf --time 1000", []string{`^perf:0:0$`}, ""},
	{"kafka-log-dirs", "AT --describe --topic-list perf", []string{`"broker":1,.*"partition":"perf-0","size":1\d{6},"offsetLag":0,"isFuture":false.*"error":null,"logDir":"/.*/logs"`}, "orders"},
	{"kafka-broker-api-versions", "AT", []string{`CreateTopics\(19\): 0 to 7 \[usable: 7\]`, `DescribeTopicPartitions\(75\): 0 \[usable: 0\]`,
		`SaslHandshake\(17\): 0 to 1 `, `CreateAcls\(30\): 0 to 3 `, `AlterUserScramCredentials\(51\): 0 `}, "ERROR"},
	{"kafka-cluster", "cluster-id AT", []string{`^Cluster ID: \S{22}$`}, ""},
	{"kafka-cluster", "list-endpoints AT", []string{`^1 +127.0.0.1 .*unfenced +broker`}, ""},
	{"kafka-transactions", "AT describe-producers --topic perf --partition 0", []string{`^\d+\s+0\s+-1\s+14999\s+\d{13}\s+None`}, ""},
	{"kafka-dump-log", "--print-data-log --deep-iteration --files LOG.log", []string{`^\| offset: 999 .*payload: \S{100}$`, `^baseOffset: 0 .*magic: 2 .*isvalid: true$`}, "(?i)isvalid: false|could not"},
	{"kafka-dump-log", "--index-sanity-check --files LOG.index", []string{`passed sanity check`}, ""},
	{"kafka-dump-log", "--files LOG.index,LOG.timeindex", []string{`^offset: \d+ position: \d+`, `^timestamp: \d{13} offset: \d+`}, "(?i)mismatch|exception|out of order"},
	{"kafka-delete-records", "AT --offset-json-file JSON", []string{`^partition: perf-0\tlow_watermark: 14000$`, `^partition: perf-9\terror: `}, ""},
	{"kafka-get-offsets", "AT --topic perf --time earliest", []string{`^perf:0:14000$`}, ""},
}

// failures turns an error into lines for the table.
func failures(errs ...error) (wrong []string) {
	for _, err := range errs {
		if err != nil {
			wrong = append(wrong, err.Error())
		}
	}
	return wrong
}

func (c *cluster) kadmTopics(table *peerTable) {
	client, err := kgo.NewClient(kgo.SeedBrokers(c.kafka))
	if err != nil {
		c.t.Fatal(err)
	}
	defer client.Close()
	adm, ctx := kadm.NewClient(client), c.t.Context()
	table.does("kadm", "1.20.0", "CreateTopics, ListTopics, UpdatePartitions, DeleteTopics", func() []string {
		size := "70000"
		made, err := adm.CreateTopics(ctx, 2, -1, map[string]*string{"max.message.bytes": &size}, "k1", "k2")
		if wrong := failures(err, made.Error()); wrong != nil {
			return wrong
		}
		grown, err := adm.UpdatePartitions(ctx, 5, "k1")
		list, err2 := adm.ListTopics(ctx, "k1", "k2")
		if wrong := failures(err, grown.Error(), err2, list.Error()); wrong != nil || len(list["k1"].Partitions) != 5 || len(list["k2"].Partitions) != 2 {
			return append(wrong, fmt.Sprint(list))
		}
		gone, err := adm.DeleteTopics(ctx, "k2", "nosuch")
		if err != nil || gone["k2"].Err != nil || gone["nosuch"].Err != kerr.UnknownTopicOrPartition {
			return append(failures(err), fmt.Sprint(gone))
		}
		return nil
	})
	table.does("kadm", "1.20.0", "DescribeTopicConfigs, AlterTopicConfigs, DescribeBrokerConfigs", func() []string {
		policy := "compact"
		altered, err := adm.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.AppendConfig, Name: "cleanup.policy", Value: &policy}}, "k1")
		configs, err2 := adm.DescribeTopicConfigs(ctx, "k1")
		if wrong := failures(err, err2); wrong != nil || altered[0].Err != nil || configs[0].Err != nil {
			return append(wrong, fmt.Sprint(altered, configs))
		}
		wrong := lacks(fmt.Sprint(values(configs[0])), "cleanup.policy=delete,compact", "max.message.bytes=70000")
		brokers, err := adm.DescribeBrokerConfigs(ctx, 1)
		if err != nil || brokers[0].Err != nil {
			return append(failures(err), fmt.Sprint(brokers))
		}
		return append(wrong, lacks(fmt.Sprint(values(brokers[0])), "broker.id=1", "offsets.topic.num.partitions=1")...)
	})
	table.does("kadm", "1.20.0", "DescribeAllLogDirs, OffsetForLeaderEpoch, BrokerMetadata", func() []string {
		dirs, err := adm.DescribeAllLogDirs(ctx, nil)
		if err != nil || dirs[1].Error() != nil || dirs[1].Size() < 1000 {
			return append(failures(err, dirs[1].Error()), fmt.Sprint(dirs))
		}
		var asked kadm.OffsetForLeaderEpochRequest
		asked.Add("perf", 0, 0)
		ends, err := adm.OffsetForLeaderEpoch(ctx, asked)
		if end := ends["perf"][0]; err != nil || end.Err != nil || end.EndOffset != 15000 {
			return append(failures(err), fmt.Sprint(ends))
		}
		meta, err := adm.BrokerMetadata(ctx)
		if err != nil || meta.Controller != 1 || len(meta.Brokers) != 1 {
			return append(failures(err), fmt.Sprint(meta))
		}
		return nil
	})
}

func values(r kadm.ResourceConfig) (list []string) {
	for _, c := range r.Configs {
		list = append(list, c.Key+"="+c.MaybeValue())
	}
	return list
}

func (c *cluster) saramaAdmin(version sarama.KafkaVersion) []string {
	cfg := sarama.NewConfig()
	cfg.Version = version
	adm, err := sarama.NewClusterAdmin([]string{c.kafka}, cfg)
	if err != nil {
		return failures(err)
	}
	defer adm.Close()
	name, size := "sarama-"+version.String(), "70000"
	err = adm.CreateTopic(name, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1, ConfigEntries: map[string]*string{"max.message.bytes": &size}}, false)
	again := adm.CreateTopic(name, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}, false)
	if err != nil || again == nil {
		return append(failures(err), fmt.Sprint("created again: ", again))
	}
	size = "80000"
	wrong := failures(adm.CreatePartitions(name, 3, nil, false), adm.AlterConfig(sarama.TopicResource, name, map[string]*string{"max.message.bytes": &size}, false))
	described, err := adm.DescribeConfigs([]*sarama.ConfigResource{{Type: sarama.TopicResource, Name: name, ConfigNames: []string{"max.message.bytes"}}}, sarama.DescribeConfigsOptions{})
	if err != nil || len(described) != 1 || len(described[0].Configs) != 1 || described[0].Configs[0].Value != size {
		wrong = append(wrong, fmt.Sprint(described, err))
	}
	topics, err := adm.DescribeTopics([]string{name})
	if err != nil || len(topics[0].Partitions) != 3 {
		wrong = append(wrong, fmt.Sprint(topics, err))
	}
	dirs, err := adm.DescribeLogDirs([]int32{1})
	if err != nil || len(dirs[1]) != 1 || !slices.ContainsFunc(dirs[1][0].Topics, func(t sarama.DescribeLogDirsResponseTopic) bool { return t.Topic == name }) {
		wrong = append(wrong, fmt.Sprint(dirs, err))
	}
	return append(wrong, failures(adm.DeleteTopic(name))...)
}
