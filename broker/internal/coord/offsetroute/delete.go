package offsetroute

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A deletion removes offsets from both stores, or the registry's would take the place of the
// topic's. Muster's tools choose their stores themselves.

// DeleteGroup implements api.Offsets.
func (r *Router) DeleteGroup(ctx context.Context, caller api.Caller, group string) error {
	permitted, err := r.permitDeletion(ctx, caller, group)
	if err != nil {
		return err
	}
	err = r.opts.Topic.DeleteGroup(ctx, group)
	if caller == api.CallerTool {
		return err
	}
	// Finish even if the client has gone: it may not ask again.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registration.CallTimeout)
	defer cancel()
	if err := r.unlessInRegistry(ctx, group, err); err != nil {
		return err
	}
	paths := r.opts.Root.Group(group)
	t := registry.Txn{If: append(permitted, keys.None(paths.IDs())),
		Then: []registry.Op{registry.Delete(paths.Migration()), registry.Delete(paths.Since()), registry.Delete(paths.LastReset())}}
	for _, prefix := range []string{paths.Offsets(), paths.Epochs(), paths.Resets(), paths.Superseded(), paths.LostLogs()} {
		t.Then = append(t.Then, registry.Op{Kind: registry.OpDelete, Key: prefix, Prefix: true})
	}
	switch res, err := r.opts.Store.Txn(ctx, t); {
	case err != nil:
		return keysError(err)
	case !res.Succeeded:
		return kerr.NonEmptyGroup
	}
	return nil
}

// Delete implements api.Offsets.
func (r *Router) Delete(ctx context.Context, caller api.Caller, group string, list []api.OffsetFetch) error {
	permitted, err := r.permitDeletion(ctx, caller, group)
	if err != nil {
		return err
	}
	err = r.opts.Topic.Delete(ctx, group, list)
	if caller == api.CallerTool {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registration.CallTimeout)
	defer cancel()
	if err := r.unlessInRegistry(ctx, group, err); err != nil {
		return err
	}
	paths := r.opts.Root.Group(group)
	for part := range slices.Chunk(list, registry.MaxNested/4) {
		t := registry.Txn{If: permitted}
		var asked []*api.OffsetFetch
		for i := range part {
			if f := &part[i]; f.Err == nil {
				p := registry.Partition{Topic: f.Topic, Home: f.Home, Number: f.Partition}
				asked, t.Then = append(asked, f), append(t.Then, registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(paths.Owner(p))},
					Then: []registry.Op{registry.Delete(paths.Offset(p)), registry.Delete(paths.Epoch(p)), registry.Delete(paths.Reset(p)),
						registry.Delete(paths.SupersededOf(p)), registry.Delete(paths.LostLog(p))}}))
			}
		}
		res, err := r.opts.Store.Txn(ctx, t)
		if err != nil {
			return keysError(err)
		}
		if !res.Succeeded {
			return kerr.NonEmptyGroup
		}
		for i, f := range asked {
			if !res.Items[i].Txn.Succeeded {
				f.Err = kerr.GroupSubscribedToTopic
			}
		}
	}
	return nil
}

// unlessInRegistry returns the error of a deletion in the topic, unless that says only that the
// topic lacks a group which the registry has. An earlier request may have been cut short between them.
func (r *Router) unlessInRegistry(ctx context.Context, group string, inTopic error) error {
	if !errors.Is(inTopic, kerr.GroupIDNotFound) {
		return inTopic
	}
	known, err := r.modes.read(ctx, group)
	if err != nil {
		return keysError(err)
	}
	switch res, err := r.opts.Store.Txn(ctx, r.modes.keyless(group)); {
	case err != nil:
		return keysError(err)
	case res.Succeeded && !known.automatic:
		return inTopic
	}
	return nil
}
