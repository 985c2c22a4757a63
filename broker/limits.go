package broker

import (
	"math"
	"syscall"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/muster-io/muster/broker/wire"
	"github.com/muster-io/muster/vigil"
)

// etcd preallocates its write-ahead log in segments of 64 MB. Smaller ones let a small
// reserve cover several. etcd has only this variable for it, which must not change while
// a server runs. Segments of either size remain readable.
func init() { wal.SegmentSizeBytes = 8_000_000 }

// openFileLimit returns the process's limit of open files, which the Go runtime has
// raised to the maximum.
func openFileLimit() int {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return math.MaxInt32
	}
	return int(min(uint64(l.Cur), math.MaxInt32))
}

// shareOpenFiles divides a limit: one half is for logs, each of which keeps a file
// open, at most a quarter for connections, and an eighth for processes that are
// watched, each of which takes two. Logs of internal topics may take a sixteenth more.
// ZooKeeper connections borrow what the logs do not need.
// The rest is etcd's, which ends the process when it cannot open a file.
func shareOpenFiles(limit int) (logs, connections, watched int) {
	return limit / 2, max(1, min(wire.DefaultMaxConnections, limit/4)), max(1, min(vigil.DefaultMaxConnections, limit/16))
}

// requestMemory returns the share of the process's memory limit that requests may use.
func requestMemory(limit int64) int {
	return int(min(wire.DefaultMaxRequestMemory, limit/4))
}
