package offsetroute

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/registry"
)

// Kafka's tools reset and delete offsets in the topic only. The next join would undo that
// with the offsets in the registry, so the router changes those too.

// isReset reports whether a finished commit replaces the registry's offsets. Other
// commits leave the two stores independent, as in Kafka 0.8.2.
func isReset(caller api.Caller, by offsetstore.Committer, known mode) bool {
	switch {
	case by.IsMember || by.Registered:
		return false
	case known.topic:
		return known.automatic
	case caller == api.CallerTool: // it chooses its stores
		return false
	}
	return by.WasKafkaGroup || caller == api.CallerJavaAdmin
}

// resetKeys writes the stored commits to the offset keys that exist, and withdraws older
// requests to reset them.
func (r *Router) resetKeys(ctx context.Context, group string, commits []api.OffsetCommit) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := r.opts.Root.Group(group)
	wanted := map[string]registry.Op{}
	for _, c := range commits {
		if c.Err != nil {
			continue
		}
		p := registry.Partition{Topic: c.Topic, Home: c.Home, Number: c.Partition}
		op := registry.Put(paths.Offset(p), registry.FormatOffset(c.Offset), 0)
		if c.Offset < 0 {
			op = registry.Delete(op.Key)
		}
		wanted[op.Key], wanted[paths.Reset(p)] = op, registry.Delete(paths.Reset(p))
	}
	var ops []registry.Op
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(wanted)), registry.MaxNested) {
		var read registry.Txn
		for _, key := range keys {
			read.Then = append(read.Then, registry.Get(key))
		}
		res, err := r.opts.Store.Txn(ctx, read)
		if err != nil {
			return staleKeysError(err)
		}
		for i, item := range res.Items {
			if op := wanted[keys[i]]; len(item.KVs) > 0 && (op.Kind == registry.OpDelete || !bytes.Equal(op.Value, item.KVs[0].Value)) {
				ops = append(ops, op)
			}
		}
	}
	return r.writeUnregistered(ctx, paths, ops)
}

// DeleteGroup implements api.Offsets. See deletesKeys for the offsets in the registry.
func (r *Router) DeleteGroup(ctx context.Context, caller api.Caller, group string) error {
	keysToo, err := r.deletesKeys(ctx, caller, group) // first, because the evidence goes with the group
	if err != nil {
		return err
	}
	// An earlier request may have been cut short here, and have left only the keys.
	if err := r.opts.Topic.DeleteGroup(ctx, group); !keysToo || err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return err
	}
	paths := r.opts.Root.Group(group)
	// Finish even if the client has gone: it may not ask again.
	return r.writeUnregistered(context.WithoutCancel(ctx), paths, []registry.Op{
		{Kind: registry.OpDelete, Key: paths.Offsets(), Prefix: true}, {Kind: registry.OpDelete, Key: paths.Resets(), Prefix: true},
		registry.Delete(paths.Migration()), registry.Delete(paths.Since()), registry.Delete(paths.LastReset()),
	})
}

// Delete implements api.Offsets. See deletesKeys for the offsets in the registry.
func (r *Router) Delete(ctx context.Context, caller api.Caller, group string, list []api.OffsetFetch) error {
	keysToo, err := r.deletesKeys(ctx, caller, group)
	if err != nil {
		return err
	}
	if err := r.opts.Topic.Delete(ctx, group, list); err != nil || !keysToo {
		return err
	}
	deleted := make([]api.OffsetCommit, len(list))
	for i, f := range list {
		deleted[i] = api.OffsetCommit{Topic: f.Topic, Home: f.Home, Partition: f.Partition, Offset: -1, Err: f.Err}
	}
	return r.resetKeys(ctx, group, deleted)
}

// deletesKeys reports whether a deletion extends to the offsets in the registry. It does if the
// group has been a Kafka group, whose migration record may outlive its generation.
func (r *Router) deletesKeys(ctx context.Context, caller api.Caller, group string) (bool, error) {
	if caller == api.CallerTool { // it chooses its stores
		return false, nil
	}
	if _, err := r.opts.Topic.IsLocal(group); err != nil {
		return false, err
	}
	known, err := r.modes.read(ctx, group)
	if err != nil || known.automatic {
		return known.automatic, staleKeysError(err)
	}
	members, err := r.opts.Topic.Members(ctx, group)
	return members.Formed, err
}

// writeUnregistered runs ops unless the group has registry members, who own its keys.
func (r *Router) writeUnregistered(ctx context.Context, paths registry.GroupPaths, ops []registry.Op) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	nobody := registry.Cond{Key: paths.IDs(), Prefix: true, Field: registry.FieldCreateRevision}
	for part := range slices.Chunk(ops, registry.MaxNested) {
		if _, err := r.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{nobody}, Then: part}); err != nil {
			return staleKeysError(err)
		}
	}
	return nil
}

// staleKeysError makes the client retry after err, which may be nil.
func staleKeysError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: update the group's offsets in the registry: %w", kerr.CoordinatorNotAvailable, err)
}
