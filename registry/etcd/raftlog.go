package etcd

import (
	"cmp"
	"context"
	"errors"
	"math"
	"reflect"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap/zapcore"

	"github.com/muster-io/muster/internal/base/pause"
)

// etcd keeps the latest entries of its raft log in the heap, so that a member that lags need not
// fetch the whole database. A start also reads all entries since the last raft snapshot. etcd
// bounds both by count only, and an entry may have 1.5 MiB. This file bounds them in bytes.

const (
	// maxLogBytes is 40 s of 20,000 commits a second.
	maxLogBytes = 128 << 20
	// minLogBytes exceeds what raft hands to etcd at a time: 1 MiB, or one entry. raft may read
	// those entries again after etcd has applied them.
	minLogBytes = 4 << 20
	// trimInterval is how long the log may grow beyond its bound.
	trimInterval = 100 * time.Millisecond
	// idleTrimInterval replaces it while no entries come.
	idleTrimInterval = 250 * time.Millisecond
	proposeLimit     = time.Second
)

// logBytes returns the share of the process's memory limit that applied entries may use. The
// share is larger while a member fetches the database, because that member then needs all
// entries since the transfer began, or else another transfer.
func logBytes(memoryLimit int64, sendsDatabase bool) int64 {
	if sendsDatabase {
		return max(minLogBytes, memoryLimit/4)
	}
	return max(minLogBytes, min(maxLogBytes, memoryLimit/8))
}

// raftLog is the raft log in a server's heap.
type raftLog struct {
	// snapshotDue holds the server while it should take a snapshot.
	snapshotDue atomic.Pointer[etcdserver.EtcdServer]
}

// raftInternals returns a server's log, and the number of its transfers of the database. Both
// are safe for concurrent use, but etcd does not export them.
func raftInternals(server *etcdserver.EtcdServer) (*raft.MemoryStorage, *atomic.Int64, error) {
	var storage reflect.Value
	fields := reflect.ValueOf(server).Elem()
	if node := fields.FieldByName("r"); node.Kind() == reflect.Struct {
		storage = node.FieldByName("raftStorage")
	}
	transfers := fields.FieldByName("inflightSnapshots")
	if !storage.IsValid() || storage.Type() != reflect.TypeFor[*raft.MemoryStorage]() || !transfers.IsValid() || transfers.Type() != reflect.TypeFor[atomic.Int64]() {
		return nil, nil, errUnknownEtcd
	}
	return (*raft.MemoryStorage)(storage.UnsafePointer()), (*atomic.Int64)(transfers.Addr().UnsafePointer()), nil
}

var errUnknownEtcd = errors.New("this program was built with an etcd whose Raft Muster does not know: build it with the version in Muster's go.mod")

// raftNode returns a server's Raft, which etcd does not export either.
func raftNode(server *etcdserver.EtcdServer) (raft.Node, error) {
	var node reflect.Value
	if r := reflect.ValueOf(server).Elem().FieldByName("r"); r.Kind() == reflect.Struct {
		node = r.FieldByName("Node")
	}
	if !node.IsValid() || node.Type() != reflect.TypeFor[raft.Node]() {
		return nil, errUnknownEtcd
	}
	return *(*raft.Node)(node.Addr().UnsafePointer()), nil
}

// trim keeps the log within logBytes until the server is closed.
func (l *raftLog) trim(s *Server, memoryLimit int64) {
	server := s.etcd.Server
	storage, transfers, err := raftInternals(server)
	if err != nil {
		s.log.log.Warn("cannot bound the memory of etcd's raft log", "error", err)
		return
	}
	memoryLimit = cmp.Or(memoryLimit, debug.SetMemoryLimit(-1)) // -1 only reads the limit
	var counted uint64                                          // the last entry in held and unsaved
	var held int64                                              // at least the bytes of the applied entries; etcd also drops some by itself
	var unsaved int64                                           // bytes since the last snapshot that was asked for
	for period := trimInterval; pause.UntilTick(s.ctx, period); {
		if l.snapshotDue.Load() != nil {
			s.proposeNothing()
		}
		applied := server.AppliedIndex()
		period = trimInterval
		if applied == counted {
			period = idleTrimInterval
		}
		for _, e := range entriesBetween(storage, counted, applied) {
			size := int64(cap(e.Data))
			held, unsaved, counted = held+size, unsaved+size, e.GetIndex()
		}
		if unsaved > logBytes(memoryLimit, false)/2 {
			unsaved = 0
			l.snapshotDue.Store(server)
		}
		if room := logBytes(memoryLimit, transfers.Load() > 0); held > room {
			held = dropExcess(storage, counted, room)
		}
	}
}

// entriesBetween returns the entries after one index up to an applied one, as far as the log has them.
func entriesBetween(storage *raft.MemoryStorage, after, applied uint64) []*raftpb.Entry {
	for {
		first, _ := storage.FirstIndex() // these two never fail
		last, _ := storage.LastIndex()
		from, to := max(first, after+1), min(applied, last)+1
		if from >= to {
			return nil
		}
		if entries, err := storage.Entries(from, to, math.MaxUint64); !errors.Is(err, raft.ErrCompacted) { // etcd has just dropped some
			return entries
		}
	}
}

// dropExcess drops the oldest entries until those up to an applied one fit into room, as far as a
// snapshot covers them. It returns the bytes that remain.
func dropExcess(storage *raft.MemoryStorage, applied uint64, room int64) (held int64) {
	snapshot, _ := storage.Snapshot() // raft needs all entries after it
	for _, e := range slices.Backward(entriesBetween(storage, 0, applied)) {
		size := int64(cap(e.Data))
		if held+size > room && e.GetIndex() <= snapshot.GetMetadata().GetIndex() {
			_ = storage.Compact(e.GetIndex())
			break
		}
		held += size
	}
	return held
}

// proposeNothing has an idle server apply an entry, which it must do to take a snapshot.
func (s *Server) proposeNothing() {
	ctx, cancel := context.WithTimeout(s.ctx, proposeLimit)
	defer cancel()
	_, _ = s.etcd.Server.Alarm(ctx, &pb.AlarmRequest{Action: pb.AlarmRequest_GET}) // trim tries again
}

// hook returns a log core that starts the snapshots that are due. Only the goroutine that applies
// entries may do that, and a log message is the only code of ours that it runs.
func (l *raftLog) hook() zapcore.Core { return applyHook{zapcore.NewNopCore(), l} }

type applyHook struct {
	zapcore.Core
	log *raftLog
}

// Enabled is false most of the time, because etcd's debug messages are costly.
func (h applyHook) Enabled(l zapcore.Level) bool {
	return l == zapcore.DebugLevel && h.log.snapshotDue.Load() != nil
}

func (h applyHook) With([]zapcore.Field) zapcore.Core { return h }

func (h applyHook) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.Message != appliesEntries {
		return ce
	}
	if server := h.log.snapshotDue.Swap(nil); server != nil {
		server.ForceSnapshot()
	}
	return ce
}
