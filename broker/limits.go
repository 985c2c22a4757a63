package broker

import (
	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/muster-io/muster/broker/wire"
	"github.com/muster-io/muster/internal/monitor"
	"github.com/muster-io/muster/vigil"
)

// etcd preallocates its write-ahead log in segments of 64 MB. Smaller ones let a small
// reserve cover several. etcd has only this variable for it, which must not change while
// a server runs. Segments of either size remain readable.
func init() { wal.SegmentSizeBytes = 8_000_000 }

func openFileLimit() int { return monitor.OpenFileLimit() }

// shareOpenFiles divides a limit: one half is for logs, each of which keeps a file
// open, at most a quarter for connections, and a sixteenth for processes that are
// watched, each of which takes two. Logs of internal topics may take a sixteenth more.
// ZooKeeper connections borrow what the logs do not need. monitor.Serve takes a thirty-second.
// The rest is etcd's, which ends the process when it cannot open a file.
func shareOpenFiles(limit int) (logs, connections, watched int) {
	return limit / 2, max(1, min(wire.DefaultMaxConnections, limit/4)), max(1, min(vigil.DefaultMaxConnections, limit/32))
}

// requestMemory returns the share of the process's memory limit that requests may use.
func requestMemory(limit int64) int {
	return int(min(wire.DefaultMaxRequestMemory, limit/4))
}
