package groupcoord

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/coordinator"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// Kafka's tools reset and delete offsets in the topic only. The next join would undo that
// with the offsets in the registry, so the coordinator changes those too.

// offsetsTool is the client id of muster offsets.
const offsetsTool = private.ClientOffsets

// isReset reports whether a finished commit replaces the registry's offsets. Other
// commits leave the two stores independent, as in Kafka 0.8.2.
func (c *topicCommit) isReset(known mode) bool {
	switch {
	case c.isMember || c.tokens != nil:
		return false
	case known.topic:
		return known.automatic
	case c.req.ClientID == offsetsTool: // it chooses its stores
		return false
	}
	return c.wasClassic || strings.HasPrefix(c.req.ClientID, "adminclient-")
}

// resetKeys writes the stored commits to the offset keys that exist, and withdraws older
// requests to reset them.
func (m *Manager) resetKeys(ctx context.Context, group string, commits []api.OffsetCommit) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := m.opts.Root.Group(group)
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
		res, err := m.opts.Store.Txn(ctx, read)
		if err != nil {
			return staleKeysError(err)
		}
		for i, item := range res.Items {
			if op := wanted[keys[i]]; len(item.KVs) > 0 && (op.Kind == registry.OpDelete || !bytes.Equal(op.Value, item.KVs[0].Value)) {
				ops = append(ops, op)
			}
		}
	}
	return m.writeUnregistered(ctx, paths, ops)
}

// DeleteGroupEverywhere is DeleteGroup for Kafka clients. If the group has had classic
// members, it also deletes the offsets in the registry.
func (m *Manager) DeleteGroupEverywhere(ctx context.Context, group string) error {
	was, err := m.hadClassicMembers(ctx, group) // first, because the evidence goes with the group
	if err != nil {
		return err
	}
	// An earlier request may have been cut short here, and have left only the keys.
	if err := m.DeleteGroup(ctx, group); !was || err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return err
	}
	paths := m.opts.Root.Group(group)
	// Finish even if the client has gone: it may not ask again.
	return m.writeUnregistered(m.ctx, paths, []registry.Op{
		{Kind: registry.OpDelete, Key: paths.Offsets(), Prefix: true}, {Kind: registry.OpDelete, Key: paths.Resets(), Prefix: true},
		registry.Delete(paths.Migration()), registry.Delete(paths.Since()), registry.Delete(paths.LastReset()),
	})
}

// DeleteEverywhere is to Delete what DeleteGroupEverywhere is to DeleteGroup.
func (m *Manager) DeleteEverywhere(ctx context.Context, group string, list []api.OffsetFetch) error {
	was, err := m.hadClassicMembers(ctx, group)
	if err != nil {
		return err
	}
	if err := m.Delete(ctx, group, list); err != nil || !was {
		return err
	}
	deleted := make([]api.OffsetCommit, len(list))
	for i, f := range list {
		deleted[i] = api.OffsetCommit{Topic: f.Topic, Home: f.Home, Partition: f.Partition, Offset: -1, Err: f.Err}
	}
	return m.resetKeys(ctx, group, deleted)
}

// hadClassicMembers reports whether a group has had classic members. Its migration record
// may outlive its generation.
func (m *Manager) hadClassicMembers(ctx context.Context, group string) (bool, error) {
	p, err := m.localPartition(group)
	if err != nil {
		return false, err
	}
	known, err := m.modes.read(ctx, group)
	if err != nil || known.automatic {
		return known.automatic, staleKeysError(err)
	}
	var was bool
	err = m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		was = t.wasClassic(group)
		return coordinator.Result{}
	}).Wait(ctx)
	return err == nil && was, err
}

// wasClassic reports whether classic members have formed a generation of the group.
func (t *shard) wasClassic(name string) bool {
	g, _ := t.groups.Summary(name)
	return g.Generation > 0
}

// writeUnregistered runs ops unless the group has registry members, who own its keys.
func (m *Manager) writeUnregistered(ctx context.Context, paths registry.GroupPaths, ops []registry.Op) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	nobody := registry.Cond{Key: paths.IDs(), Prefix: true, Field: registry.FieldCreateRevision}
	for part := range slices.Chunk(ops, registry.MaxNested) {
		if _, err := m.opts.Store.Txn(ctx, registry.Txn{If: []registry.Cond{nobody}, Then: part}); err != nil {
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
