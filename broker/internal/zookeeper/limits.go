package zookeeper

import "time"

// docs/zookeeper.md lists the limits that clients can reach.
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
	maxSessionTimeout = 40 * time.Second

	defaultMaxConnections = 20_000
	maxSessions           = 100_000 // in the cluster; they outlive connections

	// A connection may always buffer smallBuffer bytes in each direction. More than that
	// needs room in maxBufferedBytes, which all connections share.
	smallBuffer      = 4 << 10
	maxBufferedBytes = 128 << 20
	maxBacklogBytes  = 8 << 20 // unsent to one client

	// A watch costs twice its path and watchOverhead. Beyond maxWatchBytes, only connections
	// with less than smallBuffer get more.
	watchOverhead     = 400
	maxConnWatchBytes = 128 << 20
	maxWatchBytes     = 256 << 20

	// callTimeout bounds the handshake and each wait for the registry.
	callTimeout = 10 * time.Second
)
