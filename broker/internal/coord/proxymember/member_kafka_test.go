package proxymember_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/zktest"
)

const (
	rebalanceTimeout = 25 * time.Second
	requestTimeout   = 7 * time.Second
	retryBackoff     = 200 * time.Millisecond

	joinVersion = 5
)

// kafkaClient is what all consumers share that talk to the coordinator.
type kafkaClient struct {
	*holdings
	conn       net.Conn
	id         string
	generation int32 // or epoch
}

func (c *kafkaClient) disconnect() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}

func (c *kafkaClient) close() {
	c.dropAll()
	c.disconnect()
}

func (c *kafkaClient) roundTrip(conn net.Conn, req kmsg.Request, res kmsg.Response) error {
	timeout, header := requestTimeout, 4
	if key := kmsg.Key(req.Key()); key == kmsg.JoinGroup || key == kmsg.SyncGroup {
		timeout += rebalanceTimeout
	}
	conn.SetReadDeadline(time.Now().Add(timeout))
	conn.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID(c.name)).AppendRequest(nil, req, 1))
	frame, err := zktest.ReadFrame(conn) // both protocols have the same frames
	if err != nil {
		return err
	}
	res.SetVersion(req.GetVersion())
	if res.IsFlexible() {
		header++
	}
	return res.ReadFrom(frame[header:])
}

func (c *kafkaClient) connect() error {
	conn, err := c.dial(c.ctx, address(c.w.intN(daemons), kafkaPort))
	if err != nil {
		return err
	}
	defer conn.Close()
	var res kmsg.FindCoordinatorResponse
	err = c.roundTrip(conn, &kmsg.FindCoordinatorRequest{CoordinatorKey: groupName}, &res)
	if err = cmp.Or(err, kerr.ErrorForCode(res.ErrorCode)); err == nil {
		c.conn, err = c.dial(c.ctx, address(int(res.NodeID), kafkaPort))
	}
	return err
}

// errRetry stands for all errors after which a client looks for the coordinator and tries again.
var errRetry = errors.New("no answer from a coordinator")

// ask sends a request once. code returns the error code of res.
func (c *kafkaClient) ask(req kmsg.Request, res kmsg.Response, code func() int16) (err error) {
	if c.conn == nil {
		err = c.connect()
	}
	if err == nil {
		err = c.roundTrip(c.conn, req, res)
	}
	answered := err == nil
	if answered {
		err = kerr.ErrorForCode(code())
	}
	if err != nil {
		c.log.Info(kmsg.NameForKey(req.Key()), "error", err)
	}
	if answered && !kerr.IsRetriable(err) {
		return err
	}
	c.disconnect()
	pause.Sleep(c.ctx, retryBackoff)
	return errRetry
}

// commit tries once, and returns the partitions without an error.
func (c *kafkaClient) commit(version int16, next map[partition]int64) (done []partition) {
	if len(next) == 0 {
		return nil
	}
	req := &kmsg.OffsetCommitRequest{Version: version, Group: groupName, Generation: c.generation, MemberID: c.id, InstanceID: c.instance}
	for topic, numbers := range byTopic(slices.Collect(maps.Keys(next))) {
		t := kmsg.OffsetCommitRequestTopic{Topic: topic}
		for _, n := range numbers {
			t.Partitions = append(t.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: n, Offset: next[partition{topic, n}], Timestamp: -1, LeaderEpoch: -1})
		}
		req.Topics = append(req.Topics, t)
	}
	c.log.Info("commits", "offsets", next, "generation", c.generation)
	var res kmsg.OffsetCommitResponse
	c.ask(req, &res, func() (code int16) {
		for _, t := range res.Topics {
			for _, answer := range t.Partitions {
				code = cmp.Or(code, answer.ErrorCode)
				if p := (partition{t.Topic, answer.Partition}); answer.ErrorCode == 0 && c.tenures[p] != nil {
					c.w.ledger.acknowledge(c.tenures[p], next[p])
					done = append(done, p)
				}
			}
		}
		return code
	})
	return done
}

func (c *kafkaClient) fetch(version int16, list []partition) (map[partition]int64, error) {
	found := map[partition]int64{}
	if len(list) == 0 {
		return found, nil
	}
	req := &kmsg.OffsetFetchRequest{Version: version, Group: groupName}
	for topic, numbers := range byTopic(list) {
		req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: topic, Partitions: numbers})
	}
	var res kmsg.OffsetFetchResponse
	return found, c.ask(req, &res, func() (code int16) {
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				found[partition{t.Topic, p.Partition}] = p.Offset
				// The consumer of 0.8 takes any other error for "no offset".
				if c.isKafka() || p.ErrorCode == kerr.NotCoordinator.Code || p.ErrorCode == kerr.CoordinatorLoadInProgress.Code {
					code = cmp.Or(code, p.ErrorCode)
				}
			}
		}
		return cmp.Or(code, res.ErrorCode)
	})
}

// read starts the assigned partitions that are new, delivers, and perhaps commits.
func (c *kafkaClient) read(assigned []partition) {
	if found, err := c.fetch(7, without(assigned, c.held())); err == nil {
		c.start(found)
	}
	if next := c.poll(); c.w.intN(4) > 0 {
		c.commit(9, next)
	}
	if c.afterRead != nil {
		c.afterRead(c)
	}
}

func (c *kafkaClient) giveBack(list []partition) {
	if len(list) > 0 {
		c.finishRecords()
		c.commit(9, c.poll())
		c.drop(list)
	}
}

func byTopic(list []partition) map[string][]int32 {
	numbers := map[string][]int32{}
	for _, p := range list {
		numbers[p.topic] = append(numbers[p.topic], p.number)
	}
	return numbers
}

func inTopic(topic string, numbers []int32) (list []partition) {
	for _, n := range numbers {
		list = append(list, partition{topic, n})
	}
	return list
}

// consume848 is a client of the consumer protocol.
func consume848(m *member) error {
	c := &kafkaClient{holdings: newHoldings(m), id: fmt.Sprintf("%s+%d", m.name, m.w.intN(1e6))}
	defer c.close()
	var assigned []partition
	for m.running.Err() == nil {
		sent := time.Now()
		res, err := c.heartbeat848(assigned)
		if err == errRetry {
			continue
		} else if err == kerr.FencedMemberEpoch || err == kerr.UnknownMemberID {
			c.dropAll()
			c.generation, assigned = 0, nil
			continue
		} else if err != nil {
			return err
		}
		c.generation = res.MemberEpoch
		c.session.begin(kafkaSession - time.Since(sent))
		before := assigned
		if res.Assignment != nil {
			assigned = nil
			for _, t := range res.Assignment.Topics {
				i := slices.IndexFunc(topicNames, func(name string) bool { return m.w.topic(name).ID() == t.TopicID })
				assigned = append(assigned, inTopic(topicNames[i], t.Partitions)...)
			}
		}
		c.giveBack(without(c.held(), assigned))
		c.read(assigned)
		if len(without(before, assigned))+len(without(assigned, before)) == 0 {
			pause.Sleep(m.running, time.Duration(res.HeartbeatIntervalMillis)*time.Millisecond)
		}
	}
	c.giveBack(c.held())
	c.generation = -1
	if m.instance != nil {
		c.generation = -2
	}
	_, err := c.heartbeat848(nil)
	return err
}

func (c *kafkaClient) heartbeat848(owned []partition) (*kmsg.ConsumerGroupHeartbeatResponse, error) {
	req := &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: groupName, MemberID: c.id, MemberEpoch: c.generation, InstanceID: c.instance,
		RebalanceTimeoutMillis: int32(rebalanceTimeout.Milliseconds()), SubscribedTopicNames: c.topics(), Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
	if c.regex {
		req.SubscribedTopicNames, req.SubscribedTopicRegex = []string{}, new(strings.Join(c.topics(), "|"))
	}
	for topic, numbers := range byTopic(owned) {
		req.Topics = append(req.Topics, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: c.w.topic(topic).ID(), Partitions: numbers})
	}
	c.log.Info("heartbeat", "epoch", c.generation, "owned", owned)
	res := new(kmsg.ConsumerGroupHeartbeatResponse)
	return res, c.ask(req, res, func() int16 { return res.ErrorCode })
}

// classicClient is a client of the classic protocol.
type classicClient struct {
	kafkaClient
	assigned []partition
	joined   []string // the topics of its join; nil if it must join again
	divided  int      // how many partitions there were at its join
}

func consumeClassic(m *member) error {
	c := &classicClient{kafkaClient: kafkaClient{holdings: newHoldings(m), generation: -1}}
	defer c.close()
	for m.running.Err() == nil {
		step := c.heartbeat
		if !slices.Equal(c.joined, m.topics()) || c.divided != len(m.w.partitions(topicNames...)) {
			step = c.rebalance
		}
		switch err := step(); err {
		case nil, errRetry, kerr.MemberIDRequired:
		case kerr.RebalanceInProgress:
			c.joined = nil
		case kerr.UnknownMemberID:
			c.id = ""
			fallthrough
		case kerr.IllegalGeneration:
			c.dropAll()
			c.generation, c.assigned, c.joined = -1, nil, nil
		default:
			return err
		}
	}
	c.giveBack(c.held())
	if m.instance != nil {
		return nil
	}
	var res kmsg.LeaveGroupResponse
	return c.ask(&kmsg.LeaveGroupRequest{Version: 2, Group: groupName, MemberID: c.id}, &res, func() int16 { return res.ErrorCode })
}

func (c *classicClient) heartbeat() error {
	c.read(c.assigned)
	pause.Sleep(c.running, c.w.upTo(2*time.Second))
	var res kmsg.HeartbeatResponse
	sent := time.Now()
	err := c.ask(&kmsg.HeartbeatRequest{Version: 3, Group: groupName, Generation: c.generation, MemberID: c.id, InstanceID: c.instance},
		&res, func() int16 { return res.ErrorCode })
	if err == nil {
		c.session.begin(kafkaSession - time.Since(sent))
		c.w.ledger.confirmTenures(c.tenures, sent)
	}
	return err
}

func (c *kafkaClient) joinGroup(subscription kmsg.ConsumerMemberMetadata) (*kmsg.JoinGroupResponse, error) {
	res := new(kmsg.JoinGroupResponse)
	return res, c.ask(&kmsg.JoinGroupRequest{Version: joinVersion, Group: groupName, MemberID: c.id, InstanceID: c.instance, ProtocolType: "consumer",
		SessionTimeoutMillis: int32(kafkaSession.Milliseconds()), RebalanceTimeoutMillis: int32(rebalanceTimeout.Milliseconds()),
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}}}, res, func() int16 { return res.ErrorCode })
}

func (c *classicClient) rebalance() error {
	if c.kind == eager {
		c.giveBack(c.held())
		c.assigned = nil
	}
	c.joined, c.divided = nil, len(c.w.partitions(topicNames...))
	subscription := kmsg.ConsumerMemberMetadata{Version: 2, Topics: c.topics(), Generation: c.generation}
	for topic, numbers := range byTopic(c.assigned) {
		subscription.OwnedPartitions = append(subscription.OwnedPartitions, kmsg.ConsumerMemberMetadataOwnedPartition{Topic: topic, Partitions: numbers})
	}
	if c.beforeJoin != nil {
		c.beforeJoin()
	}
	c.log.Info("joins", "generation", c.generation, "owned", c.assigned)
	was, _ := c.w.ledger.now()
	joined, err := c.joinGroup(subscription)
	if err == kerr.MemberIDRequired {
		c.id = joined.MemberID
	}
	if err != nil {
		return err
	}
	c.id, c.generation = joined.MemberID, joined.Generation
	// As in Kafka, a group that is not mixed may take a member back without telling it that its session was over.
	if is, _ := c.w.ledger.now(); c.session.left() <= 0 && (was != mixed || is != mixed) {
		c.dropAll()
	}

	var synced kmsg.SyncGroupResponse
	sent := time.Now()
	if err := c.ask(&kmsg.SyncGroupRequest{Version: 3, Group: groupName, Generation: c.generation, MemberID: c.id, InstanceID: c.instance,
		GroupAssignment: c.divide(joined.Members)}, &synced, func() int16 { return synced.ErrorCode }); err != nil {
		return err
	}
	c.session.begin(kafkaSession - time.Since(sent))
	var assignment kmsg.ConsumerMemberAssignment
	assignment.ReadFrom(synced.MemberAssignment) // no bytes mean no partitions
	before := c.assigned
	c.assigned = nil
	for _, t := range assignment.Topics {
		c.assigned = append(c.assigned, inTopic(t.Topic, t.Partitions)...)
	}
	c.log.Info("synced", "generation", c.generation, "assigned", c.assigned)
	c.giveBack(without(c.held(), c.assigned))
	// A static member takes over its predecessor's share, which may be from before a topic grew.
	inherited := c.instance != nil && subscription.Generation < 0
	if len(without(before, c.assigned)) == 0 && !inherited {
		c.joined = subscription.Topics
	}
	return nil
}

// divide is the leader's assignor. It withholds a partition that another member still owns.
func (c *classicClient) divide(members []kmsg.JoinGroupResponseMember) (result []kmsg.SyncGroupRequestGroupAssignment) {
	readers, owners := map[string][]string{}, map[partition]string{}
	for _, m := range members {
		var subscription kmsg.ConsumerMemberMetadata
		subscription.ReadFrom(m.ProtocolMetadata)
		for _, topic := range subscription.Topics {
			readers[topic] = append(readers[topic], m.MemberID)
			slices.Sort(readers[topic])
		}
		var owned []partition
		for _, t := range subscription.OwnedPartitions {
			owned = append(owned, inTopic(t.Topic, t.Partitions)...)
		}
		for _, p := range owned {
			owners[p] = m.MemberID
		}
		c.w.ledger.noteOverlooked(m, owned)
	}
	for _, m := range members {
		var assignment kmsg.ConsumerMemberAssignment
		for topic, ids := range readers {
			if i := slices.Index(ids, m.MemberID); i >= 0 {
				share := slices.DeleteFunc(rangeOf(c.w.partitions(topic), i, len(ids)), func(p partition) bool { return owners[p] != "" && owners[p] != m.MemberID })
				assignment.Topics = append(assignment.Topics, kmsg.ConsumerMemberAssignmentTopic{Topic: topic, Partitions: byTopic(share)[topic]})
			}
		}
		result = append(result, kmsg.SyncGroupRequestGroupAssignment{MemberID: m.MemberID, MemberAssignment: assignment.AppendTo(nil)})
	}
	return result
}
