package conformance

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
)

var groupFlags = []string{"--offsets-topic-num-partitions", "1", "--group-initial-rebalance-delay-ms", "0"}

func startGroupDaemon(t *testing.T) (*cluster, *outside) {
	t.Helper()
	c := newCluster(newSandbox(t))
	c.startDaemon(groupFlags...)
	return c, &outside{c.sandbox, c.kafka}
}

// crashGroupDaemon kills the daemon and starts it again.
func (c *cluster) crashGroupDaemon() {
	c.t.Helper()
	c.daemon.Kill()
	c.startDaemon(groupFlags...)
}

// replace kills a member, alone or with the daemon, and starts another member of the same client.
// Nobody repeats the last commits of a dead member, so its successors depend on what the daemon loads.
func (g *groupRun) replace(m *groupMember, c *cluster, withDaemon bool) {
	g.t.Helper()
	m.kill()
	fault := m.name + " is killed"
	if withDaemon {
		c.crashGroupDaemon()
		fault += " with the daemon"
	}
	g.add(m.client)
	g.settle(fault)
}

// All clients share one group, while the daemon and the members are killed.
func TestAllClientsInOneGroup(t *testing.T) {
	t.Parallel()
	c, o := startGroupDaemon(t)
	clients := clientsWith("roundrobin")
	// franz-go can lead all the others. With a long session it keeps the lead through a stall.
	g := newGroupRun(o, 2*len(clients)+2, "roundrobin", longSession)
	leader := g.add(clientNamed("franz-go"))
	g.settle("the leader joins")
	g.template.session = shortSession
	kafkaGo := g.add(clientNamed("kafka-go"))
	followers := g.addAll(clients)

	c.crashGroupDaemon()
	g.settle("the daemon is killed")
	for i, m := range shortOrFull(followers[:1], followers) {
		g.replace(m, c, i%2 == 0)
	}
	kafkaGo.kill()
	g.settle(kafkaGo.name + " is killed")
	g.leave(leader)
	g.settle("the leader leaves")
	g.judge()
}

// With each assignor, the leader is killed until every client has led the others.
func TestEveryClientLeads(t *testing.T) {
	soakOnly(t, "waits for a session to end for each client and assignor")
	t.Parallel()
	play := func(name, assignor string, clients ...*groupClient) {
		t.Run(name, func(t *testing.T) {
			c, o := startGroupDaemon(t)
			g := newGroupRun(o, 2*len(clients), assignor, shortSession)
			g.addAll(clients)
			led := map[*groupClient]bool{}
			for round := 0; len(led) < len(clients); round++ {
				if round == 5*len(clients) {
					t.Fatalf("only these have led after %d rounds: %v", round, led)
				}
				leader := g.leader()
				led[leader.client] = true
				g.replace(leader, c, round%3 == 1)
			}
			g.judge()
		})
	}
	for _, assignor := range []string{"range", "roundrobin", "cooperative-sticky"} {
		play(assignor, assignor, clientsWith(assignor)...)
	}
	// These avoid the pairs of TestIncompatibleClients.
	play("sticky", "sticky", clientNamed("Java-4.4"), clientNamed("franz-go"), clientNamed("kafka-python"), clientNamed("aiokafka"))
	play("sticky-sarama", "sticky", clientNamed("Java-4.4"), clientNamed("franz-go"), clientNamed("sarama"))
	play("kafka-go", "range", clientNamed("kafka-go"), clientNamed("aiokafka"), clientNamed("Java-0.10"), clientNamed("Java-0.9"))
}

// kafka-go labels its subscription as version 1, but writes and reads only the fields of
// version 0. sarama's sticky assignor rejects the empty user data of a new Python member.
// Brokers pass subscriptions on unread, so these pairs fail on Kafka as on Muster.
// Neither broker converts a group of kafka-go, or one with sarama's sticky user data.
func TestIncompatibleClients(t *testing.T) {
	soakOnly(t, "downloads and runs Kafka")
	t.Parallel()
	const unreadable = "unable to read metadata for member"
	check := func(o *outside) {
		g := newGroupRun(o, 2, "range", longSession)
		for _, pair := range []struct{ assignor, leader, follower, says string }{
			{"range", "Java-4.4", "kafka-go", "Malformed consumer protocol subscription"},
			{"range", "kcat", "kafka-go", "Protocol read buffer underflow"},
			{"range", "confluent-kafka", "kafka-go", "Protocol read buffer underflow"},
			{"range", "kafka-python", "kafka-go", "unpack requires a buffer of 4 bytes"},
			{"range", "kafka-go", "Java-4.4", unreadable},
			{"range", "kafka-go", "franz-go", unreadable},
			{"range", "kafka-go", "sarama", unreadable},
			{"range", "kafka-go", "kcat", unreadable},
			{"range", "kafka-go", "confluent-kafka", unreadable},
			{"sticky", "sarama", "kafka-python", "insufficient data to decode packet"},
			{"sticky", "sarama", "aiokafka", "insufficient data to decode packet"},
		} {
			g.template.group, g.template.assignor = pair.leader+"-leads-"+pair.follower, pair.assignor
			leader := g.add(clientNamed(pair.leader))
			g.settle(leader.name + " joins")
			follower := g.add(clientNamed(pair.follower))
			g.awaitLog(leader, pair.says)
			leader.kill()
			follower.kill()
		}
		for client, assignor := range map[string]string{"kafka-go": "range", "sarama": "sticky"} {
			g.template.group, g.template.assignor = client+"-is-not-converted", assignor
			classic := g.add(clientNamed(client))
			g.settle(classic.name + " joins")
			newer := g.add(franzConsumer)
			g.awaitLog(newer, "GROUP_ID_NOT_FOUND")
			newer.kill()
			g.settle(newer.name + " is refused")
			classic.kill()
		}
	}
	t.Run("Muster", func(t *testing.T) {
		_, o := startGroupDaemon(t)
		check(o)
	})
	t.Run("Kafka", func(t *testing.T) {
		p, address := startKafka44(newSandbox(t))
		check(&outside{p.sandbox, address})
	})
}

// awaitLog waits until a member has logged a text.
func (g *groupRun) awaitLog(m *groupMember, text string) {
	g.t.Helper()
	until(g.t, javaPatience, m.name+" says "+text, func() bool {
		return slices.ContainsFunc([]string{m.process.stderr, m.process.stdout}, func(path string) bool {
			logged, err := os.ReadFile(path)
			return err == nil && strings.Contains(string(logged), text)
		})
	})
}

// A static member that is killed and restarted goes on in the same generation.
func TestStaticMembers(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	for _, client := range groupClients {
		if !client.static {
			continue
		}
		t.Run(client.String(), func(t *testing.T) {
			c, o := startGroupDaemon(t)
			g := newGroupRun(o, 4, "range", longSession)
			g.static = true
			members := []*groupMember{g.add(client), g.add(client)}
			want := g.settle("both join")
			for i, m := range members {
				m.kill()
				if i == 1 && client.client == "Java" { // other clients rejoin when they lose the coordinator
					c.crashGroupDaemon()
				}
				g.addAs(client, m.name)
				if got := g.settle(m.name + " restarts"); got != want {
					t.Fatalf("the restart of %s led from generation %d to %d", m.name, want, got)
				}
			}
			g.judge()
		})
	}
}

// leaveIdle is leave while no records arrive. After SIGTERM kcat
// commits a record that it no longer prints.
func (g *groupRun) leaveIdle(m *groupMember) {
	g.t.Helper()
	g.producing.Lock()
	defer g.producing.Unlock()
	for partition, end := range g.ends {
		until(g.t, patience, m.name+" reads to the end", func() bool {
			g.collect()
			return slices.ContainsFunc(g.live(), func(reader *groupMember) bool { return reader.hasRead(position{partition, end - 1}) })
		})
	}
	g.leave(m)
}

// Each client in turn is the only member. It leaves long before its session ends, and
// the next goes on from its commits. Kafka's tool then decodes the records of all that.
func TestGroupRelay(t *testing.T) {
	soakOnly(t, "downloads all clients and Kafka's tools")
	t.Parallel()
	c, o := startGroupDaemon(t)
	g := newGroupRun(o, 2, "roundrobin", longSession)
	const record = `"group":"stock".*"protocolType":"consumer","generation":`
	want := []string{record + `\d+,"protocol":null,"leader":null,.*"members":\[\]`}
	for _, client := range groupClients {
		m := g.add(client)
		generation := g.settle(m.name + " joins")
		g.leaveIdle(m)
		until(t, patience, m.name+" leaves the group empty", func() bool {
			groups, err := kadm.NewClient(g.client).DescribeGroups(t.Context(), classicGroup)
			return err == nil && groups[classicGroup].State == "Empty"
		})
		pattern := fmt.Sprintf(record+`%d,"protocol":"roundrobin","leader":"%s-.*"clientId":"%[2]s","clientHost":"/127.0.0.1".*"sessionTimeout":%d,`,
			generation, m.name, longSession.Milliseconds())
		if client.client != "kafka-go" { // see TestIncompatibleClients
			pattern += `"subscription":\{"topics":\["events"\]`
		}
		want = append(want, pattern+`.*"assignedPartitions":\[\{"topic":"events","partitions":\[[01],[01]\]`)
	}
	g.judge()

	c.daemon.stopInOrder()
	dump := c.dumpOffsetsLog()
	var records strings.Builder
	for line := range strings.Lines(dump) {
		if strings.Contains(line, `"generation"`) {
			records.WriteString(line)
		} else if strings.HasPrefix(line, "|") && !strings.Contains(line, `"commitTimestamp"`) || strings.Contains(line, "isvalid: false") {
			t.Errorf("kafka-dump-log: %s", line)
		}
	}
	if wrong := lacks(records.String(), want...); len(wrong) > 0 {
		t.Errorf("kafka-dump-log: %d records are missing: %s", len(wrong), wrong[0])
	}
}

// dumpOffsetsLog has Kafka's tool decode partition 0 of __consumer_offsets.
func (c *cluster) dumpOffsetsLog() string {
	c.t.Helper()
	files := must(c.t, func() ([]string, error) {
		return filepath.Glob(filepath.Join(c.data, "logs", "__consumer_offsets-0", "*.log"))
	})
	return newPeer(c.sandbox, "kafka-4.4").tool("org.apache.kafka.tools.DumpLogSegments", "--offsets-decoder", "--files", strings.Join(files, ","))
}

// A group reads from three daemons, each of which is killed in turn, the coordinator among them.
func TestGroupOnThreeDaemons(t *testing.T) {
	soakOnly(t, "runs three daemons and all clients")
	need(t, "etcdctl")
	for _, store := range []string{"disk", "etcd"} {
		t.Run(store, func(t *testing.T) { groupOnThreeDaemons(t, store) })
	}
}

func groupOnThreeDaemons(t *testing.T, store string) {
	c := newThree(newSandbox(t), "--offsets-topic-num-partitions", "3")
	c.startAll()
	c.storeOffsets(store)
	clients := clientsWith("roundrobin")
	g := newGroupRun(&outside{c.sandbox, c.kafka}, 2*len(clients), "roundrobin", shortSession)
	g.compacted = store == "etcd"
	g.addAll(clients)
	for _, n := range c.nodes {
		leader := g.leader()
		leader.kill()
		n.daemon.Kill()
		c.restart(n)
		g.add(leader.client)
		g.settle(fmt.Sprintf("daemon %d and %s are killed", n.id, leader.name))
	}
	g.judge()
}

// The judge notices when the offsets of a real group are moved behind its back.
func TestGroupJudgeSeesMovedOffsets(t *testing.T) {
	soakOnly(t, "starts a daemon to repeat what TestGroupJudge checks")
	t.Parallel()
	_, o := startGroupDaemon(t)
	g := newGroupRun(o, 2, "range", longSession)
	m := g.add(clientNamed("Java-4.4"))
	g.settle("a member joins")
	g.leave(m)
	var moved kadm.Offsets
	moved.AddOffset(classicTopic, 0, 0, -1)
	g.collect()
	until(t, patience, "partition 1 has unread records", func() bool {
		g.producing.Lock()
		defer g.producing.Unlock()
		moved.AddOffset(classicTopic, 1, g.ends[1], -1)
		return !m.hasRead(position{1, g.ends[1] - 1})
	})
	if err := kadm.NewClient(g.client).CommitAllOffsets(t.Context(), classicGroup, moved); err != nil {
		t.Fatal(err)
	}
	g.add(clientNamed("Java-4.4"))
	g.settle("the next joins")
	for _, text := range lacks(strings.Join(g.verdict(), "\n"), `partition:0 offset:0.* had committed`, `nobody read \{partition:1 `) {
		t.Error(text)
	}
}

func TestClientsPageOnGroups(t *testing.T) {
	page := must(t, func() ([]byte, error) { return os.ReadFile("../docs/compatibility.md") })
	for _, c := range groupClients {
		static := map[bool]string{true: "yes", false: "no"}[c.static]
		if row := fmt.Sprintf("\n| %s | %s | %s | %s |", c.client, c.version, strings.Join(c.assignors, ", "), static); !strings.Contains(string(page), row) {
			t.Errorf("docs/compatibility.md has no row that begins with %q", row[1:])
		}
	}
	for _, c := range consumerClients {
		if row := fmt.Sprintf("\n| %s | %s | `", c.client, c.version); !strings.Contains(string(page), row) {
			t.Errorf("docs/compatibility.md has no row that begins with %q", row[1:])
		}
	}
}
