package registry

import "time"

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
	// Committed is the number of committed entries in its log, or -1 if it has not answered. It is
	// at most the leader's.
	Committed int64
}
