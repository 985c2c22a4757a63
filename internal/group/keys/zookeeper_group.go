package keys

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/muster-io/muster/registry"
)

// SessionPrefix is what all Session keys begin with.
func SessionPrefix(root registry.Root) string { return Prefix(root) + Sessions + "/" }

// OpenView is registry.OpenView with the Session keys as a last prefix, if the store's user
// may read them.
func OpenView(ctx context.Context, st registry.Store, root registry.Root, prefixes []string, o registry.ViewOptions,
	onChange func(registry.Snapshot, []registry.Event)) (*registry.View, error) {
	view, err := registry.OpenView(ctx, st, append(slices.Clone(prefixes), SessionPrefix(root)), o, onChange)
	if errors.Is(err, registry.ErrPermission) {
		return registry.OpenView(ctx, st, prefixes, o, onChange)
	}
	return view, err
}

// FindSessions returns the Session keys among kvs, by lease.
func FindSessions(root registry.Root, kvs []registry.KV) map[registry.LeaseID]registry.KV {
	sessions, prefix := map[registry.LeaseID]registry.KV{}, SessionPrefix(root)
	for _, kv := range kvs {
		if kv.Lease != 0 && strings.HasPrefix(kv.Key, prefix) {
			sessions[kv.Lease] = kv
		}
	}
	return sessions
}

// SessionsOf returns the Session keys that s has for the members of a group.
func SessionsOf(s registry.Snapshot, root registry.Root, group string) (sessions []registry.KV) {
	for _, kv := range s.WithPrefix(root.Group(group).IDs()) {
		key := Session(root, kv.Lease)
		if found := s.WithPrefix(key); len(found) > 0 && found[0].Key == key {
			sessions = append(sessions, found[0])
		}
	}
	return sessions
}

// DeleteGroup returns the operations that delete a group's keys below /zookeeper/.
func DeleteGroup(root registry.Root, group string) (ops []registry.Op) {
	prefix := root.Group(group).Prefix()
	for _, below := range []string{Node(root, prefix), Stat(root, prefix)} {
		ops = append(ops, registry.Delete(strings.TrimSuffix(below, "/")), registry.Op{Kind: registry.OpDelete, Key: below, Prefix: true})
	}
	refusals := Prefix(root) + Refusals + "/" + strings.TrimPrefix(prefix, root.Groups())
	return append(ops, registry.Op{Kind: registry.OpDelete, Key: refusals, Prefix: true})
}
