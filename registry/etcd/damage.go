package etcd

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/lease/leasepb"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/mod/semver"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/registry/etcd/internal/boltfile"
)

// etcd answers damaged files with a panic on a goroutine of its own, or waits for ever. It also cuts a log off at what
// looks like a torn write. So a start and a recovery read the files first, and change nothing if those are damaged.

// A damage says what is wrong with a member's files.
type damage struct{ error }

func damagef(format string, args ...any) error { return damage{fmt.Errorf(format, args...)} }

// explainDamage adds the repair to what is wrong.
func explainDamage(o ServerOptions, cause error) error {
	const restore = "muster recover --backup FILE with this node's settings"
	repair := "and restore a backup: " + restore
	if o.InitialCluster != "" {
		repair = "and if most nodes still have their data, run muster cluster remove " + o.Name + " on one of those and start this node again; " +
			"otherwise run muster recover on a node that has its data, or if none has, " + restore
	}
	return fmt.Errorf("the etcd data in %s is damaged (%w): rename %s, %s (docs/troubleshoot.md#etcds-data-is-damaged)", o.Dir, cause, datadir.ToMemberDir(o.Dir), repair)
}

// An entryID names an entry of Raft's log.
type entryID struct{ index, term uint64 }

// A logGap is an entry that the database has applied, and that the log lacks. A follower applies entries while it
// writes them, so a crash can leave such a gap, which the leader then fills. Any other gap is damage.
type logGap struct {
	entryID
	damage error // with its repair
}

// checkFiles returns an error with the repair if the member's files are damaged. The gap is usually nil.
func checkFiles(o ServerOptions) (*logGap, error) {
	if had, err := hasData(o.Dir); err != nil || !had {
		return nil, err
	}
	gap, err := findDamage(o.Dir)
	if _, isDamage := errors.AsType[damage](err); isDamage || errors.Is(err, syscall.EIO) {
		return nil, explainDamage(o, err)
	}
	if gap != nil {
		gap.damage = explainDamage(o, gap.damage)
	}
	return gap, unlessAbsent(err)
}

func findDamage(dir string) (*logGap, error) {
	db, err := scanDatabase(datadir.ToBackendFileName(dir))
	if err != nil {
		return nil, err
	}
	log, err := scanLog(datadir.ToWALDir(dir), db.applied.index)
	if err != nil {
		return nil, err
	}
	if db.applied.index < log.snapshot { // etcd replays only the entries after the last snapshot
		return nil, checkReceived(dir, db, log.snapshot)
	}
	isOverwritten := log.termOfWanted != 0 && db.applied.term != 0 && log.termOfWanted != db.applied.term
	hasAll := db.applied.index <= log.last && !isOverwritten
	if hasAll || !db.hasKeys { // a first start applies its list of members while it writes that list
		return nil, nil
	}
	cut := damagef("its log is cut short, and lacks entry %d", db.applied.index)
	if slices.Equal(db.members, []types.ID{log.member}) {
		return nil, cut
	}
	return &logGap{db.applied, cut}, nil
}

// checkReceived looks for a snapshot of the leader, which a crash has kept from replacing the database.
func checkReceived(dir string, db scannedDatabase, snapshot uint64) error {
	if db.isMissing { // etcd would delete that snapshot
		return damagef("its database is missing")
	}
	received, err := scanDatabase(filepath.Join(datadir.ToSnapDir(dir), fmt.Sprintf("%016x.snap.db", snapshot)))
	if err == nil && received.applied.index < snapshot {
		return damagef("its database is empty, or older than its log")
	}
	return err
}

// checkGap returns the damage if the log should have the gap's entry by now: in a leader, or in a member that is ready.
func (s *Server) checkGap(gap *logGap) error {
	if gap == nil {
		return nil
	}
	storage, _, err := raftInternals(s.etcd.Server)
	if err != nil {
		return err
	}
	first, _ := storage.FirstIndex() // it never fails
	term, err := storage.Term(gap.index)
	if isFilled := err == nil && term == gap.term; isFilled || gap.index < first {
		return nil
	}
	return gap.damage
}

// A scannedDatabase has what a database says of its log.
type scannedDatabase struct {
	applied   entryID
	members   []types.ID
	hasKeys   bool
	isMissing bool
}

// scanDatabase accepts a missing database, which etcd builds again from a log that has all entries.
func scanDatabase(path string) (db scannedDatabase, _ error) {
	err := boltfile.Walk(path, func(bucket, key, value []byte) error {
		if !db.readKey(string(bucket), key, value) {
			return fmt.Errorf("bucket %.20q has a broken key", bucket)
		}
		return nil
	})
	switch _, isDamage := errors.AsType[boltfile.Damage](err); {
	case isDamage:
		return db, damagef("%s: %w", filepath.Base(path), err)
	case errors.Is(err, os.ErrNotExist):
		return scannedDatabase{isMissing: true}, nil
	case err == nil && db.hasKeys && (db.applied.index == 0 || len(db.members) == 0):
		return db, damagef("%s has lost its members or its place in the log", filepath.Base(path))
	}
	return db, err
}

// readKey reports whether etcd can decode a key of its database.
func (db *scannedDatabase) readKey(bucket string, key, value []byte) (ok bool) {
	switch bucket {
	case schema.Key.String():
		db.hasKeys = true
		return isRevision(key) && proto.Unmarshal(value, new(mvccpb.KeyValue)) == nil
	case schema.Lease.String():
		return len(key) == 8 && proto.Unmarshal(value, new(leasepb.Lease)) == nil
	case schema.Members.String():
		id, err := types.IDFromString(string(key))
		db.members = append(db.members, id)
		var m membership.Member
		return err == nil && json.Unmarshal(value, &m) == nil && m.ID == id
	case schema.MembersRemoved.String():
		_, err := types.IDFromString(string(key))
		return err == nil
	case schema.Cluster.String():
		if string(key) == string(schema.ClusterClusterVersionKeyName) {
			return semver.IsValid("v" + string(value))
		}
	case schema.Meta.String():
		return db.readMeta(string(key), value)
	}
	return slices.ContainsFunc(schema.AllBuckets, func(b backend.Bucket) bool { return b.String() == bucket })
}

func (db *scannedDatabase) readMeta(key string, value []byte) (ok bool) {
	number := func(into *uint64) bool {
		_, err := binary.Decode(value, binary.BigEndian, into)
		return err == nil
	}
	switch key {
	case string(schema.MetaConsistentIndexKeyName):
		return number(&db.applied.index)
	case string(schema.MetaTermKeyName):
		return number(&db.applied.term)
	case string(schema.MetaConfStateName):
		return json.Valid(value)
	case string(schema.MetaStorageVersionName):
		return semver.IsValid("v" + string(value))
	case string(schema.ScheduledCompactKeyName), string(schema.FinishedCompactKeyName):
		return isRevision(value)
	}
	return true
}

// isRevision reports whether b has two numbers that are not negative, and their separator. A deletion has one more byte.
func isRevision(b []byte) bool {
	return (len(b) == 17 || len(b) == 18) && b[8] == '_' && int8(b[0]) >= 0 && int8(b[9]) >= 0
}

// A scannedLog has what a write-ahead log says of its member and its entries.
type scannedLog struct {
	member       types.ID
	snapshot     uint64 // the index of the last snapshot that counts
	last         uint64 // the index of the last entry, or of that snapshot
	wanted       uint64
	termOfWanted uint64 // 0 if the log has no entry with the index wanted

	snapshots []*walpb.Snapshot
	state     raftpb.HardState
	checksum  uint32 // of the files so far
}

// scanLog reads the log as etcd does, but keeps no entries.
func scanLog(dir string, wanted uint64) (*scannedLog, error) {
	names, err := fileutil.ReadDir(dir, fileutil.WithExt(".wal"))
	if err != nil {
		return nil, err
	}
	names = slices.DeleteFunc(names, func(name string) bool { // etcd ignores other names
		_, err := fmt.Sscanf(name, "%016x-%016x.wal", new(uint64), new(uint64))
		return err != nil
	})
	log := &scannedLog{wanted: wanted}
	for i, name := range names {
		err := log.readFile(filepath.Join(dir, name))
		isTorn := errors.Is(err, io.ErrUnexpectedEOF) && i == len(names)-1
		if _, isIO := errors.AsType[*os.PathError](err); isIO {
			return nil, err
		} else if err != nil && !isTorn {
			return nil, damagef("its log cannot be read in %s", name)
		}
	}
	counted := slices.DeleteFunc(log.snapshots, func(s *walpb.Snapshot) bool { return s.GetIndex() > log.state.GetCommit() })
	if len(counted) == 0 {
		return nil, damagef("its log has no beginning")
	}
	start := counted[len(counted)-1]
	log.snapshot = start.GetIndex()
	log.last = max(log.last, log.snapshot)
	w, err := wal.OpenForRead(nil, dir, start) // it reads only the names
	if _, isIO := errors.AsType[*os.PathError](err); isIO {
		return nil, err
	} else if err != nil {
		return nil, damagef("its log lacks a file")
	}
	_ = w.Close() // it was only read
	return log, nil
}

func (l *scannedLog) readFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	decoder := wal.NewDecoder(fileutil.NewFileReader(f))
	decoder.UpdateCRC(l.checksum)
	var record walpb.Record
	for err == nil {
		if err = decoder.Decode(&record); err == nil {
			err = l.readRecord(&record, decoder)
		}
	}
	l.checksum = decoder.LastCRC()
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func (l *scannedLog) readRecord(record *walpb.Record, decoder wal.Decoder) error {
	switch record.GetType() {
	case wal.EntryType:
		var e raftpb.Entry
		err := proto.Unmarshal(record.Data, &e)
		l.last = e.GetIndex()
		if l.last == l.wanted {
			l.termOfWanted = e.GetTerm()
		}
		return err
	case wal.StateType:
		return proto.Unmarshal(record.Data, &l.state)
	case wal.SnapshotType:
		s := new(walpb.Snapshot)
		l.snapshots = append(l.snapshots, s)
		err := proto.Unmarshal(record.Data, s)
		if s.GetIndex() == l.wanted { // a leader's snapshot replaces the entries
			l.termOfWanted = s.GetTerm()
		}
		return err
	case wal.MetadataType:
		var ids pb.Metadata
		err := proto.Unmarshal(record.Data, &ids)
		l.member = types.ID(ids.GetNodeID())
		return err
	case wal.CrcType: // a file begins with the checksum of those before it
		if before := decoder.LastCRC(); before != 0 && record.GetCrc() != before {
			return wal.ErrCRCMismatch
		}
		decoder.UpdateCRC(record.GetCrc())
		return nil
	}
	return fmt.Errorf("record of type %d", record.GetType())
}
