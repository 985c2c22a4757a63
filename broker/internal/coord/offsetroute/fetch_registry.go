package offsetroute

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/registration"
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
	known, err := r.readRegistry(ctx, group, list, at)
	if err == nil && (known.topic || known.merged || known.protocol != 0) {
		err = r.mergeTopic(ctx, group, known, list, at)
	}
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

// readRegistry fills in the offsets of list at the given indexes.
func (r *Router) readRegistry(ctx context.Context, group string, list []api.OffsetFetch, at []int) (known mode, err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := r.opts.Root.Group(group)
	for first := true; first || len(at) > 0; first = false {
		part := at[:min(len(at), registry.MaxNested)]
		at = at[len(part):]
		t := registry.Txn{Then: r.modes.readOps(group)}
		for _, n := range part {
			t.Then = append(t.Then, registry.Get(paths.Offset(registry.Partition{Topic: list[n].Topic, Home: list[n].Home, Number: list[n].Partition})))
		}
		res, err := r.opts.Store.Txn(ctx, t)
		if err != nil {
			return known, fmt.Errorf("fetch offsets of %d partitions: %w", len(part), err)
		}
		if first {
			known = r.modes.update(group, res.Revision, res.Items)
		}
		for i, n := range part {
			kvs := res.Items[len(res.Items)-len(part)+i].KVs
			if len(kvs) == 0 || registry.IsEmptyOffset(kvs[0]) {
				continue
			}
			if offset, err := registry.ParseOffset(kvs[0]); err == nil {
				list[n].Offset = offset
			} else if !known.topic {
				list[n].Err = fmt.Errorf("%w: %w", kerr.UnknownServerError, err)
			}
		}
	}
	return known, nil
}

// mergeTopic replaces the registry's offsets with the topic's. In phase dual the larger
// one wins, because the migration will copy it to the other store. So it does in a new
// Kafka group, which has no migration record yet.
func (r *Router) mergeTopic(ctx context.Context, group string, known mode, list []api.OffsetFetch, at []int) error {
	found := make([]api.OffsetFetch, 0, len(at))
	for _, n := range at {
		f := list[n]
		f.Offset, f.Err = offsets.None, nil
		found = append(found, f)
	}
	if err := r.peer.fetch(ctx, group, found); err != nil {
		return err
	}
	for i, n := range at {
		switch {
		case found[i].Err != nil && list[n].Err == nil:
			list[n].Err = fmt.Errorf("%w: %w", kerr.RequestTimedOut, found[i].Err)
		case known.topic:
			list[n].Offset = found[i].Offset
		case list[n].Err == nil:
			list[n].Offset = max(list[n].Offset, found[i].Offset)
		}
	}
	return nil
}
