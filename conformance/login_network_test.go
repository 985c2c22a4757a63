package conformance

import (
	"strings"
	"testing"
)

// Clients of Kafka 0.8.2.2 have the rights of their network. When a right is taken and given back,
// the producers lose no acknowledged record, and the consumers skip none.
func TestLoginByNetwork(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	g := startGuarded(newCluster(newSandbox(t)).withZooKeeper())
	g.createTopic("orders")
	l := &oldLoad{cluster: g.cluster, topic: "orders", partitions: 1}
	const write, read, join = "write --topic orders", "read --topic orders", "read --group old- --prefix"
	change := func(verb string, rights ...string) {
		for _, right := range rights {
			g.tool(strings.Fields("acls " + verb + " --user legacy --operation " + right)...)
		}
	}
	change("create", write, read, join)
	g.tool("users", "create", "legacy", "--network", "127.9.0.0/16")

	// Outside that network they are anonymous.
	scala := l.addProducer("scala", scalaClient, 200, "request.required.acks=-1")
	failures := func() int { return strings.Count(string(scala.output()), "failed ") }
	stranger := newKafka082(g.sandbox).startOldConsumer(oldConsumer{zookeeper: g.zookeeper, group: "old-stranger", name: "stranger", topics: []string{"orders"}})
	stranger.exits(1, javaPatience)
	until(t, javaPatience, "the anonymous producer fails", func() bool { return failures() > 0 })
	if len(stranger.linesWith("NoAuth")) == 0 || g.logEnd("orders") > 0 {
		t.Fatal("anonymous clients are not refused")
	}

	g.tool("users", "alter", "legacy", "--network", "127.0.0.0/24")
	until(t, patience, "the producer is let in", func() bool { return g.logEnd("orders") > 0 })
	// A consumer that took a refusal for a missing or invalid offset would go to the log's end.
	consume := func(group, store string, settings ...string) {
		g.tool("offsets", "reset", group, "--topic", "orders", "--to-earliest", "--store", store, "--execute")
		l.addConsumer(group, scalaClient, append(settings, "auto.offset.reset=largest")...)
	}
	consume("old-registry", "registry")
	consume("old-topic", "topic", "offsets.storage=kafka", "dual.commit.enabled=false")
	l.addProducer("java", java08, 200, "acks=all")
	l.flows("the network has a user")

	steps := [][]string{{read}, {write}, {join}, {write, read, join}}
	for _, rights := range steps {
		change("delete", rights...)
		g.createUser("after "+strings.Join(rights, " "), "any-secret") // waits for the ACLs
		switch rights[0] {
		case write:
			g.checkProducersStand(failures)
		case read:
			g.checkConsumersStand(l.consumers)
		case join:
			until(t, patience, "a commit is refused", func() bool { return len(l.consumers[0].linesWith("NoAuth")) > 0 })
		}
		change("create", rights...)
		l.flows("given back: " + strings.Join(rights, ", "))
	}
	g.judgeOldLoad(l)
	g.terminate()
}

// checkProducersStand requires that the log does not grow from one reported failure to the next.
func (g *guarded) checkProducersStand(failures func() int) {
	g.t.Helper()
	var ends [2]int
	for i := range ends {
		before := failures()
		until(g.t, patience, "the producer reports a failure", func() bool { return failures() > before })
		ends[i] = g.logEnd("orders")
	}
	if ends[1] != ends[0] {
		g.t.Errorf("%d records were stored without the right", ends[1]-ends[0])
	}
}

// checkConsumersStand requires that they do not follow the log. A fetch that was waiting when the
// right ended may still have brought records.
func (g *guarded) checkConsumersStand(consumers []*steadyConsumer) {
	g.t.Helper()
	for _, c := range consumers {
		until(g.t, patience, c.Name+" logs a refused fetch", func() bool { return len(c.linesWith(`Error for partition`)) > 0 })
	}
	end := g.logEnd("orders")
	until(g.t, patience, "the log grows", func() bool { return g.logEnd("orders") > end+100 })
	for _, c := range consumers {
		for words := range wholeLines(string(c.output())) {
			if numberOrMinusOne(words[2]) >= end {
				g.t.Fatalf("%s has read offset %s without the right", c.Name, words[2])
			}
		}
	}
}

func (g *guarded) judgeOldLoad(l *oldLoad) {
	g.t.Helper()
	for _, p := range l.producers {
		p.stopInOrder()
	}
	log := map[int][]string{0: g.values(l.topic)}
	for _, p := range l.producers {
		v := judgeProducer(p.label, p.printed(), log)
		if len(v.lostAcked)+len(v.repeated)+len(v.overtaken) > 0 || len(v.lost) != len(v.failed) {
			g.t.Fail()
		}
		g.t.Logf("%s: %v", p.label, v)
	}
	for _, c := range l.consumers {
		until(g.t, patience, c.group+" commits the end", func() bool {
			rows := g.describe(c.group).Partitions
			return len(rows) == 1 && rows[0].Offset != nil && int(*rows[0].Offset) == len(log[0])
		})
		c.stopInOrder()
		if v := judgeConsumer(c.printed(), log); len(v.faults) > 0 || v.repeated > 0 {
			g.t.Errorf("%s read %d records again; %q", c.group, v.repeated, v.faults)
		}
	}
}
