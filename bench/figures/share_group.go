package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	shareRecords = 500_000 // in each topic
	shareCrowd   = 1000

	// quickHeartbeatMs is for groups whose start is not measured.
	quickHeartbeatMs = "500"
	// shareSettle is the time for a new setting or assignment to take effect.
	shareSettle = 200 * time.Millisecond
)

func shareTopic(partitions int) string { return fmt.Sprint("share-", partitions) }

// shareGroup is a new share group on a full topic.
type shareGroup struct {
	*store
	id, topic  string
	topicID    [16]byte
	partitions int
	admin      *kgo.Client
	members    []*kgo.Client
}

func newShareGroup(ctx context.Context, s *store, partitions int) (g *shareGroup, err error) {
	g = &shareGroup{store: s, id: rand.Text(), topic: shareTopic(partitions), partitions: partitions}
	if g.admin, err = kgo.NewClient(kgo.SeedBrokers(s.address)); err != nil {
		return nil, err
	}
	known, err := (&kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &g.topic}}}).RequestWith(ctx, g.admin)
	if err != nil {
		g.close()
		return nil, err
	}
	g.topicID = known.Topics[0].TopicID
	return g, nil
}

func (g *shareGroup) close() {
	clients := append(g.members, g.admin)
	_ = together(len(clients), func(i int) error { clients[i].Close(); return nil })
}

// set changes settings of the group, given as pairs of name and value.
func (g *shareGroup) set(ctx context.Context, pairs ...string) error {
	group := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: g.id}
	for pair := range slices.Chunk(pairs, 2) {
		group.Configs = append(group.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: pair[0], Value: &pair[1]})
	}
	defer time.Sleep(shareSettle)
	return g.request(ctx, &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{group}},
		func(r kmsg.Response) int16 { return r.(*kmsg.IncrementalAlterConfigsResponse).Resources[0].ErrorCode })
}

// startAt creates the group with its share state, so that Kafka's slow start is not part of a figure.
func (g *shareGroup) startAt(ctx context.Context, offset int64) error {
	if err := g.set(ctx, "share.heartbeat.interval.ms", quickHeartbeatMs, "share.assignment.interval.ms", "0"); err != nil {
		return err
	}
	topic := kmsg.AlterShareGroupOffsetsRequestTopic{Topic: g.topic}
	for p := range int32(g.partitions) {
		topic.Partitions = append(topic.Partitions, kmsg.AlterShareGroupOffsetsRequestTopicPartition{Partition: p, StartOffset: offset})
	}
	return g.request(ctx, &kmsg.AlterShareGroupOffsetsRequest{GroupID: g.id, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{topic}},
		func(r kmsg.Response) int16 { return r.(*kmsg.AlterShareGroupOffsetsResponse).ErrorCode })
}

// join adds a franz-go member with its default settings.
func (g *shareGroup) join() error {
	m, err := kgo.NewClient(kgo.SeedBrokers(g.address), kgo.ShareGroup(g.id), kgo.ConsumeTopics(g.topic))
	if err == nil {
		g.members = append(g.members, m)
	}
	return err
}

// assemble adds members, and waits until all have their final assignment.
func (g *shareGroup) assemble(ctx context.Context, members int) error {
	for range members {
		if err := g.join(); err != nil {
			return err
		}
	}
	defer time.Sleep(shareSettle)
	return until(ctx, 20*time.Millisecond, startLimit, "all members have partitions", func() (bool, error) {
		described, err := (&kmsg.ShareGroupDescribeRequest{GroupIDs: []string{g.id}}).RequestWith(ctx, g.admin)
		if err != nil {
			return false, err
		}
		d := described.Groups[0]
		return len(d.Members) == members && !slices.ContainsFunc(d.Members, func(m kmsg.ShareGroupDescribeResponseGroupMember) bool {
			return m.MemberEpoch != d.GroupEpoch || len(m.Assignment.TopicPartitions) == 0
		}), nil
	})
}

// rate returns the records that work finishes in a second, by the lag that the server reports,
// and the server's µs of CPU time for each.
func (g *shareGroup) rate(ctx context.Context, work func() (time.Duration, error)) (result [2]float64, err error) {
	before, err := g.server.cpu()
	if err != nil {
		return result, err
	}
	took, err := work()
	after, cpuErr := g.server.cpu()
	offsets, lagErr := (&kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: g.id}}}).RequestWith(ctx, g.admin)
	if err := errors.Join(err, cpuErr, lagErr); err != nil {
		return result, err
	}
	var accepted float64
	for _, t := range offsets.Groups[0].Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != 0 || p.Lag < 0 {
				return result, fmt.Errorf("partition %d has error %d and lag %d", p.Partition, p.ErrorCode, p.Lag)
			}
			accepted += float64(shareRecords/g.partitions) - float64(p.Lag)
		}
	}
	if accepted == 0 {
		return result, errors.New("no record was accepted")
	}
	return [2]float64{accepted / took.Seconds(), float64((after - before).Microseconds()) / accepted}, nil
}

// awaitRecord returns the seconds from a time until the first member has a record.
func (g *shareGroup) awaitRecord(ctx context.Context, from time.Time) ([2]float64, error) {
	for {
		if fetches := g.members[0].PollFetches(ctx); fetches.NumRecords() > 0 || fetches.Err() != nil {
			return [2]float64{time.Since(from).Seconds()}, fetches.Err()
		}
	}
}

func (g *shareGroup) firstRecord(ctx context.Context) (result [2]float64, err error) {
	if err := g.set(ctx, "share.auto.offset.reset", "earliest"); err != nil {
		return result, err
	}
	began := time.Now()
	if err := g.join(); err != nil {
		return result, err
	}
	return g.awaitRecord(ctx, began)
}

// shareSession is a member on a raw connection.
type shareSession struct {
	*link
	group     *shareGroup
	member    string
	partition int32
	epoch     int32
}

func (g *shareGroup) dial(ctx context.Context, n int) (sessions []*shareSession, err error) {
	links, err := dialLinks(ctx, g.address, n)
	for _, l := range links {
		sessions = append(sessions, &shareSession{link: l, group: g, member: rand.Text()})
	}
	return sessions, err
}

// nextFetch asks for exactly one record.
func (s *shareSession) nextFetch() *kmsg.ShareFetchRequest {
	s.epoch++
	return &kmsg.ShareFetchRequest{Version: 2, GroupID: &s.group.id, MemberID: &s.member, ShareSessionEpoch: s.epoch - 1,
		MaxWaitMillis: 500, MinBytes: 1, MaxBytes: 1, MaxRecords: 1, BatchSize: 1, ShareAcquireMode: 1,
		Topics: []kmsg.ShareFetchRequestTopic{{TopicID: s.group.topicID, Partitions: []kmsg.ShareFetchRequestTopicPartition{{Partition: s.partition}}}}}
}

// acquire fetches until it has a record.
func (s *shareSession) acquire() (offset int64, err error) {
	for err == nil {
		var fetched []*kmsg.ShareFetchResponse
		if fetched, err = exchange[*kmsg.ShareFetchResponse](s.link, s.nextFetch()); err != nil {
			break
		}
		err = kerr.ErrorForCode(fetched[0].ErrorCode)
		for _, t := range fetched[0].Topics {
			p := t.Partitions[0]
			if err = kerr.ErrorForCode(p.ErrorCode); len(p.AcquiredRecords) > 0 {
				return p.AcquiredRecords[0].FirstOffset, err
			}
		}
	}
	return 0, err
}

func (s *shareSession) accept(offset int64) error {
	batch := []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{{FirstOffset: offset, LastOffset: offset, AcknowledgeTypes: []int8{1}}}
	s.epoch++
	done, err := exchange[*kmsg.ShareAcknowledgeResponse](s.link, &kmsg.ShareAcknowledgeRequest{Version: 2, GroupID: &s.group.id, MemberID: &s.member, ShareSessionEpoch: s.epoch - 1,
		Topics: []kmsg.ShareAcknowledgeRequestTopic{{TopicID: s.group.topicID, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{{AcknowledgementBatches: batch}}}}})
	if err != nil {
		return err
	}
	if done[0].ErrorCode != 0 {
		return kerr.ErrorForCode(done[0].ErrorCode)
	}
	return kerr.ErrorForCode(done[0].Topics[0].Partitions[0].ErrorCode)
}

// commit stores the offset for an ordinary group.
func (s *shareSession) commit(offset int64) error {
	m := &member{group: s.member, generation: -1, assigned: []int32{0}}
	req := m.commitRequest(offset)
	req.Topics[0].Topic = s.group.topic
	done, err := exchange[*kmsg.OffsetCommitResponse](s.link, req)
	if err != nil {
		return err
	}
	return m.checkCommit(done[0])
}

// awaitAssignment joins, and sends heartbeats at the interval that the server asks for.
func (s *shareSession) awaitAssignment() error {
	req := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: s.group.id, MemberID: s.member, SubscribedTopicNames: []string{s.group.topic}}
	for {
		beats, err := exchange[*kmsg.ShareGroupHeartbeatResponse](s.link, req)
		if err != nil {
			return err
		}
		beat := beats[0]
		if beat.ErrorCode != 0 {
			return kerr.ErrorForCode(beat.ErrorCode)
		}
		if a := beat.Assignment; a != nil && len(a.TopicPartitions) > 0 {
			s.partition = a.TopicPartitions[0].Partitions[0]
			return nil
		}
		req.MemberEpoch, req.SubscribedTopicNames = beat.MemberEpoch, nil
		time.Sleep(time.Duration(beat.HeartbeatIntervalMillis) * time.Millisecond)
	}
}

// acknowledge returns the median ms of an acknowledgement and of an offset commit, which take turns at being first.
func (g *shareGroup) acknowledge(ctx context.Context) (result [2]float64, err error) {
	sessions, err := g.dial(ctx, 1)
	if err := cmp.Or(err, g.startAt(ctx, 0)); err != nil {
		return result, err
	}
	s, took := sessions[0], [2]runs{}
	requests := [2]func(int64) error{s.accept, s.commit}
	for round := range 300 {
		offset, err := s.acquire()
		for _, i := range []int{round % 2, 1 - round%2} {
			began := time.Now()
			if err := cmp.Or(err, requests[i](offset)); err != nil {
				return result, err
			}
			took[i].add(time.Since(began).Seconds() * 1000)
		}
	}
	return [2]float64{took[0].Median, took[1].Median}, nil
}

func (g *shareGroup) crowd(ctx context.Context) (result [2]float64, err error) {
	sessions, err := g.dial(ctx, shareCrowd)
	if err := cmp.Or(err, g.set(ctx, "share.auto.offset.reset", "earliest")); err != nil {
		return result, err
	}
	began := time.Now()
	err = together(shareCrowd, func(i int) (err error) {
		if err = sessions[i].awaitAssignment(); err == nil {
			_, err = sessions[i].acquire()
		}
		return err
	})
	result[0] = time.Since(began).Seconds()
	// The members leave, or their sessions would expire during a later measurement.
	return result, cmp.Or(err, together(shareCrowd, func(i int) error {
		_, err := exchange[kmsg.Response](sessions[i].link, &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: g.id, MemberID: sessions[i].member, MemberEpoch: -1})
		return err
	}))
}

// shareTakeover acquires the last record and waits for more, on a connection that it then
// leaves to a child process. It kills that while a franz-go member waits.
func (b *bench) shareTakeover(g *shareGroup, ctx context.Context) (result [2]float64, err error) {
	sessions, err := g.dial(ctx, 1)
	if err := cmp.Or(err, g.startAt(ctx, shareRecords-1)); err != nil {
		return result, err
	}
	s := sessions[0]
	_, err = s.acquire()
	if err := cmp.Or(err, g.assemble(ctx, 1)); err != nil {
		return result, err
	}
	if _, err := s.Write(appendFrame(nil, s.nextFetch())); err != nil {
		return result, err
	}
	socket, err := s.Conn.(*net.TCPConn).File()
	if err != nil {
		return result, err
	}
	holder, err := b.start(spec{name: "holder", args: []string{"sleep", "60"}, stdin: socket})
	if err := errors.Join(err, socket.Close(), s.Close()); err != nil {
		return result, err
	}
	time.Sleep(shareSettle)
	killed := time.Now()
	holder.Kill()
	return g.awaitRecord(ctx, killed)
}
