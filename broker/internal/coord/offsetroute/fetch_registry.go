package offsetroute

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// FetchFromRegistry implements api.Offsets. It reads the mode in the same transaction as
// the first offsets.
func (r *Router) FetchFromRegistry(ctx context.Context, group string, list []api.OffsetFetch) {
	var at []int
	for i := range list {
		if list[i].Err == nil {
			list[i].Offset = offsets.None
			at = append(at, i)
		}
	}
	err := r.fetchVersion0(ctx, group, list, at)
	if err == nil {
		return
	}
	for _, n := range at {
		if list[n].Err == nil {
			list[n].Err = fmt.Errorf("%w: %w", kerr.RequestTimedOut, err)
		}
	}
	if !errors.Is(err, context.Canceled) {
		r.opts.Logger.Warn("offsets cannot be read", "group", group, "error", err)
	}
}

func (r *Router) fetchVersion0(ctx context.Context, group string, list []api.OffsetFetch, at []int) error {
	at, err := r.fillFromOld(ctx, group, list, at)
	if err != nil {
		return err
	}
	// A reader may have gone on in the old ZooKeeper after the take.
	if _, waits := r.opts.Gate.Check(group, authority.Read); waits == nil && len(at) > 0 && !list[at[0]].Peek {
		if err := r.opts.Gate.AwaitOffsets(ctx, group); err != nil {
			return err
		}
	}
	known, err := r.readRegistry(ctx, position.Version0, group, list, at)
	readAgain := false
	if err == nil && r.opts.Gate.MayHaveCopies(group) {
		readAgain, err = r.rescueOffsets(ctx, group, list, at)
	}
	if readAgain {
		known, err = r.readRegistry(ctx, position.Version0, group, list, at)
	}
	if rule := position.For(position.Version0, known.facts()); err == nil && rule != position.RegistryOnly {
		return r.mergeTopic(ctx, group, rule, list, at)
	}
	return err
}

// rescueOffsets calls Options.Rescue for the offsets of list at the given indexes, until the registry must be read again.
func (r *Router) rescueOffsets(ctx context.Context, group string, list []api.OffsetFetch, at []int) (readAgain bool, err error) {
	for _, i := range at {
		if f := &list[i]; !f.Peek && f.Offset >= 0 {
			readAgain, err = r.opts.Rescue(ctx, group, registry.Partition{Topic: f.Topic, Number: f.Partition}, f.Offset)
		}
		if readAgain || err != nil {
			break
		}
	}
	return readAgain, err
}

// readRegistry fills in the offsets of list at the given indexes, and their epochs unless only version 0 can read them.
func (r *Router) readRegistry(ctx context.Context, reader position.Reader, group string, list []api.OffsetFetch, at []int) (known mode, err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := r.opts.Root.Group(group)
	const readsEach = 3
	for first := true; first || len(at) > 0; first = false {
		part := at[:min(len(at), registry.MaxNested/readsEach)]
		at = at[len(part):]
		t := registry.Txn{Then: r.modes.readOps(group)}
		for _, n := range part {
			p := registry.Partition{Topic: list[n].Topic, Home: list[n].Home, Number: list[n].Partition}
			t.Then = append(t.Then, registry.Get(paths.Offset(p)), registry.Get(paths.SupersededOf(p)), registry.Get(paths.Epoch(p)))
		}
		res, err := r.opts.Store.Txn(ctx, t)
		if err != nil {
			return known, fmt.Errorf("fetch offsets of %d partitions: %w", len(part), err)
		}
		if first {
			known = r.modes.update(group, res.Revision, res.Items)
		}
		rule := position.For(reader, known.facts())
		for i, n := range part {
			items := res.Items[len(res.Items)-readsEach*(len(part)-i):]
			kvs := items[0].KVs
			if len(kvs) == 0 || registry.IsEmptyOffset(kvs[0]) {
				continue
			}
			switch offset, err := registry.ParseOffset(kvs[0]); {
			case err == nil && rule == position.RegistryOnly:
				list[n].Offset = version0Offset(kvs[0], offset, items[1].KVs)
			case err == nil:
				list[n].Offset = offset
				list[n].Epoch = position.EpochInKey(items[2].KVs, offset, list[n].TopicID)
			case rule != position.TopicOnly:
				list[n].Err = fmt.Errorf("%w: %w", kerr.UnknownServerError, err)
			}
		}
	}
	return known, nil
}

// mergeTopic reads the topic, and replaces the registry's offsets with those that count.
func (r *Router) mergeTopic(ctx context.Context, group string, rule position.Rule, list []api.OffsetFetch, at []int) error {
	found := make([]api.OffsetFetch, 0, len(at))
	for _, n := range at {
		f := list[n]
		f.Offset, f.Err = offsets.None, nil
		found = append(found, f)
	}
	why := toConsume
	if len(list) > 0 && list[0].Peek {
		why = toCompare
	}
	if err := r.peer.fetch(ctx, group, found, why); err != nil {
		return err
	}
	for i, n := range at {
		switch {
		case found[i].Err != nil && list[n].Err == nil:
			list[n].Err = fmt.Errorf("%w: %w", kerr.RequestTimedOut, found[i].Err)
		case list[n].Err == nil:
			list[n].Offset, _ = rule.Apply(list[n].Offset, found[i].Offset)
		}
	}
	return nil
}
