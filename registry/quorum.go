package registry

import (
	"errors"
	"time"
)

// The error of a call that got no answer matches at most one of these, which tells the cause.
var (
	// ErrNoLeader means that a server has said that it has no leader. Nothing else is evidence
	// of a lost quorum.
	ErrNoLeader = errors.New("etcd has no leader")
	// ErrUnreachable means that no connection could be made, as if it is refused or TLS fails.
	ErrUnreachable = errors.New("etcd cannot be reached")
	// ErrSlow means that an answer is late, and that nothing else is known to be wrong.
	ErrSlow = errors.New("etcd is slow")
)

// A Quorum is the state of the servers that replicate the registry.
type Quorum struct {
	Members []QuorumMember // sorted by name
	Leader  int            // index in Members
	Term    uint64
	At      time.Time // when this was the state
}

// A QuorumMember is one server of a [Quorum].
type QuorumMember struct {
	ID       uint64
	Name     string // empty until it has started
	PeerURLs []string
	Learner  bool // it does not vote
	// Committed is the number of committed entries in its log, or -1 if it has not answered. Such a
	// member may be down, or only out of the caller's reach. The number is at most the leader's.
	Committed int64
}
