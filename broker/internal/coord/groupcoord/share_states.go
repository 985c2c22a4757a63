package groupcoord

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/share"
)

// changeStates runs a share group's job. The group gets each leader's results as they come, so a
// leader that hangs does not delay the partitions of the others.
func (m shareGroups) changeStates(t *shard, name string, job *group.StateJob) {
	topics, byLeader := m.opts.Cluster.Snapshot().Topics, map[int32][]*group.StateChange{}
	for _, c := range job.Changes {
		topic, _ := topics.Get(c.Name)
		info, _ := topic.Partition(c.Number)
		byLeader[info.Leader] = append(byLeader[info.Leader], c)
	}
	for _, list := range byLeader {
		m.workers.Go(func() {
			calls := stateCalls{m.opts.ShareStates, name, job.Epoch}
			if err := m.confirmLead(t); err != nil {
				setErrors(list, slices.Repeat([]error{err}, len(list)))
			} else {
				calls.apply(t.ctx, list)
			}
			m.post(t, func(now time.Time) group.Output { return t.groups.StatesChanged(name, list, calls.epoch, now) })
		})
	}
}

// confirmLead keeps a coordinator that has been replaced without knowing it from repeating a deletion.
func (m shareGroups) confirmLead(t *shard) error {
	if m.opts.ShareStates == nil {
		return errNoShareStates
	}
	return m.ConfirmLead(t.ctx, t.partition)
}

// stateCalls are the calls to one leader for one job.
type stateCalls struct {
	states share.States
	group  string
	epoch  int32
}

// apply makes the changes and sets their errors.
func (s *stateCalls) apply(ctx context.Context, list []*group.StateChange) {
	type change = *group.StateChange
	each := func(call func(context.Context, []change) []error, concerns func(change) bool) {
		if some := slices.DeleteFunc(slices.Clone(list), func(c change) bool { return !concerns(c) }); len(some) > 0 {
			setErrors(some, call(ctx, some))
		}
	}
	// After a restore of the registry, a leader may have the job's epoch, and would then ignore a reset.
	each(s.raiseEpoch, func(c change) bool { return c.Op == group.StateReset })
	each(s.delete, func(c change) bool {
		return c.Op == group.StateDelete || c.Err == nil && c.Op == group.StateReset && c.Offset == share.StartByPolicy
	})
	each(s.initialize, func(c change) bool { return c.Err == nil && c.Op != group.StateDelete })

	// A fenced reset stays fenced, because a later one has overtaken it.
	list = slices.DeleteFunc(slices.Clone(list), func(c change) bool { return c.Op != group.StateEnsure || !errors.Is(c.Err, kerr.FencedStateEpoch) })
	each(s.raiseEpoch, func(change) bool { return true })
	each(s.initialize, func(c change) bool { return c.Err == nil })
}

// raiseEpoch makes the epoch higher than the stored ones.
func (s *stateCalls) raiseEpoch(ctx context.Context, list []*group.StateChange) (errs []error) {
	for _, summary := range s.states.Summaries(ctx, s.group, partitionsOf(list), 0) {
		s.epoch, errs = max(s.epoch, summary.StateEpoch+1), append(errs, summary.Err)
	}
	return errs
}

func (s *stateCalls) delete(ctx context.Context, list []*group.StateChange) []error {
	return s.states.Delete(ctx, s.group, partitionsOf(list))
}

func (s *stateCalls) initialize(ctx context.Context, list []*group.StateChange) []error {
	starts := make([]share.Start, len(list))
	for i, c := range list {
		starts[i] = c.Start
	}
	return s.states.Initialize(ctx, s.group, s.epoch, starts)
}

func partitionsOf(list []*group.StateChange) []share.Partition {
	partitions := make([]share.Partition, len(list))
	for i, c := range list {
		partitions[i] = c.Partition
	}
	return partitions
}

func setErrors(list []*group.StateChange, errs []error) {
	for i, c := range list {
		c.Err = errs[i]
	}
}
