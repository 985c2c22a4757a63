package etcd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/registry"
)

// Recovery says what [Recover] starts from.
type Recovery struct {
	Root registry.Root
	// Keys are those of [registry.ReadBackup], and Revision is the backup's. If Keys is nil, the
	// member's own data is used.
	Keys     []registry.KV
	Revision int64
	Wait     registry.RecoveryWait
}

// Recovered describes the result of [Recover].
type Recovered struct {
	Revision int64  // from which the registry goes on
	Former   string // where the member's data from before is kept; empty if there was none
	// HasRights says that the registry has users or ACLs, which an operator must now confirm.
	HasRights bool
}

// Recover makes a stopped member the only one of its cluster, which the others can then join
// through [Admit]. The cluster keeps its id, so running clients accept it. All leases end, and the
// revision jumps above any that the lost members can have reached.
//
// It refuses while another member runs. It works on a copy, so a failure changes nothing, and it
// deletes none of the former data. It can be called again after a crash. The caller must keep the
// member from starting meanwhile.
//
// Recover waits as r.Wait says, by default for [registry.MaxTTL], because a member of a group that is
// cut off works until its session timeout has passed.
func Recover(ctx context.Context, o ServerOptions, r Recovery) (result Recovered, err error) {
	cfg, err := serverConfig(o)
	if err != nil {
		return Recovered{}, err
	}
	if err := checkMemberDir(o); err != nil {
		return Recovered{}, err
	}
	unfinished, err := unfinishedSwap(o.Dir)
	if err != nil {
		return Recovered{}, err
	}
	if unfinished != nil { // its wait is over, since the record of a swap follows the wait
		if _, _, err := checkFounders(ctx, cfg); err != nil {
			return Recovered{}, err
		}
		result, err = swapInDraft(o, *unfinished)
		if anotherBackup := r.Keys != nil && r.Revision != unfinished.Backup; err != nil || !anotherBackup {
			return result, err
		}
	}
	had, err := hasData(o.Dir)
	if err != nil {
		return Recovered{}, err
	}
	aside, err := asideName(o.Dir)
	if err != nil {
		return Recovered{}, err
	}
	unused := marked(o.Dir, markRecovered) && savedID(o.Dir) == "" // no member has run since a recovery
	if replaced := unused && r.Keys != nil; !replaced {
		gap, err := checkFiles(o)
		if gap != nil { // no leader will fill it
			err = gap.damage
		}
		if err != nil {
			return Recovered{}, err
		}
	}
	switch {
	case had && r.Keys != nil && !unused:
		return Recovered{}, fmt.Errorf("%s has etcd data: to recover from it, leave out --backup; to replace it by the backup, rename %s first, on every node", o.Dir, datadir.ToMemberDir(o.Dir))
	case !had && r.Keys == nil:
		return Recovered{}, fmt.Errorf("%s has no etcd data: run this on a node that has its data, or restore a backup with --backup FILE", o.Dir)
	}
	reached, err := o.reachedRevision()
	if err != nil {
		return Recovered{}, err
	}
	cfg.Dir = draftDir(o.Dir)
	s, others, err := buildDraft(ctx, cfg, o.Dir, r, reached)
	if err == nil && r.Keys != nil { // an empty member would found a cluster if it started after an interruption
		err = setMark(o.Dir, markRestoring)
	}
	if err == nil { // a start deletes a draft that has no record of a swap
		err = r.Wait.Await(ctx, func(ctx context.Context) error { return refuseLivePeers(ctx, cfg, others) })
	}
	if err != nil {
		return Recovered{}, errors.Join(fmt.Errorf("recover %s: %w", o.Dir, err), dropDraft(o.Dir))
	}
	s.Aside, s.Backup = aside, r.Revision
	if err := errors.Join(s.save(o.Dir), ctx.Err()); err != nil {
		return Recovered{}, errors.Join(fmt.Errorf("recover %s: %w", o.Dir, err), dropDraft(o.Dir))
	}
	last, err := swapInDraft(o, s)
	last.Former = cmp.Or(result.Former, last.Former)
	return last, err
}

// buildDraft makes cfg.Dir the directory of a recovered member. It returns what its swap knows of it, and the peer URLs
// of the former cluster's other members. reached is a revision that this node has seen.
func buildDraft(ctx context.Context, cfg *embed.Config, dir string, r Recovery, reached int64) (s swap, others []string, _ error) {
	if err := errors.Join(dropDraft(dir), os.MkdirAll(cfg.Dir, 0o700)); err != nil {
		return s, nil, err
	}
	err := withoutPanic(func() (err error) {
		if others, err = prepareDraft(ctx, cfg, dir, r); err != nil {
			return err
		}
		if err := runAlone(ctx, *cfg); err != nil {
			return err
		}
		s.Revision, s.HasRights, err = rewriteKeys(ctx, cfg.Dir, r, reached, time.Now())
		return err
	})
	return s, others, err
}

// withoutPanic returns the panic with which etcd reports a damaged file.
func withoutPanic(f func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("etcd cannot use the data: %v: recover on another node, or from a backup", r)
		}
	}()
	return f()
}

// quiet discards etcd's log, and turns what would end the process into a panic.
func quiet() *zap.Logger {
	core := newLogCore(nil)
	core.starting.Store(true)
	return zap.New(core, zap.WithFatalHook(core))
}

// prepareDraft fills cfg.Dir with a member of the whole cluster, unless another one runs. It returns the others' peer URLs.
func prepareDraft(ctx context.Context, cfg *embed.Config, dir string, r Recovery) (others []string, _ error) {
	founded, others, err := checkFounders(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if r.Keys != nil {
		return others, foundingLog(cfg, founded)
	}
	if err := copyMember(dir, cfg.Dir); err != nil {
		return nil, fmt.Errorf("copy the data: %w", err)
	}
	self, entries, err := commitLog(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("read etcd's log: %w", err)
	}
	db := backend.NewDefaultBackend(quiet(), datadir.ToBackendFileName(cfg.Dir))
	defer db.Close()
	members, _ := schema.NewMembershipBackend(quiet(), db).MustReadMembersFromBackend()
	if !hasVote(self, members[types.ID(self)], entries) {
		return nil, errors.New("this node has no vote, because the cluster has removed it or it has not finished joining: recover on another node, or from a backup")
	}
	if len(members) == 1 {
		return nil, fmt.Errorf("this node is already the only member of its cluster: start it with muster server; if a recovery has made it so, the former data is in %s",
			filepath.Join(datadir.ToMemberDir(dir), "before-*"))
	}
	var later []string // members that the settings do not name
	for id, m := range members {
		if uint64(id) != self {
			later = append(later, slices.DeleteFunc(m.PeerURLs, func(u string) bool { return slices.Contains(others, u) })...)
		}
	}
	return append(others, later...), refuseLivePeers(ctx, cfg, later)
}

// hasVote reports whether a member still votes after its log has been applied. Otherwise raft would panic when
// the recovery removes the other members. stored is the member in the database, or nil.
func hasVote(self uint64, stored *membership.Member, log []*raftpb.Entry) bool {
	votes := stored != nil && !stored.IsLearner
	for _, e := range log {
		var change raftpb.ConfChange
		if e.GetType() != raftpb.EntryConfChange || proto.Unmarshal(e.Data, &change) != nil || change.GetNodeId() != self {
			continue
		}
		if change.GetType() != raftpb.ConfChangeUpdateNode {
			votes = change.GetType() == raftpb.ConfChangeAddNode
		}
	}
	return votes
}

// checkFounders is founders, but fails if one of the others runs.
func checkFounders(ctx context.Context, cfg *embed.Config) (founded *membership.RaftCluster, others []string, err error) {
	founded, others, err = founders(cfg)
	if err == nil {
		err = refuseLivePeers(ctx, cfg, others)
	}
	return founded, others, err
}

// livePeerLimit outlasts a few lost packets, since a member that is overlooked splits the cluster.
const livePeerLimit = 5 * time.Second

func refuseLivePeers(ctx context.Context, cfg *embed.Config, urls []string) error {
	peers, err := askPeers(ctx, cfg, urls, livePeerLimit)
	if i := slices.IndexFunc(peers, func(p peer) bool { return p.listens && p.waiter == nil }); i >= 0 {
		return fmt.Errorf("the member at %s runs, so a recovery would split the cluster: if most nodes have their data, start them instead; otherwise stop that one first", peers[i].url)
	}
	return err
}

// copyMember copies the database and the log, and syncs them.
func copyMember(from, to string) error {
	for _, part := range memberParts() {
		if err := os.CopyFS(filepath.Join(datadir.ToMemberDir(to), part), os.DirFS(filepath.Join(datadir.ToMemberDir(from), part))); err != nil {
			return err
		}
	}
	return filepath.WalkDir(to, func(path string, entry os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		mode := os.FileMode(0o600)
		if entry.IsDir() {
			mode = 0o700
		}
		return errors.Join(f.Chmod(mode), f.Sync(), f.Close())
	})
}

// foundingLog writes the log with which the cluster once began. The recovery then removes the
// other members, so that it turns away any that still has the old data.
func foundingLog(cfg *embed.Config, cluster *membership.RaftCluster) error {
	var entries []*raftpb.Entry
	for i, m := range cluster.Members() {
		member, err := json.Marshal(m)
		if err != nil {
			return err
		}
		change, err := proto.Marshal(&raftpb.ConfChange{Type: raftpb.ConfChangeAddNode.Enum(), NodeId: new(uint64(m.ID)), Context: member})
		if err != nil {
			return err
		}
		entries = append(entries, &raftpb.Entry{Type: raftpb.EntryConfChange.Enum(), Term: new(uint64(1)), Index: new(uint64(i + 1)), Data: change})
	}
	metadata, err := proto.Marshal(&pb.Metadata{NodeID: new(uint64(cluster.MemberByName(cfg.Name).ID)), ClusterID: new(uint64(cluster.ID()))})
	if err != nil {
		return err
	}
	w, err := wal.Create(quiet(), datadir.ToWALDir(cfg.Dir), metadata)
	if err != nil {
		return err
	}
	defer awaitLogUnlocked(datadir.ToWALDir(cfg.Dir))
	return errors.Join(w.Save(&raftpb.HardState{Term: new(uint64(1)), Commit: new(uint64(len(entries)))}, entries), w.Close())
}

// commitLog marks the whole log as committed, and returns the member's id and the entries since the last
// snapshot. A follower learns of a commit after the client does, and etcd would drop those last entries.
func commitLog(dir string) (self uint64, _ []*raftpb.Entry, err error) {
	dir = datadir.ToWALDir(dir)
	wal.Repair(quiet(), dir) // cuts off a torn write; other damage shows below
	awaitLogUnlocked(dir)
	snapshots, err := wal.ValidSnapshotEntries(quiet(), dir)
	if err != nil || len(snapshots) == 0 {
		return 0, nil, errors.Join(err, errors.New("it has no beginning"))
	}
	w, err := wal.Open(quiet(), dir, snapshots[len(snapshots)-1])
	if err != nil {
		return 0, nil, err
	}
	defer awaitLogUnlocked(dir)
	defer func() { err = errors.Join(err, w.Close()) }()
	metadata, state, entries, err := w.ReadAll()
	if err != nil {
		return 0, nil, err
	}
	var ids pb.Metadata
	if err := proto.Unmarshal(metadata, &ids); err != nil || len(entries) == 0 {
		return ids.GetNodeID(), entries, err
	}
	last := entries[len(entries)-1]
	return ids.GetNodeID(), entries, w.Save(&raftpb.HardState{Term: new(max(state.GetTerm(), last.GetTerm())), Vote: new(state.GetVote()), Commit: new(last.GetIndex())}, nil)
}

// runAlone has etcd apply its log and remove the other members. Nothing listens meanwhile.
//
// It leaves a snapshot in the log. A member that joins later therefore gets the database, with the
// changes of rewriteKeys, instead of replaying the log from its start.
func runAlone(ctx context.Context, cfg embed.Config) error {
	cfg.ForceNewCluster, cfg.ClusterState, cfg.SnapshotCount = true, embed.ClusterStateFlagNew, 1
	cfg.ListenClientUrls, cfg.ListenPeerUrls = nil, nil
	cfg.ClientTLSInfo, cfg.PeerTLSInfo = transport.TLSInfo{}, transport.TLSInfo{}
	cfg.TickMs, cfg.ElectionMs = aloneTickMS, aloneElectionMS
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(quiet())
	e, err := embed.StartEtcd(&cfg)
	if err != nil {
		return err
	}
	select {
	case <-e.Server.ReadyNotify():
	case <-e.Server.StopNotify():
		err = errors.New("etcd stopped while it read the data")
	case <-ctx.Done():
		err = ctx.Err()
	}
	e.Server.HardStop()
	e.Close()
	awaitLogUnlocked(datadir.ToWALDir(cfg.Dir))
	if err != nil {
		return err
	}
	snapshots, err := wal.ValidSnapshotEntries(quiet(), datadir.ToWALDir(cfg.Dir))
	if err != nil || len(snapshots) == 0 || snapshots[len(snapshots)-1].GetIndex() == 0 {
		return errors.Join(err, errors.New("etcd has left no snapshot"))
	}
	return nil
}

// revisionFile returns the file with a revision that the registry has reached. Recoveries in quick
// succession put the revision ahead of the clock, and an older backup knows nothing of them.
func (o ServerOptions) revisionFile() string {
	return cmp.Or(o.RevisionFile, filepath.Join(o.Dir, "revision"))
}

// reachedRevision returns what noteRevision has stored, or 0.
func (o ServerOptions) reachedRevision() (int64, error) {
	data, err := os.ReadFile(o.revisionFile())
	if err != nil {
		return 0, unlessAbsent(err)
	}
	revision, err := strconv.ParseInt(strings.TrimSpace(string(data)), 10, 64)
	if err != nil || revision > math.MaxInt64/2 {
		return 0, fmt.Errorf("%s has no revision: copy that file from another node, or delete it", o.revisionFile())
	}
	return revision, nil
}

// noteRevision stores a revision that has jumped. The gap of the next recovery covers a small rise, so most
// starts write nothing.
func (o ServerOptions) noteRevision(revision int64) error {
	reached, _ := o.reachedRevision() // a damaged file is replaced
	if revision-reached < registry.RevisionGap/1000 {
		return nil
	}
	if err := atomicfile.WriteFile(o.revisionFile(), fmt.Appendln(nil, revision), 0o600); err != nil {
		return fmt.Errorf("record etcd's revision: %w", err)
	}
	return nil
}

// rewriteKeys changes the database of a stopped member, and returns its new revision, and whether it has users or ACLs.
// Those await an operator's confirmation, because a survivor may have missed a revocation just as a backup has.
//
// Revisions are fencing tokens, so they must not repeat, even if one backup is restored twice. They
// go on from the microseconds since 1970, which grow faster than etcd can write, and at least a gap above
// each revision that this node knows of. The history before is marked as compacted, which makes every
// watcher list again.
func rewriteKeys(ctx context.Context, dir string, r Recovery, reached int64, now time.Time) (_ int64, hasRights bool, err error) {
	db := backend.NewDefaultBackend(quiet(), datadir.ToBackendFileName(dir))
	defer func() { err = errors.Join(err, db.Close()) }()
	store := mvcc.NewStore(quiet(), db, &lease.FakeLessor{}, mvcc.StoreConfig{})
	floor := registry.RecoveryRevision(max(store.Rev(), r.Revision, reached), now)
	if err := store.Close(); err != nil {
		return 0, false, err
	}
	tx := db.BatchTx()
	tx.LockOutsideApply()
	mvcc.UnsafeSetScheduledCompact(tx, floor)
	tx.UnsafeDeleteBucket(schema.Lease)
	tx.Unlock()
	db.ForceCommit()

	store = mvcc.NewStore(quiet(), db, &lease.FakeLessor{}, mvcc.StoreConfig{})
	defer func() { err = errors.Join(err, store.Close()) }()
	put := func(kvs []registry.KV) {
		for _, kv := range kvs {
			store.Put([]byte(kv.Key), kv.Value, lease.NoLease)
		}
	}
	put(r.Keys)
	var topics []registry.KV
	clustered := false
	err = scanKeys(ctx, store, func(kv registry.KV) {
		switch {
		case kv.Lease != 0 || r.Root.OfTransaction(kv.Key):
			store.DeleteRange([]byte(kv.Key), nil)
		case kv.Key == r.Root.ClusterID():
			clustered = true
		case access.IsUserOrACL(r.Root, kv.Key):
			hasRights = true
		case r.Root.Locate(kv.Key).Kind == registry.KindState:
			topics = append(topics, kv)
		}
	})
	if err != nil {
		return 0, false, err
	}
	if !clustered {
		return 0, false, fmt.Errorf("there is no %s: use the --registry-root of the daemons", r.Root.ClusterID())
	}
	writes, err := registry.Resumption(r.Root, topics, now)
	if hasRights {
		writes = append(writes, access.Unconfirmed(r.Root))
	}
	put(writes)
	return store.Rev(), hasRights, err
}

// scanKeys passes every key of the store to f, a page at a time.
func scanKeys(ctx context.Context, store mvcc.KV, f func(registry.KV)) error {
	for from := []byte{0}; ; {
		page, err := store.Range(ctx, from, []byte{}, mvcc.RangeOptions{Limit: scanPage})
		if err != nil || len(page.KVs) == 0 {
			return err
		}
		for _, kv := range page.KVs {
			f(convertKV(kv))
			from = append(slices.Clone(kv.Key), 0)
		}
	}
}
