package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// OffsetCommit (key 8): stores the offsets of a group.
//
// Version 0 stores them in the registry, on any daemon; the metadata is dropped. Later
// versions store them in the topic __consumer_offsets, on the daemon that coordinates
// the group; each is answered when it is on disk. Every partition has an error of its
// own, and one that fails does not keep another from being stored. Of a partition that
// is named twice the last offset counts; versions 0 and 1 answer it once, as 0.8 did.
//
// A partition that the registry does not have is UNKNOWN_TOPIC_OR_PARTITION; one that it
// has and this daemon has not seen yet is an error that clients retry.
//
// Commits with a member id that is registered as a consumer of the group are stored only
// for the partitions that it owns. The others get ILLEGAL_GENERATION, or no error if it is
// a ZooKeeper member. Muster's own consumer sends a fence with each partition
// (offsets.TagFence), by which a late commit of a former owner is told from one of the
// present owner.
//
// Daemons and tools that write to both stores mark their requests (offsets.TagEcho), and
// can make a commit a compare-and-swap (offsets.TagExpected).
//
// A classic group with members takes commits only from them, in its current generation. A
// consumer-protocol group also takes an older epoch, for partitions that the member has had since. A
// registry group with members refuses resets; see guardReset.
//
// A commit that may have been overtaken by one on a newer connection is refused; see Sender.
//
// Versions:
//
//	0    to the registry
//	1    to the topic; generation and member; a time for each partition
//	2-4  how long to keep the offsets, for all partitions, in place of the time
//	3    throttling
//	5    no retention any more
//	6    leader epoch
//	7    instance id
//	8    flexible
//	9    the epoch of a KIP-848 member in place of the generation
//	10   topic ids in place of names; UNKNOWN_TOPIC_ID
const (
	offsetCommitMin        = 0
	offsetCommitMax        = 10
	offsetCommitTopic      = 1
	offsetCommitGeneration = 2
	offsetCommitFlexible   = 8
	offsetCommitEpoch      = 9
	offsetCommitTopicID    = 10
)

func (h *handlers) registerOffsetCommit(srv *wire.Server) {
	srv.Register(int16(kmsg.OffsetCommit), offsetCommitMin, offsetCommitMax, h.offsetCommit)
}

// commitList is the partitions of a commit in one list, and how many are of each topic.
type commitList struct {
	list     []OffsetCommit
	counts   []int
	fenced   bool
	denied   bool // the group is, or each topic
	mayReset bool
}

func (h *handlers) offsetCommit(ctx context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.OffsetCommitRequest)
	c, err := h.listCommits(r, req, senderOf(h.rightsOf(r), r, req))
	if err != nil {
		return wire.Fail(fmt.Errorf("offset commit: %w", err))
	}
	if c.denied {
		return wire.Ready(h.commitResponse(req, &c, nil))
	}
	c.mayReset = mayBeReset(req, &c)
	h.guardReset(ctx, req, &c)
	wait := h.storeCommits(r, req, &c)
	return func(ctx context.Context) (kmsg.Response, error) {
		err := wait(ctx)
		h.auditReset(r, req, &c, cmp.Or(err, ctx.Err()))
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if onOldConnection(err, c.list) {
			r.Outdated()
		}
		h.confirmCommits(ctx, c.list)
		return h.commitResponse(req, &c, err), nil
	}
}

// mayBeReset reports whether a commit names neither a member nor a generation, as the resets of
// Kafka's tools do.
func mayBeReset(req *kmsg.OffsetCommitRequest, c *commitList) bool {
	joined := req.Version >= offsetCommitGeneration && req.Generation >= 0
	return !joined && req.MemberID == "" && !c.fenced && !client.HasField(&req.UnknownTags, offsets.TagEcho)
}

func (h *handlers) auditReset(r *wire.Request, req *kmsg.OffsetCommitRequest, c *commitList, outcome error) {
	if !c.mayReset {
		return
	}
	for i := 0; outcome == nil && i < len(c.list); i++ { // after an abandoned wait, the list is still in use
		outcome = c.list[i].Err
	}
	h.audit.RecordFirst(eventOf(r, "set offsets", req.Group, outcome))
}

// guardReset checks a commit that may be a reset. It runs on the connection's reader, so that commits keep their order.
func (h *handlers) guardReset(ctx context.Context, req *kmsg.OffsetCommitRequest, c *commitList) {
	if req.Version >= offsetCommitGeneration && c.mayReset {
		h.opts.Offsets.RefuseReset(ctx, req.Group, c.list)
	}
}

// storeCommits hands over what can be stored.
func (h *handlers) storeCommits(r *wire.Request, req *kmsg.OffsetCommitRequest, c *commitList) (wait func(context.Context) error) {
	none := func(err error) func(context.Context) error {
		return func(context.Context) error { return err }
	}
	if len(c.list) == 0 {
		return none(nil)
	}
	if req.Version < offsetCommitTopic {
		if req.Group == "" || strings.IndexByte(req.Group, 0) >= 0 {
			return none(errNoGroup)
		}
		wait := h.opts.Offsets.CommitToRegistry(req.Group, c.list)
		return func(ctx context.Context) error { wait(ctx); return nil }
	}
	return h.opts.Offsets.Commit(&OffsetCommitRequest{
		Group: req.Group, Member: req.MemberID, Joined: req.Version >= offsetCommitGeneration && req.Generation >= 0,
		Retention: req.RetentionTimeMillis, ClientID: r.ClientID, Version: req.Version, Fenced: c.fenced, Echo: client.HasField(&req.UnknownTags, offsets.TagEcho), Commits: c.list,
		Generation: req.Generation, Instance: req.InstanceID, Caller: callerOf(r), Sole: r.SoleCommit(), Inspects: r.InspectsGroups(),
	})
}

// errNoGroup is what 0.8 says in version 0 to a group without a name, or with one that no
// path in the registry can have.
var errNoGroup = fmt.Errorf("%w: the group has no name for the registry", kerr.UnknownServerError)

// listCommits reads the partitions off a request, and refuses those that cannot be
// stored. The error is about fences that are none.
func (h *handlers) listCommits(r *wire.Request, req *kmsg.OffsetCommitRequest, sender *Sender) (c commitList, err error) {
	n := 0
	for i := range req.Topics {
		n += len(req.Topics[i].Partitions)
	}
	c.list, c.counts = make([]OffsetCommit, 0, n), make([]int, len(req.Topics))
	once := req.Version <= offsetCommitTopic && n > 1
	var seen map[registry.TopicPartition]int
	if once {
		seen = make(map[registry.TopicPartition]int, n)
	}
	resolve := h.resolver(r)
	fences, denials := 0, 0
	groupErr := resolve.may.need(access.Read, access.Group(req.Group))
	for i := range req.Topics {
		in := &req.Topics[i]
		ref := resolve.byName(in.Topic)
		if req.Version >= offsetCommitTopicID {
			ref = resolve.byID(in.TopicID)
		}
		ref.err = cmp.Or(groupErr, ref.err)
		ref = resolve.may.needTopic(access.Read, ref)
		if isDenial(ref.err) {
			denials += len(in.Partitions)
		}
		topic, _ := resolve.snap.Topics.Get(ref.name)
		for j := range in.Partitions {
			part := &in.Partitions[j]
			commit := h.oneCommit(req, ref, topic, part)
			commit.Sender = sender
			if req.Version >= offsetCommitFlexible && part.UnknownTags.Len() > 0 {
				list, err := offsets.Fences(&part.UnknownTags, 1)
				if err != nil {
					return c, err
				}
				if list != nil {
					commit.Fence = list[0]
					fences++
				}
				if commit.Expected, commit.Expects, err = offsets.Expected(&part.UnknownTags); err != nil {
					return c, err
				}
			}
			if once {
				tp := registry.TopicPartition{Topic: in.Topic, Number: part.Partition}
				if at, twice := seen[tp]; twice {
					c.list[at] = commit
					continue
				}
				seen[tp] = len(c.list)
			}
			c.list = append(c.list, commit)
			c.counts[i]++
		}
	}
	c.fenced, c.denied = fences > 0, groupErr != nil || n > 0 && denials == n
	if c.fenced && fences < n {
		return c, fmt.Errorf("%d of %d partitions have a fence", fences, n)
	}
	return c, nil
}

func (h *handlers) oneCommit(req *kmsg.OffsetCommitRequest, ref topicRef, topic Topic, part *kmsg.OffsetCommitRequestTopicPartition) OffsetCommit {
	c := OffsetCommit{Topic: ref.name, TopicID: topic.ID, Partition: part.Partition, Offset: part.Offset,
		Epoch: part.LeaderEpoch, Timestamp: -1}
	if req.Version == offsetCommitTopic {
		c.Timestamp = part.Timestamp
	}
	if part.Metadata != nil {
		c.Metadata = *part.Metadata
	}
	info, there := topic.Partition(part.Partition)
	c.Home = info.Home
	switch {
	case ref.err != nil:
		c.Err = ref.err
	case !there:
		c.Err = kerr.UnknownTopicOrPartition
	case longerUTF16(c.Metadata, h.opts.OffsetMetadataMaxBytes):
		c.Err = kerr.OffsetMetadataTooLarge
	case req.Version < offsetCommitTopic && c.Offset < 0:
		c.Err = kerr.OffsetOutOfRange // in the registry it would not be one
	}
	return c
}

// longerUTF16 tells whether text has more than n units of UTF-16.
func longerUTF16(text string, n int) bool {
	if len(text) <= n { // bytes are at least as many
		return false
	}
	units := 0
	for _, r := range text {
		units++
		if r > 0xffff {
			units++
		}
	}
	return units > n
}

// confirmCommits makes sure that "unknown" is what the registry says, too.
func (h *handlers) confirmCommits(ctx context.Context, list []OffsetCommit) {
	var u unknown
	for i := range list {
		u.note(list[i].Topic, list[i].Partition, &list[i].Err)
	}
	h.confirm(ctx, &u)
}

// unknown is partitions that the snapshot does not have.
type unknown struct {
	topics []string
	parts  []int32
	errs   []*error
}

func (u *unknown) note(topic string, partition int32, err *error) {
	if *err == kerr.UnknownTopicOrPartition {
		u.topics, u.parts, u.errs = append(u.topics, topic), append(u.parts, partition), append(u.errs, err)
	}
}

// confirm asks the registry for what the snapshot does not have: only what it does not
// have either is unknown. The rest is behind, which is an error that clients retry; a
// client of 0.8 would take "unknown" for "no offset".
func (h *handlers) confirm(ctx context.Context, u *unknown) {
	if len(u.topics) == 0 {
		return
	}
	wait, cancel := context.WithTimeout(ctx, registryWait)
	defer cancel()
	there, err := h.opts.Offsets.Partitions(wait, u.topics)
	for i, topic := range u.topics {
		if err != nil || there[topic][u.parts[i]] {
			*u.errs[i] = kerr.CoordinatorLoadInProgress
		}
	}
	if err != nil && ctx.Err() == nil && !errors.Is(err, context.DeadlineExceeded) {
		h.opts.Logger.Warn("registry cannot be asked for topics", "error", err)
	}
}

func (h *handlers) commitResponse(req *kmsg.OffsetCommitRequest, c *commitList, whole error) kmsg.Response {
	resp := kmsg.NewPtrOffsetCommitResponse()
	resp.Topics = make([]kmsg.OffsetCommitResponseTopic, 0, len(req.Topics))
	parts := make([]kmsg.OffsetCommitResponseTopicPartition, len(c.list))
	rest := c.list
	for i := range req.Topics {
		n := c.counts[i]
		out := kmsg.OffsetCommitResponseTopic{Topic: req.Topics[i].Topic, TopicID: req.Topics[i].TopicID, Partitions: parts[:n:n]}
		for j := range n {
			err := rest[j].Err
			if whole != nil && (!final(err) || err == kerr.OffsetMetadataTooLarge && req.Version >= offsetCommitGeneration) { // only 0.8 checks the size first
				err = whole
			}
			parts[j].Partition = rest[j].Partition
			if err != nil { // the arguments cost an allocation each
				parts[j].ErrorCode = h.codeFor(kmsg.OffsetCommit, req.Version, err, "request", "offset_commit", "group", req.Group, "topic", rest[j].Topic, "partition", rest[j].Partition)
				parts[j].ErrorCode = h.commitCode(req, parts[j].ErrorCode)
			}
		}
		rest, parts = rest[n:], parts[n:]
		if n > 0 || len(req.Topics[i].Partitions) == 0 {
			resp.Topics = append(resp.Topics, out)
		}
	}
	return resp
}

// final tells whether an error of a partition stands whoever coordinates the group.
func final(err error) bool {
	return err == kerr.UnknownTopicOrPartition || err == kerr.UnknownTopicID || err == kerr.OffsetMetadataTooLarge || isDenial(err)
}
