package scenario

import (
	"cmp"
	"fmt"
	"reflect"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	defaultTransactionalID   = "$tx" // all transactional ids begin with it
	defaultTopic             = "$t"
	defaultTransactionMillis = 60_000
	defaultFetchBytes        = 1 << 20
)

// A producer is what a client remembers from InitProducerID, EndTxn and its batches.
type producer struct {
	transactional *string
	id            int64
	epoch         int16
	next          map[stream]int32 // sequence numbers
	sending       []sentBatch      // of the latest Produce
}

// A stream is the batches that share a run of sequence numbers.
type stream struct {
	id        int64
	epoch     int16
	topic     string // as the scenario calls it
	partition int32
}

type sentBatch struct {
	stream
	next int32
}

// fill adds what the scenario did not write to the requests of producers and readers.
func (p *producer) fill(r kmsg.Request, written map[string]bool, n *names) error {
	set, topic := setter(r, written), n.own(defaultTopic)
	transactional := cmp.Or(p.transactional, new(n.own(defaultTransactionalID)))
	set("TransactionalID", *transactional)
	set("TransactionalIDs", []string{*transactional})
	if _, init := r.(*kmsg.InitProducerIDRequest); !init { // there they ask for a bump, which a scenario must write
		set("ProducerID", p.id)
		set("ProducerEpoch", p.epoch)
	}
	switch r := r.(type) {
	case *kmsg.InitProducerIDRequest:
		set("TransactionalID", transactional)
		set("TransactionTimeoutMillis", int32(defaultTransactionMillis))
	case *kmsg.AddPartitionsToTxnRequest:
		set("Topics", []kmsg.AddPartitionsToTxnRequestTopic{{Topic: topic, Partitions: []int32{0}}})
	case *kmsg.DescribeProducersRequest:
		set("Topics", []kmsg.DescribeProducersRequestTopic{{Topic: topic, Partitions: []int32{0}}})
	case *kmsg.ListOffsetsRequest:
		end := kmsg.NewListOffsetsRequestTopicPartition()
		end.Timestamp = -1
		set("Topics", []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{end}}})
	case *kmsg.FetchRequest:
		start := []kmsg.FetchRequestTopicPartition{kmsg.NewFetchRequestTopicPartition()}
		set("Topics", []kmsg.FetchRequestTopic{{Topic: topic, TopicID: n.topics[defaultTopic], Partitions: start}})
		set("MinBytes", int32(1))
		for _, t := range r.Topics {
			for i := range t.Partitions {
				t.Partitions[i].PartitionMaxBytes = cmp.Or(t.Partitions[i].PartitionMaxBytes, defaultFetchBytes)
			}
		}
	case *kmsg.ProduceRequest:
		set("Acks", int16(-1))
		set("TransactionID", p.transactional)
		return p.encodeBatches(r, n)
	}
	return nil
}

// encodeBatches replaces the words of each batch by its bytes, now that its partition is known.
func (p *producer) encodeBatches(r *kmsg.ProduceRequest, n *names) error {
	p.sending = nil
	for _, t := range r.Topics {
		for i := range t.Partitions {
			part := &t.Partitions[i]
			b, ok := n.batches[string(part.Records)]
			if !ok {
				return fmt.Errorf("the records of partition %d are not a batch", part.Partition)
			}
			fields := setter(&b, b.written)
			if b.kind == "plain" {
				fields("ProducerID", int64(-1))
				fields("ProducerEpoch", int16(-1))
				fields("FirstSequence", int32(-1))
			} else {
				fields("ProducerID", p.id)
				fields("ProducerEpoch", p.epoch)
				s := stream{b.ProducerID, b.ProducerEpoch, n.topicWord(t.Topic, t.TopicID), part.Partition}
				fields("FirstSequence", p.next[s])
				p.sending = append(p.sending, sentBatch{s, b.FirstSequence + int32(len(b.values))})
			}
			part.Records = b.encode(time.Now())
		}
	}
	return nil
}

// remember keeps the id and epoch that an answer gives, and counts on after batches that were stored.
func (p *producer) remember(client string, request kmsg.Request, response kmsg.Response, n *names) {
	switch r := response.(type) {
	case *kmsg.InitProducerIDResponse:
		if r.ErrorCode == 0 {
			p.transactional, p.id, p.epoch = request.(*kmsg.InitProducerIDRequest).TransactionalID, r.ProducerID, r.ProducerEpoch
			n.learnProducer(client, p.id)
		}
	case *kmsg.EndTxnResponse:
		if r.ErrorCode == 0 && r.ProducerID >= 0 {
			p.id, p.epoch = r.ProducerID, r.ProducerEpoch
			n.learnProducer(client, p.id)
		}
	case *kmsg.ProduceResponse:
		for _, t := range r.Topics {
			for _, part := range t.Partitions {
				for _, sent := range p.sending {
					if part.ErrorCode == 0 && sent.partition == part.Partition && sent.topic == n.topicWord(t.Topic, t.TopicID) {
						p.next[sent.stream] = max(p.next[sent.stream], sent.next)
					}
				}
			}
		}
	}
}

// setter returns a function that sets a field of a struct, unless the scenario wrote it or it has another type.
func setter(into any, written map[string]bool) func(name string, value any) {
	v := reflect.ValueOf(into).Elem()
	return func(name string, value any) {
		field := v.FieldByName(name)
		if field.IsValid() && !written[name] && field.Type() == reflect.TypeOf(value) {
			field.Set(reflect.ValueOf(value))
		}
	}
}
