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
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// DescribeGroups returns an entry or an error for each name. A group that does not exist has
// no State. With ownView, it adds client.Details and omits the members in the registry.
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
		case d.Kind != groupkind.Classic && !d.Mixed && d.State != group.Empty.String():
			errs[i] = notClassic(d.Kind)
		case !ownView && len(d.Members) == 0:
			if keys, err := readRegistry(); err != nil { // Empty would invite a reset
				errs[i] = fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
			} else if g, active := describeRegistered(m.opts.Root, names[i], keys); active {
				list[i] = g
			} else if d.Mixed && d.State != group.Empty.String() { // its stand-ins are about to come, or have just gone
				errs[i] = errChangingKind
			} else if d.Kind != groupkind.Classic {
				errs[i] = notClassic(d.Kind)
			}
		}
	}
	if !ownView {
		m.describeStopped(ctx, names, list, errs)
	}
	m.backend.completeDescriptions(ctx, names, list, errs, ownView)
	return list, errs
}

var errConsumerGroup = &group.Refusal{Code: kerr.GroupIDNotFound, Message: "the group is a consumer group: use ConsumerGroupDescribe"}

var errShareGroup = &group.Refusal{Code: kerr.GroupIDNotFound, Message: "the group is a share group"}

func notClassic(kind groupkind.Kind) error {
	if kind == groupkind.Share {
		return errShareGroup
	}
	return errConsumerGroup
}

var errChangingKind = fmt.Errorf("%w: the group is changing its kind", kerr.CoordinatorLoadInProgress)

// readGroups calls read for each name, on the goroutine of its partition. What read has written
// may be used if the name's error is nil.
func (m *Manager) readGroups(ctx context.Context, names []string, read func(t *shard, i int)) []error {
	errs, calls := make([]error, len(names)), make([]*coordinator.Call, len(names))
	for i, name := range names {
		var p int32
		p, errs[i] = m.localPartition(name)
		if errs[i] == nil {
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
	client.SetDetails(&g.UnknownTags, client.Details{Generation: d.Generation, Leader: d.Leader, Since: d.Since, Joining: d.Joining,
		Reason: d.Reason, Awaited: d.Awaited, Deadline: d.Deadline, Consumer: d.Kind == groupkind.Consumer, AssignmentEpoch: d.AssignmentEpoch, Problem: d.Problem,
		Mixed: d.Mixed, Share: d.Kind == groupkind.Share})
	for i, details := range d.MemberDetails {
		client.SetDetails(&g.Members[i].UnknownTags, client.MemberDetails(details))
	}
}

// describe describes a group. One that has only offsets has nothing but its State, and so has a
// consumer-protocol group or share group without ownView.
func (t *shard) describe(name string, ownView bool) (d group.Description) {
	if g, _ := t.groups.Summary(name); g.Kind != groupkind.Classic && !ownView {
		d.Kind, d.State, d.Mixed = g.Kind, g.State.String(), g.Mixed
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
