package keys

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/muster-io/muster/registry"
)

// ZooKeeperSessionPrefix returns what all session keys begin with.
func ZooKeeperSessionPrefix(root registry.Root) string {
	return ZooKeeperPrefix(root) + ZooKeeperSessionsDir + "/"
}

// OpenViewWithSessions is registry.OpenView with the session keys as a last prefix, if the
// store's user may read them.
func OpenViewWithSessions(ctx context.Context, st registry.Store, root registry.Root, prefixes []string, o registry.ViewOptions,
	onChange func(registry.Snapshot, []registry.Event)) (*registry.View, error) {
	view, err := registry.OpenView(ctx, st, append(slices.Clone(prefixes), ZooKeeperSessionPrefix(root)), o, onChange)
	if errors.Is(err, registry.ErrPermission) {
		return registry.OpenView(ctx, st, prefixes, o, onChange)
	}
	return view, err
}

// FindZooKeeperSessions returns the session keys among kvs, by lease.
func FindZooKeeperSessions(root registry.Root, kvs []registry.KV) map[registry.LeaseID]registry.KV {
	sessions, prefix := map[registry.LeaseID]registry.KV{}, ZooKeeperSessionPrefix(root)
	for _, kv := range kvs {
		if kv.Lease != 0 && strings.HasPrefix(kv.Key, prefix) {
			sessions[kv.Lease] = kv
		}
	}
	return sessions
}

// ZooKeeperSessionsOf returns the session keys that s has for the members of a group.
func ZooKeeperSessionsOf(s registry.Snapshot, root registry.Root, group string) (sessions []registry.KV) {
	for _, kv := range s.WithPrefix(root.Group(group).IDs()) {
		key := ZooKeeperSession(root, kv.Lease)
		if found := s.WithPrefix(key); len(found) > 0 && found[0].Key == key {
			sessions = append(sessions, found[0])
		}
	}
	return sessions
}

// DeleteZooKeeperGroup returns the operations that delete a group's keys below /zookeeper/.
func DeleteZooKeeperGroup(root registry.Root, group string) (ops []registry.Op) {
	prefix := root.Group(group).Prefix()
	for _, below := range []string{ZooKeeperNode(root, prefix), ZooKeeperStat(root, prefix)} {
		ops = append(ops, registry.Delete(strings.TrimSuffix(below, "/")), registry.Op{Kind: registry.OpDelete, Key: below, Prefix: true})
	}
	refusals := ZooKeeperPrefix(root) + ZooKeeperRefusalsDir + "/" + strings.TrimPrefix(prefix, root.Groups())
	return append(ops, registry.Op{Kind: registry.OpDelete, Key: refusals, Prefix: true})
}
