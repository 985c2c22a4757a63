package etcd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/registry/etcd/internal/founding"
)

// checkLeftover finds the files that are no cluster's data yet: those of a first start that has failed, by
// which etcd would go, and those of etcdutl snapshot restore.
func (a *admission) checkLeftover(known bool) error {
	ran, err := exists(memberFile(a.o.Dir))
	if err != nil {
		return err
	}
	log, ids := readFirstLog(a.o.Dir, ran)
	if ids == nil {
		return nil
	}
	cluster, owner := types.ID(ids.GetClusterID()), a.founders.Member(types.ID(ids.GetNodeID()))
	log.OfAnother = owner != nil && owner.Name != a.o.Name
	log.OtherCluster = cluster != a.founders.ID()
	switch founding.Judge(log, known) {
	case founding.Drop:
		return dropUnused(a.o.Dir)
	case founding.SetAside:
		return a.setDataAside()
	case founding.Misplaced:
		return fmt.Errorf("the etcd data in %s belong to member %s, and the settings to %s: correct the settings, or rename %s", a.o.Dir, owner.Name, a.o.Name, datadir.ToMemberDir(a.o.Dir))
	case founding.Restored:
		if _, err := checkFiles(a.o); err != nil {
			return err
		}
		a.origin.Cluster = cluster.String()
		a.origin.Revision, err = storedRevision(a.o.Dir)
	}
	return err
}

// readFirstLog returns nil ids if the member has no log, or one that is not that of a first start. The start of
// etcd reports a log that cannot be read.
func readFirstLog(dir string, ran bool) (log founding.Log, ids *pb.Metadata) {
	dir = datadir.ToWALDir(dir)
	if files, err := fileutil.ReadDir(dir, fileutil.WithExt(".wal")); err != nil || len(files) != 1 {
		return log, nil
	}
	snapshots, err := wal.ValidSnapshotEntries(zap.NewNop(), dir)
	if err != nil || len(snapshots) == 0 {
		return log, nil
	}
	last := snapshots[len(snapshots)-1] // each log begins with an empty one
	if ran && last.GetTerm() != 1 {     // the usual start need not hold all entries in memory
		return log, nil
	}
	w, err := wal.OpenForRead(zap.NewNop(), dir, &walpb.Snapshot{})
	if err != nil {
		return log, nil
	}
	metadata, state, _, err := w.ReadAll()
	_ = w.Close() // it was only read
	ids = new(pb.Metadata)
	if err != nil || proto.Unmarshal(metadata, ids) != nil {
		return log, nil
	}
	return founding.Log{Ran: ran, Voted: state.GetTerm() > 1, Snapshot: len(snapshots) > 1, Alone: len(last.GetConfState().GetVoters()) == 1}, ids
}

// storedRevision returns the revision of a stopped member.
func storedRevision(dir string) (revision int64, err error) {
	path := datadir.ToBackendFileName(dir)
	if _, err := os.Stat(path); err != nil { // etcd would create it
		return 0, fmt.Errorf("read the restored etcd data: %w", err)
	}
	err = withoutPanic(func() error {
		db := backend.NewDefaultBackend(quiet(), path)
		store := mvcc.NewStore(quiet(), db, &lease.FakeLessor{}, mvcc.StoreConfig{})
		revision = store.Rev()
		return errors.Join(store.Close(), db.Close())
	})
	if err != nil {
		return 0, fmt.Errorf("read the restored etcd data in %s: %w", dir, err)
	}
	return revision, nil
}

// dropUnused deletes the files of a member that has not taken part in any election. They hold only the list of members.
func dropUnused(dir string) error {
	for _, part := range memberParts() {
		if err := os.RemoveAll(filepath.Join(datadir.ToMemberDir(dir), part)); err != nil {
			return fmt.Errorf("delete what an interrupted start has left: %w", err)
		}
	}
	return nil
}
