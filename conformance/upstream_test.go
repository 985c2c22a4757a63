package conformance

import (
	"testing"
)

// The clients of Kafka 0.8.2.2 write to Kafka 4.4 and read from it through a daemon, and their
// offsets go to the group in Kafka.
func TestOldClientsInFrontOfKafka(t *testing.T) {
	t.Parallel()
	k := startKafka(newSandbox(t), kafkaSetup{settings: []string{"group.initial.rebalance.delay.ms=0"}})
	k.createTopic("orders", 2)
	newOldLoad(k, k.startOneInFront(), "orders").passThrough("billing")
}

// The same with the oldest Kafka that --kafka takes.
func TestOldClientsInFrontOfKafka28(t *testing.T) {
	soakOnly(t, "runs another Kafka with its ZooKeeper")
	t.Parallel()
	k := startKafka2(newSandbox(t), "2.8.2")
	k.createTopic("orders", 2)
	newOldLoad(k, k.startOneInFront(), "orders").passThrough("billing")
}

// passThrough has both producers of 0.8.2.2 write, and a new group of its consumer read the whole
// topic and commit to Kafka. Each record must pass once, without an error.
func (l *oldLoad) passThrough(group string) {
	l.t.Helper()
	l.addProducer(group+"-scala", scalaClient, 200)
	l.addProducer(group+"-java", java08, 200, "compression.type=gzip")
	l.addConsumer(group, scalaClient, "offsets.storage=kafka", "dual.commit.enabled=false")
	l.flows(group)
	for name, v := range l.endProducers() {
		if !v.onceInOrder() || len(v.failed) > 0 {
			l.t.Errorf("%s: %v", name, v)
		}
	}
	if v := l.endConsumers()[group]; v.repeated > 0 {
		l.t.Errorf("%s read %d records twice", group, v.repeated)
	}
}
