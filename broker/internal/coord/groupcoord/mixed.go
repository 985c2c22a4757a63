package groupcoord

import (
	"context"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/coord/proxymember"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/kafka/assignor"
	"github.com/muster-io/muster/offsets"
)

// keepStandIns connects the groups with the keeper of their stand-ins.
func (m *Manager) keepStandIns() {
	align := func(ctx context.Context, name string, list []offsetstore.Handover) []error {
		return m.router.Align(ctx, name, list)
	}
	o := &m.opts
	m.standIns = proxymember.New(m.ctx, proxymember.Options{Store: o.Store, Root: o.Root, Roster: o.Roster, Term: m.termOf, Align: align, Logger: o.Logger})
	if o.Roster != nil {
		o.Roster.OnKey = m.standIns.Saw
	}
}

// termOf implements proxymember.Options.Term. After ErrElsewhere, the audit that follows each load
// wakes the group again.
func (m *Manager) termOf(ctx context.Context, name string) (proxymember.Term, error) {
	snap := m.opts.Cluster.Snapshot()
	p, exists := m.host.PartitionOf(&snap, name)
	if !exists || !m.runtime.Leads(p) {
		return proxymember.Term{}, proxymember.ErrElsewhere
	}
	var t *shard
	var term proxymember.Term
	err := m.runtime.Submit(p, func(current *shard, _ time.Time) coordinator.Result {
		t, term.Machine, term.Lead = current, current.groups, m.host.Fence(name)
		return coordinator.Result{}
	}).Wait(ctx)
	if err != nil {
		return proxymember.Term{}, err
	}
	term.Do = func(ctx context.Context, event func(time.Time) group.Output) error {
		var over error
		err := m.runtime.Submit(p, func(current *shard, now time.Time) coordinator.Result {
			if current != t {
				over = coordinator.ErrLoading
				return coordinator.Result{}
			}
			return m.carryOut(t, event(now))
		}).Wait(ctx)
		if err != nil {
			return err
		}
		return over
	}
	return term, m.opts.Session.CheckSession()
}

// anonymous reports whether a commit that is not a Kafka member's says nothing of what it may replace.
func (c *topicCommit) anonymous() bool {
	return !c.req.Fenced && len(c.req.Commits) > 0 && !c.req.Commits[0].Expects
}

// fenceMixed keeps each kind of member from committing to the partitions of the other. The consumer
// of Kafka 0.8 does not name itself, so a commit counts as that of the partition's owner.
func (c *topicCommit) fenceMixed(t *shard) {
	name := c.req.Group
	for i := range c.table.Partitions {
		p, allowed := &c.table.Partitions[i], true
		switch {
		case c.isMember:
			allowed = t.groups.Owns(name, c.req.Member, assignor.Partition{Topic: p.TopicID, Number: p.Partition})
		case !c.anonymous():
		case c.owners[i].token == 0:
			allowed = !t.groups.Subscribes(name, p.Topic)
		default:
			floor, _ := t.Floor(name, p.Topic, p.Partition)
			allowed = !c.owners[i].standIn && floor.Token <= c.owners[i].token
		}
		if !allowed && p.Refused == offsets.CodeNone {
			p.Refused = offsets.CodeFenced
		}
	}
}
