package migrate

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Copy puts what a group has in the registry into the topic under another group's name,
// which is in phase topic from then on. The group itself stays as it is. Both must be
// without live members, and the other one without offsets that are not the same, unless
// forced; offsets of the other are never moved back.
func (m *Migrator) Copy(ctx context.Context, group, to string, o Options) (*Result, error) {
	if o.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, o.Timeout, ErrUnfinished)
		defer cancel()
	}
	step := Step{To: registry.StorageTopic, Final: true}
	var r *Result
	for {
		f, refusals, err := m.readCopy(ctx, group, to, o)
		if err != nil {
			return r, ended(ctx, to, r, err)
		}
		if r == nil {
			r = newResult(f, step, o.DryRun)
		}
		r.look(f, step.To)
		if len(refusals) > 0 {
			r.refuse(refusals...)
			return r, r.err()
		}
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
			// Last: whoever starts under the record finds everything.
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

// readCopy returns the facts of the other group, with the offsets that it is to get in
// place of its own ones in the registry.
func (m *Migrator) readCopy(ctx context.Context, group, to string, o Options) (Facts, []Refusal, error) {
	force := o.Force
	source, err := m.read(ctx, group, registry.StorageTopic, false)
	if err != nil {
		return Facts{}, nil, err
	}
	f, err := m.read(ctx, to, registry.StorageTopic, !o.DryRun)
	if err != nil {
		return Facts{}, nil, err
	}
	var list []Refusal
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
		if one.classicAt != 0 {
			list = append(list, classicRefusal(one.Group))
		}
		if len(one.Members) > 0 && !force[ByMembers] {
			refuse(ByMembers, "group %s has live members: %s", one.Group, memberNames(one.Members))
		}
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
		}
	}
	return f, list, nil
}

func memberNames(list []Member) string {
	names := make([]string, len(list))
	for i, m := range list {
		names[i] = m.ID
	}
	return some(names)
}
