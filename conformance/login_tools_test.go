package conformance

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
)

// accessTools are runs of Kafka's tools, as the super user ROOT or as ALICE.
var accessTools = []toolRun{
	{"kafka-acls", "ROOT --list", []string{
		`resourceType=TOPIC, name=shop\., patternType=PREFIXED.*\s+\(principal=User:alice, host=\*, operation=READ, permissionType=ALLOW\)`,
		`resourceType=GROUP, name=audit, patternType=LITERAL.*\s+\(principal=User:\*, host=127.9.0.0/16, operation=ALL, permissionType=DENY\)`}, ""},
	{"kafka-acls", "ROOT --list --topic shop.orders --resource-pattern-type match", []string{`name=shop\., `}, "audit"},
	{"kafka-acls", "ROOT --add --allow-principal User:bob --producer --topic orders --transactional-id tx", nil, ""},
	{"kafka-acls", "ROOT --add --deny-principal User:CN=carol,O=shop --deny-host 127.0.0.9 --operation Read --group b --resource-pattern-type prefixed", nil, ""},
	{"kafka-acls", "ROOT --add --allow-principal User:bob --operation DescribeConfigs --cluster", nil, ""},
	{"kafka-acls", "ROOT --remove --force --allow-principal User:alice --operation Read --topic shop. --resource-pattern-type prefixed", nil, ""},
	{"kafka-acls", "ROOT --remove --force --transactional-id tx", nil, ""},
	{"kafka-acls", "ALICE --add --allow-principal User:alice --operation All --cluster", []string{"ClusterAuthorizationException"}, ""},
	{"kafka-configs", "ALICE --entity-type users --entity-name eve --alter --add-config SCRAM-SHA-256=[password=eve-secret]", []string{"^exit 1"}, "Completed"},
	{"kafka-configs", "ROOT --entity-type users --entity-name alice --describe", []string{`'alice' are SCRAM-SHA-256=iterations=4096, SCRAM-SHA-512=iterations=4096`}, "exit"},
	{"kafka-configs", "ROOT --entity-type users --entity-name bob --alter --add-config SCRAM-SHA-512=[iterations=8192,password=bob-secret]", []string{"Completed"}, "exit"},
	{"kafka-configs", "ROOT --entity-type users --entity-name alice --alter --delete-config SCRAM-SHA-512", []string{"Completed"}, "exit"},
	{"kafka-configs", "ROOT --entity-type users --entity-name alice --alter --add-config SCRAM-SHA-256=[password=new-secret]", []string{"Completed"}, "exit"},
	{"kafka-configs", "ROOT --entity-type users --describe", []string{`'alice' are SCRAM-SHA-256=iterations=4096$`, `'bob' are SCRAM-SHA-512=iterations=8192$`}, "exit"},
}

// kafka-acls and kafka-configs show and change the records of muster acls and muster users.
func TestLoginRecordsInKafkaTools(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	g := startGuarded(newCluster(newSandbox(t)))
	g.tool("acls", "create", "--user", "alice", "--operation", "read", "--topic", "shop.", "--prefix")
	g.tool("acls", "create", "--user", "*", "--operation", "all", "--group", "audit", "--deny", "--host", "127.9.0.0/16")
	alice := g.createUser("alice", "alice-secret", "--network", "127.8.0.0/16")
	kafka := newPeer(g.sandbox, "kafka-4.4")
	kafka.options = []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	as := func(l login) string {
		kafka.file(l.User+".properties", l.forJava()...)
		return "AT --command-config " + l.User + ".properties"
	}
	runs := slices.Clone(accessTools)
	for i, r := range runs {
		runs[i].args = strings.NewReplacer("ROOT", as(g.super), "ALICE", as(alice)).Replace(r.args)
	}
	kafka.runs(newPeerTable(t), g.super.Address, "", runs)

	g.tool("acls", "delete", "--user", "bob", "--operation", "create", "--topic", "orders")
	g.checkList("acls", "principal host deny operation resource_type resource_name prefixed",
		"User:* 127.9.0.0/16 true all group audit false",
		"User:CN=carol,O=shop 127.0.0.9 true read group b true",
		"User:bob * false describe topic orders false",
		"User:bob * false describe-configs cluster kafka-cluster false",
		"User:bob * false write topic orders false")
	g.checkList("users", "name super mechanisms networks",
		"alice false [SCRAM-SHA-256] [127.8.0.0/16]", "bob false [SCRAM-SHA-512] []", "root true [SCRAM-SHA-256 SCRAM-SHA-512] []")
	for attempt, want := range map[[3]string]error{
		{"bob", "SCRAM-SHA-512", "bob-secret"}:     nil,
		{"bob", "PLAIN", "bob-secret"}:             nil,
		{"bob", "SCRAM-SHA-256", "bob-secret"}:     kerr.SaslAuthenticationFailed,
		{"alice", "SCRAM-SHA-256", "new-secret"}:   nil,
		{"alice", "SCRAM-SHA-512", "alice-secret"}: kerr.SaslAuthenticationFailed,
		{"alice", "PLAIN", "alice-secret"}:         kerr.SaslAuthenticationFailed,
	} {
		l := alice
		l.User, l.Mechanism, l.Password = attempt[0], attempt[1], attempt[2]
		if err := g.connect(l).Ping(t.Context()); !errors.Is(err, want) {
			t.Errorf("%s logs in with %s: got %v, want %v", l.User, l.Mechanism, err, want)
		}
	}
	g.terminate()
}

// checkList compares fields of what a command lists with sorted rows.
func (g *guarded) checkList(command, fields string, want ...string) {
	g.t.Helper()
	var records []map[string]any
	if err := json.Unmarshal(g.tool(command, "list", "-o", "json"), &records); err != nil {
		g.t.Fatalf("%s list: %v", command, err)
	}
	var got []string
	for _, record := range records {
		var cells []string
		for field := range strings.FieldsSeq(fields) {
			cells = append(cells, fmt.Sprint(record[field]))
		}
		got = append(got, strings.Join(cells, " "))
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		g.t.Errorf("%s list: got %q, want %q", command, got, want)
	}
}
