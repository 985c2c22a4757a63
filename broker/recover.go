package broker

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
)

// ErrRestored comes from [Daemon.Failed] when the registry was set back or emptied under the
// daemon. Close it, and start another with Config.AwaitRestore.
var ErrRestored = registration.ErrRestored

// Recovered describes the result of [Recover].
type Recovered struct {
	etcd.Recovered
	Backup  registry.BackupHeader // zero without a backup
	Warning string                // asks for a review of the recovered users and ACLs, if there are any
	// AccessSource says whether the users and ACLs are those of the backup or of the node's copy.
	AccessSource string
}

// RecoverOptions change the rules of [Recover].
type RecoverOptions struct {
	// AccessFromBackup takes the backup's users and ACLs even if the node has a newer copy of them.
	AccessFromBackup bool
}

// Recover lets a stopped node go on without the other members of its embedded etcd: from its own
// data, or from a backup if that is not nil. The node then starts with the same configuration, and
// the others join it when they start without etcd data. See [etcd.Recover].
//
// The users and ACLs are those of the node's own copy if that is newer than the backup.
//
// Recover waits for the former owners, as Config.RecoveryWait says.
func Recover(ctx context.Context, cfg Config, backup io.Reader) (Recovered, error) {
	return RecoverOptions{}.Recover(ctx, cfg, backup)
}

// Recover is the function [Recover] with these options.
func (o RecoverOptions) Recover(ctx context.Context, cfg Config, backup io.Reader) (result Recovered, err error) {
	if _, _, err := cfg.check(); err != nil {
		return result, err
	}
	if len(cfg.Etcd.Endpoints) > 0 {
		return result, errors.New("a node with --etcd-external has no etcd of its own: use that etcd's tools, or muster registry restore")
	}
	from := etcd.Recovery{Root: cfg.Root, Wait: cfg.RecoveryWait}
	if backup != nil {
		if result.Backup, from.Keys, err = registry.ReadBackup(cfg.Root, backup); err != nil {
			return result, err
		}
		from.Revision = result.Backup.Revision
	}
	dir, err := datadir.Open(ctx, cfg.DataDir, cfg.ID)
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, dir.HandOver(), dir.Close()) }()
	for _, kv := range from.Keys {
		if id := dir.ClusterID(); kv.Key == cfg.Root.ClusterID() && id != "" && id != string(kv.Value) {
			return result, fmt.Errorf("data directory %s belongs to cluster %s, and the backup to cluster %.40q: choose the right backup, or an empty --data-dir", dir.Path(), id, kv.Value)
		}
	}
	if backup != nil && !o.AccessFromBackup {
		if from.Keys, result.AccessSource, err = access.PreferCopy(dir.Path(), cfg.Root, result.Backup, from.Keys); err != nil {
			return result, err
		}
	}
	result.Recovered, err = etcd.Recover(ctx, cfg.etcdServer(dir), from)
	if result.HasRights {
		result.Warning = access.ReviewAdvice
	}
	return result, err
}

// etcdServer returns the options of the embedded etcd.
func (c *Config) etcdServer(dir *datadir.Dir) etcd.ServerOptions {
	return etcd.ServerOptions{Name: c.EtcdName, Dir: dir.Etcd(), RevisionFile: dir.RevisionFile(),
		ListenClient: c.EtcdListenClient, ListenPeer: c.EtcdListenPeer, AdvertiseClient: c.EtcdAdvertiseClient,
		InitialCluster: c.EtcdInitialCluster, InitialClusterState: c.EtcdInitialClusterState, MaxTxnOps: uint(c.maxTxnOps()),
		CACert: c.Etcd.CACert, Cert: c.Etcd.Cert, Key: c.Etcd.Key, ViewerCACert: c.EtcdViewerCACert, ProfileCACert: c.EtcdProfileCACert, Insecure: c.Insecure}
}

// awaitsRestore reports whether a start is to wait for a restore that mends err.
func (d *Daemon) awaitsRestore(err error) bool {
	_, mends := errors.AsType[registration.AwaitsRestore](err)
	return mends && d.cfg.AwaitRestore
}
