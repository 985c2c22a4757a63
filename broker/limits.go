package broker

import (
	"runtime/debug"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/monitor"
)

// etcd preallocates its write-ahead log in segments of 64 MB. Smaller ones let a small
// reserve cover several. etcd has only this variable for it, which must not change while
// a server runs. Segments of either size remain readable.
func init() { wal.SegmentSizeBytes = 8_000_000 }

func openFileLimit() int { return monitor.OpenFileLimit() }

// shareOpenFiles divides a limit: one half is for logs, each of which keeps a file
// open, at most a quarter for connections, and a sixteenth for processes that are
// watched, each of which takes two, and a third for a control group. Logs of internal topics may take a sixteenth more.
// ZooKeeper connections borrow what the logs do not need. monitor.Serve takes a thirty-second.
// The rest is etcd's, which ends the process when it cannot open a file.
func shareOpenFiles(limit int) (logs, connections, watched int) {
	return limit / 2, max(1, min(wire.DefaultMaxConnections, limit/4)), max(1, min(deathwatch.DefaultMaxConnections, limit/32))
}

// memoryLimit returns Go's memory limit of the process. The functions below divide it: requests,
// Kafka groups, offsets and the ZooKeeper tree may each use a quarter. The ZooKeeper port and the
// embedded etcd derive the limits of their buffers from it themselves.
func memoryLimit() int64 { return debug.SetMemoryLimit(-1) } // -1 only reads the limit

const (
	// minGroupMemory and minZooKeeperBytes catch a value that was meant as megabytes.
	minGroupMemory    = 1 << 20
	minZooKeeperBytes = 1 << 20
	// defaultOtherZooKeeperBytes bounds the default for nodes outside groups. Members need few of
	// them, and a process cannot always see the memory limit of its container.
	defaultOtherZooKeeperBytes = 32 << 20
	// assumedEtcdQuota is etcd's default, for an etcd that does not report its quota.
	assumedEtcdQuota = 2 << 30
)

// requestMemory returns the share of requests.
func requestMemory(limit int64) int {
	return int(min(wire.DefaultMaxRequestMemory, limit/4))
}

// coordinatorMemory returns the share of offsets.
func coordinatorMemory() int64 { return max(memoryLimit()/4, minGroupMemory) }

// defaultGroupMemory returns the share of Kafka groups.
func defaultGroupMemory() int64 { return min(group.DefaultMaxMemory, coordinatorMemory()) }

// groupsEtcdShare returns the part of etcd's quota for Kafka groups and the offsets topic. Only groups
// that are at work can use more than half of that part.
func groupsEtcdShare(quota int64) int64 {
	if quota <= 0 {
		quota = assumedEtcdQuota
	}
	return quota / 2
}

// defaultZooKeeperBytes returns the share of the ZooKeeper tree, which must also fit etcd's quota.
func defaultZooKeeperBytes(limit, quota int64) int64 {
	if quota <= 0 {
		quota = assumedEtcdQuota
	}
	return max(min(limit, quota)/4, minZooKeeperBytes)
}
