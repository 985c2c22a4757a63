package scenario

import (
	"fmt"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// again is the pause before the player repeats a request.
const again = 20 * time.Millisecond

// route returns the broker for a request: the coordinator of the scenario's transactional ids, the leader of the first
// partition that the request names, or the coordinator of its groups.
func (p *player) route(request kmsg.Request) (addr string, err error) {
	switch r := request.(type) {
	case *kmsg.InitProducerIDRequest:
		if r.TransactionalID != nil {
			return p.transactionHome()
		}
	case *kmsg.AddPartitionsToTxnRequest, *kmsg.AddOffsetsToTxnRequest, *kmsg.EndTxnRequest,
		*kmsg.DescribeTransactionsRequest, *kmsg.ListTransactionsRequest:
		return p.transactionHome()
	case *kmsg.ProduceRequest, *kmsg.FetchRequest, *kmsg.ListOffsetsRequest, *kmsg.DeleteRecordsRequest, *kmsg.DescribeProducersRequest:
		return p.leaderOfFirst(reflect.ValueOf(r).Elem().FieldByName("Topics"))
	case *kmsg.ShareFetchRequest, *kmsg.ShareAcknowledgeRequest:
		if p.shareHome == "" {
			p.shareHome, err = p.leader(p.names.own(defaultTopic), 0)
		}
		return p.shareHome, err
	case *kmsg.WriteTxnMarkersRequest:
		if len(r.Markers) > 0 {
			return p.leaderOfFirst(reflect.ValueOf(r.Markers[0].Topics))
		}
	}
	return p.home, nil
}

func (p *player) transactionHome() (addr string, err error) {
	if p.txnHome == "" {
		p.txnHome, err = p.coordinator(defaultTransactionalID)
	}
	return p.txnHome, err
}

func address(host string, port int32) string { return net.JoinHostPort(host, strconv.Itoa(int(port))) }

// leaderOfFirst takes the Topics of a request. A partition that does not exist may be asked for anywhere.
func (p *player) leaderOfFirst(topics reflect.Value) (addr string, err error) {
	if topics.Len() == 0 || topics.Index(0).FieldByName("Partitions").Len() == 0 {
		return p.home, nil
	}
	topic, partition := topics.Index(0), topics.Index(0).FieldByName("Partitions").Index(0)
	if partition.Kind() == reflect.Struct {
		partition = partition.FieldByName("Partition")
	}
	var id [16]byte
	if field := topic.FieldByName("TopicID"); field.IsValid() {
		id = field.Interface().([16]byte)
	}
	word := p.names.topicWord(topic.FieldByName("Topic").String(), id)
	if _, made := p.names.topics[word]; !made {
		return p.home, nil
	}
	return p.leader(p.names.own(word), int32(partition.Int()))
}

// leader asks for the broker of a partition, and waits until that serves it.
func (p *player) leader(topic string, partition int32) (addr string, err error) {
	describe := kmsg.NewPtrMetadataRequest()
	describe.Version, describe.Topics = 4, []kmsg.MetadataRequestTopic{{Topic: &topic}}
	list := kmsg.NewPtrListOffsetsRequest()
	list.Version = 1
	list.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: partition, Timestamp: -1}}}}
	for until := time.Now().Add(patience); time.Now().Before(until); time.Sleep(again) {
		known, err := ask[*kmsg.MetadataResponse](p.broker, p.home, describe)
		if err != nil || len(known.Topics) != 1 {
			return p.home, err
		}
		parts := known.Topics[0].Partitions
		i := slices.IndexFunc(parts, func(q kmsg.MetadataResponseTopicPartition) bool { return q.Partition == partition })
		if i < 0 {
			return p.home, nil
		}
		for _, b := range known.Brokers {
			if b.NodeID != parts[i].Leader {
				continue
			}
			addr = address(b.Host, b.Port)
			listed, err := ask[*kmsg.ListOffsetsResponse](p.broker, addr, list)
			if err != nil || !hasError(reflect.ValueOf(listed), kerr.NotLeaderForPartition.Code, kerr.UnknownTopicOrPartition.Code) {
				return addr, err
			}
		}
	}
	return "", fmt.Errorf("partition %d of %s has no leader after %s", partition, p.names.show(topic), patience)
}

// awaitMarkers waits while a transaction of the scenario is decided and not complete. Kafka answers EndTxn before it
// writes the markers, so what the next step sees would otherwise be a matter of luck.
func (p *player) awaitMarkers() error {
	if p.txnHome == "" {
		return nil
	}
	describe := kmsg.NewPtrDescribeTransactionsRequest()
	for _, c := range p.clients {
		if id := c.producer.transactional; id != nil && !slices.Contains(describe.TransactionalIDs, *id) {
			describe.TransactionalIDs = append(describe.TransactionalIDs, *id)
		}
	}
	ending := func(t kmsg.DescribeTransactionsResponseTransactionState) bool {
		return strings.HasPrefix(t.State, "Prepare")
	}
	for until := time.Now().Add(patience); time.Now().Before(until); time.Sleep(again) {
		described, err := ask[*kmsg.DescribeTransactionsResponse](p.broker, p.txnHome, describe)
		if err != nil || !slices.ContainsFunc(described.TransactionStates, ending) {
			return err
		}
	}
	return fmt.Errorf("a transaction is still ending after %s", patience)
}

// tooSoon is true for answers on which every producer repeats its request.
func tooSoon(r kmsg.Response) bool {
	if init, ok := r.(*kmsg.InitProducerIDResponse); ok && init.ErrorCode == kerr.CoordinatorLoadInProgress.Code {
		return true // the broker waits for a block of ids
	}
	return hasError(reflect.ValueOf(r), kerr.ConcurrentTransactions.Code)
}

// hasError looks for one of the codes at all levels of an answer.
func hasError(v reflect.Value, codes ...int16) bool {
	switch v.Kind() {
	case reflect.Pointer:
		return hasError(v.Elem(), codes...)
	case reflect.Struct:
		if code := v.FieldByName("ErrorCode"); code.IsValid() && slices.Contains(codes, int16(code.Int())) {
			return true
		}
		for i := range v.NumField() {
			if hasError(v.Field(i), codes...) {
				return true
			}
		}
	case reflect.Slice:
		for i := range v.Len() {
			if hasError(v.Index(i), codes...) {
				return true
			}
		}
	}
	return false
}
