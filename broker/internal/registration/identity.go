package registration

import (
	"context"
	"encoding/base64"
	"fmt"

	"github.com/google/uuid"

	"github.com/muster-io/muster/registry"
)

// Identify reads the cluster id and records it in the data directory. Only a daemon that
// belongs to no cluster creates a missing id; for any other, the registry has lost its
// keys.
func (r *Registration) Identify(ctx context.Context) error {
	key, restoring := r.opts.Root.ClusterID(), r.opts.Root.Restoring()
	id := uuid.New()
	fresh := base64.RawURLEncoding.EncodeToString(id[:])
	t := registry.Txn{If: []registry.Cond{registry.Absent(key), registry.Absent(restoring)}, Else: []registry.Op{registry.Get(key), registry.Get(restoring)}}
	if r.opts.Dir.ClusterID() == "" {
		t.Then = []registry.Op{registry.Put(key, []byte(fresh), 0)}
	}
	res, err := r.opts.Store.Txn(ctx, t)
	switch {
	case err != nil:
		return fmt.Errorf("read the cluster id: %w", err)
	case res.Succeeded && len(t.Then) == 0:
		return fmt.Errorf("data directory %s belongs to cluster %s, the registry has no %s: choose another --data-dir, or the right etcd and --registry-root; if its keys are lost, restore them: muster registry restore",
			r.opts.Dir.Path(), r.opts.Dir.ClusterID(), key)
	case res.Succeeded:
		return r.opts.Dir.SetCluster(fresh)
	case len(res.Items[1].KVs) > 0:
		return fmt.Errorf("a restore of the registry has not been finished (%s stands): run muster registry restore again, with the same file", restoring)
	}
	return r.opts.Dir.SetCluster(string(res.Items[0].KVs[0].Value))
}

// VerifyCluster returns an error unless the registry still has this daemon's cluster id.
// Call it before deleting data on the grounds that the registry does not know it.
func (r *Registration) VerifyCluster(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	key := r.opts.Root.ClusterID()
	kv, _, err := registry.GetKey(ctx, r.opts.Store, key)
	switch {
	case err != nil:
		return fmt.Errorf("read the cluster id: %w", err)
	case kv == nil || string(kv.Value) != r.opts.Dir.ClusterID():
		return fmt.Errorf("%s is not that of this daemon's cluster any more: has the registry lost its keys?", key)
	}
	return nil
}
