//go:build integration

package broker

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const shareLock = 4 * time.Second

// A shareSim is a sim in which a share group reads topic "out". With three daemons, node 1 coordinates
// the group, and node 0 has its dead-letter topic.
type shareSim struct {
	*sim
	group   string
	topic   uuid.UUID
	ledgers [simOutputs]*shareLedger
	members []*shareMember

	limit     int16 // of deliveries
	committed bool  // the group's isolation level
	copies    bool  // each record that is given up must reach "dlq.out"
}

func simulateShares(t *testing.T, daemons int, seed uint64, newDisk func() *storage.MemFS, schedule func(*shareSim)) {
	runSim(t, daemons, seed, newDisk, func(base *sim) {
		s := &shareSim{sim: base, group: base.nameAt(1%daemons, "jobs"), limit: 5}
		s.findTopic()
		s.setGroup("share.auto.offset.reset=earliest", fmt.Sprint("share.record.lock.duration.ms=", shareLock.Milliseconds()))
		schedule(s)
		s.check()
	})
}

func (s *shareSim) findTopic() {
	topic, _ := s.boot(0).daemon.state.Snapshot().Topics.Get("out")
	s.topic = topic.ID
	for n := range s.ledgers {
		s.ledgers[n] = &shareLedger{sim: s, number: int32(n)}
	}
}

func (s *shareSim) leader(partition int32) int { return int(partition) % len(s.nodes) }

func (s *sim) set(kind kmsg.ConfigResourceType, name string, settings []string) {
	r := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kind, ResourceName: name}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		r.Configs = append(r.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Value: &value})
	}
	s.must(s.call("", &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{r}}).do())
	time.Sleep(100 * time.Millisecond)
}

func (s *sim) setTopic(name string, settings ...string) {
	s.set(kmsg.ConfigResourceTypeTopic, name, settings)
}
func (s *shareSim) setGroup(settings ...string) {
	s.set(kmsg.ConfigResourceTypeGroupConfig, s.group, settings)
}

func (s *shareSim) readCommitted() {
	s.setGroup("share.isolation.level=read_committed")
	s.committed = true
}

func (s *shareSim) useDeadLetters() {
	s.createTopic("dlq.out", 1)
	s.setTopic("dlq.out", "errors.deadletterqueue.group.enable=true")
	s.setGroup("errors.deadletterqueue.topic.name=dlq.out", "errors.deadletterqueue.copy.record.enable=true")
	s.copies = true
}

// deadLetters returns the copied values of a partition, by their original offsets.
func (s *shareSim) deadLetters(partition int32) map[int64]string {
	letters := map[int64]string{}
	if !s.copies {
		return letters
	}
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.Topics = 4, []kmsg.FetchRequestTopic{{Topic: "dlq.out", Partitions: []kmsg.FetchRequestTopicPartition{{PartitionMaxBytes: 1 << 24}}}}
	c := s.call("dlq.out0", req)
	s.must(c.do())
	for _, r := range s.recordsIn(c.resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches) {
		if offset, err := strconv.ParseInt(string(r.Headers[2].Value), 10, 64); err == nil && string(r.Headers[1].Value) == fmt.Sprint(partition) {
			letters[offset] = string(r.Value)
		}
	}
	return letters
}

func (s *sim) recordsIn(batches []byte) []*kgo.Record {
	got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{}, &kmsg.FetchResponseTopicPartition{RecordBatches: batches}, kgo.DefaultDecompressor(), nil)
	if got.Err != nil {
		s.errorf("unreadable records: %v", got.Err)
	}
	return got.Records
}

// produce sends a batch of n records.
func (s *shareSim) produce(partition int32, n int) error {
	values := make([]string, n)
	for i := range values {
		values[i] = fmt.Sprint("v", s.intN(1<<30))
	}
	return s.produceValues(partition, values...)
}

func (s *shareSim) produceValues(partition int32, values ...string) error {
	batch := recordbatch.Builder{MaxBytes: 1 << 20}
	for _, value := range values {
		batch.Add(time.Now().UnixMilli(), nil, []byte(value))
	}
	return s.noteProduced(s.call(fmt.Sprint("out", partition), &kmsg.ProduceRequest{Version: 11, Acks: -1,
		Topics: []kmsg.ProduceRequestTopic{{Topic: "out", Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch.Finish()}}}}}), nil, values...)
}

// produceIn adds a record to the transaction of a producer of the second protocol.
func (s *shareSim) produceIn(p *simProducer, partition int32) error {
	return s.noteProduced(p.produce(partition), p.open, strconv.Itoa(p.open.index))
}

func (s *shareSim) noteProduced(c *simCall, txn *simTransaction, values ...string) error {
	err := c.do()
	for i := 0; err == nil && i < len(values); i++ {
		got := c.resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
		s.ledgers[got.Partition].produced(got.BaseOffset+int64(i), values[i], txn)
	}
	return err
}

func (s *shareSim) deleteRecords(partition int32, offset int64) error {
	l := s.ledgers[partition]
	l.mu.Lock()
	l.excused = max(l.excused, offset)
	l.mu.Unlock()
	return s.call("", &kmsg.DeleteRecordsRequest{Topics: []kmsg.DeleteRecordsRequestTopic{{Topic: "out",
		Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: partition, Offset: offset}}}}}).at(s.leader(partition))
}

func (s *shareSim) heartbeat(epoch int32) *simCall {
	return s.call(s.group, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: s.group, MemberID: "visitor", MemberEpoch: epoch, SubscribedTopicNames: []string{"out"}})
}

// subscribe keeps a member in the group until each partition has state. Others can fetch without joining.
func (s *shareSim) subscribe() error {
	for began := time.Now(); time.Since(began) < simPatience; time.Sleep(100 * time.Millisecond) {
		if s.heartbeat(0).do() == nil && s.hasState(0) && s.hasState(1) && s.hasState(2) {
			time.Sleep(100 * time.Millisecond)
			return s.leave()
		}
	}
	return share.ErrNoState
}

func (s *shareSim) leave() error {
	if err := s.heartbeat(-1).do(); err != kerr.UnknownMemberID {
		return err
	}
	return nil
}

func (s *shareSim) hasState(partition int32) bool {
	c := s.call("", &kmsg.ReadShareGroupStateSummaryRequest{GroupID: s.group, Topics: []kmsg.ReadShareGroupStateSummaryRequestTopic{{TopicID: s.topic,
		Partitions: []kmsg.ReadShareGroupStateSummaryRequestTopicPartition{{Partition: partition}}}}})
	return c.at(s.leader(partition)) == nil && c.resp.(*kmsg.ReadShareGroupStateSummaryResponse).Topics[0].Partitions[0].StateEpoch >= 0
}

// initialize does what the group's coordinator does.
func (s *shareSim) initialize(partition, epoch int32, offset int64) error {
	return s.call("", &kmsg.InitializeShareGroupStateRequest{GroupID: s.group, Topics: []kmsg.InitializeShareGroupStateRequestTopic{{TopicID: s.topic,
		Partitions: []kmsg.InitializeShareGroupStateRequestTopicPartition{{Partition: partition, StateEpoch: epoch, StartOffset: offset}}}}}).at(s.leader(partition))
}

func (s *shareSim) describe(partition int32) (p private.SharePartition, err error) {
	req := &kmsg.DescribeShareGroupOffsetsRequest{Version: 1, Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: s.group,
		Topics: []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{{Topic: "out", Partitions: []int32{partition}}}}}}
	private.AskShare(&req.UnknownTags, 0)
	c, answered := s.call(s.group, req), s.ledgers[partition].describing()
	if err = c.do(); err == nil {
		got := c.resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics[0].Partitions[0]
		p, _ = client.ReadShare(&got.UnknownTags)
		answered(got.StartOffset)
	}
	return p, err
}

func (s *shareSim) alter(partition int32, offset int64) *simCall {
	return s.call(s.group, &kmsg.AlterShareGroupOffsetsRequest{GroupID: s.group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{Topic: "out",
		Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: partition, StartOffset: offset}}}}})
}

func (s *shareSim) deleteGroup() *simCall {
	return s.call(s.group, &kmsg.DeleteGroupsRequest{Groups: []string{s.group}})
}

// A shareMember has a share session for some partitions of one daemon. It raises the events of the network
// itself, so the ledgers see each response when it leaves the daemon, even one that is then lost.
type shareMember struct {
	sim  *shareSim
	id   string
	ask  kmsg.ShareFetchRequest     // the limits of its fetches
	held map[int32]map[int64]string // values by partition and offset
	err  error                      // of its last request

	boot  *simBoot
	conn  net.Conn
	epoch int32
}

// shareAnswers has the types of acknowledgements by partition and offset.
type shareAnswers map[int32]map[int64]int8

func (s *shareSim) member(partitions ...int32) *shareMember {
	m := &shareMember{sim: s, id: fmt.Sprint("member", len(s.members)), held: map[int32]map[int64]string{},
		ask: kmsg.ShareFetchRequest{MaxWaitMillis: 100, MinBytes: 1, MaxBytes: 1 << 20, BatchSize: 5, ShareAcquireMode: 1}}
	for _, n := range partitions {
		m.held[n] = map[int64]string{}
	}
	s.members = append(s.members, m)
	return m
}

func (m *shareMember) forget() {
	for n, held := range m.held {
		m.sim.ledgers[n].leaving(m)
		clear(held)
	}
}

func (m *shareMember) hangUp() {
	if m.conn != nil {
		m.forget()
		m.conn.Close()
		time.Sleep(time.Millisecond)
	}
	m.conn, m.epoch = nil, 0
}

// fetch returns the acquired ranges with their delivery counts, such as "0-4#1".
func (m *shareMember) fetch(records int32) string { return m.send(records, nil) }

// answer sends one type of acknowledgement for some offsets of each of the member's partitions.
func (m *shareMember) answer(how int8, offsets ...int64) error {
	m.send(0, m.choose(func(offset int64) (int8, bool) { return how, slices.Contains(offsets, offset) }))
	return m.err
}

func (m *shareMember) answerAll(how int8) error {
	m.send(0, m.choose(func(int64) (int8, bool) { return how, true }))
	return m.err
}

func (m *shareMember) choose(choice func(offset int64) (how int8, ok bool)) shareAnswers {
	answers := shareAnswers{}
	for n, held := range m.held {
		answers[n] = map[int64]int8{}
		for offset := range held {
			if how, ok := choice(offset); ok {
				answers[n][offset] = how
			}
		}
	}
	return answers
}

// send makes a ShareFetch, or a ShareAcknowledge if it asks for no records or renews some.
func (m *shareMember) send(records int32, answers shareAnswers) (acquired string) {
	defer func() {
		m.sim.log.Info("share request", "member", m.id, "answers", answers, "acquired", acquired, "error", m.err)
	}()
	if m.conn == nil {
		m.boot = m.sim.boot(m.sim.leader(slices.Collect(maps.Keys(m.held))[0]))
		if m.boot.up.Load() {
			m.conn, _ = m.boot.ln.Dial() // nil after an error
		}
	}
	m.err = kerr.NetworkException
	if m.conn != nil && m.boot.event("request member") == nil {
		acquired = m.exchange(records, answers)
	}
	if m.err == kerr.NetworkException || m.boot.event("reply member") != nil {
		m.hangUp()
	}
	return acquired
}

func (m *shareMember) exchange(records int32, answers shareAnswers) string {
	s, req := m.sim, m.ask
	req.Version, req.GroupID, req.MemberID, req.ShareSessionEpoch, req.MaxRecords = 2, &s.group, &m.id, m.epoch, records
	req.Topics = []kmsg.ShareFetchRequestTopic{{TopicID: s.topic}}
	logs, outcomes := map[int32]shareLogs{}, map[int32]func(error){}
	for n := range m.held {
		logs[n] = m.boot.shareLogs(n)
		if m.epoch == share.OpenEpoch || len(answers[n]) > 0 {
			outcomes[n] = m.addPartition(&req, n, answers[n])
		}
	}
	c := s.call("", &req)
	if m.epoch != share.OpenEpoch && (records == 0 || req.IsRenewAck) {
		c.req = onlyAcknowledgements(&req)
	}
	if m.epoch == share.CloseEpoch {
		m.forget()
	}
	m.epoch++
	_, _ = m.conn.Write(c.encode()) // the read fails too
	frame, err := readSimFrame(m.conn)
	if cmp.Or(err, m.boot.power.Err()) != nil {
		return ""
	}
	m.err = c.decode(frame)
	var acquired []string
	switch resp := c.resp.(type) {
	case *kmsg.ShareAcknowledgeResponse:
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				outcomes[p.Partition](kerr.ErrorForCode(p.ErrorCode))
			}
		}
	case *kmsg.ShareFetchResponse:
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if len(answers[p.Partition]) > 0 {
					outcomes[p.Partition](kerr.ErrorForCode(p.AcknowledgeErrorCode))
				}
				acquired = append(acquired, m.receive(&p, logs[p.Partition])...)
			}
		}
	}
	return strings.Join(acquired, " ")
}

// addPartition adds a partition and its acknowledgements to a request. The result takes their outcome.
func (m *shareMember) addPartition(req *kmsg.ShareFetchRequest, n int32, answers map[int64]int8) func(error) {
	var acks []share.Acknowledgement
	var outcomes []func(error)
	logs, holdsAll := m.boot.shareLogs(n), true
	for _, offset := range slices.Sorted(maps.Keys(answers)) {
		how := answers[offset]
		if how == share.Accept && m.held[n][offset] == "" {
			how = share.Gap
		}
		if len(acks) == 0 || acks[len(acks)-1].LastOffset+1 != offset {
			acks = append(acks, share.Acknowledgement{FirstOffset: offset})
		}
		a := &acks[len(acks)-1]
		a.LastOffset, a.AcknowledgeTypes = offset, append(a.AcknowledgeTypes, how)
		held, outcome := m.sim.ledgers[n].acknowledging(m, offset, how)
		holdsAll, outcomes, req.IsRenewAck = holdsAll && held, append(outcomes, outcome), req.IsRenewAck || how == share.Renew
	}
	req.Topics[0].Partitions = append(req.Topics[0].Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: n, AcknowledgementBatches: acks})
	return func(err error) {
		if (err == kerr.InvalidRecordState || err == kerr.InvalidRequest) && holdsAll && logs == m.boot.shareLogs(n) {
			m.sim.errorf("%s holds %v of partition %d, but gets %v", m.id, answers, n, err)
		}
		for _, outcome := range outcomes {
			outcome(err)
		}
		for offset, how := range answers {
			if err != kerr.KafkaStorageError && (err != nil || how != share.Renew) {
				delete(m.held[n], offset)
			}
		}
	}
}

func onlyAcknowledgements(req *kmsg.ShareFetchRequest) kmsg.Request {
	topic := kmsg.ShareAcknowledgeRequestTopic{TopicID: req.Topics[0].TopicID}
	for _, p := range req.Topics[0].Partitions {
		one := kmsg.ShareAcknowledgeRequestTopicPartition{Partition: p.Partition}
		for _, a := range p.AcknowledgementBatches {
			one.AcknowledgementBatches = append(one.AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(a))
		}
		topic.Partitions = append(topic.Partitions, one)
	}
	return &kmsg.ShareAcknowledgeRequest{Version: 2, GroupID: req.GroupID, MemberID: req.MemberID, ShareSessionEpoch: req.ShareSessionEpoch,
		IsRenewAck: req.IsRenewAck, Topics: []kmsg.ShareAcknowledgeRequestTopic{topic}}
}

func (m *shareMember) receive(p *kmsg.ShareFetchResponseTopicPartition, before shareLogs) (ranges []string) {
	values, logs := map[int64]string{}, m.boot.shareLogs(p.Partition)
	for _, r := range m.sim.recordsIn(p.Records) {
		values[r.Offset] = string(r.Value)
	}
	for _, a := range p.AcquiredRecords {
		ranges = append(ranges, fmt.Sprintf("%d-%d#%d", a.FirstOffset, a.LastOffset, a.DeliveryCount))
		for offset := a.FirstOffset; offset <= a.LastOffset; offset++ {
			m.held[p.Partition][offset] = values[offset]
			m.sim.ledgers[p.Partition].delivered(offset, values[offset], shareDelivery{m, a.DeliveryCount, time.Now().Add(shareLock), before}, logs)
		}
	}
	return ranges
}
