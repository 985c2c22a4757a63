package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// answerLimit bounds the wait for the answers to one write.
const answerLimit = 2 * time.Minute

// link is a connection for requests that name their version.
type link struct {
	net.Conn
	in *bufio.Reader
}

// dialLinks opens n connections, which close when ctx ends.
func dialLinks(ctx context.Context, address string, n int) ([]*link, error) {
	links := make([]*link, n)
	for i := range links {
		nc, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = nc.Close() })
		links[i] = &link{nc, bufio.NewReader(nc)}
		// Wait until it is accepted, because Kafka's listen queue holds only 50.
		if _, err := exchange[*kmsg.MetadataResponse](links[i], &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{}}); err != nil {
			return nil, err
		}
	}
	return links, nil
}

func appendFrame(dst []byte, req kmsg.Request) []byte {
	return append(dst, kmsg.NewRequestFormatter(kmsg.FormatterClientID("figures")).AppendRequest(nil, req, 0)...)
}

// exchange sends requests in one write and returns their responses.
func exchange[R kmsg.Response](l *link, reqs ...kmsg.Request) ([]R, error) {
	var frames []byte
	for _, req := range reqs {
		frames = appendFrame(frames, req)
	}
	if err := l.SetDeadline(time.Now().Add(answerLimit)); err != nil {
		return nil, err
	}
	if _, err := l.Write(frames); err != nil {
		return nil, err
	}
	resps := make([]R, len(reqs))
	for i, req := range reqs {
		resps[i] = req.ResponseKind().(R)
		b, err := readAnswer(l.in)
		if req.IsFlexible() {
			b = b[min(1, len(b)):] // after the header's tags
		}
		if err == nil {
			err = resps[i].ReadFrom(b)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", kmsg.NameForKey(req.Key()), err)
		}
	}
	return resps, nil
}

// together runs f for 0 to n-1 concurrently and returns one of the errors.
func together(n int, f func(int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// member is a member of a classic group. It uses the request versions of Java 4.4.
type member struct {
	group, id  string
	generation int32
	led        []kmsg.JoinGroupResponseMember // if it is the leader
	assigned   []int32
}

// each sends one request for each member, pipelined, and passes the responses to check.
func each[R kmsg.Response](l *link, members []*member, request func(*member) kmsg.Request, check func(*member, R) error) error {
	reqs := make([]kmsg.Request, len(members))
	for i, m := range members {
		reqs[i] = request(m)
	}
	resps, err := exchange[R](l, reqs...)
	for i, resp := range resps {
		if err := check(members[i], resp); err != nil {
			return fmt.Errorf("%s of group %s: %w", kmsg.NameForKey(resp.Key()), members[i].group, err)
		}
	}
	return err
}

func (m *member) joinRequest() kmsg.Request {
	subscription := kmsg.ConsumerMemberMetadata{Version: 3, Topics: []string{commitTopic}, Generation: -1}
	// The session outlasts the turns of the other server.
	return &kmsg.JoinGroupRequest{Version: 9, Group: m.group, MemberID: m.id, SessionTimeoutMillis: 1_800_000, RebalanceTimeoutMillis: 300_000,
		ProtocolType: "consumer", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription.AppendTo(nil)}}}
}

func (m *member) heartbeatRequest() kmsg.Request {
	return &kmsg.HeartbeatRequest{Version: 4, Group: m.group, MemberID: m.id, Generation: m.generation}
}

func (m *member) commitRequest(offset int64) *kmsg.OffsetCommitRequest {
	t := kmsg.OffsetCommitRequestTopic{Topic: commitTopic}
	for _, p := range m.assigned {
		t.Partitions = append(t.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: p, Offset: offset, LeaderEpoch: -1})
	}
	return &kmsg.OffsetCommitRequest{Version: 9, Group: m.group, MemberID: m.id, Generation: m.generation, Topics: []kmsg.OffsetCommitRequestTopic{t}}
}

// checkCommit returns nil if the response acknowledges all of the member's partitions.
func (m *member) checkCommit(r *kmsg.OffsetCommitResponse) (err error) {
	if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != len(m.assigned) {
		return fmt.Errorf("got %+v, want %d partitions", r, len(m.assigned))
	}
	for _, p := range r.Topics[0].Partitions {
		err = cmp.Or(err, kerr.ErrorForCode(p.ErrorCode))
	}
	return err
}

// commit has each member commit the offset for its partitions.
func (l *link) commit(offset int64, members ...*member) error {
	return each(l, members, func(m *member) kmsg.Request { return m.commitRequest(offset) }, (*member).checkCommit)
}

// checkOffsets fetches the partitions of each member, which must all be at the offset.
func (l *link) checkOffsets(offset int64, members ...*member) error {
	request := func(m *member) kmsg.Request {
		return &kmsg.OffsetFetchRequest{Version: 7, Group: m.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: commitTopic, Partitions: m.assigned}}}
	}
	wrong := func(p kmsg.OffsetFetchResponseTopicPartition) bool { return p.Offset != offset }
	return each(l, members, request, func(m *member, r *kmsg.OffsetFetchResponse) error {
		if r.ErrorCode == 0 && (len(r.Topics) != 1 || len(r.Topics[0].Partitions) != len(m.assigned) || slices.ContainsFunc(r.Topics[0].Partitions, wrong)) {
			return fmt.Errorf("got %+v, want offset %d", r, offset)
		}
		return kerr.ErrorForCode(r.ErrorCode)
	})
}

// identify gets the members their ids.
func (l *link) identify(members ...*member) error {
	return each(l, members, (*member).joinRequest, func(m *member, r *kmsg.JoinGroupResponse) error {
		if m.id = r.MemberID; r.ErrorCode != kerr.MemberIDRequired.Code {
			return fmt.Errorf("error code %d, want MEMBER_ID_REQUIRED", r.ErrorCode)
		}
		return nil
	})
}

// join takes members of different groups through JoinGroup and SyncGroup.
func (l *link) join(partitions int, members ...*member) error {
	err := each(l, members, (*member).joinRequest, func(m *member, r *kmsg.JoinGroupResponse) error {
		if m.generation, m.led = m.generation+1, r.Members; r.ErrorCode == 0 && r.Generation != m.generation {
			return fmt.Errorf("generation %d, want %d", r.Generation, m.generation)
		}
		return kerr.ErrorForCode(r.ErrorCode)
	})
	if err != nil {
		return err
	}
	request := func(m *member) kmsg.Request {
		return &kmsg.SyncGroupRequest{Version: 5, Group: m.group, MemberID: m.id, Generation: m.generation,
			ProtocolType: new("consumer"), Protocol: new("range"), GroupAssignment: assignRanges(m.led, partitions)}
	}
	return each(l, members, request, func(m *member, r *kmsg.SyncGroupResponse) error {
		var a kmsg.ConsumerMemberAssignment
		err := cmp.Or(kerr.ErrorForCode(r.ErrorCode), a.ReadFrom(r.MemberAssignment))
		m.assigned = nil
		for _, t := range a.Topics {
			m.assigned = append(m.assigned, t.Partitions...)
		}
		return err
	})
}

func assignRanges(members []kmsg.JoinGroupResponseMember, partitions int) (plan []kmsg.SyncGroupRequestGroupAssignment) {
	for i, m := range members {
		share := numbers(i*partitions/len(members), (i+1)*partitions/len(members))
		a := kmsg.ConsumerMemberAssignment{Version: 3, Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: commitTopic, Partitions: share}}}
		plan = append(plan, kmsg.SyncGroupRequestGroupAssignment{MemberID: m.MemberID, MemberAssignment: a.AppendTo(nil)})
	}
	return plan
}

func numbers(from, to int) (list []int32) {
	for n := from; n < to; n++ {
		list = append(list, int32(n))
	}
	return list
}

// checkAssigned checks that each partition has exactly one of a group's members.
func checkAssigned(partitions int, members ...*member) error {
	var all []int32
	for _, m := range members {
		all = append(all, m.assigned...)
	}
	if slices.Sort(all); !slices.Equal(all, numbers(0, partitions)) {
		return fmt.Errorf("the members of group %s do not hold each of %d partitions once", members[0].group, partitions)
	}
	return nil
}
