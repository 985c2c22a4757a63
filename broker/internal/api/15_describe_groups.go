package api

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
)

// DescribeGroups (key 15): the state and the members of groups.
//
// A group with members in the registry appears as a group of consumers. A group that does
// not exist, or is a consumer-protocol group, is Dead; from version 6 it also gets GROUP_ID_NOT_FOUND.
//
// Versions:
//
//	0    state, protocol, members
//	1    throttling
//	3    what the client may do
//	4    instance ids of members
//	5    flexible
//	6    GROUP_ID_NOT_FOUND, error message
const (
	describeGroupsMax      = 6
	describeGroupsNotFound = 6
)

const (
	// describeBatch is the number of groups that the coordinator describes at once.
	describeBatch = 500
	// maxDescribedBytes is the size from which a response takes no more groups. Most
	// clients read no larger one.
	maxDescribedBytes = 100 << 20
)

func (h *handlers) registerDescribeGroups(srv *wire.Server) {
	srv.Register(int16(kmsg.DescribeGroups), 0, describeGroupsMax, h.describeGroups)
}

func (h *handlers) describeGroups(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeGroupsRequest)
	ownView := h.wantsOwnView(r, &req.UnknownTags)
	return func(ctx context.Context) (kmsg.Response, error) {
		may := h.rightsOf(r)
		found, err := describeOnce(ctx, may, req.Groups, func(ctx context.Context, names []string) ([]kmsg.DescribeGroupsResponseGroup, []error) {
			if h.asksHolder(&req.UnknownTags) {
				return h.opts.Kafka.Holds.DescribeHolds(ctx, names, client.AskedOffsets(&req.UnknownTags))
			}
			return h.opts.Describer.DescribeGroups(ctx, names, ownView)
		}, describedBytes)
		if err != nil {
			return nil, err
		}
		resp := kmsg.NewPtrDescribeGroupsResponse()
		resp.Groups = make([]kmsg.DescribeGroupsResponseGroup, len(req.Groups))
		for i, name := range req.Groups {
			out := &resp.Groups[i]
			d, err := found.next(name)
			if err == nil && d.State == "" {
				err = refuse(kerr.GroupIDNotFound, "Group %.1024s not found.", name)
			}
			if err == nil && ownView {
				err = may.needOwnView(d)
			}
			notFound := errors.Is(err, kerr.GroupIDNotFound)
			switch {
			case err == nil:
				*out = *d
			case notFound && req.Version < describeGroupsNotFound:
			default:
				out.ErrorCode, out.ErrorMessage = h.codeFor(kmsg.DescribeGroups, req.Version, err, "request", "describe_groups", "group", name), detail(err)
			}
			if notFound {
				out.State = stateDead
			}
			out.Group, out.AuthorizedOperations = name, may.operations(req.IncludeAuthorizedOperations && out.ErrorCode == 0, access.Group(name))
		}
		return resp, nil
	}
}

// needOwnView is need for the coordinator's own view of a group. That of a consumer-protocol group
// names topics, also in its texts, which ConsumerGroupDescribe would hide.
func (may rights) needOwnView(g *kmsg.DescribeGroupsResponseGroup) error {
	if may.has(access.Describe, access.Cluster()) {
		return nil
	}
	if details, _ := client.ReadDetails(&g.UnknownTags); details.Consumer {
		return may.needOverview()
	}
	return nil
}

// descriptions are the coordinator's answers for the groups of a request.
type descriptions[G any] struct {
	byName   map[string]*description[G]
	repeated int // bytes of the groups that the response has more than once
}

type description[G any] struct {
	group    *G
	err      error
	size     int
	answered bool // the response already has the group
}

// describeOnce describes once each group that the client may see, until they reach maxDescribedBytes.
func describeOnce[G any](ctx context.Context, may rights, names []string, describe func(context.Context, []string) ([]G, []error), size func(*G) int) (*descriptions[G], error) {
	found, total := &descriptions[G]{byName: map[string]*description[G]{}}, 0
	var allowed []string
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if err := may.need(access.Describe, access.Group(name)); err != nil {
			found.byName[name] = &description[G]{err: err}
		} else {
			allowed = append(allowed, name)
		}
	}
	for batch := range slices.Chunk(allowed, describeBatch) {
		list, errs := describe(ctx, batch)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		for i, name := range batch {
			d := &description[G]{group: &list[i], err: errs[i], size: size(&list[i])}
			found.byName[name] = d
			if d.size > 2*maxDescribedBytes { // members can share a long subscription in memory
				d.err, d.size = refuse(kerr.InvalidRequest, "the description of the group exceeds %d MiB", 2*maxDescribedBytes>>20), 0
			}
			total += d.size
			if total >= maxDescribedBytes {
				return found, nil
			}
		}
	}
	return found, nil
}

var errTooManyGroups = refuse(kerr.InvalidRequest, "response too large: ask for fewer groups")

// next returns a group for the next entry of the response.
func (f *descriptions[G]) next(name string) (*G, error) {
	d := f.byName[name]
	if d == nil {
		return nil, errTooManyGroups
	}
	if d.answered && d.size > 0 {
		f.repeated += d.size
		if f.repeated > maxRepeatedBytes {
			return nil, errTooManyGroups
		}
	}
	d.answered = true
	return d.group, d.err
}

// describedBytes estimates by how much a group's entry exceeds that of an empty group.
func describedBytes(g *kmsg.DescribeGroupsResponseGroup) int {
	const lengths = 16 // of a member's fields
	n := len(g.ProtocolType) + len(g.Protocol)
	g.UnknownTags.Each(func(_ uint32, value []byte) { n += len(value) })
	for _, m := range g.Members {
		n += lengths + len(m.MemberID) + len(m.ClientID) + len(m.ClientHost) + len(m.ProtocolMetadata) + len(m.MemberAssignment)
		if m.InstanceID != nil {
			n += len(*m.InstanceID)
		}
		m.UnknownTags.Each(func(_ uint32, value []byte) { n += len(value) })
	}
	return n
}
