package keys

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-io/muster/registry"
)

// ReservedPart returns the first element of key below the root if only Muster writes there, or else "".
func ReservedPart(root registry.Root, key string) string {
	switch part, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(key, string(root)), "/"), "/"); part {
	case "admin", "brokers", "cluster", "config", "coordination", "producer_ids", "restoring", "zookeeper":
		return part
	}
	return ""
}

// ErrOwnKeys refuses the deletion of keys that Muster needs.
var ErrOwnKeys = errors.New("it has Muster's own keys")

// A Foreign is a node that Muster does not need, without its value.
type Foreign struct {
	key, stat string
	revision  int64
}

// keysPage is small, because etcd before 3.7 reads the values for a list of keys too.
const keysPage = 500

// ListForeign returns the nodes at and below key. Their path may also be spelled as in
// ZooKeeperNode. If any of them is Muster's own, the error is ErrOwnKeys. Registrations and owner
// keys count as foreign, because those of consumers have a lease, which DeleteForeign respects.
func ListForeign(ctx context.Context, st registry.Store, root registry.Root, key string) (nodes []Foreign, _ error) {
	if rest, ok := strings.CutPrefix(key, ZooKeeperNode(root, root.Groups())); ok {
		key = root.Groups() + rest
	}
	inGroups, isGroupKey := strings.CutPrefix(key+"/", root.Groups())
	if len(key) <= len(root.Prefix()) || ReservedPart(root, key) != "" || isGroupKey && strings.Count(inGroups, "/") < 2 {
		return nil, ErrOwnKeys
	}
	for _, base := range []string{key, ZooKeeperNode(root, key)} {
		kvs, err := listKeys(ctx, st, base)
		if err != nil {
			return nil, fmt.Errorf("list %s: %w", base, err)
		}
		for _, kv := range kvs {
			switch root.Locate(kv.Key).Kind {
			case registry.KindForeign, registry.KindUnknown, registry.KindMember, registry.KindOwner:
				nodes = append(nodes, Foreign{kv.Key, ZooKeeperStat(root, key+kv.Key[len(base):]), kv.ModRevision})
			default:
				return nil, fmt.Errorf("%w, such as %.200q", ErrOwnKeys, kv.Key)
			}
		}
	}
	return nodes, nil
}

// listKeys returns key and the keys below it, without values.
func listKeys(ctx context.Context, st registry.Store, key string) (kvs []registry.KV, _ error) {
	res, err := st.Range(ctx, registry.RangeRequest{Key: key, KeysOnly: true})
	below := registry.RangeRequest{Key: key + "/", Prefix: true, KeysOnly: true, Limit: keysPage}
	for kvs, res.More = res.KVs, true; err == nil && res.More; {
		res, err = st.Range(ctx, below)
		kvs = append(kvs, res.KVs...)
		if len(res.KVs) > 0 {
			below.After = kvs[len(kvs)-1].Key
		}
	}
	return kvs, err
}

// DeleteForeign deletes nodes with their metadata, children first. It keeps those that have a lease
// or have changed since they were listed. It makes no put, so a full etcd allows it.
func DeleteForeign(ctx context.Context, st registry.Store, nodes []Foreign) (deleted int, _ error) {
	nodes = slices.Clone(nodes)
	slices.Reverse(nodes)
	// etcd reads each value that it compares, and a path may have 4 KiB.
	const batch = 32
	for part := range slices.Chunk(nodes, batch) {
		var txn registry.Txn
		for _, n := range part {
			txn.Then = append(txn.Then, registry.Nested(registry.Txn{
				If:   []registry.Cond{registry.ModifiedAt(n.key, n.revision), registry.HeldBy(n.key, 0)},
				Then: []registry.Op{registry.Delete(n.key), registry.Delete(n.stat)},
			}))
		}
		res, err := st.Txn(ctx, txn)
		if err != nil {
			return deleted, err
		}
		for _, item := range res.Items {
			if item.Txn.Succeeded {
				deleted++
			}
		}
	}
	return deleted, nil
}
