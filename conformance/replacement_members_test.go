package conformance

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// The clients that register themselves.
var (
	oldClient    = &groupClient{client: "Scala", version: "0.8.2.2"}
	musterClient = &groupClient{client: "muster", version: "consume"}
)

func registersItself(m *groupMember) bool { return m.client == oldClient || m.client == musterClient }

// replacementKind is a client with its settings.
type replacementKind struct {
	client    *groupClient
	assignor  string // of a classic member
	static    bool
	settings  []string // of an old consumer
	whitelist string   // likewise
	mortal    bool     // the test waits for the end of its session
}

const (
	storageKafka  = "offsets.storage=kafka"
	rareCommits   = "auto.commit.interval.ms=2000" // so that a hand-over depends on the last commit
	mortalSession = 12 * time.Second
)

var (
	oldZooKeeper = replacementKind{client: oldClient}
	oldDual      = replacementKind{client: oldClient, settings: []string{storageKafka, "dual.commit.enabled=true"}}
	oldKafka     = replacementKind{client: oldClient, settings: []string{storageKafka, "dual.commit.enabled=false"}}
	oldWhitelist = replacementKind{client: oldClient, whitelist: "eve.*"}
	oldHasty     = replacementKind{client: oldClient, settings: []string{"rebalance.backoff.ms=200", "rebalance.max.retries=100"}}
	musterOwn    = replacementKind{client: musterClient}

	javaEager       = replacementKind{client: clientNamed("Java-4.4"), assignor: "range"}
	javaCooperative = replacementKind{client: clientNamed("Java-4.4"), assignor: "cooperative-sticky"}
	javaStatic      = replacementKind{client: clientNamed("Java-4.4"), assignor: "range", static: true, mortal: true} // it does not leave when it stops
	javaLongStatic  = replacementKind{client: clientNamed("Java-4.4"), assignor: "range", static: true}

	java848    = replacementKind{client: consumerClients[0]}
	rdkafka848 = replacementKind{client: consumerClients[1]}
	franz848   = replacementKind{client: franzConsumer}
)

// newTimedKafka082 is newKafka082 for consumers that print times, and the steps of their
// rebalances in order with their records.
func newTimedKafka082(b *sandbox) *peer {
	b.t.Helper()
	p := newKafka082(b, "log4j.logger.kafka.consumer.ZookeeperConsumerConnector=INFO, B",
		"log4j.appender.B=org.apache.log4j.ConsoleAppender", "log4j.appender.B.layout=org.apache.log4j.SimpleLayout")
	p.options = append(p.options, "-Dtimed=true")
	return p
}

// join starts a member. Its output is translated so that the generation of a read changes
// whenever the member may have been given the partition anew.
func (l *replacement) join(k replacementKind) *groupMember {
	l.t.Helper()
	return l.joinAs(k, fmt.Sprintf("%03d-%s", len(l.members), k.client))
}

func (l *replacement) joinAs(k replacementKind, name string) *groupMember {
	l.t.Helper()
	session := longestZooKeeperSession
	if k.mortal {
		session = mortalSession
	}
	m := &groupMember{memberOutput: memberOutput{name: name}, client: k.client}
	switch k.client {
	case oldClient:
		m.translate = countAssignments(translateOld)
		l.enlist(m, l.jars.startOldConsumer(oldConsumer{zookeeper: l.site.zookeeper, group: scriptGroup, name: name,
			topics: []string{classicTopic}, whitelist: k.whitelist, session: session, settings: append([]string{rareCommits}, k.settings...)}))
	case musterClient:
		m.translate = translateMuster
		l.enlist(m, l.site.startConsumer(name, scriptGroup, classicTopic, "--id", name, "--from-beginning", "--format", `%f %p %o %s %N\n`,
			"--set", rareCommits, "--set", fmt.Sprint("zookeeper.session.timeout.ms=", session.Milliseconds())))
	default:
		l.template.assignor, l.template.session, l.static = k.assignor, session, k.static
		m = l.addAs(k.client, name)
		m.translate = countAssignments(m.translate)
	}
	l.kinds[m] = k
	return m
}

func (k replacementKind) storesInKafka() bool { return slices.Contains(k.settings, storageKafka) }

// countAssignments numbers a member's assignments, since one epoch can have several.
func countAssignments(translate func(string) []string) func(string) []string {
	count := 0
	return func(line string) []string {
		lines := translate(line)
		for i, text := range lines {
			if strings.HasPrefix(text, "assigned") {
				count++
				lines[i] = fmt.Sprint("assigned ", count)
			}
		}
		return lines
	}
}

func translateOld(line string) []string {
	switch record, ok := strings.CutPrefix(line, classicTopic+" "); {
	case ok:
		return []string{"read " + record}
	case strings.Contains(line, "Committing all offsets after clearing the fetcher queues"):
		return []string{"releasing"}
	case strings.Contains(line, " selected partitions :"): // logged before its fetchers start
		return []string{"assigned"}
	}
	return nil
}

// translateMuster takes the fencing token as the generation, and cuts the time to µs.
func translateMuster(line string) []string {
	token, record, _ := strings.Cut(line, " ")
	return []string{"assigned " + token, "read " + record[:len(record)-3]}
}
