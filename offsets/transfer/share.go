package transfer

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// loadShare reads a share group in order to change it. Its start offsets take the place of those in
// the topic. The group need not exist.
func (s Stores) loadShare(ctx context.Context, brokers *groupapi.Client, group string) (*groupOffsets, error) {
	other, err := s.loadRegistry(ctx, group)
	if err != nil {
		return nil, err
	}
	if brokers == nil {
		return nil, ErrNoTopic
	}
	c := groupapi.Classic{State: groupapi.StateDead}
	if !s.Unborn {
		c = brokers.DescribeClassic(ctx, group)[group]
	}
	switch {
	case c.Err != nil:
		return nil, fmt.Errorf("describe group %s: %w", group, c.Err)
	case !c.Share && (c.State != groupapi.StateDead || !other.empty()):
		return nil, fmt.Errorf("%w: group %s exists, and is not a share group", ErrRefused, group)
	case len(c.Members) > 0:
		return nil, fmt.Errorf("cannot change the offsets of share group %s: %w; %s", group, groupapi.ErrInUse, client.StopAdvice)
	}
	g := s.newGroupOffsets(group)
	g.revision, g.bad, g.share = other.revision, other.bad, true
	if !c.Share {
		return g, nil
	}
	found := brokers.DescribeShares(ctx, 0, group)[group]
	if found.Err != nil {
		return nil, fmt.Errorf("read the offsets of share group %s: %w", group, found.Err)
	}
	if err := g.addTopics(ctx, s, topicsOf(found.Partitions)); err != nil {
		return nil, err
	}
	g.classic = true
	for p, state := range found.Partitions {
		g.wanted[p.Topic] = true
		if state.Start != nil {
			g.topic[g.named(p)] = groupapi.Offset{Offset: *state.Start}
		}
	}
	return g, nil
}

// PlanShareReset is like PlanReset for a share group (KIP-932), and ignores r.Store. The rows have
// the start offsets as InTopic. Execute creates the group if necessary. It keeps nothing for an
// undo, which could not restore the states of records.
func (s Stores) PlanShareReset(ctx context.Context, brokers *groupapi.Client, r Reset, logs Asker) (*Plan, []error, error) {
	g, err := s.loadShare(ctx, brokers, r.Group)
	if err != nil {
		return nil, nil, err
	}
	r.Store = Which{Topic: true}
	plan, bad, err := s.planReset(ctx, g, r, logs)
	if err != nil {
		return nil, bad, err
	}
	plan.Share, plan.brokers = true, brokers
	for _, row := range plan.Todo() {
		if row.InTopic.Write && *row.InTopic.After < 0 {
			row.refuse("a start offset cannot be negative")
		}
	}
	return plan, bad, nil
}

func (p *Plan) executeShare(ctx context.Context) error {
	starts := map[registry.TopicPartition]int64{}
	for _, r := range p.Todo() {
		starts[onTopic(r.place)] = *r.InTopic.After
	}
	failed, err := p.brokers.AlterShares(ctx, p.Group, starts)
	p.Executed = true // after a timeout, the reset may have happened
	for _, r := range p.Todo() {
		r.outcome(OutcomeWritten)
		if err := cmp.Or(err, failed[onTopic(r.place)]); err != nil {
			r.fail(err)
		}
	}
	return cmp.Or(err, p.unfinished())
}

// DeleteShare makes a share group without members forget the selected topics, or all if none is
// selected. It returns their names.
func (s Stores) DeleteShare(ctx context.Context, brokers *groupapi.Client, group string, only []Selection) ([]string, error) {
	if slices.ContainsFunc(only, func(sel Selection) bool { return len(sel.Numbers) > 0 }) {
		return nil, fmt.Errorf("%w: share group %s can forget only whole topics", ErrRefused, group)
	}
	g, err := s.loadShare(ctx, brokers, group)
	if err != nil {
		return nil, err
	}
	topics := slices.DeleteFunc(slices.Sorted(maps.Keys(g.wanted)), func(topic string) bool {
		return len(only) > 0 && !slices.ContainsFunc(only, func(sel Selection) bool { return sel.Topic == topic })
	})
	if len(topics) == 0 {
		return nil, fmt.Errorf("delete offsets of share group %s: %w", group, ErrNotFound)
	}
	return topics, brokers.DeleteShares(ctx, group, topics...)
}
