//go:build integration

package broker

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// TestTransactionsDirected plays the interleavings that random schedules rarely reach. With three
// daemons, node 0 coordinates the producer, and nodes 1 and 2 the groups.
func TestTransactionsDirected(t *testing.T) {
	for i, test := range []struct {
		name              string
		daemons, protocol int
		play              func(*sim, *simProducer)
	}{
		{"write after its marker", 3, 1, (*sim).writeAfterMarker},
		{"write after its timeout", 3, 2, (*sim).writeAfterTimeout},
		{"offset after a takeover", 3, 1, (*sim).offsetAfterTakeover},
		{"write outside its transaction", 3, 1, (*sim).writeOutside},
		{"late requests", 3, 1, (*sim).lateRequests},
		{"successor", 3, 1, (*sim).successor},
		{"late EndTxn", 1, 1, (*sim).lateEnd},
		{"addition not durable", 1, 1, (*sim).additionNotDurable},
		{"decision not appended", 1, 2, (*sim).decisionNotAppended},
		{"decision durable late", 1, 2, (*sim).decisionDurableLate},
		{"offset not durable", 1, 2, (*sim).offsetNotDurable},
		{"marker not durable", 3, 2, (*sim).markerNotDurable},
		{"marker stored in part", 3, 2, (*sim).markerInPart},
		{"batch overtakes", 3, 1, (*sim).batchOvertakes},
		{"copy does not overtake", 1, 2, (*sim).copyDoesNotOvertake},
		{"input deleted", 1, 2, (*sim).inputDeleted},
		{"young topic", 3, 1, (*sim).youngTopic},
		{"crossed verifications", 3, 2, (*sim).crossedVerifications},
		{"frozen daemon", 3, 2, (*sim).frozenDaemon},
		{"frozen log", 1, 2, (*sim).frozenLog},
		{"dead daemon", 3, 2, (*sim).deadDaemon},
	} {
		t.Run(test.name, func(t *testing.T) {
			if test.daemons > 1 {
				soak.Every(t, 4, i)
			}
			simulate(t, test.daemons, 0, func(s *sim) { test.play(s, s.producer(0, test.protocol, simTimeout)) })
		})
	}
}

// visible counts the committed records of a partition.
func (s *sim) visible(partition int32) int {
	list, _, err := s.read(partition, (*simCall).do)
	s.must(err)
	return len(list)
}

func (s *sim) expectUnstable(group string) {
	s.t.Helper()
	_, err := s.fetchOffset(group, 0, true, (*simCall).once)
	s.expect(err, kerr.UnstableOffsetCommit)
}

// A batch and an offset are verified, and their markers arrive first. The epoch stays the same.
func (s *sim) writeAfterMarker(p *simProducer) {
	s.must(p.add(1).do(), p.addGroup(s.groups[1]).do())
	release := s.hold(0, "reply peer AddPartitionsToTxn", 0)
	batch, offset := p.produce(1).start(1), p.commitOffset(s.groups[1]).start(2)
	s.must(p.finish(false))
	s.expect(release(), true)
	s.expect(<-batch, kerr.TransactionAbortable)
	s.expect(<-offset, kerr.TransactionAbortable)
}

func (s *sim) writeAfterTimeout(p *simProducer) {
	s.must(p.produce(0).do())
	time.Sleep(p.timeout - time.Second)
	release := s.hold(0, "reply peer AddPartitionsToTxn", 0)
	batch, offset := p.produce(1).start(1), p.commitOffset(s.groups[1]).start(2)
	time.Sleep(2 * time.Second)
	s.expect(release(), true)
	s.expect(<-batch, kerr.InvalidProducerEpoch)
	s.expect(<-offset, kerr.TransactionAbortable)
	s.expect(p.produce(2).once(), kerr.InvalidProducerEpoch)
	s.expect(p.commitOffset(s.groups[0]).once(), kerr.InvalidProducerEpoch)
}

// An offset is verified, its marker goes to the group's old coordinator, and the offset to the new one.
func (s *sim) offsetAfterTakeover(*simProducer) {
	p, group := s.producer(2, 1, simTimeout), s.groups[1]
	s.must(p.addGroup(group).do())
	release := s.hold(2, "reply peer AddPartitionsToTxn", 0)
	first, second := p.commitOffset(group).start(0), p.commitOffset(group).start(1)
	s.must(p.finish(false))
	time.Sleep(time.Second) // the successor will not repeat the marker
	defer s.depose(2)()
	s.route(group, 0)
	_, err := s.fetchOffset(group, 2, true, (*simCall).do)
	s.must(err)
	s.expect(release(), true)
	got := map[error]bool{<-first: true, <-second: true}
	s.expect(got[kerr.NotCoordinator] && got[kerr.CoordinatorLoadInProgress], true)
}

func (s *sim) writeOutside(p *simProducer) {
	s.must(p.add(2).do())
	s.expect(p.produce(1).once(), kerr.TransactionAbortable)
	s.expect(p.commitOffset(s.groups[0]).once(), kerr.TransactionAbortable)

	// A tool's marker cannot commit offsets either.
	s.expect(s.call("", &kmsg.WriteTxnMarkersRequest{Version: 1, Markers: []kmsg.WriteTxnMarkersRequestMarker{{ProducerID: p.producerID, Committed: true,
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "__consumer_offsets", Partitions: []int32{offsets.PartitionOf(s.groups[0], 3)}}}}}}).at(1), kerr.InvalidRequest)

	// The verification of one batch says nothing about another producer's.
	for _, partition := range []int32{2, 5} {
		wide, stranger := *p, *p
		wide.topic = fmt.Sprint("wide", partition)
		s.createTopic(wide.topic, 6)
		s.must(wide.add(2, 5).do())
		stranger.producerID++
		c, other := wide.produce(2), stranger.produce(2).req.(*kmsg.ProduceRequest).Topics[0].Partitions[0]
		other.Partition = partition
		topic := &c.req.(*kmsg.ProduceRequest).Topics[0]
		topic.Partitions = append(topic.Partitions, other)
		s.expect(c.once(), kerr.InvalidProducerIDMapping)
		s.expect(c.resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode, int16(0))
	}

	// A write that meets the end of its transaction does not wait for the next one.
	release := s.hold(2, "request peer WriteTxnMarkers", 0)
	late := p.commitOffset(s.groups[0])
	s.must(p.finish(false))
	result := late.start(1)
	s.expect(release(), true)
	s.must(p.addGroup(s.groups[0]).do())
	s.expect(<-result, kerr.CoordinatorNotAvailable)
}

// The markers, verifications and batches of each transaction arrive again during the next.
func (s *sim) lateRequests(p *simProducer) {
	for _, commit := range []bool{true, false, true} {
		echoes := s.takeEchoes()
		s.must(p.write(1, 2))
		for _, echo := range echoes {
			echo()
		}
		s.expect(s.visible(1), int(p.input))
		s.expectUnstable(s.groups[0])
		s.must(p.finish(commit))
	}
}

// A successor's first request waits for the abort, and the zombie can add nothing.
func (s *sim) successor(p *simProducer) {
	s.must(p.write(1))
	defer s.delay(1, "request peer WriteTxnMarkers", 100*time.Millisecond)()
	s.must(s.call(p.id, &kmsg.InitProducerIDRequest{TransactionalID: &p.id, TransactionTimeoutMillis: 1000}).once())
	s.expect(p.produce(1).once(), kerr.InvalidProducerEpoch)
	s.expect(p.commitOffset(s.groups[0]).once(), kerr.InvalidProducerEpoch)
	s.expect(p.finish(true), kerr.ProducerFenced)
	p.producerID++
	s.expect(p.produce(2).once(), kerr.InvalidProducerIDMapping)
}

func (s *sim) lateEnd(p *simProducer) {
	for _, next := range []*simCall{p.add(0), p.addGroup(s.groups[0])} {
		s.must(p.write(0))
		remove := s.delay(0, "request client EndTxn", time.Second)
		late := p.end(true).start(0)
		remove()
		s.must(p.finish(true), next.do())
		s.expect(<-late, kerr.NetworkException)
		s.expect(p.state(), "Ongoing")
	}
}

// The coordinator is ahead of its log, and tells nobody what a power cut then takes.
func (s *sim) additionNotDurable(p *simProducer) {
	release := s.hold(0, "store", 0)
	var results []<-chan error
	for _, c := range []*simCall{p.add(0), p.add(0), p.produce(0), p.describe(), s.call("", kmsg.NewPtrListTransactionsRequest())} {
		results = append(results, c.start(0))
	}
	for _, result := range results {
		s.expect(simRetries(<-result), true)
	}
	disk := s.stop(0)
	s.expect(release(), true)
	s.start(0, disk)
}

func (s *sim) decisionNotAppended(p *simProducer) {
	s.must(p.write(0))
	heal := s.fillIdle(0, "__consumer_offsets")
	s.expect(simRetries(p.end(true).once()), true)
	heal()
	s.expect(p.state(), "Ongoing")
	s.must(p.finish(false))
}

// No marker leaves before the decision is durable, and no request is needed afterwards.
func (s *sim) decisionDurableLate(p *simProducer) {
	s.must(p.write(0))
	release := s.hold(0, "store", 0)
	for range 2 {
		s.expect(simRetries(p.end(true).once()), true)
	}
	s.expect(s.visible(0), 0)
	s.expect(release(), true)
	time.Sleep(time.Second)
	s.expect(s.visible(0), 1)
}

// The marker has replaced the pending offset, but only in memory. Its repetition waits too.
func (s *sim) offsetNotDurable(p *simProducer) {
	s.must(p.write(0))
	release := s.hold(0, "store", 1) // the decision passes
	s.must(p.finish(true))
	s.expectUnstable(s.groups[0])
	time.Sleep(15 * time.Second)
	s.expect(s.gauge(0, "muster_transactions_preparing"), 1.0)
	s.expect(release(), true)
}

// A topic that acknowledges records before their sync does not do so with markers, nor with repeated ones.
func (s *sim) markerNotDurable(p *simProducer) {
	s.must(s.call("", &kmsg.AlterConfigsRequest{Resources: []kmsg.AlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "out",
		Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: "flush.ms", Value: new("2000")}}}}}).do())
	time.Sleep(time.Second)
	release := s.hold(1, "sync", 0)
	s.must(p.write(0, 1))
	release()
	time.Sleep(5 * time.Second) // the records are synced
	release = s.hold(1, "sync", 0)
	s.must(p.finish(true))
	time.Sleep(15 * time.Second)
	s.expect(p.state(), "PrepareCommit")
	disk := s.stop(1)
	s.expect(release(), true)
	s.start(1, disk)
	s.must(p.write(1), p.finish(false))
}

// The offsets need two writes to the registry, and their coordinator dies between them.
func (s *sim) markerInPart(p *simProducer) {
	var groups []string
	for i := range 120 {
		groups = append(groups, s.nameAt(1, fmt.Sprint("large", i, "-")))
		c := p.commitOffset(groups[i])
		c.req.(*kmsg.TxnOffsetCommitRequest).Topics[0].Partitions[0].Metadata = new(fmt.Sprintf("%010000d", p.open.index))
		s.must(c.do())
	}
	s.must(p.write(0))
	release := s.hold(1, "store", 1)
	s.must(p.finish(true))
	left := len(s.keys(isTransactionKey))
	s.expect(left > 2 && left < len(groups), true)
	disk := s.stop(1)
	s.expect(release(), true)
	s.start(1, disk)
	for _, group := range groups {
		_, err := s.fetchOffset(group, 0, true, (*simCall).do)
		s.must(err)
	}
}

// The coordinator is away for a producer's first batch, and back for the second, which was already sent.
func (s *sim) batchOvertakes(p *simProducer) {
	s.must(p.add(1).do())
	first, second := p.produce(1), p.produce(1)
	heal := s.fail(0, "request peer AddPartitionsToTxn")
	s.expect(first.once(), kerr.NotEnoughReplicas)
	heal()
	s.expect(second.once(), kerr.OutOfOrderSequenceNumber)
	s.must(first.do(), second.do(), p.write(), p.finish(true))

	// The second protocol also notices a first batch that has never arrived.
	q := s.producer(1, 2, simTimeout)
	q.produce(0)
	s.expect(q.produce(0).once(), kerr.OutOfOrderSequenceNumber)
}

// Offsets that a migration or a daemon copies from the registry are no newer than a pending one.
func (s *sim) copyDoesNotOvertake(p *simProducer) {
	s.must(p.write(0))
	for i, clientID := range []string{private.ClientMigrate, private.ClientDaemon} {
		copied := []kmsg.OffsetCommitRequestTopicPartition{kmsg.NewOffsetCommitRequestTopicPartition()}
		if clientID == private.ClientDaemon {
			offsets.SetExpected(&copied[0].UnknownTags, offsets.None)
		}
		c := s.call("", &kmsg.OffsetCommitRequest{Version: 8, Group: s.groups[i], Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: "in", Partitions: copied}}})
		c.clientID = clientID
		s.must(c.do())
	}
	s.must(p.finish(true))
}

// Pending offsets go with their topic, and hold up no reader of a new one with its name.
func (s *sim) inputDeleted(p *simProducer) {
	s.must(p.write(0), s.call("", &kmsg.DeleteTopicsRequest{TopicNames: []string{"in"}, TimeoutMillis: 5000}).do())
	time.Sleep(time.Second)
	s.createTopic("in", simJobs)
	_, err := s.fetchOffset(s.groups[0], 0, true, (*simCall).once)
	s.must(err)
}

// A new coordinator has not heard of a topic. Only a sound registry can say that it is gone.
func (s *sim) youngTopic(p *simProducer) {
	clusterID := s.boot(0).daemon.cfg.Root.ClusterID()
	for n := 1; n <= 2; n++ {
		defer s.on(n, "watch", func(_ context.Context, event string) error {
			if strings.Contains(event, "young") || strings.HasSuffix(event, clusterID) {
				return errInjected
			}
			return nil
		})()
	}
	other := s.producer(1, 2, simTimeout)
	p.topic, other.topic = "young", "young"
	s.createTopic("young", 1)
	s.expect(other.produce(0).once(), kerr.NotEnoughReplicas)
	s.must(p.add(0).do(), p.produce(0).do())
	defer s.start(0, s.stop(0))
	s.must(p.finish(false))
	s.expect(p.state(), "PrepareAbort")

	heal := s.fail(anyNode, "registry")
	time.Sleep(time.Second)
	heal()
	s.expect(p.state(), "PrepareAbort")

	change := func(ops ...registry.Op) {
		_, err := s.store.Txn(s.t.Context(), registry.Txn{Then: ops})
		s.must(err)
		time.Sleep(time.Second)
	}
	loss := []registry.Op{registry.Delete(clusterID)}
	for _, key := range s.keys(func(key string) bool { return strings.Contains(key, "young") }) {
		loss = append(loss, registry.Delete(key))
	}
	change(loss...)
	s.expect(p.state(), "PrepareAbort")
	change(registry.Put(clusterID, []byte(s.boot(1).daemon.dir.ClusterID()), 0))
	s.expect(p.state(), "CompleteAbort")
}

// Each of two daemons verifies with the other, whose markers are still to come on the same connections.
func (s *sim) crossedVerifications(p *simProducer) {
	q := s.producer(1, 2, simTimeout)
	s.must(p.write(1), q.write(0))
	heal := s.fail(anyNode, "request peer WriteTxnMarkers")
	s.must(p.finish(true), q.finish(true))
	heal()
	began := time.Now()
	first, second := p.produce(1).start(1), q.produce(0).start(0)
	s.must(<-first, <-second)
	s.expect(time.Since(began) < time.Second, true)
}

// A daemon that does not answer delays no other daemon's marker, nor its repetition.
func (s *sim) frozenDaemon(p *simProducer) {
	s.must(p.write(1, 2))
	release, heal := s.hold(2, "request peer WriteTxnMarkers", 0), s.fail(1, "request peer WriteTxnMarkers")
	s.must(p.finish(true))
	heal()
	time.Sleep(time.Second)
	s.expect(s.visible(1), 1)
	s.expect(release(), true)
}

// A sync that does not return must not keep the daemon's other markers from being repeated.
func (s *sim) frozenLog(p *simProducer) {
	s.must(p.write(0))
	release, decide := s.hold(0, "sync", 0), s.hold(0, "store", 0)
	ended := p.end(true).start(0)
	heal := s.fillIdle(0, "__consumer_offsets")
	s.expect(decide(), true)
	s.must(<-ended)
	heal()
	_, err := s.fetchOffset(s.groups[0], 0, true, (*simCall).do)
	s.must(err)
	s.expect(release(), true)
}

// The other partitions and the groups get their markers at once, and the id waits for the daemon.
func (s *sim) deadDaemon(p *simProducer) {
	s.must(p.write(0, 1, 2))
	defer s.start(2, s.stop(2))
	time.Sleep(10 * time.Second)
	defer s.delay(1, "request peer WriteTxnMarkers", 100*time.Millisecond)()
	s.must(p.finish(true))
	s.expect(s.visible(0)+s.visible(1), 2)
	_, err := s.fetchOffset(s.groups[1], 0, true, (*simCall).do)
	s.must(err)
	s.expect(p.produce(0).once(), kerr.ConcurrentTransactions)

	// A coordinator that learns of its successor stops sending.
	heal := s.depose(0)
	time.Sleep(10 * time.Second)
	heal()
	time.Sleep(10 * time.Second)
	s.expect(s.gauge(0, "muster_transactions_preparing")+s.gauge(1, "muster_transactions_preparing"), 1.0)
}
