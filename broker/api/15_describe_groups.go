package api

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/wire"
)

// DescribeGroups (key 15): the state and the members of groups.
//
// A group with members in the registry appears as a group of consumers. A group that does
// not exist is Dead; from version 6 it also gets GROUP_ID_NOT_FOUND.
//
// Versions:
//
//	0    state, protocol, members
//	1    throttling
//	3    what the client may do: everything, since there are no permissions
//	4    instance ids of members
//	5    flexible
//	6    GROUP_ID_NOT_FOUND, error message
const (
	describeGroupsMax      = 6
	describeGroupsNotFound = 6
)

// groupOperations is what Kafka allows without an authorizer.
const groupOperations = 1<<kmsg.ACLOperationRead | 1<<kmsg.ACLOperationDelete | 1<<kmsg.ACLOperationDescribe |
	1<<kmsg.ACLOperationDescribeConfigs | 1<<kmsg.ACLOperationAlterConfigs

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
		found, err := h.describeOnce(ctx, req.Groups, ownView)
		if err != nil {
			return nil, err
		}
		resp := kmsg.NewPtrDescribeGroupsResponse()
		resp.Groups = make([]kmsg.DescribeGroupsResponseGroup, len(req.Groups))
		repeated := 0
		for i, name := range req.Groups {
			out, d := &resp.Groups[i], found[name]
			if d.answered {
				repeated += d.size
			}
			switch {
			case d.group == nil || d.answered && d.size > 0 && repeated > maxRepeatedBytes:
				out.ErrorCode, out.ErrorMessage = kerr.InvalidRequest.Code, new("response too large: ask for fewer groups")
			case d.err != nil:
				out.ErrorCode = h.code(d.err, "request", "describe_groups", "group", name)
			case d.group.State != "":
				*out = *d.group
			default:
				out.State = stateDead
				if req.Version >= describeGroupsNotFound {
					out.ErrorCode, out.ErrorMessage = kerr.GroupIDNotFound.Code, new(fmt.Sprintf("Group %.1024s not found.", name))
				}
			}
			out.Group, out.AuthorizedOperations = name, math.MinInt32
			if req.IncludeAuthorizedOperations && out.ErrorCode == 0 {
				out.AuthorizedOperations = groupOperations
			}
			d.answered = true
			found[name] = d
		}
		return resp, nil
	}
}

// description is the coordinator's answer for one group.
type description struct {
	group    *kmsg.DescribeGroupsResponseGroup
	err      error
	size     int
	answered bool // the response already has the group
}

// describeOnce describes each of the groups once, until they reach maxDescribedBytes.
func (h *handlers) describeOnce(ctx context.Context, names []string, ownView bool) (map[string]description, error) {
	found, total := map[string]description{}, 0
	for batch := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(names))), describeBatch) {
		list, errs := h.describer().DescribeGroups(ctx, batch, ownView)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		for i, name := range batch {
			size := describedBytes(&list[i])
			found[name] = description{group: &list[i], err: errs[i], size: size}
			if total += size; total >= maxDescribedBytes {
				return found, nil
			}
		}
	}
	return found, nil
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
	}
	return n
}
