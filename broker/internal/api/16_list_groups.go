package api

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
)

// ListGroups (key 16): the groups that this broker coordinates; clients ask every broker.
// While the list may lack groups, because a partition loads or is vacant, the response waits for
// up to coordinatorStartWait, since not all clients retry. Then it has the groups that are
// known, and COORDINATOR_LOAD_IN_PROGRESS.
//
// Every group but a consumer-protocol or share group has the type classic. One that only commits is
// Empty and has no protocol type. One with members in the registry has the protocol type consumer.
//
// Versions:
//
//	0    groups with their protocol type
//	1    throttling
//	3    flexible
//	4    states, as a filter and in the answer
//	5    types, likewise
const listGroupsMax = 5

// listRetry is longer than the pauses of backOff, because each attempt lists all groups.
const listRetry = 200 * time.Millisecond

// stateDead is what DescribeGroups says of a group that does not exist.
const stateDead = "Dead"

func (h *handlers) registerListGroups(srv *wire.Server) {
	srv.Register(int16(kmsg.ListGroups), 0, listGroupsMax, h.listGroups)
}

func (h *handlers) listGroups(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.ListGroupsRequest)
	ownView := h.wantsOwnView(r, &req.UnknownTags)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrListGroupsResponse()
		list := func() ([]kmsg.ListGroupsResponseGroup, error) {
			groups, err := h.opts.Describer.ListGroups(ctx, ownView)
			if cause, ok := errors.AsType[client.Unlisted](err); ok {
				client.SetHold(&resp.UnknownTags, cause)
				return groups, nil
			}
			return groups, err
		}
		groups, err := list()
		for err != nil && time.Since(r.Received) < coordinatorStartWait && awaitAny(ctx, time.After(listRetry), r.Draining, nil) == wokenByTimer {
			groups, err = list()
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		resp.ErrorCode = h.codeFor(kmsg.ListGroups, req.Version, err, "request", "list_groups")
		may := h.rightsOf(r)
		all := may.has(access.Describe, access.Cluster())
		if !all && client.AskedDetails(&req.UnknownTags) && !may.gets(access.Describe, access.Cluster()) {
			client.SetDenied(&resp.UnknownTags)
		}
		states, types := filterOf(req.StatesFilter), filterOf(req.TypesFilter)
		resp.Groups = slices.DeleteFunc(groups, func(g kmsg.ListGroupsResponseGroup) bool {
			return !states(g.GroupState) || !types(g.GroupType) || !all && !may.gets(access.Describe, access.Group(g.Group))
		})
		slices.SortFunc(resp.Groups, func(a, b kmsg.ListGroupsResponseGroup) int { return strings.Compare(a.Group, b.Group) })
		return resp, nil
	}
}

// filterOf returns a filter that passes the values, in any case, or everything if there are none.
func filterOf(values []string) func(string) bool {
	set := map[string]bool{}
	for _, v := range values {
		set[strings.ToLower(strings.TrimSpace(v))] = true
	}
	return func(v string) bool { return len(set) == 0 || set[strings.ToLower(v)] }
}
