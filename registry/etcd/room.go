package etcd

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap/zapcore"

	"github.com/muster-io/muster/internal/base/diskspace"
	"github.com/muster-io/muster/internal/base/pause"
)

// A Reserve is disk space that is held back for a [Server]. It must be safe for
// concurrent use.
type Reserve interface {
	// Spend calls write. If that finds the disk full, Spend frees at least the given
	// number of bytes and calls it again.
	Spend(bytes int64, write func() error) error
	// Low reports whether little more than the reserve is left.
	Low() bool
}

const (
	// walSlack is for the write that crosses the end of a segment.
	walSlack = 2_000_000
	// walFiles is how many segments etcd keeps, unless it needs more to recover.
	walFiles = 2
	// maxHeadroom is allocated beyond the end of the database.
	maxHeadroom = 16 << 20
	// startBytes and snapshotBytes must be free before a start and before a raft snapshot.
	startBytes, snapshotBytes = 2 << 20, 256 << 10
	// allocateStep is small because of [diskspace.ReallocationNeedsSpace].
	allocateStep = 512 << 10
	// roomInterval is short enough for the allocations to stay ahead of 30 MB/s.
	roomInterval = 250 * time.Millisecond
	// After idleRounds of those without a write, only one in so many looks at the files.
	idleRounds = 20
)

// room allocates disk space before etcd needs it, because etcd ends the process when a
// write fails. It ignores errors: etcd is then no worse off, and reports its own.
type room struct {
	dir     string
	reserve Reserve // nil turns room off
}

// prepare makes room for a start on existing data.
func (r room) prepare() {
	switch {
	case r.reserve == nil:
	case diskspace.ReallocationNeedsSpace(r.dir):
		r.free(startBytes + 2*wal.SegmentSizeBytes) // etcd allocates the current segment and the next
	default:
		r.allocateWAL(false)
		r.free(startBytes)
	}
}

// keep allocates ahead of the server until it is closed.
func (r room) keep(s *Server) {
	if r.reserve == nil {
		return
	}
	server := s.etcd.Server
	total, _ := diskspace.Stat(r.dir)
	headroom := min(maxHeadroom, total/16)
	var lastRev, leastUsed int64
	var lastIndex, idle uint64
	for ok := true; ok; ok = pause.UntilTick(s.ctx, roomInterval) {
		idle++
		if index := server.CommittedIndex(); index != lastIndex || r.reserve.Low() {
			lastIndex, idle = index, 0
		}
		if idle > idleRounds && idle%idleRounds != 0 {
			continue
		}
		db := server.Backend()
		size, used := db.Size(), db.SizeInUse()
		ahead := headroom
		if r.reserve.Low() {
			ahead /= 2 // use the headroom before the reserve
		}
		r.allocate(datadir.ToBackendFileName(r.dir), 0, size, size+ahead)
		// Only a server that fills segments gains from zeros. The first call creates both files.
		r.allocateWAL(lastRev != 0 && !r.reserve.Low())
		// Near the end of the disk, drop history so that the database reuses its pages.
		switch {
		case !r.reserve.Low() || lastRev == 0 || used < leastUsed:
			leastUsed = used
		case used > leastUsed+headroom/4:
			leastUsed = used
			request := &pb.CompactionRequest{Revision: lastRev}
			s.work.Go(func() { _, _ = server.Compact(s.ctx, request) }) // it may wait for a leader
		}
		lastRev = server.KV().Rev()
	}
}

// allocateWAL covers the current segment and the next two. etcd prepares those under two
// alternating names, and keeps the blocks of a file that it finds there.
func (r room) allocateWAL(zero bool) {
	dir, walSegment := datadir.ToWALDir(r.dir), wal.SegmentSizeBytes
	files, _ := os.ReadDir(dir)
	files = slices.DeleteFunc(files, func(f os.DirEntry) bool { return filepath.Ext(f.Name()) != ".wal" })
	if len(files) == 0 {
		return
	}
	current, size := files[len(files)-1].Name(), walSegment+walSlack
	r.allocate(filepath.Join(dir, current), 0, walSegment, size)
	if diskspace.ReallocationNeedsSpace(dir) {
		return
	}
	for _, name := range []string{"0.tmp", "1.tmp"} {
		if zero {
			_ = zeroSegment(filepath.Join(dir, name))
		}
		r.allocate(filepath.Join(dir, name), os.O_CREATE, 0, size)
	}
}

// allocate gives a file blocks for a range, unless it has nearly enough to reach its end.
func (r room) allocate(name string, flag int, from, to int64) {
	missing := to - from
	if info, err := os.Stat(name); err == nil {
		missing = min(missing, to-diskspace.Allocated(info))
	}
	if missing <= (to-from)/16 {
		return
	}
	_ = r.reserve.Spend(missing, func() error {
		f, err := os.OpenFile(name, os.O_WRONLY|flag, 0o600)
		if err != nil {
			return err
		}
		defer f.Close()
		for ; from < to; from += allocateStep {
			if err := diskspace.Allocate(f, from, min(allocateStep, to-from)); err != nil {
				return err
			}
		}
		return nil
	})
}

// free makes room for files that cannot be allocated in advance. It tests with a file,
// because root may use more than Stat shows.
func (r room) free(bytes int64) {
	total, free := diskspace.Stat(r.dir)
	if total == 0 || free >= bytes {
		return
	}
	_ = r.reserve.Spend(bytes-free, func() error {
		f, err := os.CreateTemp(r.dir, "room")
		if err != nil {
			return err
		}
		// Truncation frees the blocks at once; closing may not.
		return errors.Join(os.Remove(f.Name()), diskspace.Allocate(f, 0, bytes), f.Truncate(0), f.Close())
	})
}

// hook returns a log core that makes room for each raft snapshot. Space that is freed any
// earlier could go to another process, and a log message is the only notice that etcd gives.
func (r room) hook() zapcore.Core { return snapshotHook{zapcore.NewNopCore(), r} }

type snapshotHook struct {
	zapcore.Core
	room room
}

func (h snapshotHook) Enabled(l zapcore.Level) bool {
	return l == zapcore.InfoLevel && h.room.reserve != nil
}

func (h snapshotHook) With([]zapcore.Field) zapcore.Core { return h }

func (h snapshotHook) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if h.Enabled(e.Level) && e.Message == triggersSnapshot {
		h.room.free(snapshotBytes)
	}
	return ce
}

// IsLeader reports whether this member leads its cluster.
func (s *Server) IsLeader() bool { return s.etcd.Server.Leader() == s.etcd.Server.MemberID() }
