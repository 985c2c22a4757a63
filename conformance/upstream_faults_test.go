package conformance

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// faultyLoad is three brokers and three daemons, with a consumer of each old client.
type faultyLoad struct {
	*oldLoad
	daemons *three
}

// startFaultyLoad starts no producers. If proxied is set, the daemons can be cut off from Kafka.
func startFaultyLoad(t *testing.T, proxied bool) *faultyLoad {
	t.Helper()
	soakOnly(t, "runs three brokers, three daemons and eight clients")
	k := startKafka(newSandbox(t), kafkaSetup{brokers: 3})
	k.createTopic("orders", 6)
	if proxied {
		k.front = k.proxied
	}
	daemons := k.startThreeInFront()
	l := &faultyLoad{newOldLoad(k, daemons.cluster, "orders"), daemons}
	l.addConsumer("registry-0.8", scalaClient)
	l.addConsumer("kafka-0.8", scalaClient, "offsets.storage=kafka", "dual.commit.enabled=false")
	l.addConsumer("member-0.9", java09)
	l.addConsumer("member-0.10", java010)
	return l
}

// addProducers starts a producer of each old client.
func (l *faultyLoad) addProducers(stage string, scalaSettings, javaSettings []string) {
	l.t.Helper()
	const perSecond = 100
	l.addProducer(stage+"-scala", scalaClient, perSecond, scalaSettings...)
	for _, client := range []string{java08, java09, java010} {
		l.addProducer(stage+"-"+client, client, perSecond, javaSettings...)
	}
	l.flows(stage + ": producers have started")
}

// after requires that all clients go on after an event, and that it has cost no commit.
func (l *faultyLoad) after(format string, args ...any) {
	l.t.Helper()
	l.checkCommits()
	l.flows(fmt.Sprintf(format, args...))
}

// Producers that never retry see no error, and each record is stored once and in order, while
// Kafka's brokers are stopped and killed. The Java producers ask for metadata all the time, and
// so ask other daemons than the one that has their requests.
func TestOldClientsOutlastBrokers(t *testing.T) {
	l := startFaultyLoad(t, false)
	l.addProducers("brokers", nil, []string{"metadata.max.age.ms=1000"})
	for _, how := range []string{"stopped", "killed"} {
		for _, b := range l.behind.brokers {
			if how == "killed" {
				b.Kill()
			} else {
				b.terminate()
			}
			l.behind.awaitGone(b, l.topic)
			l.after("broker %d is %s", b.id, how)
			b.restart()
			l.behind.awaitInSync(l.topic, consumerOffsets)
			l.after("broker %d is back", b.id)
		}
	}
	for _, n := range l.daemons.nodes {
		if lines := n.daemon.linesWith("keeps failing|cannot fully use"); len(lines) > 0 {
			t.Errorf("daemon %d takes a restart of a broker for a lasting failure: %s", n.id, lines)
		}
	}
	for name, v := range l.endProducers() {
		if !v.onceInOrder() || len(v.failed) > 0 {
			t.Errorf("%s: %v", name, v)
		}
	}
	l.endConsumers()
}

// A rolling restart of the daemons costs producers on their default settings no record. The Java
// producers report errors for their last requests to each daemon, which are stored all the same.
func TestOldClientsInARollingRestartOfDaemons(t *testing.T) {
	l := startFaultyLoad(t, false)
	l.addProducers("rolling", nil, nil)
	for range 2 {
		for _, n := range l.daemons.nodes {
			began := time.Now()
			n.terminate()
			l.after("daemon %d has stopped in %v", n.id, since(began))
			l.daemons.restart(n)
			l.after("daemon %d is back", n.id)
		}
	}
	for name, v := range l.endProducers() {
		if !v.onceInOrder() {
			t.Errorf("%s: %v", name, v)
		}
	}
	l.endConsumers()
}

// Nothing that was acknowledged is lost or out of order when daemons are killed or cut off from Kafka.
func TestOldClientsOutlastDaemons(t *testing.T) {
	l := startFaultyLoad(t, true)
	l.addProducers("daemons", []string{"request.required.acks=-1"}, []string{"acks=all"})
	for _, n := range l.daemons.nodes {
		n.daemon.Kill()
		l.after("daemon %d is killed", n.id)
		l.daemons.restart(n)
		l.after("daemon %d is back", n.id)
	}
	for _, n := range l.daemons.nodes {
		heal := l.behind.cut(n)
		until(t, patience, "the daemon notices the cut", func() bool { return n.daemon.timesLogged("Kafka is unavailable") > 0 })
		l.after("daemon %d is cut off", n.id)
		heal()
		until(t, patience, "the daemon reaches Kafka", func() bool { return n.daemon.timesLogged("Kafka is available") > 0 })
		l.after("daemon %d is connected", n.id)
	}
	for name, v := range l.endProducers() {
		ackedLate := slices.ContainsFunc(v.overtaken, func(n int) bool { return !slices.Contains(v.failed, n) })
		if len(v.lostAcked) > 0 || ackedLate {
			t.Errorf("%s: %v", name, v)
		}
	}
	l.endConsumers()
}
