package registration

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/foreign"
	"github.com/muster-io/muster/registry"
)

// ErrRestored means that the registry is not the one that the daemon has started with.
var ErrRestored = errors.New("the registry was restored, or has lost its keys")

// AwaitsRestore is an error of Identify that a restore will mend.
type AwaitsRestore struct{ error }

// Identify reads the cluster id and records it in the data directory. Only a daemon that
// belongs to no cluster creates a missing id; for any other, the registry has lost its
// keys.
func (r *Registration) Identify(ctx context.Context) error {
	key, restoring := r.opts.Root.ClusterID(), r.opts.Root.Restoring()
	id := uuid.New()
	fresh := base64.RawURLEncoding.EncodeToString(id[:])
	t := registry.Txn{If: []registry.Cond{registry.Absent(key), registry.Absent(restoring)}, Else: []registry.Op{registry.Get(key), registry.Get(restoring)}}
	if r.opts.Dir.ClusterID() == "" {
		if err := r.refuseSharedRoot(ctx); err != nil {
			return err
		}
		t.Then = []registry.Op{registry.Put(key, []byte(fresh), 0)}
	}
	res, err := r.opts.Store.Txn(ctx, t)
	switch {
	case err != nil:
		return fmt.Errorf("read the cluster id: %w", err)
	case res.Succeeded && len(t.Then) == 0:
		return r.lostKeys()
	case res.Succeeded:
		r.identified = res.Revision
		return r.opts.Dir.SetCluster(fresh)
	case slices.ContainsFunc(res.Items[1].KVs, r.opts.Root.MarksRestore):
		return AwaitsRestore{fmt.Errorf("a restore of the registry is unfinished (%s exists): run muster registry restore again, with the same file", restoring)}
	case len(res.Items[0].KVs) == 0: // only the guard is left, which is in the way of a new id and of a restore
		if err := r.removeGuard(ctx); err != nil {
			return err
		}
		return r.Identify(ctx)
	}
	r.identified = res.Items[0].KVs[0].CreateRevision
	return r.opts.Dir.SetCluster(string(res.Items[0].KVs[0].Value))
}

func (r *Registration) lostKeys() error {
	return AwaitsRestore{fmt.Errorf("data directory %s belongs to cluster %s, the registry has no %s: choose another --data-dir, or the right etcd and --registry-root; if its keys are lost, restore them: muster registry restore, or for an embedded etcd muster recover --backup FILE",
		r.opts.Dir.Path(), r.opts.Dir.ClusterID(), r.opts.Root.ClusterID())}
}

// refuseSharedRoot fails if this daemon would found a cluster among the keys of other programs.
func (r *Registration) refuseSharedRoot(ctx context.Context) error {
	if !r.opts.ExternalEtcd || r.opts.ExplicitRoot {
		return nil
	}
	st, root := r.opts.Store, r.opts.Root
	res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(root.ClusterID()), registry.Get(root.Restoring())}})
	if err != nil {
		return fmt.Errorf("read the cluster id: %w", err)
	}
	if len(res.Items[0].KVs) > 0 || slices.ContainsFunc(res.Items[1].KVs, root.MarksRestore) {
		return nil
	}
	found, err := foreign.Find(ctx, st, root, 1)
	switch {
	case errors.Is(err, registry.ErrPermission): // etcd's roles keep the daemon from the other keys
		return nil
	case err != nil || len(found) == 0:
		return err
	}
	return fmt.Errorf("the external etcd has keys of other programs, such as %s, so a new cluster does not take its default root: "+
		"give the daemons, tools and members a root of their own, such as --registry-root /muster, or share the root with --registry-root /",
		safetext.Name(found[0].First))
}

// SetView names the daemon's view, which is reloaded before the daemon registers again.
func (r *Registration) SetView(v *registry.View) { r.view.Store(v) }

// Restored reports whether a snapshot is of another registry than the daemon has started with. The
// view must have the cluster id and the brokers. The loss of the id alone stops no daemon.
func (r *Registration) Restored(s registry.Snapshot) bool {
	root := r.opts.Root
	same := func(kv registry.KV) bool { return kv.CreateRevision == r.identified }
	registered := func(kv registry.KV) bool { return kv.Key == root.Broker(r.opts.BrokerID) }
	return s.Restores > 0 ||
		!slices.ContainsFunc(s.WithPrefix(root.ClusterID()), same) && !slices.ContainsFunc(s.WithPrefix(root.Brokers()), registered)
}

// checkUnchanged precedes each registration but the first. Every part of a daemon remembers
// revisions, epochs and offsets that a restore sets back, so the daemon must start again.
// Meanwhile it has no session, and writes nothing that would be in the way of the restore.
func (r *Registration) checkUnchanged() error {
	view := r.view.Load()
	if view == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), CallTimeout)
	defer cancel()
	kv, _, err := registry.GetKey(ctx, r.opts.Store, r.opts.Root.ClusterID())
	if err != nil {
		return fmt.Errorf("read the cluster id: %w", err)
	}
	if kv != nil && kv.CreateRevision == r.identified && string(kv.Value) == r.opts.Dir.ClusterID() {
		// A snapshot of etcd keeps that key as it was. A long list must not cost the registration,
		// and the view reports a restore whenever it is done.
		limited, cancel := context.WithTimeout(ctx, reloadPatience)
		defer cancel()
		_ = view.Reload(limited)
		if view.Snapshot().Restores == 0 {
			return r.recheckKafka(ctx)
		}
	}
	r.opts.Fail(ErrRestored)
	return ErrRestored
}

const reloadPatience = time.Second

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
		return fmt.Errorf("%s no longer names this daemon's cluster: has the registry lost its keys?", key)
	}
	return nil
}
