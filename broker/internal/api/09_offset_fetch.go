package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
)

// OffsetFetch (key 9): reads the offsets of groups.
//
// Version 0 reads the registry, on any daemon; later versions the topic
// __consumer_offsets, on the daemon that coordinates the group. What is read is on disk.
// "None" is offset -1: with UNKNOWN_TOPIC_OR_PARTITION in version 0, without an error
// in the others. A failure that may pass is COORDINATOR_LOAD_IN_PROGRESS or
// NOT_COORDINATOR, never "none"; librdkafka needs more, see askAgain.
//
// From version 2, the registry supplies the offsets that the topic lacks; but see readsRegistry.
// Unless the client may be an old consumer, it also replaces outdated ones; see position.Observer.
// Version 1 stays as in 0.8.2, whose consumers read each store themselves, except after a cut-over.
//
// A partition that the registry does not have is UNKNOWN_TOPIC_OR_PARTITION in versions
// 0 and 1, as in 0.8; one that it has and this daemon has not seen yet is an error that
// clients retry. Later versions read what there is of it, as Kafka does.
//
// Muster's own consumer sends fences (offsets.TagFence): no commit of an earlier owner
// is stored after the answer. For them a partition must be known in every version, or it
// could not be told who owns it. It also names its topics' ids; see checkMeant.
//
// Its tools ask when each commit was made (offsets.TagTimes), and for pending offsets (private.TagPending).
//
// A request that names a member of a consumer-protocol group must have its current epoch.
//
// With RequireStable, a partition whose offset an open transaction may change gets
// UNSTABLE_OFFSET_COMMIT.
//
// Versions:
//
//	0    from the registry
//	1    from the topic; an error of the group stands at every partition
//	2    no topics means all; an error of the group has a place of its own
//	3    throttling
//	5    leader epoch
//	6    flexible
//	7    require stable
//	8    many groups in a request
//	9    member id and epoch
//	10   topic ids in place of names; UNKNOWN_TOPIC_ID
const (
	offsetFetchMin      = 0
	offsetFetchMax      = 10
	offsetFetchTopic    = 1
	offsetFetchGroupErr = 2
	offsetFetchFallback = 2
	offsetFetchScala    = 2 // the last that a consumer with ZooKeeper sends
	offsetFetchStable   = 7
	offsetFetchMany     = 8
	offsetFetchMember   = 9
	offsetFetchTopicID  = 10
)

// maxFetchedOffsets bounds the partitions of one request, as often as it names them: each
// may bring its metadata, and a request of 4 MiB could ask for 4 GiB.
const maxFetchedOffsets = 100_000

const (
	// maxRepeatedBytes bounds the answers for groups that a request names again. Without
	// it, a few bytes could ask for gigabytes.
	maxRepeatedBytes = 3 << 20
	// fetchedOffsetBytes is about the size of one answer without its strings.
	fetchedOffsetBytes = 32
)

func (h *handlers) registerOffsetFetch(srv *wire.Server) {
	srv.Register(int16(kmsg.OffsetFetch), offsetFetchMin, offsetFetchMax, h.offsetFetch)
}

// fetchGroup is one group of a request.
type fetchGroup struct {
	OffsetFetchRequest
	topics  []kmsg.OffsetFetchRequestGroupTopic
	wait    func(context.Context) error
	err     error
	times   bool        // Muster's tools ask for the times of commits
	repeats *fetchGroup // an earlier entry that also asks for all offsets of the group

	needsUnstable bool // see askAgain
}

func (h *handlers) offsetFetch(ctx context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.OffsetFetchRequest)
	groups, err := h.listFetches(r, req)
	if err != nil {
		return wire.Fail(fmt.Errorf("offset fetch: %w", err))
	}
	may := h.rightsOf(r)
	for i := range groups {
		groups[i].authorize(may, mayBeOldConsumer(r))
	}
	if len(groups) > 0 && groups[0].times {
		h.noteTool(ctx, r.Remote)
	}
	if req.Version >= offsetFetchTopic {
		caller := callerOf(r)
		for i := range groups {
			if g := &groups[i]; g.err == nil && (len(g.List) > 0 || g.All && g.repeats == nil) {
				own := g.readsRegistry(caller)
				g.Bulk, g.Fallback = own && len(groups) > 1, !own && req.Version >= offsetFetchFallback
				g.Peek = !g.Fenced && (g.Peek || g.All || g.times || caller == CallerTool || caller == CallerMigration)
				g.Foreign, g.ClientID = !own, r.ClientID
				g.OldConsumer = !own && req.Version <= offsetFetchScala && !r.InspectsGroups()
				g.RequireStable = req.RequireStable
				g.wait = h.opts.Offsets.Fetch(&g.OffsetFetchRequest)
			}
		}
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		repeated := 0
		for i := range groups {
			g := &groups[i]
			switch {
			case g.err != nil:
			case req.Version < offsetFetchTopic:
				h.fetchFromRegistry(ctx, g)
			case g.wait != nil:
				g.err = g.wait(ctx)
				if g.err == nil {
					g.hideUnstable(r)
				}
				if g.All && g.err == nil {
					g.List = slices.DeleteFunc(g.List, func(f OffsetFetch) bool { return !may.Sees(f.Topic) })
					g.Pending = slices.DeleteFunc(g.Pending, func(p private.PendingOffset) bool { return !may.Sees(p.Topic) })
				}
			case g.repeats != nil:
				g.List, g.err = g.repeats.List, g.repeats.err
				for i := range g.List {
					repeated += fetchedOffsetBytes + len(g.List[i].Topic) + len(g.List[i].Metadata)
				}
				if repeated > maxRepeatedBytes {
					g.List, g.err = nil, kerr.InvalidRequest
				}
			}
			if ctx.Err() != nil {
				return nil, context.Cause(ctx)
			}
			h.confirmFetches(ctx, req.Version, g)
			g.needsUnstable = needsUnstable(r, req)
		}
		if req.Version >= offsetFetchMany {
			return h.fetchResponse(req.Version, groups), nil
		}
		return h.fetchResponseOfOne(req.Version, &groups[0]), nil
	}
}

func (h *handlers) listFetches(r *wire.Request, req *kmsg.OffsetFetchRequest) ([]fetchGroup, error) {
	resolve := h.resolver(r)
	if n := fetchedOffsets(req); n > maxFetchedOffsets {
		return nil, fmt.Errorf("%d partitions, at most %d", n, maxFetchedOffsets)
	}
	if req.Version >= offsetFetchMany {
		groups := make([]fetchGroup, len(req.Groups))
		whole := map[string]*fetchGroup{}
		for i := range req.Groups {
			in := &req.Groups[i]
			if in.Topics == nil {
				groups[i].repeats, whole[in.Group] = whole[in.Group], &groups[i]
			}
			groups[i].times = offsets.AsksTimes(&in.UnknownTags)
			groups[i].ListPending = client.HasField(&in.UnknownTags, private.TagPending)
			groups[i].Group, groups[i].topics, groups[i].All = in.Group, in.Topics, in.Topics == nil
			if req.Version >= offsetFetchMember && (in.MemberID != nil || in.MemberEpoch >= 0) {
				groups[i].Member, groups[i].MemberEpoch = cmp.Or(in.MemberID, new("")), in.MemberEpoch
			}
			if err := groups[i].list(&resolve, req.Version); err != nil {
				return nil, err
			}
		}
		return groups, nil
	}
	g := fetchGroup{OffsetFetchRequest: OffsetFetchRequest{Group: req.Group, All: req.Version >= offsetFetchGroupErr && req.Topics == nil}}
	g.topics = make([]kmsg.OffsetFetchRequestGroupTopic, len(req.Topics))
	for i := range req.Topics {
		g.topics[i].Topic, g.topics[i].Partitions = req.Topics[i].Topic, req.Topics[i].Partitions
	}
	return []fetchGroup{g}, g.list(&resolve, req.Version)
}

// fetchedOffsets is how many partitions a request names.
func fetchedOffsets(req *kmsg.OffsetFetchRequest) (n int) {
	for i := range req.Topics {
		n += len(req.Topics[i].Partitions)
	}
	for i := range req.Groups {
		for j := range req.Groups[i].Topics {
			n += len(req.Groups[i].Topics[j].Partitions)
		}
	}
	return n
}

// list makes the List of the request, in the order of its topics.
func (g *fetchGroup) list(resolve *resolver, version int16) error {
	n := 0
	for i := range g.topics {
		n += len(g.topics[i].Partitions)
	}
	g.List = make([]OffsetFetch, 0, n)
	fences := 0
	for i := range g.topics {
		in := &g.topics[i]
		ref := resolve.byName(in.Topic)
		if version >= offsetFetchTopicID {
			ref = resolve.byID(in.TopicID)
		}
		topic, _ := resolve.snap.Topics.Get(ref.name)
		tokens, err := offsets.Fences(&in.UnknownTags, len(in.Partitions))
		if err != nil {
			return err
		}
		fences += len(tokens)
		g.Peek = g.Peek || client.HasField(&in.UnknownTags, client.TagPeek)
		otherTopic := checkMeant(&in.UnknownTags, topic)
		for j, number := range in.Partitions {
			info, there := topic.Partition(number)
			f := OffsetFetch{Topic: ref.name, TopicID: topic.ID, Partition: number, Home: info.Home, Offset: offsets.None, Epoch: -1, Err: ref.err}
			if !there && f.Err == nil && (version <= offsetFetchTopic || tokens != nil) {
				f.Err = kerr.UnknownTopicOrPartition
			}
			f.Err = cmp.Or(f.Err, otherTopic)
			if tokens != nil {
				f.Fence = tokens[j]
			}
			g.List = append(g.List, f)
		}
	}
	g.Fenced = fences > 0
	if g.Fenced && fences < n {
		return fmt.Errorf("%d of %d partitions have a fence", fences, n)
	}
	return nil
}

func (h *handlers) fetchFromRegistry(ctx context.Context, g *fetchGroup) {
	wait, cancel := context.WithTimeout(ctx, registryWait)
	defer cancel()
	h.opts.Offsets.FetchFromRegistry(wait, g.Group, g.List)
}

// confirmFetches makes sure that "unknown" is what the registry says, too.
func (h *handlers) confirmFetches(ctx context.Context, version int16, g *fetchGroup) {
	h.findFetched(ctx, version, g)
	var u unknown
	for i := range g.List {
		u.note(g.List[i].Topic, g.List[i].Partition, &g.List[i].Err)
	}
	h.confirm(ctx, &u)
	for i := range g.List {
		switch f := &g.List[i]; {
		case version < offsetFetchTopic && f.Err == nil && f.Offset == offsets.None:
			f.Err = kerr.UnknownTopicOrPartition // how version 0 says "none"
		case version < offsetFetchGroupErr || g.Fenced || f.Err == nil:
		case f.Err == kerr.UnknownTopicOrPartition: // the store has doubted the snapshot in vain
			f.Err = nil
		case errors.Is(f.Err, kerr.CoordinatorLoadInProgress): // clients expect it of the group
			g.err = cmp.Or(g.err, f.Err)
		}
	}
}

func (h *handlers) fetchCode(version int16, g *fetchGroup, err error) int16 {
	if err == nil { // the arguments cost an allocation
		return 0
	}
	return h.codeFor(kmsg.OffsetFetch, version, err, "request", "offset_fetch", "group", g.Group)
}

func (h *handlers) fetchResponseOfOne(version int16, g *fetchGroup) kmsg.Response {
	resp := kmsg.NewPtrOffsetFetchResponse()
	if g.err != nil && version >= offsetFetchGroupErr {
		resp.ErrorCode = h.fetchCode(version, g, g.err)
		if !g.askAgain(resp.ErrorCode) {
			return resp
		}
	}
	if g.All {
		g.topics = topicsOf(g.List)
	}
	resp.Topics = make([]kmsg.OffsetFetchResponseTopic, 0, len(g.topics))
	parts := make([]kmsg.OffsetFetchResponseTopicPartition, len(g.List))
	rest := g.List
	for i := range g.topics {
		n := len(g.topics[i].Partitions)
		for j := range n {
			f := &rest[j]
			if g.err != nil && version < offsetFetchGroupErr && !final(f.Err) {
				f.Err = g.err
			}
			parts[j] = kmsg.OffsetFetchResponseTopicPartition{Partition: f.Partition, Offset: f.Offset, LeaderEpoch: f.Epoch, Metadata: &f.Metadata}
			if f.Err != nil {
				parts[j].Offset, parts[j].ErrorCode = min(f.Offset, offsets.None), h.fetchCode(version, g, f.Err)
			}
		}
		resp.Topics = append(resp.Topics, kmsg.OffsetFetchResponseTopic{Topic: g.topics[i].Topic, Partitions: parts[:n:n]})
		rest, parts = rest[n:], parts[n:]
	}
	return resp
}

func (h *handlers) fetchResponse(version int16, groups []fetchGroup) kmsg.Response {
	resp := kmsg.NewPtrOffsetFetchResponse()
	resp.Groups = make([]kmsg.OffsetFetchResponseGroup, len(groups))
	for i := range groups {
		g, out := &groups[i], &resp.Groups[i]
		out.Group, out.ErrorCode = g.Group, h.fetchCode(version, g, g.err)
		if g.err != nil && !g.askAgain(out.ErrorCode) {
			continue
		}
		if g.All {
			g.topics = topicsOf(g.List)
		}
		if g.err == nil {
			private.SetPending(&out.UnknownTags, g.Pending)
		}
		parts := make([]kmsg.OffsetFetchResponseGroupTopicPartition, len(g.List))
		rest := g.List
		for j := range g.topics {
			n := len(g.topics[j].Partitions)
			for k := range n {
				f := &rest[k]
				parts[k] = kmsg.OffsetFetchResponseGroupTopicPartition{Partition: f.Partition, Offset: f.Offset, LeaderEpoch: f.Epoch, Metadata: &f.Metadata}
				if f.Err != nil {
					parts[k].Offset, parts[k].ErrorCode = min(f.Offset, offsets.None), h.fetchCode(version, g, f.Err)
				}
			}
			topic := kmsg.OffsetFetchResponseGroupTopic{Topic: g.topics[j].Topic, TopicID: g.topics[j].TopicID, Partitions: parts[:n:n]}
			if g.times {
				offsets.SetTimes(&topic.UnknownTags, timesOf(rest[:n]))
			}
			out.Topics = append(out.Topics, topic)
			rest, parts = rest[n:], parts[n:]
		}
	}
	return resp
}

// timesOf are when commits were made, -1 where there is none.
func timesOf(list []OffsetFetch) []int64 {
	ms := make([]int64, len(list))
	for i := range list {
		ms[i] = list[i].Time
		if list[i].Offset == offsets.None {
			ms[i] = -1
		}
	}
	return ms
}

// topicsOf are the topics of a list in which the partitions of each stand together.
func topicsOf(list []OffsetFetch) (topics []kmsg.OffsetFetchRequestGroupTopic) {
	for i := range list {
		f := &list[i]
		if n := len(topics); n == 0 || topics[n-1].Topic != f.Topic {
			topics = append(topics, kmsg.OffsetFetchRequestGroupTopic{Topic: f.Topic, TopicID: f.TopicID})
		}
		last := &topics[len(topics)-1]
		last.Partitions = append(last.Partitions, f.Partition)
	}
	return topics
}
