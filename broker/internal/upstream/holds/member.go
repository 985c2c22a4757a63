package holds

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/registry"
)

const (
	// actionTimeout exceeds the 5 s after which Kafka itself gives up on a commit.
	actionTimeout = 10 * time.Second
	// joinTimeout leaves time for group.initial.rebalance.delay.ms, and for the joins of other groups.
	joinTimeout = 45 * time.Second
	// rebalanceTimeoutMillis is how long a client of Kafka can wait before Kafka removes the
	// holder: nearly the 24.8 days that the field allows.
	rebalanceTimeoutMillis = math.MaxInt32 - 3_600_000
	protocolType           = "consumer"
)

// perform carries out an action.
func (h *Holds) perform(g *group, a action) (res result) {
	ctx, cancel := context.WithTimeout(h.ctx, a.limit)
	defer cancel()
	var attempt string
	switch a.step {
	case look:
		views, errs := h.look(ctx, []string{g.name})
		attempt, res.view, res.err = "describe", views[0], errs[0]
		if res.view.hidden && res.view.own == unknownMember {
			res.view.topics, res.err = h.opts.Subscribed(ctx, g.name) // the former holder had at least these
		}
		if a.withCopies && res.err == nil {
			res.view.copied, res.err = h.copiedTopics(ctx, g.name, res.view)
		}
	case join, rejoin:
		attempt, res = "join", h.join(ctx, g, a)
	case read:
		attempt = "fetch the offsets of"
		res.offsets, res.err = h.read(ctx, g.name, nil, true)
	case heartbeat:
		attempt, res.err = "send a heartbeat to", h.heartbeat(ctx, g, a)
	case commit:
		attempt = "commit to"
		res.errs, res.err = h.commit(ctx, g, a)
	case leave:
		attempt, res.err = "leave", h.leave(ctx, g.name, a.member)
	case evict:
		attempt, res.err = "remove the waiting clients from", h.evict(ctx, g, a.members)
	case deleteOffsets:
		attempt = "delete offsets of"
		res.errs, res.err = h.deleteOffsets(ctx, g.name, a.offsets)
	case deleteGroup:
		attempt, res.err = "delete", h.deleteGroup(ctx, g.name)
	case copyLast:
		attempt, res.err = "copy the last commits to", h.opts.CopyLast(ctx, g.name)
	}
	h.noteAttempt(g, a, res.err)
	h.noteOptional(g, a, res)
	if res.err != nil {
		if !isAny(res.err, kerr.RebalanceInProgress) {
			g.coordinator = -1
		}
		res.err = fmt.Errorf("%s the upstream group: %w", attempt, h.opts.Kafka.ExplainCoordinator(g.name, res.err))
	} else if a.confirm {
		if err := h.opts.Confirm(ctx, g.shard); err != nil {
			res.err = fmt.Errorf("confirm that this daemon coordinates the group: %w", err)
		}
	}
	return res
}

// repeatedWork has the steps of a member whose failure is followed by a join. The join succeeds and
// so ends the machine's problem, although the step may fail again each time.
var repeatedWork = map[step]string{commit: "committing to", leave: "leaving", evict: "removing the waiting clients from"}

func (h *Holds) noteAttempt(g *group, a action, err error) {
	work, repeated := repeatedWork[a.step]
	if !repeated || a.member == "" || h.ctx.Err() != nil {
		return
	}
	if isAny(err, kerr.UnknownMemberID, kerr.FencedInstanceID) {
		err = nil // the membership is over, and the step is not repeated
	}
	h.opts.Kafka.NoteAttempt(retrylog.Group(work, g.name), h.opts.Kafka.ExplainCoordinator(g.name, err))
}

// send sends a request once, to the group's coordinator in Kafka. franz-go would repeat a commit
// on a new connection, where later commits could overtake the first attempt.
func send[R kmsg.Response](ctx context.Context, h *Holds, c *upstream.Client, g *group, req kmsg.Request) (resp R, err error) {
	if g.coordinator < 0 {
		found, err := ask[*kmsg.FindCoordinatorResponse](ctx, h, &kmsg.FindCoordinatorRequest{CoordinatorKey: g.name})
		if err == nil {
			err = kerr.ErrorForCode(found.ErrorCode)
		}
		if err != nil {
			return resp, fmt.Errorf("find its coordinator: %w (%w)", err, upstream.ErrNotSent)
		}
		g.coordinator = found.NodeID
	}
	answer, err := c.Send(ctx, g.coordinator, req)
	if err != nil {
		return resp, err
	}
	return answer.(R), nil
}

// ask sends a request that may be repeated.
func ask[R kmsg.Response](ctx context.Context, h *Holds, req kmsg.Request) (resp R, err error) {
	answer, err := h.asker.Ask(ctx, req)
	if err != nil {
		return resp, err
	}
	return answer.(R), nil
}

// partitionsOf lists all partitions of some topics.
func partitionsOf(sizes topicSizes) (list []consumerproto.AssignedTopic) {
	for _, topic := range slices.Sorted(maps.Keys(sizes)) {
		numbers := make([]int32, sizes[topic])
		for i := range numbers {
			numbers[i] = int32(i)
		}
		list = append(list, consumerproto.AssignedTopic{Topic: topic, Partitions: numbers})
	}
	return list
}

// sizesOf is the inverse of partitionsOf. It counts the partitions of a topic up to the first gap.
func sizesOf(list []consumerproto.AssignedTopic) topicSizes {
	sizes := topicSizes{}
	for _, t := range list {
		for _, number := range slices.Sorted(slices.Values(t.Partitions)) {
			if number == sizes[t.Topic] {
				sizes[t.Topic]++
			}
		}
	}
	return sizes
}

func (h *Holds) join(ctx context.Context, g *group, a action) result {
	tokens := h.joins
	if a.step == rejoin {
		tokens = h.rejoins
	}
	select {
	case tokens <- struct{}{}:
		defer func() { <-tokens }()
	case <-ctx.Done():
		return result{err: context.Cause(ctx)}
	}
	c := h.opts.Kafka.NewClient()
	defer c.Close()

	instance, subscription := h.instance(), consumerproto.Subscription{Version: 1, Topics: slices.Sorted(maps.Keys(a.topics))}
	// Kafka would give a client that waits each partition of the instance that the join does not claim.
	for _, t := range partitionsOf(a.topics) {
		subscription.OwnedPartitions = append(subscription.OwnedPartitions, kmsg.ConsumerMemberMetadataOwnedPartition(t))
	}
	joining := &kmsg.JoinGroupRequest{
		Group: g.name, MemberID: a.member, InstanceID: &instance,
		RebalanceTimeoutMillis: rebalanceTimeoutMillis,
		ProtocolType:           protocolType,
	}
	metadata := subscription.AppendTo(nil)
	for _, name := range a.assignors {
		joining.Protocols = append(joining.Protocols, kmsg.JoinGroupRequestProtocol{Name: name, Metadata: metadata})
	}
	joined, err := h.sendJoin(ctx, c, g, joining)
	if err != nil {
		return result{err: err}
	}
	res := result{member: joined.MemberID, generation: joined.Generation}
	res.session = time.Duration(joining.SessionTimeoutMillis) * time.Millisecond
	// Before 3.2, Kafka names the member that this one has replaced. A group of the newer protocol has no leader.
	res.leader = joined.LeaderID == joined.MemberID || strings.HasPrefix(joined.LeaderID, instance+"-")
	res.outvoted = joined.LeaderID != "" && !res.leader || a.step == join && othersOwnPartitions(joined)
	if res.outvoted {
		return res
	}
	req := &kmsg.SyncGroupRequest{Group: g.name, MemberID: res.member, Generation: res.generation, InstanceID: &instance,
		ProtocolType: new(protocolType), Protocol: joined.Protocol}
	for _, m := range joined.Members {
		var topics []consumerproto.AssignedTopic
		if m.MemberID == res.member {
			topics = partitionsOf(a.topics)
		}
		// Kafka would give a member that is left out no bytes, on which Java's consumer fails.
		req.GroupAssignment = append(req.GroupAssignment,
			kmsg.SyncGroupRequestGroupAssignment{MemberID: m.MemberID, MemberAssignment: consumerproto.EncodeAssignment(0, topics)})
	}
	synced, err := send[*kmsg.SyncGroupResponse](ctx, h, c, g, req)
	if err == nil {
		err = kerr.ErrorForCode(synced.ErrorCode)
	}
	if err != nil {
		res.err = err
		return res
	}
	assignment, _ := consumerproto.ParseAssignment(synced.MemberAssignment) // an empty one has no bytes
	res.assignment = sizesOf(assignment.Topics)
	return res
}

// othersOwnPartitions reports whether a cooperative client still reads. The holder then leads only
// because the client's leader has left during the join.
func othersOwnPartitions(joined *kmsg.JoinGroupResponse) bool {
	return slices.ContainsFunc(joined.Members, func(m kmsg.JoinGroupResponseMember) bool {
		subscription, _ := consumerproto.ParseSubscription(m.ProtocolMetadata) // some clients omit the last fields
		return m.MemberID != joined.MemberID && slices.ContainsFunc(subscription.OwnedPartitions,
			func(t kmsg.ConsumerMemberMetadataOwnedPartition) bool { return len(t.Partitions) > 0 })
	})
}

func (h *Holds) heartbeat(ctx context.Context, g *group, a action) error {
	resp, err := send[*kmsg.HeartbeatResponse](ctx, h, h.sender(g.name), g,
		&kmsg.HeartbeatRequest{Group: g.name, MemberID: a.member, Generation: a.generation, InstanceID: new(h.instance())})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

// commit returns the errors of single partitions, or one about the group.
func (h *Holds) commit(ctx context.Context, g *group, a action) (map[registry.TopicPartition]error, error) {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.Generation = g.name, -1
	if a.member != "" {
		req.MemberID, req.Generation, req.InstanceID = a.member, a.generation, new(h.instance())
	}
	errs, at := make(map[registry.TopicPartition]error, len(a.offsets)), map[string]int{}
	for i := range a.offsets {
		o := &a.offsets[i]
		n, ok := at[o.Topic]
		if !ok {
			n, req.Topics = len(req.Topics), append(req.Topics, kmsg.OffsetCommitRequestTopic{Topic: o.Topic})
			at[o.Topic] = n
		}
		t := &req.Topics[n]
		errs[o.TopicPartition] = errLeftOut
		t.Partitions = append(t.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: o.Number, Offset: o.Offset, LeaderEpoch: o.Epoch, Metadata: &o.Metadata})
	}
	resp, err := h.sendCommit(ctx, g, req, a.offsets[0].Lasting)
	if err != nil {
		return nil, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			switch err := kerr.ErrorForCode(p.ErrorCode); err {
			case nil, kerr.UnknownTopicOrPartition, kerr.TopicAuthorizationFailed, kerr.OffsetMetadataTooLarge, kerr.InvalidCommitOffsetSize:
				errs[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = err
			default:
				return nil, err
			}
		}
	}
	return errs, nil
}

var errLeftOut = unavailable{client.ErrNoAnswer}

// leave names the member id too, so that a holder that was replaced cannot remove its successor.
func (h *Holds) leave(ctx context.Context, name, member string) error {
	resp, err := ask[*kmsg.LeaveGroupResponse](ctx, h,
		&kmsg.LeaveGroupRequest{Group: name, Members: []kmsg.LeaveGroupRequestMember{{MemberID: member, InstanceID: new(h.instance())}}})
	if err != nil {
		return err
	}
	code := resp.ErrorCode
	for _, m := range resp.Members {
		code = cmp.Or(code, m.ErrorCode)
	}
	return kerr.ErrorForCode(code)
}

// evict ignores the errors of single members, who have left by themselves.
func (h *Holds) evict(ctx context.Context, g *group, members []string) error {
	req := &kmsg.LeaveGroupRequest{Group: g.name}
	for _, id := range members {
		req.Members = append(req.Members, kmsg.LeaveGroupRequestMember{MemberID: id})
	}
	resp, err := send[*kmsg.LeaveGroupResponse](ctx, h, h.sender(g.name), g, req)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

func (h *Holds) deleteOffsets(ctx context.Context, name string, list []Offset) (map[registry.TopicPartition]error, error) {
	req, errs := &kmsg.OffsetDeleteRequest{Group: name}, make(map[registry.TopicPartition]error, len(list))
	for topic, numbers := range byTopic(list) {
		t := kmsg.OffsetDeleteRequestTopic{Topic: topic}
		for _, n := range numbers {
			t.Partitions, errs[registry.TopicPartition{Topic: topic, Number: n}] = append(t.Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: n}), errLeftOut
		}
		req.Topics = append(req.Topics, t)
	}
	resp, err := ask[*kmsg.OffsetDeleteResponse](ctx, h, req)
	if err != nil {
		return nil, err
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			errs[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = kerr.ErrorForCode(p.ErrorCode)
		}
	}
	return errs, kerr.ErrorForCode(resp.ErrorCode)
}

func (h *Holds) deleteGroup(ctx context.Context, name string) error {
	resp, err := ask[*kmsg.DeleteGroupsResponse](ctx, h, &kmsg.DeleteGroupsRequest{Groups: []string{name}})
	if err != nil || len(resp.Groups) != 1 {
		return cmp.Or(err, client.ErrNoAnswer)
	}
	return kerr.ErrorForCode(resp.Groups[0].ErrorCode)
}

func byTopic(list []Offset) map[string][]int32 {
	numbers := map[string][]int32{}
	for i := range list {
		numbers[list[i].Topic] = append(numbers[list[i].Topic], list[i].Number)
	}
	return numbers
}
