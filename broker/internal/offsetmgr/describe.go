package offsetmgr

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/group"
	"github.com/muster-io/muster/internal/coordclient"
	"github.com/muster-io/muster/registry"
)

// DescribeGroups returns an entry or an error for each name. A group that does not exist has
// no State. With ownView, it adds coordclient.Details and omits the members in the registry.
func (m *Manager) DescribeGroups(ctx context.Context, names []string, ownView bool) ([]kmsg.DescribeGroupsResponseGroup, []error) {
	list, found := make([]kmsg.DescribeGroupsResponseGroup, len(names)), make([]group.Description, len(names))
	errs := m.readGroups(ctx, names, func(t *shard, i int) { found[i] = t.describe(names[i], ownView) })
	readRegistry := sync.OnceValues(func() (registry.Snapshot, error) { return m.opts.Roster.Keys(ctx, true) })
	for i := range names {
		if errs[i] != nil {
			continue
		}
		d := &found[i]
		list[i] = d.DescribeGroupsResponseGroup
		switch {
		case ownView && d.Group != "":
			addDetails(&list[i], d)
		case d.Consumer && d.State != group.Empty.String():
			errs[i] = errConsumerGroup
		case !ownView && len(d.Members) == 0:
			if keys, err := readRegistry(); err != nil { // Empty would invite a reset
				errs[i] = fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
			} else if g, active := describeRegistered(m.opts.Root, names[i], keys); active {
				list[i] = g
			} else if d.Consumer {
				errs[i] = errConsumerGroup
			}
		}
	}
	if !ownView {
		m.describeStopped(ctx, names, list, errs)
	}
	return list, errs
}

var errConsumerGroup = &group.Refusal{Code: kerr.GroupIDNotFound, Message: "the group is a consumer group: use ConsumerGroupDescribe"}

// readGroups calls read for each name, on the goroutine of its partition. What read has written
// may be used if the name's error is nil.
func (m *Manager) readGroups(ctx context.Context, names []string, read func(t *shard, i int)) []error {
	errs, calls := make([]error, len(names)), make([]*coordinator.Call, len(names))
	for i, name := range names {
		var p int32
		if p, errs[i] = m.localPartition(name); errs[i] == nil {
			calls[i] = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
				read(t, i)
				return coordinator.Result{}
			})
		}
	}
	for i, call := range calls {
		if call != nil {
			errs[i] = call.Wait(ctx)
		}
	}
	return errs
}

func addDetails(g *kmsg.DescribeGroupsResponseGroup, d *group.Description) {
	coordclient.SetDetails(&g.UnknownTags, coordclient.Details{Generation: d.Generation, Leader: d.Leader, Since: d.Since, Joining: d.Joining,
		Reason: d.Reason, Awaited: d.Awaited, Deadline: d.Deadline, Consumer: d.Consumer, AssignmentEpoch: d.AssignmentEpoch, Problem: d.Problem})
	for i, details := range d.MemberDetails {
		coordclient.SetDetails(&g.Members[i].UnknownTags, coordclient.MemberDetails(details))
	}
}

// describe describes a group. One that has only offsets has nothing but its State, and so has a
// consumer group without ownView.
func (t *shard) describe(name string, ownView bool) (d group.Description) {
	if g, _ := t.groups.Summary(name); g.Consumer && !ownView {
		d.Consumer, d.State = true, g.State.String()
		return d
	}
	if known, exists := t.groups.Describe(name); exists || known.Joining > 0 {
		if ownView {
			known.Trim()
		}
		return known
	}
	if t.Has(name) {
		d.State = group.Empty.String()
	}
	return d
}

// ListGroups returns the groups that this daemon coordinates. With ownView, it disregards the
// members in the registry.
func (m *Manager) ListGroups(ctx context.Context, ownView bool) ([]kmsg.ListGroupsResponseGroup, error) {
	snap := m.opts.Cluster.Snapshot()
	list, err := m.listShards(ctx, &snap)
	if err != nil || ownView {
		return list, err
	}
	active, err := m.opts.Roster.Active(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
	}
	for i, g := range list {
		if state, ok := active[g.Group]; ok && g.GroupState == group.Empty.String() {
			list[i] = listed(g.Group, kafkaState(state), group.ConsumerType)
		}
		delete(active, g.Group)
	}
	for name, state := range active {
		if len(name) <= maxString && lister(&snap, name) == m.opts.BrokerID {
			list = append(list, listed(name, kafkaState(state), group.ConsumerType))
		}
	}
	return list, nil
}

// lister returns the broker that lists a group: its coordinator or, before there are
// coordinators, the live broker with the lowest id.
func lister(snap *api.Snapshot, name string) int32 {
	if _, leader, _, err := locate(snap, name); err == nil {
		return leader.ID
	}
	if len(snap.Brokers) == 0 {
		return -1
	}
	return slices.MinFunc(snap.Brokers, func(a, b api.Broker) int { return cmp.Compare(a.ID, b.ID) }).ID
}

// listShards lists the groups in the partitions that this daemon leads.
func (m *Manager) listShards(ctx context.Context, snap *api.Snapshot) ([]kmsg.ListGroupsResponseGroup, error) {
	topic, _ := snap.Topics.Get(offsetsTopic)
	var calls []*coordinator.Call
	found := make([][]kmsg.ListGroupsResponseGroup, len(topic.Partitions))
	for i, info := range topic.Partitions {
		if info.Leader != m.opts.BrokerID {
			continue
		}
		if !m.runtime.Leads(info.Number) {
			return nil, coordinator.ErrLoading
		}
		calls = append(calls, m.runtime.Submit(info.Number, func(t *shard, _ time.Time) coordinator.Result {
			found[i] = t.list()
			return coordinator.Result{}
		}))
	}
	for _, call := range calls {
		if err := call.Wait(ctx); err != nil {
			return nil, err
		}
	}
	return slices.Concat(found...), nil
}

func (t *shard) list() (list []kmsg.ListGroupsResponseGroup) {
	for g := range t.groups.All() {
		if list = append(list, listed(g.Name, g.State, g.ProtocolType)); g.Consumer {
			list[len(list)-1].GroupType = "consumer"
		}
	}
	for _, name := range t.Groups() {
		if _, known := t.groups.Summary(name); !known {
			list = append(list, listed(name, group.Empty, ""))
		}
	}
	return list
}

func listed(name string, state group.State, protocolType string) kmsg.ListGroupsResponseGroup {
	return kmsg.ListGroupsResponseGroup{Group: name, ProtocolType: protocolType, GroupState: state.String(), GroupType: "classic"}
}

// Groups implements api.Groups.
func (m *Manager) Groups(ctx context.Context) (names []string, err error) {
	list, err := m.ListGroups(ctx, true)
	for _, g := range list {
		names = append(names, g.Group)
	}
	return names, err
}

// Describe implements api.Groups.
func (m *Manager) Describe(ctx context.Context, name string) (bool, error) {
	list, errs := m.DescribeGroups(ctx, []string{name}, true)
	return list[0].State != "", errs[0]
}
