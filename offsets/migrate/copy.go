package migrate

import (
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Copy copies a group's offsets from the registry to the offsets topic, under the name to,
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

// readCopy returns the facts of the target group, with the source's offsets in place of its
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
	f, err := m.read(ctx, to, registry.StorageTopic, !o.DryRun)
	if err != nil {
		return Facts{}, nil, err
	}
	list := source.rewindRefusals(force)
	refuse := func(name, format string, args ...any) {
		list = append(list, Refusal{name, fmt.Sprintf(format, args...)})
	}
	if f.Brokers == 0 {
		refuse(ByBrokers, "no daemon is alive to serve the offsets topic")
	}
	if f.TopicErr != nil {
		refuse(ByCoordinator, "the topic cannot be read: %v", f.TopicErr)
	}
	if f.TopicErr == nil && !source.known() {
		refuse(ByGroup, "there is no group %s: no member, no offset in either store", group)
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
	for _, r := range source.Rows {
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
	if f.TopicErr == nil {
		list = append(list, f.kafkaRefusals(Step{To: registry.StorageTopic}, force)...)
	}
	return f, list, nil
}
