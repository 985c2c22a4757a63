package migrate

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Copy copies the offsets from which a group would go on to the offsets topic, under the name to,
// and puts that group into phase topic. The source group is unchanged. Unless o.Force
// overrides it, neither group may have live members, the target may have no offsets in the
// registry, and no offset of the target moves back.
func (m *Migrator) Copy(ctx context.Context, group, to string, o Options) (*Result, error) {
	ctx, cancel := o.bound(ctx)
	defer cancel()
	step := Step{To: registry.StorageTopic, Final: true}
	var r *Result
	for {
		f, refusals, err := m.readCopy(ctx, group, to, o)
		if err != nil {
			if r != nil {
				err = ended(ctx, to, r.stuck, err)
			}
			return r, err
		}
		if r == nil {
			r = newResult(f, step, o.DryRun)
		}
		r.look(f, step.To)
		if len(refusals) > 0 {
			r.refuse(refusals...)
			return r, r.err()
		}
		r.Unset = f.unset
		writes := f.writes(step.To, o.Force)
		rec := registry.MigrationRecord{Version: 1, Phase: registry.StorageTopic, From: registry.StorageRegistry, Time: fmt.Sprint(m.now().UnixMilli())}
		settled := f.Phase() == registry.StorageTopic
		switch {
		case o.DryRun:
			for _, w := range writes {
				r.carried(w)
			}
			if !settled {
				r.declared(rec)
			}
			r.Done = true
			return r, r.err()
		case len(writes) > 0:
			err = m.carry(ctx, f, writes, r)
		case !settled:
			// Write the record last, so that a member that follows it finds all offsets.
			err = m.declare(ctx, f, rec, r)
		default:
			r.finish(f)
			return r, r.err()
		}
		if err != nil {
			return r, err
		}
	}
}

// effective returns the offset from which a stopped group would go on, and whether it is the topic's.
func (f Facts) effective(r Row, positions *keys.Positions) (v Value, inTopic bool) {
	if reset := f.resets[r.Partition]; reset.Revision > r.made && !r.Gone {
		return reset, false
	}
	inRegistry := r.InRegistry.Offset
	if r.InRegistry.Problem != nil {
		inRegistry = math.MaxInt64 // it is in the way if any offset in its place would count
	}
	if _, store := positions.Rule(r.Partition, r.InTopic.Offset).Apply(inRegistry, r.InTopic.Offset); store == registry.StorageTopic {
		return r.InTopic, true
	}
	return r.InRegistry, false
}

// readCopy returns the facts of the target group, with the source's effective offsets in place of its
// own offsets in the registry.
func (m *Migrator) readCopy(ctx context.Context, group, to string, o Options) (Facts, []Refusal, error) {
	force := o.Force
	source, err := m.read(ctx, group, registry.StorageTopic, false)
	if err == nil {
		source, err = m.followRewind(ctx, source, o)
	}
	if err != nil {
		return Facts{}, nil, err
	}
	positions, err := m.readPositions(ctx, source)
	if err != nil {
		return Facts{}, nil, err
	}
	f, err := m.read(ctx, to, registry.StorageTopic, !o.DryRun)
	if err != nil {
		return Facts{}, nil, err
	}
	var list []Refusal
	if source.Phase() != registry.StorageTopic {
		list = source.rewindRefusals(force)
	}
	refuse := func(name, format string, args ...any) {
		list = append(list, Refusal{name, fmt.Sprintf(format, args...)})
	}
	if f.Brokers == 0 {
		refuse(ByBrokers, "no daemon is alive to serve the offsets topic")
	}
	if f.TopicErr = cmp.Or(f.TopicErr, source.TopicErr); f.TopicErr != nil {
		refuse(ByCoordinator, "the topic cannot be read: %v", f.TopicErr)
	}
	for _, one := range []Facts{source, f} {
		one.side.Inquire(ctx, m.Store, authority.Copy)
		list = slices.Concat(list, one.objections(authority.Copy, force), one.positionRefusals(force))
	}
	if (f.RecordErr != nil || f.Phase() == registry.StorageDual) && !force[ByTarget] {
		refuse(ByTarget, "group %s is being migrated itself", to)
	}
	own, taken := map[registry.Partition]Row{}, 0
	for _, r := range f.Rows {
		own[r.Partition] = r
		if r.InRegistry.present() {
			taken++
		}
	}
	if taken > 0 && f.Phase() != registry.StorageTopic && !force[ByTarget] {
		refuse(ByTarget, "group %s has %s in the registry", to, safetext.Count(taken, "offset"))
	}
	f.Rows = f.Rows[:0]
	var foreign []registry.Partition
	for _, r := range source.Rows {
		offset, inTopic := source.effective(r, positions)
		if inTopic && r.behind(registry.StorageRegistry) && source.unread[r.Partition] > 0 {
			foreign = append(foreign, r.Partition)
		}
		r.InRegistry = offset
		there := none()
		if o, ok := own[r.Partition]; ok {
			there = o.InTopic
		}
		r.InTopic = there
		if there.Offset != offsets.None || r.InRegistry.present() {
			f.Rows = append(f.Rows, r)
		} else if !r.Gone {
			f.unset = append(f.unset, nameInMessage(r.Partition))
		}
	}
	if len(foreign) > 0 && !force[ByAhead] {
		refuse(ByAhead, "the two stores of group %s differ on %s, and the larger offsets may be another reader's, so the new group could skip records: "+
			"if the group has read them, add --force ahead; otherwise choose its offsets with muster offsets reset", group, namesOf(foreign))
	}
	switch {
	case f.TopicErr != nil:
	case !source.known():
		refuse(ByGroup, "there is no group %s: no member, no offset in either store", group)
	case len(list) == 0 && !slices.ContainsFunc(f.Rows, func(r Row) bool { return r.InRegistry.present() && (!r.Gone || r.hidden) }):
		refuse(ByGroup, "group %s has no offset of an existing log, so there is nothing to copy", group)
	}
	if f.TopicErr == nil {
		list = append(list, f.kafkaRefusals(Step{To: registry.StorageTopic}, force)...)
	}
	return f, list, nil
}
