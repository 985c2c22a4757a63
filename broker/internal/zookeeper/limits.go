package zookeeper

import (
	"cmp"
	"math"
	"time"

	"github.com/muster-io/muster/internal/zkport"
)

// These are the limits that clients can reach.
const (
	maxFrameBytes     = 0xfffff // ZooKeeper's jute.maxbuffer
	maxHandshakeBytes = 1024
	maxPathBytes      = 4096
	maxMultiOps       = 4096
	maxTxnBytes       = 1400 << 10 // etcd takes 1.5 MiB
	maxACLEntries     = 64         // also the identities of a connection
	maxIdentityBytes  = 256
	maxTTLMs          = 1<<40 - 1 // as in ZooKeeper

	// These are ZooKeeper's bounds at its usual tick of 2 s.
	minSessionTimeout = 4 * time.Second
	maxSessionTimeout = zkport.MaxSessionTimeout

	maxConnections = 20_000
	maxSessions    = 100_000 // in the cluster; they outlive connections

	defaultMaxTreeBytes = 512 << 20

	// A connection may always buffer smallBuffer bytes in each direction. More than that
	// needs room in maxBufferedBytes, which all connections share.
	smallBuffer      = 4 << 10
	maxBufferedBytes = 128 << 20
	maxBacklogBytes  = 8 << 20 // unsent to one client

	// A watch costs twice its path and watchOverhead. Beyond maxWatchBytes, only connections
	// with less than smallBuffer get more. One connection gets half of it.
	watchOverhead = 400
	maxWatchBytes = 256 << 20

	// callTimeout bounds the handshake and each call to the registry. etcd itself gives up earlier.
	callTimeout = 10 * time.Second
)

// clientLimits are the limits above that a process with little memory lowers.
type clientLimits struct{ connections, sessions, bufferedBytes, watchBytes int }

// limitsFor returns the limits for Options.Memory. A connection takes about 16 KiB, and so does a
// session until it expires.
func limitsFor(memory int64) clientLimits {
	part := func(most, divisor int64) int { return int(min(most, cmp.Or(memory, math.MaxInt64)/divisor)) }
	return clientLimits{connections: part(maxConnections, 64<<10), sessions: part(maxSessions, 32<<10),
		bufferedBytes: part(maxBufferedBytes, 8), watchBytes: part(maxWatchBytes, 8)}
}
