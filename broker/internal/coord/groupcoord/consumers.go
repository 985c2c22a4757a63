package groupcoord

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/registry"
)

// ConsumerGroupHeartbeat is like JoinGroup. If the group holds the heartbeat, closing release
// ends the hold.
func (m connection) ConsumerGroupHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest, clientID, host, software string, release <-chan struct{}) func(context.Context) (kmsg.Response, error) {
	h, err := m.opts.Groups.ParseHeartbeat(req, group.Client{ID: clientID, Host: host, Software: software, Viewer: m.viewer})
	if err != nil {
		if req.MemberEpoch == 0 {
			m.reportRefusal(req.Group, err)
		}
		return func(context.Context) (kmsg.Response, error) { return group.HeartbeatError(err), nil }
	}
	if req.MemberEpoch == 0 {
		if refuse := m.backend.admitJoin(req.Group, clientID, host); refuse != nil {
			return refuse
		}
	} else if req.MemberEpoch > 0 && m.backend.taken(req.Group) { // it gives up its partitions, and its join then waits
		return func(context.Context) (kmsg.Response, error) { return nil, kerr.FencedMemberEpoch }
	}
	conn := m.watch(m.request, req.Group)
	r := m.submit(req.Group, func(g *group.Machine, call *group.Call, now time.Time) group.Output {
		call.Connected, call.Conn = m.opened, conn
		return g.ConsumerHeartbeat(call, h, now)
	})
	if r.held == nil || m.opts.Groups.Consumer.HeartbeatHold == 0 {
		return r.wait
	}
	return func(ctx context.Context) (kmsg.Response, error) {
		acknowledge(m.request)
		end := group.HoldFollowed
		select {
		case <-r.held.Done():
			return r.wait(ctx)
		case <-release:
		case <-ctx.Done(): // news must not go to a client that is gone
			end = group.HoldAbandoned
		}
		m.runtime.Post(r.partition, func(t *shard, now time.Time) coordinator.Result {
			return m.carryOut(t, t.groups.EndHold(h, end, now))
		})
		return r.wait(ctx)
	}
}

// errInRegistry makes tools go on to DescribeGroups, which shows the members in the registry.
var errInRegistry = &group.Refusal{Code: kerr.GroupIDNotFound, Message: "the group has members in the registry"}

// DescribeConsumerGroups returns an entry or an error for each name.
func (m *Manager) DescribeConsumerGroups(ctx context.Context, names []string) ([]kmsg.ConsumerGroupDescribeResponseGroup, []error) {
	found, problems := make([]kmsg.ConsumerGroupDescribeResponseGroup, len(names)), make([]error, len(names))
	errs := m.readGroups(ctx, names, func(t *shard, i int) {
		var ok bool
		g, _ := t.groups.Summary(names[i])
		switch found[i], ok = t.groups.DescribeConsumerGroup(names[i]); {
		case g.Mixed:
			problems[i] = errInRegistry
		case ok:
			problems[i] = nil
		case t.groups.IsShare(names[i]):
			problems[i] = errShareGroup
		case t.exists(names[i]):
			problems[i] = &group.Refusal{Code: kerr.GroupIDNotFound, Message: "the group is a classic group"}
		default:
			problems[i] = &group.Refusal{Code: kerr.GroupIDNotFound, Message: "the group does not exist"}
		}
	})
	list := make([]kmsg.ConsumerGroupDescribeResponseGroup, len(names))
	readRegistry := sync.OnceValues(func() (registry.Snapshot, error) { return m.opts.Roster.Keys(ctx, true) })
	for i, name := range names {
		if errs[i] != nil {
			continue
		}
		list[i], errs[i] = found[i], problems[i]
		if list[i].State != group.Empty.String() {
			continue
		}
		// Empty would hide members in the registry.
		if keys, err := readRegistry(); err != nil {
			errs[i] = fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
		} else if len(keys.WithPrefix(m.opts.Root.Group(name).IDs())) > 0 {
			errs[i] = errInRegistry
		}
	}
	return list, errs
}
