package broker

import (
	"cmp"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

const (
	simJobs     = 3 // each has a transactional id and a partition of topic "in"
	simOutputs  = 3 // partitions of topic "out"
	simPatience = time.Minute
)

// A simCall is a request for the daemon that serves a name.
type simCall struct {
	sim      *sim
	name     string
	clientID string
	req      kmsg.Request
	resp     kmsg.Response
}

func (s *sim) call(name string, req kmsg.Request) *simCall {
	return &simCall{sim: s, name: name, req: req}
}

// at sends the request to a node, and returns the first error in the response.
func (c *simCall) at(node int) (err error) {
	defer func() { c.sim.log.Info(kmsg.NameForKey(c.req.Key()), "name", c.name, "to", node, "error", err) }()
	return c.decode(c.sim.exchange("client", node, c.encode()))
}

func (c *simCall) encode() []byte {
	return kmsg.NewRequestFormatter(kmsg.FormatterClientID(c.clientID)).AppendRequest(nil, c.req, 0)
}

func (c *simCall) decode(frame []byte) (err error) {
	header := 8
	if frame == nil {
		return kerr.NetworkException
	}
	if c.req.IsFlexible() {
		header++
	}
	c.resp = c.req.ResponseKind()
	if err := c.resp.ReadFrom(frame[header:]); err != nil {
		return err
	}
	api.ErrorCodes(c.resp, func(code int16) { err = cmp.Or(err, kerr.ErrorForCode(code)) })
	return err
}

// once sends the request to the node that last served its name, even if that has been deposed.
func (c *simCall) once() error {
	s := c.sim
	s.mu.Lock()
	node := s.routes[c.name]
	s.mu.Unlock()
	err := c.at(node)
	switch err {
	case kerr.NetworkException, kerr.NotCoordinator, kerr.NotLeaderForPartition, kerr.CoordinatorNotAvailable:
		s.route(c.name, node+1)
	}
	return err
}

func (s *sim) route(name string, node int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.routes[name] = node % len(s.nodes)
}

func simRetries(err error) bool { return kerr.IsRetriable(err) || err == kerr.ConcurrentTransactions }

// do repeats the request as a client would.
func (c *simCall) do() error {
	backoff, began := pause.Backoff{Min: 5 * time.Millisecond, Max: 500 * time.Millisecond}, time.Now()
	for {
		if err := c.once(); !simRetries(err) || time.Since(began) > simPatience || !backoff.Wait(c.sim.t.Context()) {
			return err
		}
	}
}

// expect ends the test unless got is want.
func (s *sim) expect(got, want any) {
	s.t.Helper()
	if got != want {
		s.errorf("got %v, want %v", got, want)
		s.t.FailNow()
	}
}

func (s *sim) must(errs ...error) {
	s.t.Helper()
	s.expect(cmp.Or(errs...), nil)
}

// createTopic puts partition 0 on node 0, and so on.
func (s *sim) createTopic(name string, partitions int) {
	topic := kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: -1, ReplicationFactor: -1}
	for p := range partitions {
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(p), Replicas: []int32{int32(p % len(s.nodes))}})
		s.route(fmt.Sprint(name, p), p)
	}
	s.must(s.call("", &kmsg.CreateTopicsRequest{Version: 4, TimeoutMillis: 5000, Topics: []kmsg.CreateTopicsRequestTopic{topic}}).at(0))
	time.Sleep(100 * time.Millisecond)
}

// nameAt returns a group or transactional id that a node coordinates.
func (s *sim) nameAt(node int, prefix string) string {
	for i := range 10 {
		name := fmt.Sprint(prefix, i)
		find := s.call("", &kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: name})
		s.must(find.do())
		if int(find.resp.(*kmsg.FindCoordinatorResponse).NodeID) == node {
			s.route(name, node)
			return name
		}
	}
	s.t.Fatalf("daemon %d coordinates nothing", node)
	return ""
}

// A simTransaction turns one input of a job into records. Its index in the history is their value,
// and the metadata of its offsets.
type simTransaction struct {
	index   int
	job     int32
	input   int64
	records [simOutputs]int

	mayCommit  atomic.Bool // its producer has asked for that
	mustCommit atomic.Bool // its producer was told so, or a reader has seen a part of it
}

// A simProducer is one instance of a job. Its methods that return a call do not send it.
type simProducer struct {
	sim     *sim
	job     int32
	id      string
	topic   string
	second  int16 // 1 in the second protocol, whose requests are one version higher
	timeout time.Duration

	producerID int64
	epoch      int16
	sequences  [simOutputs]int32
	input      int64
	open       *simTransaction
}

// producer returns a producer for protocol 1 or 2. Job 0 has its coordinator on node 0, and so on.
func (s *sim) producer(job, protocol int, timeout time.Duration) *simProducer {
	p := &simProducer{sim: s, job: int32(job), id: s.nameAt(job%len(s.nodes), fmt.Sprint("job", job, "-")), topic: "out", second: int16(protocol - 1), timeout: timeout}
	s.must(p.init(false))
	return p
}

// init fences the job's other instances and finds its next input. If resume is set, it names its epoch.
func (p *simProducer) init(resume bool) (err error) {
	if !resume {
		p.producerID, p.epoch = -1, -1
	}
	c := p.sim.call(p.id, &kmsg.InitProducerIDRequest{Version: 4, TransactionalID: &p.id, TransactionTimeoutMillis: int32(p.timeout.Milliseconds()),
		ProducerID: p.producerID, ProducerEpoch: p.epoch})
	if err := c.do(); err != nil {
		return err
	}
	resp := c.resp.(*kmsg.InitProducerIDResponse)
	p.producerID, p.epoch, p.sequences = resp.ProducerID, resp.ProducerEpoch, [simOutputs]int32{}
	p.input, err = p.sim.fetchOffset(p.sim.groups[p.sim.intN(2)], p.job, true, (*simCall).do)
	p.begin()
	return err
}

func (p *simProducer) begin() {
	p.sim.mu.Lock()
	defer p.sim.mu.Unlock()
	p.open = &simTransaction{index: len(p.sim.history), job: p.job, input: p.input}
	p.sim.history = append(p.sim.history, p.open)
}

func (p *simProducer) add(partitions ...int32) *simCall {
	return p.sim.call(p.id, &kmsg.AddPartitionsToTxnRequest{Version: 3, TransactionalID: p.id, ProducerID: p.producerID, ProducerEpoch: p.epoch,
		Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: p.topic, Partitions: partitions}}})
}

func (p *simProducer) produce(partition int32) *simCall {
	now := time.Now().UnixMilli()
	header := recordbatch.Header{Attributes: recordbatch.Transactional, FirstTimestamp: now, MaxTimestamp: now, NumRecords: 1,
		ProducerID: p.producerID, ProducerEpoch: p.epoch, BaseSequence: p.sequences[partition]}
	record := recordbatch.Record{Value: []byte(strconv.Itoa(p.open.index))}
	p.sequences[partition]++
	p.open.records[partition]++
	return p.sim.call(fmt.Sprint(p.topic, partition), &kmsg.ProduceRequest{Version: 11 + p.second, TransactionID: &p.id, Acks: -1,
		Topics: []kmsg.ProduceRequestTopic{{Topic: p.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: header.Encode(record.Append(nil))}}}}})
}

func (p *simProducer) addGroup(group string) *simCall {
	return p.sim.call(p.id, &kmsg.AddOffsetsToTxnRequest{Version: 3, TransactionalID: p.id, ProducerID: p.producerID, ProducerEpoch: p.epoch, Group: group})
}

func (p *simProducer) commitOffset(group string) *simCall {
	offset := kmsg.TxnOffsetCommitRequestTopicPartition{Partition: p.job, Offset: p.input + 1, LeaderEpoch: -1, Metadata: new(strconv.Itoa(p.open.index))}
	return p.sim.call(group, &kmsg.TxnOffsetCommitRequest{Version: 4 + p.second, TransactionalID: p.id, ProducerID: p.producerID, ProducerEpoch: p.epoch,
		Group: group, Generation: -1, Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: "in", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{offset}}}})
}

func (p *simProducer) end(commit bool) *simCall {
	p.open.mayCommit.Store(commit)
	return p.sim.call(p.id, &kmsg.EndTxnRequest{Version: 4 + p.second, TransactionalID: p.id, ProducerID: p.producerID, ProducerEpoch: p.epoch, Commit: commit})
}

// write sends a record to each partition, and the offset to each group.
func (p *simProducer) write(partitions ...int32) error {
	var calls []*simCall
	step := func(add, write *simCall) {
		if p.second == 0 {
			calls = append(calls, add)
		}
		calls = append(calls, write)
	}
	for _, n := range partitions {
		step(p.add(n), p.produce(n))
	}
	for _, group := range p.sim.groups {
		step(p.addGroup(group), p.commitOffset(group))
	}
	for _, c := range calls {
		if err := c.do(); err != nil {
			return err
		}
	}
	return nil
}

// finish ends the transaction and begins the next.
func (p *simProducer) finish(commit bool) error {
	c := p.end(commit)
	if err := c.do(); err != nil {
		return err
	}
	if commit {
		p.open.mustCommit.Store(true)
		p.input++
	}
	if resp := c.resp.(*kmsg.EndTxnResponse); p.second == 1 {
		p.producerID, p.epoch, p.sequences = resp.ProducerID, resp.ProducerEpoch, [simOutputs]int32{}
	}
	p.begin()
	return nil
}

func (p *simProducer) describe() *simCall {
	return p.sim.call(p.id, &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{p.id}})
}

func (p *simProducer) state() string {
	c := p.describe()
	p.sim.must(c.do())
	return c.resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].State
}

// start sends a request to a node, and lets it get as far as it can.
func (c *simCall) start(node int) <-chan error {
	result := make(chan error, 1)
	c.sim.work.Go(func() { result <- c.at(node) })
	time.Sleep(time.Millisecond)
	return result
}
