package registration

import (
	"context"
	"errors"
	"fmt"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

// ErrOriginUnknown refuses a cluster's first ZooKeeper port in front of Kafka.
var ErrOriginUnknown = errors.New("--zookeeper-listen with --kafka needs to know where the groups come from, or they would start without their offsets and skip records: " +
	"add --zookeeper-from with the address of Kafka's ZooKeeper, or --zookeeper-from none if no group has offsets there or you import them by hand")

// stopRevisions is more than the writes of a daemon's stop.
const stopRevisions = 16

// originKey exists once the cluster has been told where its groups come from.
func originKey(root registry.Root) string { return root.Key("/cluster/groups_origin") }

// RememberOrigin records that the cluster has been told where its groups come from.
func (r *Registration) RememberOrigin(ctx context.Context) error {
	key := originKey(r.opts.Root)
	txn := registry.Txn{If: []registry.Cond{registry.Absent(key)}, Then: []registry.Op{registry.Put(key, []byte(`{"version":1}`), 0)}}
	if _, err := r.opts.Store.Txn(ctx, txn); err != nil {
		return fmt.Errorf("write %s: %w", key, err)
	}
	return nil
}

// CheckOrigin returns ErrOriginUnknown unless the cluster has been told, has had a cut-over, or has served the ZooKeeper port.
func (r *Registration) CheckOrigin(ctx context.Context) error {
	root := r.opts.Root
	has := func(prefix string, revision int64) (bool, int64, error) {
		res, err := r.opts.Store.Range(ctx, registry.RangeRequest{Key: prefix, Prefix: true, Limit: 1, KeysOnly: true, Revision: revision})
		if err != nil && !errors.Is(err, registry.ErrCompacted) {
			return false, 0, fmt.Errorf("find out where the groups come from: %w", err)
		}
		return len(res.KVs) > 0, res.Revision, nil
	}
	var now int64
	for _, prefix := range []string{originKey(root), cutover.In(root).Sources(), cutover.In(root).Ended(), keys.ZooKeeperPrefix(root)} {
		found, revision, err := has(prefix, 0)
		if found || err != nil {
			return err
		}
		now = revision
	}
	// If no client has written there, a port of Muster 0.9 has had only a key that ended with the daemon's stop.
	for revision := now - 1; revision > max(now-stopRevisions, 0); revision-- {
		if found, _, err := has(zkport.Prefix(root), revision); found || err != nil {
			return err
		}
	}
	return ErrOriginUnknown
}
