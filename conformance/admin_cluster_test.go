package conformance

import (
	"fmt"
	"testing"
)

// Kafka's tools for replicas, quotas, features and the quorum get true answers.
func TestClusterTools(t *testing.T) {
	soakOnly(t, "downloads and runs Kafka's tools")
	t.Parallel()
	b := newSandbox(t)
	next, table := newPeer(b, "kafka-4.4"), newPeerTable(t)
	plan := func(name string, broker int) string {
		return " --reassignment-json-file " + next.file(name, fmt.Sprintf(`{"version":1,"partitions":[{"topic":"t","partition":0,"replicas":[%d]}]}`, broker))
	}
	stay, move, empty := plan("stay.json", 1), plan("move.json", 2), next.file("empty.properties", "")
	always := []toolRun{
		{"kafka-topics", "AT --create --topic t --replica-assignment 1", []string{`^Created`}, ""},
		{"kafka-reassign-partitions", "AT --list", []string{`^No partition reassignments found`}, ""},
		{"kafka-reassign-partitions", "AT --execute" + stay, []string{`^Successfully started partition reassignment for t-0`}, ""},
		{"kafka-reassign-partitions", "AT --verify" + stay, []string{`t-0 is completed`, `^Clearing topic-level throttles`}, "exit|Error"},
		{"kafka-reassign-partitions", "AT --cancel" + stay, []string{`None of the specified partition reassignments are active`}, "exit|Error"},
		{"kafka-leader-election", "AT --election-type preferred --all-topic-partitions", nil, "exit|Error|failed"},
		{"kafka-leader-election", "AT --election-type unclean --topic t --partition 0", []string{`^Valid replica already elected for partitions t-0`}, ""},
		{"kafka-features", "AT describe", []string{`^Feature: group.version .*FinalizedVersionLevel: 1\b`, `^Feature: transaction.version .*FinalizedVersionLevel: 2\b`,
			`^Feature: share.version .*FinalizedVersionLevel: 2\b`}, "streams"},
		{"kafka-features", "AT upgrade --feature group.version=1", []string{`^group.version was upgraded to 1`}, ""},
		{"kafka-features", "AT disable --feature group.version", []string{`fixed at level 1`}, ""},
		{"kafka-configs", "AT --describe --entity-type clients", nil, "exit|Error"},
		{"kafka-configs", "AT --alter --entity-type clients --entity-name app --add-config producer_byte_rate=1000", []string{`^exit 1`}, "Completed"},
		{"kafka-configs", "AT --alter --entity-type brokers --entity-name 1 --add-config log.retention.ms=1000", []string{`^exit 1`}, "Completed"},
		{"kafka-configs", "AT --describe --entity-type broker-loggers --entity-name 1", []string{`^  root=INFO `}, ""},
		{"kafka-configs", "AT --alter --entity-type broker-loggers --entity-name 1 --add-config root=DEBUG", []string{`^exit 1`}, "Completed"},
		{"kafka-configs", "AT --describe --entity-type client-metrics", nil, "exit|Error"},
		{"kafka-configs", "AT --alter --entity-type client-metrics --entity-name m --add-config interval.ms=1000", []string{`^exit 1`}, "Completed"},
		{"kafka-delegation-tokens", "AT --describe --command-config " + empty, []string{`^exit 1`}, "Total number"},
		{"kafka-cluster", "unregister AT --id 1", []string{`^exit 1`}, "no longer registered"},
	}
	one := newCluster(b)
	one.startDaemon()
	next.runs(table, one.kafka, "", append(always,
		toolRun{"kafka-metadata-quorum", "AT describe --status", []string{`^LeaderId: +1$`, `^MaxFollowerLag: +0$`}, ""},
		toolRun{"kafka-metadata-quorum", "AT describe --replication", []string{`^1\s.*Leader`}, "Follower"}))

	c := newThree(newSandbox(t))
	c.startAll()
	next.runs(table, c.kafka, "", append(always,
		toolRun{"kafka-reassign-partitions", "AT --execute" + move, []string{`^t-0: Muster cannot move records`}, "Successfully"},
		toolRun{"kafka-metadata-quorum", "AT describe --status", []string{`^LeaderId: +[123]$`, `^CurrentVoters: .*"id": 1,.*"id": 2,.*"id": 3,`}, ""}))
	c.nodes[0].terminate()
	next.runs(table, c.nodes[1].kafka, "", []toolRun{
		{"kafka-metadata-quorum", "AT describe --replication", []string{`^1\s+\S+\s+-1\s.*Follower`, `^[23]\s.*Leader`}, ""},
		{"kafka-leader-election", "AT --election-type preferred --all-topic-partitions", []string{`t-0.*broker 1, which is down`}, ""},
	})
}
