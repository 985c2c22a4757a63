package conformance

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A comparedClient sends requests in the versions that it is told. It retries as real clients do, and
// counts each setback, so that nothing is hidden.
type comparedClient struct {
	topic    string // also the prefix of its groups
	seeds    []string
	conns    map[string]*wire
	setbacks map[string]int // by "request: cause"
	log      *producedLog

	usedRegistry bool // it has sent a commit of version 0
}

// producedLog is what the responses to producers say about a topic.
type producedLog struct {
	acknowledged map[int32][]*kgo.Record
	copies       map[string]int // how often a record may be stored, by its label
}

// A setback is a reason to try again that has no error code.
type setback string

func (s setback) Error() string { return string(s) }

const (
	noConnection   setback = "no connection"
	noResponse     setback = "no response"
	emptyBeforeEnd setback = "no records before the end"
	staleEnd       setback = "an end before acknowledged records"
)

func (c *comparedClient) send(address string, req kmsg.Request) (kmsg.Response, error) {
	w := c.conns[address]
	delete(c.conns, address)
	if w != nil { // real clients notice that a broker has closed an idle connection
		w.conn.SetReadDeadline(time.Now().Add(time.Millisecond))
		if _, err := w.conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			w.close()
			w = nil
		}
	}
	if w == nil {
		var err error
		if w, err = dialWire(address); err != nil {
			return nil, noConnection
		}
	}
	a, err := w.ask(req.Key(), req.GetVersion(), req.IsFlexible(), req.AppendTo(nil))
	if err != nil {
		w.close()
		return nil, noResponse
	}
	c.conns[address] = w
	res := req.ResponseKind()
	return res, res.ReadFrom(a.b)
}

func (c *comparedClient) sendToAny(req kmsg.Request) (res kmsg.Response, err error) {
	for _, seed := range c.seeds {
		if res, err = c.send(seed, req); err == nil {
			return res, nil
		}
	}
	return nil, noConnection
}

func (c *comparedClient) sendToLeader(partition int32, req kmsg.Request) (kmsg.Response, error) {
	res, err := c.sendToAny(&kmsg.MetadataRequest{Version: req.GetVersion(), Topics: []kmsg.MetadataRequestTopic{{Topic: &c.topic}}})
	if err != nil {
		return nil, err
	}
	m := res.(*kmsg.MetadataResponse)
	for _, p := range m.Topics[0].Partitions {
		for _, b := range m.Brokers {
			if p.Partition == partition && p.Leader == b.NodeID {
				return c.send(net.JoinHostPort(b.Host, fmt.Sprint(b.Port)), req)
			}
		}
	}
	return nil, kerr.ErrorForCode(cmp.Or(m.Topics[0].ErrorCode, codeNoLeader))
}

func (c *comparedClient) sendToCoordinator(group string, req kmsg.Request) (kmsg.Response, error) {
	res, err := c.sendToAny(&kmsg.FindCoordinatorRequest{CoordinatorKey: group})
	if err != nil {
		return nil, err
	}
	found := res.(*kmsg.FindCoordinatorResponse)
	if err := kerr.ErrorForCode(found.ErrorCode); err != nil {
		return nil, err
	}
	return c.send(net.JoinHostPort(found.Host, fmt.Sprint(found.Port)), req)
}

// retry returns the first result of attempt that is final.
func (c *comparedClient) retry(request string, attempt func() error) error {
	for deadline := time.Now().Add(javaPatience); ; time.Sleep(100 * time.Millisecond) {
		err := attempt()
		_, passing := err.(setback)
		if err == nil || err == kerr.CorruptMessage || !(passing || kerr.IsRetriable(err)) {
			return err
		}
		c.setbacks[request+": "+outcomeOf(err)]++
		if time.Now().After(deadline) {
			return fmt.Errorf("%s %s with %v", gaveUpOn, request, err)
		}
	}
}

const gaveUpOn = "gave up on"

func outcomeOf(err error) string {
	if coded, ok := err.(*kerr.Error); ok {
		return coded.Message
	}
	return cmp.Or(err, errors.New("ok")).Error()
}

// labelOf identifies a record by its key and value. No two records of a script have the same.
func labelOf(r *kgo.Record) string {
	return fmt.Sprintf("%s=%.8s/%08x", r.Key, r.Value, crc32.ChecksumIEEE(r.Value))
}

// labelsOf leaves out the copies that a retry has stored. checkStored judges those.
func labelsOf(records []*kgo.Record) string {
	var labels []string
	for _, r := range records {
		if !slices.Contains(labels, labelOf(r)) {
			labels = append(labels, labelOf(r))
		}
	}
	return strings.Join(labels, " ")
}

func (c *comparedClient) produce(version, acks int16, partition int32, compress bool, records []*kgo.Record) error {
	req := &kmsg.ProduceRequest{Version: version, Acks: acks, TimeoutMillis: 20_000, Topics: []kmsg.ProduceRequestTopic{{Topic: c.topic,
		Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: encodeForProduce(version, compress, records)}}}}}
	return c.retry("Produce", func() error {
		res, err := c.sendToLeader(partition, req)
		var p kmsg.ProduceResponseTopicPartition
		if err == nil {
			p = res.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
			err = kerr.ErrorForCode(p.ErrorCode)
		}
		// A leader that is deposed while it waits for its replicas says so, but has appended.
		mayBeStored := slices.Contains([]error{nil, noResponse, kerr.RequestTimedOut, kerr.NotLeaderForPartition}, err)
		for i, r := range records {
			if mayBeStored {
				c.log.copies[labelOf(r)]++
			}
			if err == nil {
				c.log.acknowledged[partition] = append(c.log.acknowledged[partition], &kgo.Record{Key: r.Key, Value: r.Value, Offset: p.BaseOffset + int64(i)})
			}
		}
		return err
	})
}

// encodeForProduce returns records in the newest format that a version of Produce carries.
func encodeForProduce(version int16, compress bool, records []*kgo.Record) (data []byte) {
	now := time.Now().UnixMilli()
	message := func(offset int, codec int8, key, value []byte) []byte {
		b := (&kmsg.MessageV0{Offset: int64(offset), Attributes: codec, Key: key, Value: value}).AppendTo(nil)
		if version == 2 {
			b = (&kmsg.MessageV1{Offset: int64(offset), Magic: 1, Attributes: codec, Timestamp: now, Key: key, Value: value}).AppendTo(nil)
		}
		binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
		binary.BigEndian.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:]))
		return b
	}
	for i, r := range records {
		if version < 3 {
			data = append(data, message(i, 0, r.Key, r.Value)...)
			continue
		}
		record := kmsg.Record{OffsetDelta: int32(i), Key: r.Key, Value: r.Value}
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		data = record.AppendTo(data)
	}
	var codec int8
	if compress {
		var zipped bytes.Buffer
		w := gzip.NewWriter(&zipped)
		w.Write(data)
		w.Close()
		data, codec = zipped.Bytes(), 1
	}
	switch {
	case version < 3 && compress:
		return message(len(records)-1, codec, nil, data)
	case version < 3:
		return data
	}
	data = (&kmsg.RecordBatch{PartitionLeaderEpoch: -1, Magic: 2, Attributes: int16(codec), LastOffsetDelta: int32(len(records) - 1), FirstTimestamp: now,
		MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: int32(len(records)), Records: data}).AppendTo(nil)
	binary.BigEndian.PutUint32(data[8:], uint32(len(data)-12))
	binary.BigEndian.PutUint32(data[17:], crc32.Checksum(data[21:], crc32.MakeTable(crc32.Castagnoli)))
	return data
}

func (c *comparedClient) logEnd(version int16, partition int32) (end int64, err error) {
	req := &kmsg.ListOffsetsRequest{Version: version, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: c.topic,
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Partition: partition, CurrentLeaderEpoch: -1, Timestamp: -1, MaxNumOffsets: 1}}}}}
	err = c.retry("ListOffsets", func() error {
		res, err := c.sendToLeader(partition, req)
		if err != nil {
			return err
		}
		p := res.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
		end = append(p.OldStyleOffsets, p.Offset)[0]
		if known := c.log.acknowledged[partition]; p.ErrorCode == 0 && len(known) > 0 && end <= known[len(known)-1].Offset {
			return staleEnd
		}
		return kerr.ErrorForCode(p.ErrorCode)
	})
	return end, err
}

// fetch asks without a wait for records that it expects.
func (c *comparedClient) fetch(version int16, partition int32, offset int64) (records []*kgo.Record, next int64, err error) {
	const maxBytes = 64 << 10
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MaxBytes = version, maxBytes
	wanted := kmsg.NewFetchRequestTopicPartition()
	wanted.Partition, wanted.FetchOffset = partition, offset
	wanted.PartitionMaxBytes = maxBytes
	req.Topics = []kmsg.FetchRequestTopic{{Topic: c.topic, Partitions: []kmsg.FetchRequestTopicPartition{wanted}}}
	err = c.retry("Fetch", func() error {
		res, err := c.sendToLeader(partition, req)
		if err != nil {
			return err
		}
		for _, t := range res.(*kmsg.FetchResponse).Topics {
			var p kgo.FetchPartition
			p, next = kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: offset}, &t.Partitions[0], kgo.DefaultDecompressor(), nil)
			records = p.Records
			if p.Err != nil || next > offset {
				return p.Err
			}
		}
		return emptyBeforeEnd
	})
	return records, next, err
}

// readToEnd reads as Spark does: it asks for the end, and then fetches up to it.
func (c *comparedClient) readToEnd(version int16, partition int32, offset int64) (all []*kgo.Record, err error) {
	end, err := c.logEnd(version/2, partition)
	for err == nil && offset < end {
		var records []*kgo.Record
		records, offset, err = c.fetch(version, partition, offset)
		all = append(all, records...)
	}
	return all, err
}

// commitOnce commits an offset of partition 0. The generation of a client that is no member is -1.
func (c *comparedClient) commitOnce(version int16, group, member string, generation int32, offset int64) error {
	res, err := c.sendToCoordinator(group, &kmsg.OffsetCommitRequest{Version: version, Group: group, MemberID: member, Generation: generation,
		RetentionTimeMillis: -1, Topics: []kmsg.OffsetCommitRequestTopic{{Topic: c.topic,
			Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, Timestamp: -1, LeaderEpoch: -1, Metadata: new("")}}}}})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(res.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
}

func (c *comparedClient) commit(version int16, group string, offset int64) error {
	request := "OffsetCommit"
	if version == 0 && !c.usedRegistry {
		request, c.usedRegistry = "first version 0 OffsetCommit", true
	}
	return c.retry(request, func() error { return c.commitOnce(version, c.topic+group, "", -1, offset) })
}

func (c *comparedClient) committed(version int16, group string) string {
	req := &kmsg.OffsetFetchRequest{Version: version, Group: c.topic + group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: c.topic, Partitions: []int32{0}}}}
	var offset int64
	err := c.retry("OffsetFetch", func() error {
		res, err := c.sendToCoordinator(req.Group, req)
		if err != nil {
			return err
		}
		fetched := res.(*kmsg.OffsetFetchResponse)
		if fetched.ErrorCode != 0 {
			return kerr.ErrorForCode(fetched.ErrorCode)
		}
		offset = fetched.Topics[0].Partitions[0].Offset
		return kerr.ErrorForCode(fetched.Topics[0].Partitions[0].ErrorCode)
	})
	return fmt.Sprint(outcomeOf(err), " ", offset)
}

// commitAsMember joins a group, reads its offset, commits another and leaves. It returns what it has read.
func (c *comparedClient) commitAsMember(version int16, group string, offset int64) (found string, err error) {
	join := &kmsg.JoinGroupRequest{Version: version, Group: c.topic + group, SessionTimeoutMillis: 15_000, RebalanceTimeoutMillis: 15_000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: (&kmsg.ConsumerMemberMetadata{Topics: []string{c.topic}}).AppendTo(nil)}}}
	assignment := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: c.topic, Partitions: []int32{0, 1, 2}}}}
	attempt := func() error {
		res, err := c.sendToCoordinator(join.Group, join)
		if err != nil {
			return err
		}
		joined := res.(*kmsg.JoinGroupResponse)
		join.MemberID = cmp.Or(joined.MemberID, join.MemberID)
		if joined.ErrorCode != 0 {
			return kerr.ErrorForCode(joined.ErrorCode)
		}
		res, err = c.sendToCoordinator(join.Group, &kmsg.SyncGroupRequest{Version: version / 2, Group: join.Group, Generation: joined.Generation, MemberID: join.MemberID,
			GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{{MemberID: join.MemberID, MemberAssignment: assignment.AppendTo(nil)}}})
		if err != nil {
			return err
		}
		if err := kerr.ErrorForCode(res.(*kmsg.SyncGroupResponse).ErrorCode); err != nil {
			return err
		}
		if found == "" {
			found = c.committed(max(version, 1), group)
		}
		return c.commitOnce(version+1, join.Group, join.MemberID, joined.Generation, offset)
	}
	err = c.retry("member", func() error {
		err := attempt()
		if err == kerr.UnknownMemberID {
			join.MemberID = ""
		}
		if slices.Contains([]error{kerr.UnknownMemberID, kerr.MemberIDRequired, kerr.RebalanceInProgress, kerr.IllegalGeneration}, err) {
			return setback(outcomeOf(err))
		}
		return err
	})
	c.sendToCoordinator(join.Group, &kmsg.LeaveGroupRequest{Group: join.Group, MemberID: join.MemberID}) // or its session ends
	return found, err
}
